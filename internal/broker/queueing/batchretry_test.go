package queueing

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replog"
)

// A batch of outboxes that may be stored is proposed until its outcome is known: a refusal for the
// moment would tell its publishers that it is not stored.
func TestBatchInDoubtIsProposedAgain(t *testing.T) {
	for name, outcomes := range map[string][]error{ // the last one alone ends it
		"stored":               {nil},
		"refused at once":      {replog.ErrBusy},
		"without a leader":     {replog.ErrNotLeader},
		"stored in the end":    {replog.ErrLeadershipLost, replog.ErrNotLeader, replog.ErrBusy, replog.ErrTooFewInSync, replog.ErrUnknown, nil},
		"refused by the queue": {replog.ErrUnknown, partition.ErrFull},
	} {
		b := &publishBatch{publishers: make([]broker.AckTarget, 1)}
		for i, err := range outcomes {
			if b.outcome.Err = err; b.again() != (i < len(outcomes)-1) {
				t.Errorf("%s: after outcome %d, %v, again is %v", name, i, err, b.again())
			}
		}
	}
}
