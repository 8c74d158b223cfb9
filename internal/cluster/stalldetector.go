package cluster

import (
	"errors"
	"net"
	"time"
)

// A network may lose some packets and not others: long ones, or those of one connection. Beats pass
// then, and prove nothing of the connections beside theirs. So each has to prove that what is sent
// on it arrives.

const (
	// standTime is how long a connection may stand still with something on its way.
	standTime = 2 * time.Second
	// lentTime is the same for one that others drive. There the kernel ends also those whose other
	// side does not read for so long.
	lentTime = 3 * time.Second
	// lookTime is the time between two looks.
	lookTime = standTime / 8
)

var errStands = errors.New("what is sent does not arrive")

// proof looks after connections until done, or until one of them stands still.
func proof(done <-chan struct{}, conns ...net.Conn) error {
	type progress struct {
		arrived uint64
		when    time.Time // it was first seen; zero: nothing was on its way at the last look
	}
	last := make([]progress, len(conns))
	tick := time.NewTicker(lookTime)
	defer tick.Stop()
	for {
		select {
		case <-done:
			return nil
		case <-tick.C:
		}
		for i, c := range conns {
			now := time.Now()
			arrived, more := progressOf(c)
			switch p := &last[i]; {
			case !more:
				p.when = time.Time{}
			case p.when.IsZero() || arrived != p.arrived:
				*p = progress{arrived, now}
			case now.Sub(p.when) > standTime:
				return errStands
			}
		}
	}
}

// endWithoutProof closes connections when one of them stands still, until stop.
func endWithoutProof(conns ...net.Conn) (stop func()) {
	done := make(chan struct{})
	go func() { // ends with stop
		if proof(done, conns...) != nil {
			for _, c := range conns {
				_ = c.Close()
			}
		}
	}()
	return func() { close(done) }
}
