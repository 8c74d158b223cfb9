package mesh

import (
	"errors"
	"net"
	"time"
)

// A network may drop only some packets, such as large ones or the packets of one connection.
// Heartbeats then still arrive while another connection is stuck, so each connection is checked for
// progress separately.

const (
	// stallTimeout is how long a connection may have data in flight without any of it being
	// acknowledged.
	stallTimeout = 2 * time.Second
	// dedicatedConnTimeout is the equivalent of stallTimeout for connections opened with
	// Mesh.Connect. The kernel enforces it, and also closes the connection if the peer stops
	// reading for this long.
	dedicatedConnTimeout = 3 * time.Second
	// stallCheckInterval is how often connections are checked for progress.
	stallCheckInterval = stallTimeout / 8
)

var errStalled = errors.New("connection stalled: the peer is not acknowledging sent data")

// watchForStall monitors connections until done is closed. It returns errStalled if one of them
// makes no progress for stallTimeout.
func watchForStall(done <-chan struct{}, conns ...net.Conn) error {
	type progress struct {
		arrived uint64
		// The time of the check that first saw the current value of the "arrived" byte count. It is
		// zero if no data was in flight at the last check.
		when time.Time
	}
	last := make([]progress, len(conns))
	tick := time.NewTicker(stallCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-done:
			return nil
		case <-tick.C:
		}
		for i, c := range conns {
			now := time.Now()
			arrived, more := tcpProgress(c)
			switch p := &last[i]; {
			case !more:
				p.when = time.Time{}
			case p.when.IsZero() || arrived != p.arrived:
				*p = progress{arrived, now}
			case now.Sub(p.when) > stallTimeout:
				return errStalled
			}
		}
	}
}

// closeOnStall closes all the given connections if one of them stalls. Monitoring continues until
// stop is called.
func closeOnStall(conns ...net.Conn) (stop func()) {
	done := make(chan struct{})
	go func() { // exits when stop is called or a connection stalls
		if watchForStall(done, conns...) != nil {
			for _, c := range conns {
				_ = c.Close()
			}
		}
	}()
	return func() { close(done) }
}
