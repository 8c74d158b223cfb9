package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// A failure can have three causes: the endpoint is down, the batch is too large, or a message is
// bad. An error code often does not tell which, so the sender of every kind of connector finds out
// by experiment:
//
//  1. It repeats a failed batch once, because many failures are transient.
//  2. It tests the endpoint without a message: with an empty write, or with a connection that stays
//     quiet for a while. If that fails too, the endpoint is down.
//  3. It sends one message, and doubles the batch with each success, up to half the failed size.
//  4. It parks a message that fails alone, and sends other messages as controls. If the buffer
//     has none, it looks for them further back in the queue; see scout.
//  5. If a control succeeds, the parked message is suspect. It is retried with a backoff while the
//     other messages flow, and is dead-lettered if it keeps failing.
//  6. If no control succeeds, the endpoint is down. Nothing is dead-lettered. The sender backs off,
//     and then starts with a full batch again.

const (
	// maxControls is the number of controls that may fail in one round.
	maxControls = 8
	// overtakeAfter is the number of times that a message must fail before a later message with the
	// same key is used as a control.
	overtakeAfter = 3
	// A parked message is dead-lettered after a number of strikes: failures since a control
	// succeeded. A failed request is weaker evidence than a lost connection, because many endpoints
	// fail a few requests at random. repeatStrikes applies after a dead letter with the same key
	// and error. Each timeout holds up the other messages, so there are few of them.
	requestStrikes, timeoutStrikes, connectionStrikes, repeatStrikes = 8, 3, 2, 1
	maxQuietPeriod                                                   = 2 * time.Second
	// provenAge is the minimum time that a connection must have been open for its failure to let a
	// message be overtaken. An endpoint that is down but slow to fail can also close a young
	// connection just after a message was sent.
	provenAge = time.Second
	// deadLettersPerControl is the number of dead letters at repeatStrikes that one successful
	// control allows. The first control allows none, because a single success can be a fluke of an
	// outage.
	deadLettersPerControl = 32
	// ceilingCredit is the number of accepted messages that raise diagnosis.ceiling by one.
	ceilingCredit = 16
)

// requestError reports that the endpoint failed a request for an unknown cause. Unlike any other
// error from a sink, it leaves the sink usable, with no message in flight.
type requestError struct {
	error
	messages []*outgoingMessage // those in the failed request
	// rejects is true if the error blames the content. A message that was alone in the request is
	// then dead-lettered at once, unless an empty write gets the same answer.
	rejects bool
	// isTransient is true if the error suggests that the endpoint is slow or restarting. No message
	// then overtakes an earlier one with its key, because such an outage can end at any moment.
	isTransient bool
	answer      string // the endpoint's answer, without details that differ between requests
}

func (e *requestError) Unwrap() error { return e.error }

// emptyWriter is a sink that can test its endpoint without sending a message.
type emptyWriter interface {
	// writeNothing returns a *requestError if the endpoint answers with an error that may only mean
	// that it does not accept empty writes. It returns a *retryAfterError if the endpoint is down.
	writeNothing(ctx context.Context) error
}

// suspicion is the evidence against one message.
type suspicion struct {
	inTrial  bool      // in flight while messages are parked
	failures int       // failures while the message was sent alone
	parked   bool      // later messages are tried first
	accepted uint64    // partitionSender.acceptedTotal at the last failure
	suspect  bool      // a control has succeeded since the message was parked
	strikes  int       // failures as a suspect
	retryAt  time.Time // when to retry a suspect
}

// diagnosis is a sender's state of the experiments. The zero value means that all is well.
type diagnosis struct {
	failures int // failed attempts since a message was last accepted
	limit    int // most messages in flight, which grows with each accepted one; 0 means no limit
	ceiling  int // most messages in flight after a batch was too large; 0 means no limit
	credit   int // accepted messages toward raising the ceiling

	isolating bool  // some message is parked, so pickTrial selects the messages to send
	inTrial   int   // messages that pickTrial has returned and that have no result yet
	works     bool  // no message but a suspect has failed since one was accepted
	controls  int   // controls that have failed in this round
	lastError error // of the last message that was parked
	// retryFirst is the parked message at the front of a round's full batch, after that has failed.
	retryFirst *outgoingMessage
	// overtakes is the parked message that has just failed, if a later one with its key may be
	// tried.
	overtakes *outgoingMessage
	proven    bool          // in this round, a message failed on a connection of provenAge
	quiet     time.Duration // how long the next connection sends nothing
	pause     time.Duration // between rounds in which no control succeeds
	nextRound time.Time     // zero during a round
}

// endpointRecord is what a sender has learned about its endpoint. It outlasts a diagnosis.
type endpointRecord struct {
	acceptsEmpty bool // an empty write has succeeded
	// convicted holds the error of the last dead letter for each key, until a message with that key
	// is accepted. It applies only to messages below the offset controlledBelow, which were already
	// queued when the endpoint last accepted a message.
	convicted        map[uint64]string
	controlledBelow  uint64
	deadLetterBudget int // see deadLettersPerControl
}

// inFlightLimit returns the maximum number of unacknowledged messages: the sink's window, or fewer
// during experiments.
func (d *diagnosis) inFlightLimit(window int) int {
	return min(window, cmp.Or(d.limit, window), cmp.Or(d.ceiling, window))
}

// inFlightLimit is like diagnosis.inFlightLimit, but acquires mu.
func (ps *partitionSender) inFlightLimit(window int) int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.diagnosis.inFlightLimit(window)
}

// quietPeriod returns how long a new connection must stay open before it sends a message.
func (ps *partitionSender) quietPeriod() time.Duration {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.diagnosis.quiet
}

// endTrial records that m is no longer in flight. The caller must hold mu.
func (ps *partitionSender) endTrial(m *outgoingMessage) {
	if m.inTrial {
		m.inTrial = false
		ps.diagnosis.inTrial--
	}
	if m.done && ps.diagnosis.retryFirst == m {
		ps.diagnosis.retryFirst = nil
	}
}

// recordAccepted updates the diagnosis for an accepted message. The caller must hold mu.
func (ps *partitionSender) recordAccepted(m *outgoingMessage) {
	d, e := &ps.diagnosis, &ps.endpoint
	ps.acceptedTotal++
	e.controlledBelow = max(e.controlledBelow, ps.slot(ps.next-1).offset+1, m.offset)
	delete(e.convicted, m.key)
	if d.isolating {
		e.deadLetterBudget = min(e.deadLetterBudget+deadLettersPerControl, maxSentAhead)
	}
	d.failures = 0
	d.quiet = 0
	d.pause = 0
	d.controls = 0
	d.works = true
	d.overtakes = nil
	d.nextRound = time.Time{}
	if d.limit > 0 {
		d.limit = (d.limit + 1) % bridgeWindow
	}
	d.credit++
	if d.ceiling > 0 && d.credit >= ceilingCredit {
		d.ceiling, d.credit = (d.ceiling+1)%bridgeWindow, 0
	}
	if m.parked {
		// The cause was not in this message, so it may not be in the others either.
		for i := ps.first; i < ps.next; i++ {
			ps.slot(i).suspicion = suspicion{inTrial: ps.slot(i).inTrial}
		}
		d.limit = 0
	}
}

// pickTrial returns the next messages to send while some are parked, and ends the isolation if none
// is. One trial is in flight at a time, so that a failure can be attributed. All offsets are below
// bound; see exactlyOnceState. The caller must hold mu.
func (ps *partitionSender) pickTrial(window int, bound uint64) []*outgoingMessage {
	d, now := &ps.diagnosis, time.Now()
	if d.inTrial > 0 || window == 0 {
		return nil
	}
	if ps.once != nil && ps.first < ps.next {
		bound = min(bound, ps.slot(ps.first).offset+maxWindow)
	}
	c := ps.listCandidates(now, bound)
	switch first := d.retryFirst; {
	case !c.anyParked:
		d.isolating = false
		d.overtakes = nil
		d.retryFirst = nil
		d.nextRound = time.Time{}
		if m := ps.scout.message; m != nil && !m.done { // scan again from the front
			ps.scout.next = 0
		}
		ps.releaseScout()
		return nil
	case first != nil:
		d.retryFirst = nil
		return []*outgoingMessage{first}
	case d.works && c.due != nil:
		return []*outgoingMessage{c.due}
	case d.works && len(c.free) > 0:
		return c.free[:min(len(c.free), d.inFlightLimit(window))]
	case d.controls >= maxControls:
	case len(c.free) > 0:
		return []*outgoingMessage{pickControl(c.free)}
	case ps.scout.isReady(ps.slot(ps.next - 1).offset):
		return []*outgoingMessage{ps.scout.take()}
	case ps.needsScout(now):
		return nil
	case c.follower != nil:
		return []*outgoingMessage{c.follower}
	}
	d.overtakes = nil
	switch {
	case d.works && !c.wake.IsZero():
		ps.wakeAt(c.wake)
	case d.nextRound.IsZero():
		d.pause, d.works, ps.down = min(max(2*d.pause, 2*minBackoff), maxBackoff), false, true
		d.nextRound = now.Add(addJitter(d.pause))
		ps.recordFailure(d.lastError)
		ps.wakeAt(d.nextRound)
	case !now.Before(d.nextRound):
		return ps.beginRound(window, bound)
	}
	return nil
}

// beginRound returns a full batch, because the failures may have been an outage that has ended.
// Only the first message stays parked, so that the others can be controls again. The caller must
// hold mu.
func (ps *partitionSender) beginRound(window int, bound uint64) (list []*outgoingMessage) {
	d := &ps.diagnosis
	d.nextRound = time.Time{}
	d.controls = 0
	d.limit = 0
	d.ceiling = 0
	d.proven = false
	ps.scout.retryFailed()
	for i := ps.first; i < ps.next; i++ {
		m := ps.slot(i)
		m.parked, m.accepted = i == ps.first, ps.acceptedTotal
		if !m.done && m.offset < bound && len(list) < window {
			list = append(list, m)
		}
	}
	return list
}

// trialCandidates are the messages that pickTrial can choose from.
type trialCandidates struct {
	anyParked bool
	due       *outgoingMessage   // the first suspect to retry now
	wake      time.Time          // when the next suspect is due; zero if there is none
	free      []*outgoingMessage // not behind a parked message with the same key
	follower  *outgoingMessage   // the next message behind diagnosis.overtakes
}

// listCandidates scans the buffer. The caller must hold mu.
//
// A message may overtake a parked one with the same key only immediately after that one has failed.
// If the real cause is an outage, it is unlikely to have ended so soon, and the order is safe.
func (ps *partitionSender) listCandidates(now time.Time, bound uint64) (c trialCandidates) {
	blocked, overtakes := map[uint64]bool{}, ps.diagnosis.overtakes
	for i := ps.first; i < ps.next; i++ {
		switch m := ps.slot(i); {
		case m.done:
		case m.parked:
			fresh := m.accepted < ps.acceptedTotal
			m.suspect = m.suspect || fresh
			if m.suspect && !blocked[m.key] {
				// A parked message keeps the buffer from advancing. Once that holds up the queue,
				// each new success is reason enough to retry.
				if !now.Before(m.retryAt) || fresh && ps.isFull() {
					c.due = cmp.Or(c.due, m)
				} else if c.wake.IsZero() || m.retryAt.Before(c.wake) {
					c.wake = m.retryAt
				}
			}
			c.anyParked, blocked[m.key] = true, true
		case m.offset >= bound:
		case !blocked[m.key]:
			c.free = append(c.free, m)
		case overtakes != nil && m.key == overtakes.key:
			c.follower = cmp.Or(c.follower, m)
		}
	}
	return c
}

// pickControl returns the oldest message of some key: the one that has failed least often. Among
// equals it prefers the key that has appeared last, because bad messages come in bursts.
func pickControl(free []*outgoingMessage) (control *outgoingMessage) {
	seen := map[uint64]bool{}
	for _, m := range free {
		if !seen[m.key] && (control == nil || m.failures <= control.failures) {
			control = m
		}
		seen[m.key] = true
	}
	return control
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
	if d := &ps.diagnosis; !d.nextRound.IsZero() {
		d.nextRound, d.pause = time.Now(), 0
	}
	for i := ps.first; i < ps.next; i++ {
		ps.slot(i).retryAt = time.Time{}
	}
}

// handleFailedRequest runs the experiment for a failed request. It returns an error if the endpoint
// is down. Otherwise the sender continues with the same sink.
func (ps *partitionSender) handleFailedRequest(ctx context.Context, s sink, failure *requestError) error {
	if err := ps.testEndpoint(ctx, s, failure); err != nil {
		return err
	}
	ps.mu.Lock()
	d, m, n := &ps.diagnosis, failure.messages[0], len(failure.messages)
	ps.rewind()
	var verdict error
	repeats, maxStrikes := false, requestStrikes
	if errors.Is(failure, errNoResponse) {
		maxStrikes = timeoutStrikes
	}
	d.failures++
	switch {
	case n == 1 && failure.rejects:
		verdict = failure
		d.failures = 0
		d.ceiling = 0
	case n == 1 && (m.failures > 0 || d.isolating):
		// An endpoint that fails requests at random must not make messages overtake each other.
		d.proven = !failure.isTransient && m.failures >= requestStrikes
		if failure.isTransient {
			d.overtakes = nil
		}
		verdict = ps.blame(m, failure, maxStrikes)
	case n == 1:
		m.failures++
	case d.failures > 1 || failure.rejects || d.limit > 0 || d.ceiling > 0:
		ps.narrow(m)
		d.ceiling, d.credit = n/2, 0
	default:
		repeats = true
	}
	ps.mu.Unlock()
	if verdict != nil {
		ps.handleResults([]sendResult{{at: m.at, err: verdict}}, nil)
	} else if repeats {
		sleepWithJitter(ctx, minBackoff)
	}
	return nil
}

// testEndpoint sends an empty write, if the sink can. It returns an error if the endpoint is down.
func (ps *partitionSender) testEndpoint(ctx context.Context, s sink, failure *requestError) error {
	w, ok := s.(emptyWriter)
	if !ok {
		return nil
	}
	ps.recordActivity()
	err := w.writeNothing(ctx)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	switch refusal, ambiguous := errors.AsType[*requestError](err); {
	case err == nil:
		ps.endpoint.acceptsEmpty = true
	case !ambiguous:
		return err
	case ps.endpoint.acceptsEmpty:
		return &retryAfterError{refusal.error, 0}
	case refusal.answer == failure.answer:
		failure.rejects = false
	}
	return nil
}

// rewind makes the messages in flight available for sending again. The caller must hold mu.
func (ps *partitionSender) rewind() {
	for i := ps.first; ps.diagnosis.inTrial > 0 && i < ps.next; i++ {
		ps.endTrial(ps.slot(i))
	}
	ps.sent = ps.first
	if ps.scout.message != nil {
		ps.endTrial(ps.scout.message)
	}
}

// narrow starts over with one message after a batch that begins with first has failed. The caller
// must hold mu.
func (ps *partitionSender) narrow(first *outgoingMessage) {
	ps.diagnosis.limit = 1
	if first.parked {
		ps.diagnosis.retryFirst = first
	}
}

// listInFlight returns the messages that await their result. The caller must hold mu.
func (ps *partitionSender) listInFlight() (list []*outgoingMessage) {
	if m := ps.scout.message; m != nil && m.inTrial {
		return []*outgoingMessage{m}
	}
	for i := ps.first; i < ps.next; i++ {
		if m := ps.slot(i); !m.done && (m.inTrial || !ps.diagnosis.isolating && i < ps.sent) {
			list = append(list, m)
		}
	}
	return list
}

// handleFailedConnection runs the experiment for a connection that ended for the given reason, and
// returns the error to report. A timeout is never attributed to a message, because a broker under
// memory pressure stops responding to all messages.
func (ps *partitionSender) handleFailedConnection(why error) error {
	refusal, refused := errors.AsType[*messageRefusedError](why)
	_, isOutage := errors.AsType[*retryAfterError](why)
	ps.mu.Lock()
	d, failed := &ps.diagnosis, ps.listInFlight()
	if refused && slices.Contains(failed, ps.byIndex(refusal.at)) {
		failed = []*outgoingMessage{ps.byIndex(refusal.at)}
	}
	var verdict error
	blamed := false
	switch {
	case len(failed) == 0 || errors.Is(why, errNotLeader) || errors.Is(why, context.Canceled):
	case isOutage:
		d.limit, d.ceiling = 0, 0
	case errors.Is(why, errNoResponse):
		if ps.bytes > writeSize || ps.c.o.Postgres() {
			ps.narrow(failed[0])
			ps.doublings = min(ps.doublings+1, maxTimeoutDoublings)
		}
	case len(failed) > 1:
		d.failures++
		if d.failures > 2 || d.limit > 0 || d.isolating {
			ps.narrow(failed[0])
		}
	default:
		m := failed[0]
		d.proven = d.proven || ps.lastActivity.Sub(ps.openedAt) >= provenAge
		if m.failures > 0 {
			d.quiet = min(2*time.Since(ps.lastActivity), maxQuietPeriod)
		}
		if m.failures >= overtakeAfter && d.pause >= provenAge && !d.works {
			d.quiet = max(d.quiet, provenAge) // to become proven
		}
		blamed = m.failures > 1 || d.isolating
		if blamed {
			verdict = ps.blame(m, why, connectionStrikes)
		} else {
			m.failures++
		}
	}
	ps.rewind()
	atOnce := blamed && d.isolating
	ps.mu.Unlock()
	if verdict != nil {
		ps.handleResults([]sendResult{{at: failed[0].at, err: verdict}}, nil)
	}
	if len(failed) > 0 && !isOutage && ps.usesSharedConnection() {
		wake.Signal(ps.c.receiver.Load().retry) // the sender's backoff paces the experiment
	}
	if atOnce {
		return &retryAtOnceError{why}
	}
	return why
}

// blame records that m has failed alone. It parks m, or returns the reason to dead-letter it. The
// caller must hold mu.
func (ps *partitionSender) blame(m *outgoingMessage, why error, maxStrikes int) (verdict error) {
	d, e := &ps.diagnosis, &ps.endpoint
	if m == ps.scout.message {
		d.controls = d.controls + 1
		d.works = false
		d.lastError = why
		return nil
	}
	m.failures++
	cause := "connection lost" // such errors differ in ports and system calls
	if _, ok := errors.AsType[*requestError](why); ok {
		cause = why.Error()
	}
	wasSuspect := m.suspect && d.works
	if d.works && e.convicted[m.key] == cause && m.offset < e.controlledBelow && e.deadLetterBudget > deadLettersPerControl {
		m.suspect, maxStrikes = true, repeatStrikes
	}
	if wasSuspect {
		m.strikes++
	} else if !m.suspect || !d.works {
		d.controls, d.works = d.controls+1, false
		if e.convicted[m.key] != cause {
			e.deadLetterBudget = 0
		}
	}
	if m.strikes >= maxStrikes {
		if len(e.convicted) >= maxWindow || e.convicted == nil {
			e.convicted = map[uint64]string{}
		}
		e.convicted[m.key], e.deadLetterBudget, d.ceiling = cause, max(0, e.deadLetterBudget-1), 0
		return fmt.Errorf("the endpoint fails every time this message is sent, but accepts others: %w", why)
	}
	m.parked = true
	m.accepted = ps.acceptedTotal
	m.retryAt = time.Time{}
	if wasSuspect {
		m.retryAt = time.Now().Add(minBackoff << m.strikes)
	}
	if d.overtakes != nil && d.overtakes.key == m.key || d.proven && m.failures >= overtakeAfter && !d.works {
		d.overtakes = m
	}
	d.isolating = true
	d.limit = 1
	d.ceiling = 0
	d.lastError = why
	return nil
}
