package client

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"

	"github.com/gobwas/ws"
	"github.com/gobwas/ws/wsutil"
)

// webSocketConn carries a byte stream in binary WebSocket frames (MQTT section 6). A packet may
// span several frames, and a frame may hold several packets [MQTT-6.0.0-2].
type webSocketConn struct {
	net.Conn
	frames  *wsutil.Reader
	pending bool // a frame is being read
	// mu serializes writes of data frames and of replies to control frames.
	mu sync.Mutex
}

// upgrade performs the client side of the WebSocket handshake on conn.
func upgrade(ctx context.Context, conn net.Conn, u *url.URL, header http.Header) (net.Conn, error) {
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	dialer := ws.Dialer{Protocols: []string{"mqtt"}, Header: ws.HandshakeHeaderHTTP(header)}
	rest, hand, err := dialer.Upgrade(conn, u)
	if err != nil {
		return nil, err
	}
	if hand.Protocol != "mqtt" { // [MQTT-6.0.0-4]
		return nil, errNoSubprotocol
	}
	w := &webSocketConn{Conn: conn}
	var source io.Reader = conn
	if rest != nil { // data that was read together with the handshake response
		source = io.MultiReader(io.LimitReader(rest, int64(rest.Buffered())), conn)
	}
	w.frames = &wsutil.Reader{
		Source: bufio.NewReaderSize(source, 16<<10), State: ws.StateClientSide, CheckUTF8: false,
		OnIntermediate: w.handleControl,
	}
	return w, nil
}

// Read returns bytes of binary frames and answers the control frames between them.
func (w *webSocketConn) Read(b []byte) (int, error) {
	for {
		if !w.pending {
			head, err := w.frames.NextFrame()
			if err != nil {
				return 0, err
			}
			if head.OpCode.IsControl() {
				if err := w.handleControl(head, w.frames); err != nil {
					return 0, err
				}
				continue
			}
			if head.OpCode != ws.OpBinary { // [MQTT-6.0.0-1]
				return 0, errNoBinaryFrame
			}
			w.pending = true
		}
		n, err := w.frames.Read(b)
		if err == io.EOF { // end of this WebSocket message, not of the stream
			w.pending, err = false, nil
			if n == 0 {
				continue
			}
		}
		return n, err
	}
}

// handleControl answers a ping with a pong. It answers a close frame with a close frame and returns
// io.EOF.
func (w *webSocketConn) handleControl(head ws.Header, payload io.Reader) error {
	text := make([]byte, head.Length) // at most 125 bytes; the frame reader has checked this
	if _, err := io.ReadFull(payload, text); err != nil {
		return err
	}
	switch head.OpCode {
	case ws.OpPing:
		return w.writeFrame(ws.NewPongFrame(text))
	case ws.OpClose:
		// Ignore errors: the server may have closed the connection already.
		_ = w.writeFrame(ws.NewCloseFrame(text[:min(len(text), 2)]))
		return io.EOF
	}
	return nil
}

func (w *webSocketConn) writeFrame(f ws.Frame) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	bytes, err := ws.CompileFrame(ws.MaskFrameInPlace(f))
	if err != nil {
		return err
	}
	_, err = w.Conn.Write(bytes)
	return err
}

// Write sends b as one binary frame.
func (w *webSocketConn) Write(b []byte) (int, error) {
	text := append([]byte(nil), b...) // copy, because masking modifies the payload in place
	if err := w.writeFrame(ws.NewBinaryFrame(text)); err != nil {
		return 0, err
	}
	return len(b), nil
}

// CloseWrite sends a close frame to signal that no more data follows.
func (w *webSocketConn) CloseWrite() error {
	return w.writeFrame(ws.NewCloseFrame(ws.NewCloseFrameBody(ws.StatusNormalClosure, "")))
}
