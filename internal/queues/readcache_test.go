package queues_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// failing wraps logs and fails a given number of reads.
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

// Delivery resumes after a transient read error, even without further activity on the queue.
func TestDeliveryResumesAfterReadError(t *testing.T) {
	f := &failing{}
	r := newRig(t, nil)
	r.wrap = func(logs replicas.ReplicatedLogs) replicas.ReplicatedLogs { f.ReplicatedLogs = logs; return f }
	r.restart()
	q := r.use("orders")
	r.store(q, "k", "m") // no consumer is attached, so the message is not cached
	f.left.Store(2)
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.want("delivery", "m#1")
	if f.left.Load() >= 0 {
		t.Error("the disk did not fail")
	}
}

// slow wraps logs, counts their reads and blocks each read until the test releases it.
type slow struct {
	replicas.ReplicatedLogs
	reads atomic.Int32
	leave chan struct{}
}

func (s *slow) Open(group uint64, m replog.StateMachine, r replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	l, err := s.ReplicatedLogs.Open(group, m, r, at)
	return slowLog{l, s}, err
}

type slowLog struct {
	replicas.ReplicatedLog
	of *slow
}

func (l slowLog) Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error) {
	l.of.reads.Add(1)
	<-l.of.leave
	return l.ReplicatedLog.Read(r, lo, maxBytes)
}

// Acknowledgements trigger Pump while the partition waits for a chunk. The chunk is still read only
// once.
func TestChunkIsReadOnce(t *testing.T) {
	s := &slow{leave: make(chan struct{})}
	r := newRig(t, nil)
	r.wrap = func(logs replicas.ReplicatedLogs) replicas.ReplicatedLogs { s.ReplicatedLogs = logs; return s }
	r.restart()
	q := r.use("orders")
	r.store(q, "k", "m")
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.unguarded("the log is read", func() bool { return s.reads.Load() > 0 })
	p := q.Partition(partition.KeyOf([]byte("k")))
	p.Pump(time.Now().UnixMilli(), r)
	close(s.leave)
	r.want("delivery", "m#1")
	r.unguarded("nothing is to be read", func() bool { return !p.Reads() })
	if n := s.reads.Load(); n != 1 {
		t.Errorf("the log was read %d times", n)
	}
}
