package sessionstore

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// settled is a CommitWaiter that is notified once.
type settled chan struct{}

func (settled) Expect() {}

func (s settled) Done(uint64, error) bool {
	close(s)
	return false
}

// A command that may be delayed is proposed with the next urgent command, or on its own after
// lingerTime.
func TestNonUrgentCommandsLinger(t *testing.T) {
	w := newStored(t, vfs.NewMem())
	s, log := w.set.Shard(testShard), w.logs[testShard]
	w.set.lingering.Store(true) // keeps the linger timer from starting
	leave := func() { s.Head(CommitWaiters{MayDelay: true}, 1, &session.Snapshot{ClientID: "c", Expiry: 9}) }
	proposed := func() int {
		log.mu.Lock()
		defer log.mu.Unlock()
		return len(log.entries)
	}
	leave()
	if w.set.FlushDue(); proposed() != 0 {
		t.Error("a command that nobody is promised did not rest")
	}
	stored := make(settled)
	s.Subscribe(CommitWaiters{First: stored}, 1, "f", &session.SubOptions{}, "")
	leave()
	if w.set.FlushDue(); proposed() != 1 {
		t.Errorf("%d proposals, want one of all", proposed())
	}
	leave()
	log.deliver()
	<-stored
	if proposed() != 1 {
		t.Error("a command did not rest since the log had the one before")
	}
	w.set.lingering.Store(false)
	for leave(); proposed() != 2; time.Sleep(time.Millisecond) {
	}
}

// The linger timer adds no proposals to a shard that has an urgent command in each of its periods.
func TestLingerTimerSkipsBusyShards(t *testing.T) {
	w := newStored(t, vfs.NewMem())
	s, log := w.set.Shard(testShard), w.logs[testShard]
	w.set.lingering.Store(true) // keeps the linger timer from starting
	const rounds = 5
	for range rounds {
		s.Unsubscribe(CommitWaiters{}, 1, "urgent")
		w.set.FlushDue()
		log.deliver()
		s.Unsubscribe(CommitWaiters{MayDelay: true}, 1, "delayed")
		w.set.flushAged()
		log.deliver()
	}
	if len(log.entries) != rounds {
		t.Errorf("%d proposals for %d urgent commands", len(log.entries), rounds)
	}
	if w.set.flushAged(); len(log.entries) != rounds+1 {
		t.Error("the last delayed command was not proposed after two periods")
	}
}
