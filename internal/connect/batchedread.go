package connect

import (
	"bufio"
	"context"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
)

// batchedReadConn is a connection whose reader wakes up seldom, and then reads much at once. A
// broker may send each acknowledgement by itself, and to wake up for each costs more than all that
// is done about it. It stands beneath TLS and WebSocket, which take what has come piece by piece.
type batchedReadConn struct {
	net.Conn
	r *bufio.Reader // of Conn

	// The reader's own: how many bytes are worth waking up for, 0: any. When they have not come
	// within rest it takes what there is.
	enough int
	rest   time.Duration
	until  time.Time // a deadline that was set
}

// patience gives a client's connection, once it is made, to who asks for it.
func patience(o *client.Options) (made func() *batchedReadConn) {
	var p *batchedReadConn
	o.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := client.DialSystem(ctx, network, address)
		if err != nil {
			return nil, err
		}
		p = &batchedReadConn{Conn: conn, r: bufio.NewReaderSize(conn, 16<<10), rest: answerRest}
		return p, nil
	}
	return func() *batchedReadConn { return p }
}

// Read implements net.Conn.
func (p *batchedReadConn) Read(b []byte) (int, error) {
	if p.enough > 0 && p.r.Buffered() == 0 {
		p.gather()
		_ = p.Conn.SetReadDeadline(p.until) // the read says what is wrong
	}
	return p.r.Read(b)
}

// SetReadDeadline implements net.Conn.
func (p *batchedReadConn) SetReadDeadline(t time.Time) error {
	p.until = t
	return p.Conn.SetReadDeadline(t)
}
