package queues_test

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
)

// failing are logs that cannot be read so many times.
type failing struct {
	replicas.ReplicatedLogs
	left atomic.Int32
}

func (f *failing) Open(group uint64, m replog.StateMachine, r replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	l, err := f.ReplicatedLogs.Open(group, m, r, at)
	return failingLog{l, f}, err
}

type failingLog struct {
	replicas.ReplicatedLog
	of *failing
}

func (l failingLog) Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error) {
	if l.of.left.Add(-1) >= 0 {
		return nil, errors.New("the disk does not read")
	}
	return l.ReplicatedLog.Read(r, lo, maxBytes)
}

// A disk that fails for a moment stops no queue, even if nothing else happens to it.
func TestReadFails(t *testing.T) {
	f := &failing{}
	r := newRig(t, nil)
	r.wrap = func(logs replicas.ReplicatedLogs) replicas.ReplicatedLogs { f.ReplicatedLogs = logs; return f }
	r.restart()
	q := r.use("orders")
	r.store(q, "k", "m") // nobody consumes: it is on the disk alone
	f.left.Store(2)
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.want("delivery", "m#1")
	if f.left.Load() >= 0 {
		t.Error("the disk did not fail")
	}
}
