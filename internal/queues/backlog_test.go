package queues_test

import (
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// failingOverLogs refuses the first batch, and hides the outcome of the second one.
type failingOverLogs struct {
	replicas.ReplicatedLogs
	batches atomic.Int32
}

type failingOverLog struct {
	replicas.ReplicatedLog
	of *failingOverLogs
}

func (f *failingOverLogs) Open(group uint64, m replog.StateMachine, r replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	l, err := f.ReplicatedLogs.Open(group, m, r, at)
	return failingOverLog{l, f}, err
}

func (l failingOverLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	if partition.IsBatch(data) {
		switch l.of.batches.Add(1) {
		case 1:
			return replog.ErrNotLeader
		case 2:
			return l.ReplicatedLog.Propose(data, essential, replog.ProposerFunc(func(replog.Outcome) {
				to.Proposed(replog.Outcome{Err: replog.ErrUnknown})
			}))
		}
	}
	return l.ReplicatedLog.Propose(data, essential, to)
}

func TestMovedMessageIsStoredOnceThroughAFailover(t *testing.T) {
	const name = "$share/g/work"
	r := newRig(t, nil)
	r.wrap = func(logs replicas.ReplicatedLogs) replicas.ReplicatedLogs {
		return &failingOverLogs{ReplicatedLogs: logs}
	}
	r.restart()
	if err := r.JoinBacklog(r.NewMember(name, nil), true, queues.AutoCreator{}); err != nil {
		t.Fatal(err)
	}
	q, result := r.FindBacklog(name), make(chan bool, 1)
	r.MoveToBacklog(q, &message.Message{Topic: []byte("work"), Payload: []byte("m"), QoS: 2}, func(isStored bool) { result <- isStored })
	if !wait(t, "the move", result) {
		t.Fatal("the message was dropped")
	}
	if next := r.store(q, "work", "next"); next.Offset != 1 {
		t.Errorf("the message was stored %d times", next.Offset)
	}
}
