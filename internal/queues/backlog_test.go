package queues_test

import (
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

func TestMovedMessageIsStoredOnceThroughAFailover(t *testing.T) {
	const name = "$share/g/work"
	var batches atomic.Int32
	// The log refuses the first batch, and hides the outcome of the second one.
	logs := &stubborn{propose: func(l replicas.ReplicatedLog, data []byte, essential bool, to replog.Proposer) error {
		if partition.IsBatch(data) {
			switch batches.Add(1) {
			case 1:
				return replog.ErrNotLeader
			case 2:
				return l.Propose(data, essential, replog.ProposerFunc(func(replog.Outcome) {
					to.Proposed(replog.Outcome{Err: replog.ErrUnknown})
				}))
			}
		}
		return l.Propose(data, essential, to)
	}}
	r := newRigOf(t, replicas.Options{Logs: logs}, nil)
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
	if n := batches.Load(); n != 4 {
		t.Errorf("got %d batches, want three attempts and the next message", n)
	}
}
