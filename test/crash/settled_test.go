package crash

import (
	"sync"

	"github.com/millrace-mq/millrace/test/crash/check"
)

// settled infers which settlements of one partition are on disk; see doc.go for the method. It is
// safe for concurrent use.
type settled struct {
	to *check.DeliveryChecker
	mu struct {
		sync.Mutex
		fresh   []settle // processed by the broker, but not known to be on disk
		covered []settle // on disk once two more publishes are acknowledged
		// step tracks the two publishes: 0 if none was sent, 1 while the first is in flight, 2 once
		// it is acknowledged, and 3 while the second is in flight.
		step  int
		waits uint64 // ID of the message whose acknowledgement is awaited
		sure  int
	}
}

type settle struct {
	group string
	id    uint64
}

// known records that the broker has processed these settlements, because it has answered two pings
// since.
func (s *settled) known(list []settle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.fresh = append(s.mu.fresh, list...)
}

// sends records that a message is about to be sent to the partition for the first time.
func (s *settled) sends(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.mu.step == 0 && len(s.mu.fresh) > 0:
		s.mu.covered, s.mu.fresh = s.mu.fresh, nil
		s.mu.step, s.mu.waits = 1, id
	case s.mu.step == 2:
		s.mu.step, s.mu.waits = 3, id
	}
}

// acknowledged records that a published message was acknowledged.
func (s *settled) acknowledged(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.waits != id {
		return
	}
	switch s.mu.step {
	case 1:
		s.mu.step = 2
	case 3:
		for _, x := range s.mu.covered {
			s.to.Committed(x.group, x.id)
		}
		s.mu.sure += len(s.mu.covered)
		s.mu.step, s.mu.covered = 0, nil
	}
}

// crashed discards the settlements that are not known to be on disk.
func (s *settled) crashed() (sure int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.fresh, s.mu.covered, s.mu.step = nil, nil, 0
	return s.mu.sure
}
