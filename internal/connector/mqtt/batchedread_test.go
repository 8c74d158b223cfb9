package mqtt

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"testing"
	"time"
)

// pair returns a batchedReadConn and the other end of the connection.
func pair(t *testing.T) (*batchedReadConn, net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	here, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	there, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	// Close the connection after a timeout, so that a blocked read fails.
	timer := time.AfterFunc(20*time.Second, func() { here.Close() })
	t.Cleanup(func() { timer.Stop(); here.Close(); there.Close() })
	return &batchedReadConn{Conn: here, r: bufio.NewReaderSize(here, 16<<10), maxWait: time.Hour}, there
}

// Acknowledgements that arrive one by one are read in batches.
func TestAcksAreReadInBatches(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("others rest for a time")
	}
	p, there := pair(t)
	p.minBytes = 400
	go func() { // exits after the last write
		for i := range 100 {
			if i == 1 {
				time.Sleep(10 * time.Millisecond) // an unbatched read would have returned by now
			}
			_, _ = there.Write([]byte{0x40, 2, 0, 1})
		}
	}()
	if n, err := p.Read(make([]byte, 1000)); n != 400 {
		t.Fatalf("%d bytes were read, %v", n, err)
	}
	p.maxWait = time.Millisecond
	_, _ = there.Write([]byte{0x40, 2, 0, 1})
	if n, err := p.Read(make([]byte, 1000)); n != 4 {
		t.Fatalf("%d bytes were read where no more come, %v", n, err)
	}
}

// Over TLS, each acknowledgement is a separate record and is read separately. A record that has
// already been received must not wait for further data.
func TestAcksAreReadInBatchesOverTLS(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	p, end := pair(t)
	sent := &counted{Conn: end}
	conf := server.TLS.Clone()
	conf.SessionTicketsDisabled = true // tickets would be read with the first acknowledgement
	there := tls.Server(sent, conf)
	conf = server.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	conf.ServerName = "example.com"
	here := tls.Client(p, conf)
	shaken := make(chan error, 1)
	go func() { shaken <- there.Handshake() }()
	if err := here.Handshake(); err != nil {
		t.Fatal(err)
	}
	if err := <-shaken; err != nil {
		t.Fatal(err)
	}
	sent.bytes = 0
	for range 500 { // more than one TLS read, but less than the underlying buffer
		if _, err := there.Write([]byte{0x40, 2, 0, 1}); err != nil {
			t.Fatal(err)
		}
	}
	p.minBytes = sent.bytes
	if _, err := io.ReadFull(here, make([]byte, 2000)); err != nil {
		t.Fatalf("an answer waits though all have come: %v", err)
	}
}

// counted wraps a connection and counts its output.
type counted struct {
	net.Conn
	bytes int
}

func (c *counted) Write(b []byte) (int, error) {
	c.bytes += len(b)
	return c.Conn.Write(b)
}
