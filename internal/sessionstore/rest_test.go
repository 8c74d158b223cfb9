package sessionstore

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/session"
)

// settled is a waiter who is told once.
type settled chan struct{}

func (settled) Expect() {}

func (c settled) Done(uint64, error) bool {
	close(c)
	return false
}

// What nobody is promised goes to the log with what somebody is, or by itself a little later.
func TestCommandsRest(t *testing.T) {
	w := newStored(t, vfs.NewMem())
	s, log := w.set.Shard(testShard), w.logs[testShard]
	w.set.resting.Store(true) // it rests until this is undone
	leave := func() { s.Head(CommitWaiters{Rests: true}, 1, &session.Snapshot{ClientID: "c", Expiry: 9}) }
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
	w.set.resting.Store(false)
	for leave(); proposed() != 2; time.Sleep(time.Millisecond) {
	}
}
