package connector

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/queues"
)

// handleResults settles accepted, expired and filtered messages, and dead-letters rejected ones. If
// onSettled is not nil, it is called once the settlements are on disk. The messages must not be
// used afterward.
func (ps *partitionSender) handleResults(list []sendResult, onSettled func()) {
	if len(list) == 0 {
		return
	}
	var rejected []queues.Rejection
	ps.mu.Lock()
	had, keyWantsMore := len(ps.unsettled), false
	ps.lastActivity = time.Now()
	for _, a := range list {
		switch m := ps.byIndex(a.at); {
		case m == nil || m.done:
		case m == ps.scout.message:
			ps.recordScoutResult(a)
		default:
			ps.recordResult(m, a)
			keyWantsMore = ps.shares.remove(m) || keyWantsMore
			if a.err != nil {
				rejected = append(rejected, queues.Rejection{Token: m.token, Detail: a.err.Error()})
			}
		}
	}
	// A message of a failing route can stay for days, and must not keep the buffer from advancing.
	skipsStuck := ps.from.c.keyShare > 0 || ps.failingRoute != nil
	if skipsStuck {
		ps.closeGaps()
	}
	// Advance past all finished messages, including any acknowledged out of order on an earlier
	// connection.
	for ps.first < ps.next && ps.slot(ps.first).done {
		ps.releaseFirst()
	}
	ps.sent = max(ps.sent, ps.first)
	// Delivery normally resumes when the buffer is half empty. With skipsStuck it resumes at once,
	// because stuck keys can keep the buffer more than half full.
	room := ps.fullAt > 0 && (skipsStuck || ps.next-ps.first <= ps.capacity()/2 && ps.bytes <= ps.fullAt/2)
	if room {
		ps.fullAt = 0
	}
	// A connection that counts as down is normally marked as up when the endpoint accepts a
	// message. If the buffer is empty, for example because the whole backlog has expired, there is
	// no message to accept, so mark the connection as up now.
	if ps.down && ps.first == ps.next && ps.rejections < alarmingRejections {
		ps.down, ps.failingRoute = false, nil
		ps.RecordConnected()
	}
	more, has := ps.sent < ps.next || ps.diagnosis.isIsolating(), len(ps.unsettled)
	ps.mu.Unlock()
	if len(rejected) > 0 {
		ps.c.DeadLettered.Add(int64(len(rejected)))
		ps.p.RejectAll(rejected)
	}
	if room || keyWantsMore {
		ps.consumer.NotifyRoom(ps.p)
		// NotifyRoom needs a later Pump. The result of the scout's message settles nothing, and so
		// would not cause one.
		ps.p.Wake()
	}
	switch {
	case onSettled != nil || has >= driver.MaxWindow/2 || keyWantsMore:
		ps.settle(onSettled)
	case had == 0 && has > 0:
		time.AfterFunc(driver.AckBatchDelay, func() { ps.settle(nil) })
	}
	if more {
		ps.signalWake()
	}
}

// recordResult applies the final result of a message. The caller must hold mu.
func (ps *partitionSender) recordResult(m *outgoingMessage, a sendResult) {
	m.done = true
	ps.diagnosis.endTrial(m)
	switch {
	case a.sentAhead:
		delete(ps.scout.sentAhead, m.Offset)
		ps.unsettled = append(ps.unsettled, m.token)
	case a.expired:
		detail := ""
		if m.liveOnly {
			detail = driver.LiveOnlyDetail
		}
		ps.unsettled = append(ps.unsettled, m.token)
		ps.c.ReportDrop(drop.QueueExpired, m.From, detail)
	case a.looped:
		ps.unsettled = append(ps.unsettled, m.token)
		ps.c.ReportDrop(drop.BridgeLoop, m.From, errLoop.Error())
	case a.filtered:
		ps.c.filtered.Add(1)
		ps.unsettled = append(ps.unsettled, m.token)
	case a.err == nil:
		ps.unsettled = append(ps.unsettled, m.token)
		ps.recordSent(m)
	default:
		ps.rejections++
		if ps.rejections >= alarmingRejections {
			ps.down = true
			ps.RecordFailure(fmt.Errorf("the last %d messages were rejected and dead-lettered; check the connector's settings and its permissions at the remote endpoint: %w", ps.rejections, a.err))
		} else {
			ps.c.Log.Warn("connector dead-lettered a message", "connector", ps.c.Name, "topic", string(m.Topic), "partition", ps.p.Number, "offset", m.Offset, "error", a.err)
		}
	}
}

// recordSent records that the endpoint has accepted m. The caller must hold mu.
func (ps *partitionSender) recordSent(m *outgoingMessage) {
	ps.c.sent.Add(1)
	ps.checkpoints.RecordSent(m.Offset)
	ps.rejections = 0
	ps.diagnosis.recordAccepted(ps.view(), m)
	if ps.down && (ps.failingRoute == nil || ps.failingRoute == m.Route) {
		ps.down, ps.failingRoute = false, nil
		ps.RecordConnected()
	}
}

// settle settles the acknowledged messages in the queue. If onSettled is not nil, it is called once
// the settlements are on disk.
func (ps *partitionSender) settle(onSettled func()) {
	ps.settling.Lock()
	defer ps.settling.Unlock()
	ps.mu.Lock()
	taken, checkpoint := ps.unsettled, ps.checkpoints.TakeChange()
	ps.unsettled = nil
	ps.mu.Unlock()
	if len(taken) > 0 || checkpoint != nil || onSettled != nil {
		ps.p.SettleAll(taken, queues.Done, ps.c.Now(), checkpoint, onSettled)
	}
}
