package queueing

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// An outbox batch that may already be stored is retried until its outcome is known. Reporting a
// temporary failure would wrongly tell its publishers that it was not stored.
func TestBatchInDoubtIsProposedAgain(t *testing.T) {
	for name, outcomes := range map[string][]error{ // only the last outcome ends the retries
		"stored":               {nil},
		"refused at once":      {replog.ErrBusy},
		"without a leader":     {replog.ErrNotLeader},
		"stored in the end":    {replog.ErrLeadershipLost, replog.ErrNotLeader, replog.ErrBusy, replog.ErrTooFewInSync, replog.ErrUnknown, nil},
		"refused by the queue": {replog.ErrUnknown, partition.ErrFull},
	} {
		b := &publishBatch{publishers: make([]broker.AckTarget, 1)}
		for i, err := range outcomes {
			if b.outcome.Err = err; b.shouldRetry() != (i < len(outcomes)-1) {
				t.Errorf("%s: after outcome %d, %v, again is %v", name, i, err, b.shouldRetry())
			}
		}
	}
}
