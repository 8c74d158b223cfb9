package progress

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestDeadlineLimitsOnlyTheTimeWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, pieces = time.Second, 10
		near, far := net.Pipe()
		defer far.Close()
		c := &SlidingConn{Conn: near, Socket: near}
		defer c.Close()
		go func() { // exits after the last piece
			for range pieces {
				time.Sleep(timeout / 2)
				_, _ = far.Write(make([]byte, minProgress)) // a failure shows in the count below
			}
		}()
		began := time.Now()
		if err := c.SetDeadline(began.Add(timeout)); err != nil {
			t.Fatal(err)
		}
		n, err := io.Copy(io.Discard, c)
		if want := pieces*timeout/2 + timeout; n != pieces*minProgress || !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != want {
			t.Errorf("read %d bytes and got %v after %v, want all bytes and a timeout after %v", n, err, time.Since(began), want)
		}
	})
}
