package connector

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// This file implements driver.Sender, whose methods are documented there.

func (ps *partitionSender) Report(results []driver.SendResult, onSettled func()) {
	list := make([]sendResult, len(results))
	for i, r := range results {
		list[i] = sendResult{at: r.Index, err: r.Err}
	}
	ps.handleResults(list, onSettled)
}

func (ps *partitionSender) MessageID(m *driver.Outgoing) string {
	id := fmt.Sprintf("%s-%d-%d-%d", ps.c.Generation(), ps.p.Queue().ID, ps.p.Number, m.Offset)
	if ps.c.DefersSyncs { // a message that was lost may have had the same offset
		return fmt.Sprintf("%s-%d", id, m.Time)
	}
	return id
}

func (ps *partitionSender) ClientID() string                { return ps.c.clientID(ps.p) }
func (ps *partitionSender) Routes() []config.ConnectorRoute { return ps.from.out }
func (ps *partitionSender) IsOwnQueue() bool                { return ps.from.isOwnQueue() }
func (ps *partitionSender) Group() partition.GroupInfo {
	return driver.GroupStatus(ps.p, ps.from.group)
}
func (ps *partitionSender) Tenure() uint64 { return ps.tenure }
func (ps *partitionSender) Settle()        { ps.settle(nil) }

func (ps *partitionSender) RouteOf(m *driver.Outgoing) *config.ConnectorRoute {
	if m.Route != nil {
		return m.Route
	}
	return driver.FindRoute(ps.from.routes, m.From)
}

func (ps *partitionSender) DropStale(list []*driver.Outgoing) []*driver.Outgoing {
	for now := ps.c.Now(); len(list) > 0; list = list[1:] {
		ps.mu.Lock()
		m := ps.byIndex(list[0].Index)
		ps.mu.Unlock()
		if m == nil || !ps.c.isStale(m, now, ps.connectedAt.Load()) {
			break
		}
		ps.handleResults([]sendResult{{at: m.Index, expired: true}}, nil)
	}
	return list
}

func (ps *partitionSender) FindInFlight(matches func(offset uint64) bool) (index uint16, ok bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for i := ps.first; i < ps.next; i++ { // usually the first message matches
		if m := ps.slot(i); !m.done && (i < ps.sent || m.InTrial) && matches(m.Offset) {
			return m.Index, true
		}
	}
	return 0, false
}

func (ps *partitionSender) ExpectedInFlight(window int) int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if isLimitedByBytes := ps.bytes > minBytes && ps.next-ps.first < ps.capacity()/2; isLimitedByBytes {
		return 0
	}
	return ps.diagnosis.inFlightLimit(window)
}

func (ps *partitionSender) Resume() {
	ps.RecordActivity()
	ps.signalWake()
}

func (ps *partitionSender) RecordActivity() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.lastActivity = time.Now()
}

func (ps *partitionSender) TimeoutFor(size int) time.Duration {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.timeoutFor(size)
}

func (ps *partitionSender) DoubleTimeout() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.doublings = min(ps.doublings+1, driver.MaxTimeoutDoublings)
}

func (ps *partitionSender) CommitSettlements(ctx context.Context) error {
	committed := make(chan struct{})
	ps.settle(func() { close(committed) })
	for ps.tenure == ps.p.Tenure() {
		select {
		case <-committed:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(leaderPollInterval):
		}
	}
	return driver.ErrNotLeader
}

func (ps *partitionSender) LoadStored(stored []queues.StoredMessage) (list []*driver.Outgoing, used int, release func()) {
	var loaded []*outgoingMessage
	for size := 0; used < len(stored) && size < driver.MaxBytes; used++ {
		m := new(outgoingMessage)
		ps.mu.Lock()
		routed := ps.load(m, &stored[used].Message, stored[used].Offset, stored[used].Time)
		ps.mu.Unlock()
		if !routed {
			continue
		}
		// A message that fails now is counted as lost.
		if hasRows, _ := ps.transformMessage(m); hasRows {
			loaded, list, size = append(loaded, m), append(list, &m.Outgoing), size+m.size()
		} else {
			ps.releaseAll(m)
		}
	}
	return list, used, func() { ps.releaseAll(loaded...) }
}

func (ps *partitionSender) releaseAll(list ...*outgoingMessage) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, m := range list {
		ps.release(m)
	}
}

// noCheckpoint is the driver.Checkpointer of the kinds that record no progress.
type noCheckpoint struct{ ps *partitionSender }

// ReleaseUnverified clears a checkpoint from when the connector was of another kind.
func (n noCheckpoint) ReleaseUnverified() {
	if group := n.ps.Group(); group.Checkpoint.Retains {
		n.ps.p.SettleAll(nil, queues.Done, n.ps.c.Now(), &queues.GroupCheckpoint{GroupID: group.ID, Tenure: n.ps.tenure}, nil)
	}
}

func (noCheckpoint) VerifyIfDue(context.Context, driver.Sink) error { return nil }
func (noCheckpoint) IsVerifying() bool                              { return false }
func (noCheckpoint) Digest(_, _ []byte, _ int64) int64              { return 0 }
func (noCheckpoint) TakeChange() *queues.GroupCheckpoint            { return nil }
func (noCheckpoint) RecordSent(uint64)                              {}
func (noCheckpoint) Reset()                                         {}
