package connector

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// This file connects a sender to its diagnosis. It reports results, and carries out the trials and
// verdicts.

// quietPeriod returns how long a new connection must stay open before it sends a message.
func (ps *partitionSender) quietPeriod() time.Duration {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.diagnosis.quiet
}

// view returns the buffer for the diagnosis. The caller must hold mu while it uses the result.
func (ps *partitionSender) view() bufferView {
	return bufferView{ring: ps.ring, first: ps.first, next: ps.next, endOffset: ps.endOffset, isFull: ps.isFull(), scouted: ps.scout.message}
}

// pickTrial carries out the next step of the diagnosis, and returns the messages to send. All
// offsets are below bound; see driver.SequencedSink. The caller must hold mu.
func (ps *partitionSender) pickTrial(window int, bound uint64) []*outgoingMessage {
	now := time.Now()
	hasMessages := ps.first < ps.next
	if ps.sequence != nil && hasMessages {
		bound = min(bound, ps.slot(ps.first).Offset+driver.MaxWindow)
	}
	next := ps.diagnosis.nextTrial(ps.view(), trialConditions{
		now: now, window: window, bound: bound, jitter: driver.AddJitter,
		isScoutReady: hasMessages && ps.scout.isReady(ps.endOffset-1),
		canScan:      ps.canScan(now),
		isConcurrent: ps.isConcurrent && (ps.scout.message == nil || !ps.scout.message.InTrial),
	})
	switch next.action {
	case trialSendScouted:
		return []*outgoingMessage{ps.scout.take()}
	case trialScan:
		ps.scout.isWanted = true
	case trialSleep:
		ps.wakeAt(next.wakeAt)
	case trialBackOff:
		ps.down = true
		ps.RecordFailure(next.cause)
		ps.wakeAt(next.wakeAt)
	case trialNewRound:
		ps.scout.retryFailed()
	case trialResume:
		m := ps.scout.message
		if m != nil && !m.done { // scan again from the front
			ps.scout.next = 0
		}
		ps.releaseScout()
	}
	return next.messages
}

// needsNewSink returns the cause of an outage if its next round is due, and would use the sink that
// has failed. A client can keep an error or an outdated secret for its whole life.
func (ps *partitionSender) needsNewSink() (cause error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if d := &ps.diagnosis; ps.hasFailedRequest && d.phase == phaseOutage && d.inTrial == 0 && !time.Now().Before(d.nextRound) {
		return d.lastError
	}
	return nil
}

// wakeAt wakes the sender at the given time, instead of at any time set earlier. The caller must
// hold mu.
func (ps *partitionSender) wakeAt(at time.Time) {
	if ps.timer == nil {
		ps.timer = time.AfterFunc(time.Until(at), ps.signalWake)
	} else {
		ps.timer.Reset(time.Until(at))
	}
}

// retryNow ends all waits of the diagnosis.
func (ps *partitionSender) retryNow() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.diagnosis.endWaits(ps.view(), time.Now())
}

// handleFailedRequest runs the experiment for a failed request. It returns an error if the endpoint
// is down. Otherwise the sender continues with the same sink.
func (ps *partitionSender) handleFailedRequest(ctx context.Context, s driver.Sink, failure *driver.RequestError) error {
	if err := ps.testEndpoint(ctx, s, failure); err != nil {
		return err
	}
	ps.mu.Lock()
	ps.rewind()
	request := failedRequest{RequestError: failure}
	ps.hasFailedRequest = true
	for _, m := range failure.Messages {
		request.messages = append(request.messages, ps.byIndex(m.Index))
	}
	v := ps.diagnosis.recordFailedRequest(ps.view(), request, time.Now())
	// Report the connection as down after repeated timeouts. The diagnosis would take many more
	// timeouts to confirm that, and nothing is delivered meanwhile.
	if v.failsRoute {
		ps.failingRoute = request.messages[0].Route
	}
	if v.failsRoute || errors.Is(failure, driver.ErrNoResponse) && ps.diagnosis.failures > 1 {
		ps.down = true
		ps.RecordFailure(failure)
	}
	ps.mu.Unlock()
	if v.deadLetter != nil {
		ps.handleResults([]sendResult{{at: failure.Messages[0].Index, err: v.deadLetter}}, nil)
	} else if v.pauses {
		driver.SleepWithJitter(ctx, driver.MinBackoff)
	}
	return nil
}

// testEndpoint sends an empty write, if the sink can. It returns an error if the endpoint is down.
func (ps *partitionSender) testEndpoint(ctx context.Context, s driver.Sink, failure *driver.RequestError) error {
	w, ok := s.(driver.EmptyWriter)
	if !ok {
		return nil
	}
	ps.RecordActivity()
	err := w.WriteNothing(ctx)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	failure.Rejects, err = ps.diagnosis.recordEmptyWrite(failure, err)
	return err
}

// rewind makes the messages in flight available for sending again. The caller must hold mu.
func (ps *partitionSender) rewind() {
	for i := ps.first; ps.diagnosis.inTrial > 0 && i < ps.next; i++ {
		ps.diagnosis.endTrial(ps.slot(i))
	}
	ps.sent = ps.first
	if ps.scout.message != nil {
		ps.diagnosis.endTrial(ps.scout.message)
	}
}

// listInFlight returns the messages that await their result. The caller must hold mu.
func (ps *partitionSender) listInFlight() (list []*outgoingMessage) {
	if m := ps.scout.message; m != nil && m.InTrial {
		return []*outgoingMessage{m}
	}
	for i := ps.first; i < ps.next; i++ {
		if m := ps.slot(i); !m.done && (m.InTrial || !ps.diagnosis.isIsolating() && i < ps.sent) {
			list = append(list, m)
		}
	}
	return list
}

// handleFailedConnection runs the experiment for a connection that ended for the given reason, and
// returns the error to report.
func (ps *partitionSender) handleFailedConnection(why error) error {
	refusal, refused := errors.AsType[*driver.RefusalError](why)
	_, isOutage := errors.AsType[*driver.OutageError](why)
	ps.mu.Lock()
	failed := ps.listInFlight()
	if refused && slices.Contains(failed, ps.byIndex(refusal.Index)) {
		failed = []*outgoingMessage{ps.byIndex(refusal.Index)}
	}
	// A large message may only be slow, so it counts as hung only at the longest timeout.
	mayNeedMoreTime := len(failed) > 0 && len(failed[0].Payload) > progress.WriteSize && ps.doublings < driver.MaxTimeoutDoublings
	v := ps.diagnosis.recordFailedConnection(ps.view(), connectionFailure{
		why: why, messages: failed, openedAt: ps.openedAt, lastActivity: ps.lastActivity,
		mayBeSlow: ps.bytes > progress.WriteSize || ps.c.Kind.HasSlowBatches, mayHang: ps.c.Kind.HangsOnMessages && !mayNeedMoreTime,
	}, time.Now())
	if v.doublesTimeout {
		ps.doublings = min(ps.doublings+1, driver.MaxTimeoutDoublings)
	}
	ps.rewind()
	ps.mu.Unlock()
	if v.deadLetter != nil {
		ps.handleResults([]sendResult{{at: failed[0].Index, err: v.deadLetter}}, nil)
	}
	if len(failed) > 0 && !isOutage && ps.UsesSharedConnection() {
		wake.Signal(ps.c.receiver.Load().retry) // the sender's backoff paces the experiment
	}
	if v.reconnectsAtOnce {
		return &retryAtOnceError{why}
	}
	return why
}
