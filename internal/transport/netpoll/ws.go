package netpoll

import (
	"encoding/binary"
	"fmt"
	"unicode/utf8"
)

// The WebSocket layer decodes frames (RFC 6455, section 5.2) and presents their payloads to the
// handler as one byte stream. The frame layout is:
//
//	FIN(1) RSV(3) opcode(4)  MASK(1) length(7)  [length: 2 or 8 B]  [mask: 4 B]  payload
//
// Payload is unmasked in place as it arrives. Frames are never buffered whole, so a long frame
// needs no extra memory.
const (
	opContinuation = 0
	opText         = 1
	opBinary       = 2
	opClose        = 8
	opPing         = 9
	opPong         = 10

	maxFrameHeader = 14
	maxControl     = 125

	closeNormal      = 1000
	closeProtocol    = 1002
	closeUnsupported = 1003
	closeInvalid     = 1007
	closeTooBig      = 1009

	// maxPongBuffered is the buffered output, in bytes, at which the peer's pings are no longer
	// answered.
	maxPongBuffered = 64 << 10
)

// wsError is the reason for closing a WebSocket connection. The closing field is true if the peer
// sent a valid close frame.
type wsError struct {
	code    uint16
	closing bool
	reason  string
}

func (e *wsError) Error() string {
	return fmt.Sprintf("netpoll: websocket: %s (%d)", e.reason, e.code)
}

// wsLayer is the state of a WebSocket connection. Owned by the loop.
type wsLayer struct {
	remaining     uint64            // payload bytes of the current frame still to be received
	control       *[maxControl]byte // payload of a partially received control frame
	ping          uint32            // tick of the next ping; 0 if pings are disabled
	alarm         uint32            // tick of the handler's alarm; 0 if none is set
	limit         uint32            // maximum frame size, in bytes
	mask          [4]byte
	head          [maxFrameHeader]byte
	code          uint16 // status code to send in the close frame
	headLen       uint8  // bytes of the frame header received so far
	controlLen    uint8  // bytes stored in control
	maskPos       uint8  // index into mask for the next payload byte
	op            uint8  // opcode of the current frame
	inFragmented  bool   // a fragmented message is in progress
	inBody        bool   // the header is complete and the payload is being read
	closeSent     bool   // a close frame was sent
	closeReceived bool   // a close frame was received, but the handler still has input to consume
}

// decode decodes the frames in b in place, moving their payload to the start of b, and returns the
// payload length. That payload is valid even if decode also returns an error.
func (w *wsLayer) decode(c *Conn, t *Turn, b []byte) (int, *wsError) {
	out := 0
	for in := b; len(in) > 0 || w.inBody && w.remaining == 0; {
		if !w.inBody {
			n, err := w.readHeader(in)
			if err != nil {
				return out, err
			}
			in = in[n:]
			continue
		}
		n := int(min(uint64(len(in)), w.remaining))
		payload := in[:n]
		in = in[n:]
		w.remaining -= uint64(n)
		w.unmask(payload)
		if w.op < opClose {
			out += copy(b[out:], payload)
		} else if err := w.handleControl(c, t, payload); err != nil {
			return out, err
		}
		w.inBody = w.remaining > 0
	}
	return out, nil
}

// readHeader accumulates a frame header and returns the number of bytes it consumed from in.
func (w *wsLayer) readHeader(in []byte) (int, *wsError) {
	used := 0
	for {
		need := 2
		if w.headLen >= 2 {
			need = headSize(w.head[1])
		}
		n := copy(w.head[w.headLen:need], in[used:])
		used += n
		w.headLen += uint8(n)
		if int(w.headLen) < need {
			return used, nil
		}
		if need > 2 {
			break
		}
		// Accept an unmasked pong if it is empty. Paho for Python 1.6.1 does not mask its pongs,
		// although RFC 6455, section 5.1, requires it. This is harmless, because an empty pong has
		// no payload to mask.
		if w.head[0] == 128|opPong && w.head[1] == 0 {
			w.headLen = 0
			return used, nil
		}
		// Most protocol errors show in the first two bytes. Check them now, so that an attacker
		// cannot hold the connection open by delaying the rest.
		if err := w.checkHead(); err != nil {
			return used, err
		}
	}
	return used, w.beginFrame()
}

// headSize returns the size of a frame header, given its second byte.
func headSize(second byte) int {
	size := 2
	switch second & 127 {
	case 126:
		size += 2
	case 127:
		size += 8
	}
	if second&128 != 0 {
		size += 4
	}
	return size
}

// checkHead validates the first two bytes of a frame header.
func (w *wsLayer) checkHead() *wsError {
	first, second := w.head[0], w.head[1]
	op := first & 15
	switch {
	case first&0x70 != 0:
		return &wsError{code: closeProtocol, reason: "reserved frame header bits are set"}
	case second&128 == 0:
		return &wsError{code: closeProtocol, reason: "client frame is not masked"}
	case op == opText:
		// [MQTT-6.0.0-1]
		return &wsError{code: closeUnsupported, reason: "text frames are not allowed; MQTT requires binary frames"}
	case op > opPong || op > opBinary && op < opClose:
		return &wsError{code: closeProtocol, reason: "unknown frame opcode"}
	case op >= opClose && first&128 == 0:
		return &wsError{code: closeProtocol, reason: "control frame is fragmented"}
	case op >= opClose && second&127 > maxControl:
		return &wsError{code: closeProtocol, reason: "control frame is longer than 125 bytes"}
	case op == opContinuation && !w.inFragmented:
		return &wsError{code: closeProtocol, reason: "continuation frame without a preceding data frame"}
	case op == opBinary && w.inFragmented:
		return &wsError{code: closeProtocol, reason: "new message started before the fragmented message was complete"}
	}
	return nil
}

// beginFrame parses a complete frame header and prepares to read the payload.
func (w *wsLayer) beginFrame() *wsError {
	size := uint64(w.head[1] & 127)
	switch size {
	case 126:
		size = uint64(binary.BigEndian.Uint16(w.head[2:]))
		if size < 126 {
			return &wsError{code: closeProtocol, reason: "frame length does not use the shortest encoding"}
		}
	case 127:
		size = binary.BigEndian.Uint64(w.head[2:])
		if size < 1<<16 {
			return &wsError{code: closeProtocol, reason: "frame length does not use the shortest encoding"}
		}
	}
	if size > uint64(w.limit) {
		return &wsError{code: closeTooBig, reason: "frame exceeds the maximum size"}
	}
	w.op = w.head[0] & 15
	if w.op < opClose {
		w.inFragmented = w.head[0]&128 == 0
	}
	w.remaining = size
	w.inBody = true
	w.maskPos = 0
	copy(w.mask[:], w.head[w.headLen-4:w.headLen])
	w.headLen = 0
	return nil
}

// unmask removes the mask from the next bytes of the payload.
func (w *wsLayer) unmask(b []byte) {
	var key [8]byte
	for i := range key {
		key[i] = w.mask[(int(w.maskPos)+i)&3]
	}
	w.maskPos = uint8((int(w.maskPos) + len(b)) & 3)
	wide := binary.LittleEndian.Uint64(key[:])
	for len(b) >= 8 {
		binary.LittleEndian.PutUint64(b, binary.LittleEndian.Uint64(b)^wide)
		b = b[8:]
	}
	for i := range b {
		b[i] ^= key[i]
	}
}

// handleControl accumulates the payload of a control frame and handles the frame once it is
// complete.
func (w *wsLayer) handleControl(c *Conn, t *Turn, payload []byte) *wsError {
	if w.control != nil || w.remaining > 0 {
		if w.control == nil {
			w.control, w.controlLen = new([maxControl]byte), 0
		}
		w.controlLen += uint8(copy(w.control[w.controlLen:], payload))
		if w.remaining > 0 {
			return nil
		}
		payload = w.control[:w.controlLen]
		w.control = nil
	}
	switch w.op {
	case opPing:
		if c.Buffered() < maxPongBuffered {
			var frame [2 + maxControl]byte
			c.sendRaw(t, append(frameHeader(frame[:0], opPong, len(payload)), payload...))
		}
	case opClose:
		return closeReason(payload)
	}
	return nil
}

// closeReason validates the payload of a close frame and returns a wsError with the status code for
// the reply.
func closeReason(b []byte) *wsError {
	if len(b) == 0 {
		return &wsError{code: closeNormal, closing: true}
	}
	if len(b) == 1 {
		return &wsError{code: closeProtocol, reason: "close frame has an incomplete status code"}
	}
	code := binary.BigEndian.Uint16(b)
	switch {
	case code < 1000, code >= 1004 && code <= 1006, code > 1014 && code < 3000, code >= 5000:
		return &wsError{code: closeProtocol, reason: "close frame has a reserved or invalid status code"}
	case !utf8.Valid(b[2:]):
		return &wsError{code: closeInvalid, reason: "close reason is not valid UTF-8"}
	}
	return &wsError{code: code, closing: true}
}

// closeFrame returns the close frame to send to the peer.
func (w *wsLayer) closeFrame() []byte {
	code := w.code
	if code == 0 {
		code = closeNormal
	}
	return binary.BigEndian.AppendUint16(frameHeader(nil, opClose, 2), code)
}

// frameHeader appends the header of an unmasked, unfragmented frame with n bytes of payload.
func frameHeader(b []byte, op byte, n int) []byte {
	b = append(b, 128|op)
	switch {
	case n < 126:
		return append(b, byte(n))
	case n < 1<<16:
		return binary.BigEndian.AppendUint16(append(b, 126), uint16(n))
	}
	return binary.BigEndian.AppendUint64(append(b, 127), uint64(n))
}
