//go:build !race

package mesh

import (
	"io"
	"net"
	"testing"
	"time"
)

// The thread sends queued heartbeats in order, and no longer keeps the connection open after it is
// unregistered.
func TestHeartbeatThread(t *testing.T) {
	var d heartbeatThread
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	near, err := dial(t.Context(), nil, l.Addr().String(), nil, false)
	if err != nil {
		t.Fatal(err)
	}
	defer near.Close()
	far, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	s := d.register(socketOf(near))
	if s == nil {
		t.Fatal("there is no descriptor for beats")
	}
	ended := make(chan struct{})
	go func() { // exits when end is called
		defer close(ended)
		d.run()
	}()
	const beats = "12345"
	for i := range beats {
		if _, err := near.Write([]byte(beats[i : i+1])); err != nil {
			t.Fatal(err)
		}
	}
	got := make([]byte, len(beats))
	if _, err := io.ReadFull(far, got); string(got) != beats || err != nil {
		t.Errorf("%q, %v", got, err)
	}
	// The thread counts a heartbeat after it has sent it.
	for start := time.Now(); (!s.needsRefill() || d.beats() < uint32(len(beats))) && time.Since(start) < 10*time.Second; {
		time.Sleep(time.Millisecond)
	}
	if !s.needsRefill() || s.err() != nil || d.beats() < uint32(len(beats)) {
		t.Errorf("wanted %v, error %v, %d beats", s.needsRefill(), s.err(), d.beats())
	}
	d.unregister(s)
	_ = near.Close()
	if n, err := far.Read(got); n > 0 || err != io.EOF {
		t.Errorf("%d bytes and %v after the end", n, err)
	}
	d.end()
	<-ended
}
