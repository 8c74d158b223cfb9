package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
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

// failedRequest is a driver.RequestError, with the sender's view of its messages.
type failedRequest struct {
	*driver.RequestError
	messages []*outgoingMessage
}

// suspicion is the evidence against one message.
type suspicion struct {
	failures    int       // failures while the message was sent alone
	parked      bool      // later messages are tried first
	accepted    uint64    // endpointRecord.acceptedTotal at the last failure
	suspect     bool      // a control has succeeded since the message was parked
	strikes     int       // failures as a suspect
	retryAt     time.Time // when to retry a suspect
	awaitsRoute bool      // it is parked by parkForRoute
}

// phase is the stage of a diagnosis.
type phase uint8

const (
	// phaseStarting sends messages in order. The endpoint has not shown that it works.
	phaseStarting phase = iota
	// phaseFlowing sends messages in order, to an endpoint that has accepted one.
	phaseFlowing
	// phaseControls sends other messages one at a time, because a message was parked.
	phaseControls
	// phaseSuspects retries the parked messages between the others. No message but a suspect has
	// failed since one was accepted. Strikes count only while that is so.
	phaseSuspects
	// phaseOutage waits for the next round, because no control has succeeded.
	phaseOutage
)

// diagnosis is the state machine of the experiments. Results go in through recordAccepted,
// recordEmptyWrite, recordFailedRequest and recordFailedConnection, and the last two return a
// verdict. nextTrial returns what to send. It does no I/O, takes no lock and reads no clock. Apart
// from itself, it changes only the suspicion and InTrial of messages. The zero value is ready to
// use.
type diagnosis struct {
	phase    phase
	endpoint endpointRecord

	failures int // failed attempts since a message was last accepted
	limit    int // most messages in flight, which grows with each accepted one; 0 means no limit
	ceiling  int // most messages in flight after a batch was too large; 0 means no limit
	credit   int // accepted messages toward raising the ceiling

	inTrial   int   // messages that nextTrial has returned and that have no result yet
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
	nextRound time.Time     // when phaseOutage ends
}

// endpointRecord is what a sender has learned about its endpoint. It outlasts a reset.
type endpointRecord struct {
	acceptedTotal uint64 // messages accepted on all connections
	acceptsEmpty  bool   // an empty write has succeeded
	// convicted holds the error of the last dead letter for each key, until a message with that key
	// is accepted. It applies only to messages below the offset controlledBelow, which were already
	// queued when the endpoint last accepted a message.
	convicted        map[uint64]string
	controlledBelow  uint64
	deadLetterBudget int // see deadLettersPerControl
	// acceptedEnd exceeds the offsets of the messages that were accepted for each route.
	acceptedEnd map[*config.ConnectorRoute]uint64
}

// bufferView is the part of a sender's buffer that a diagnosis reads.
type bufferView struct {
	ring        []*outgoingMessage
	first, next uint64 // see partitionSender
	endOffset   uint64 // see partitionSender
	isFull      bool
	scouted     *outgoingMessage // the scout's message, or nil
}

func (b bufferView) slot(position uint64) *outgoingMessage {
	return b.ring[position%uint64(len(b.ring))]
}

// reset forgets the experiments, after the buffer was discarded.
func (d *diagnosis) reset() { *d = diagnosis{endpoint: d.endpoint} }

// isIsolating reports whether nextTrial selects the messages to send.
func (d *diagnosis) isIsolating() bool { return d.phase != phaseStarting && d.phase != phaseFlowing }

// endpointWorks reports whether no message but a suspect has failed since one was accepted.
func (d *diagnosis) endpointWorks() bool { return d.phase == phaseFlowing || d.phase == phaseSuspects }

// beginIsolation records that a message is parked.
func (d *diagnosis) beginIsolation() {
	switch d.phase {
	case phaseStarting:
		d.phase = phaseControls
	case phaseFlowing:
		d.phase = phaseSuspects
	}
}

// endIsolation records that no message is parked any more.
func (d *diagnosis) endIsolation() {
	if d.endpointWorks() {
		d.phase = phaseFlowing
	} else {
		d.phase = phaseStarting
	}
	d.overtakes = nil
	d.retryFirst = nil
}

// recordFailedControl records a failure that puts the endpoint in doubt.
func (d *diagnosis) recordFailedControl() {
	d.controls++
	switch d.phase {
	case phaseFlowing:
		d.phase = phaseStarting
	case phaseSuspects:
		d.phase = phaseControls
	}
}

// inFlightLimit returns the maximum number of unacknowledged messages: the sink's window, or fewer
// during experiments.
func (d *diagnosis) inFlightLimit(window int) int {
	return min(window, cmp.Or(d.limit, window), cmp.Or(d.ceiling, window))
}

// beginTrial records that m, a message of a trial, is in flight.
func (d *diagnosis) beginTrial(m *outgoingMessage) {
	m.InTrial = true
	d.inTrial++
}

// endTrial records that m is no longer in flight.
func (d *diagnosis) endTrial(m *outgoingMessage) {
	if m.InTrial {
		m.InTrial = false
		d.inTrial--
	}
	if m.done && d.retryFirst == m {
		d.retryFirst = nil
	}
}

// recordAccepted updates the diagnosis for an accepted message.
func (d *diagnosis) recordAccepted(b bufferView, m *outgoingMessage) {
	e := &d.endpoint
	e.acceptedTotal++
	e.controlledBelow = max(e.controlledBelow, b.endOffset, m.Offset)
	delete(e.convicted, m.Key)
	if m.Route != nil {
		if e.acceptedEnd == nil {
			e.acceptedEnd = map[*config.ConnectorRoute]uint64{}
		}
		e.acceptedEnd[m.Route] = max(e.acceptedEnd[m.Route], m.Offset+1)
	}
	if d.isIsolating() {
		e.deadLetterBudget = min(e.deadLetterBudget+deadLettersPerControl, maxSentAhead)
		d.phase = phaseSuspects
	} else {
		d.phase = phaseFlowing
	}
	d.failures = 0
	d.quiet = 0
	d.pause = 0
	d.controls = 0
	d.overtakes = nil
	if d.limit > 0 {
		d.limit = (d.limit + 1) % driver.MaxBufferSize
	}
	d.credit++
	if d.ceiling > 0 && d.credit >= ceilingCredit {
		d.ceiling, d.credit = (d.ceiling+1)%driver.MaxBufferSize, 0
	}
	if m.parked {
		// The cause was not in this message, so it may not be in the others either.
		for i := b.first; i < b.next; i++ {
			b.slot(i).suspicion = suspicion{}
		}
		d.limit = 0
	}
}

// trialAction is what a sender must do next while messages are parked.
type trialAction uint8

const (
	trialWait        trialAction = iota // wait for a result, a delivery or an earlier timer
	trialSend                           // send the messages
	trialSendScouted                    // send the scout's message
	trialScan                           // look for a control beyond the buffer
	trialSleep                          // wait until a suspect is due, at wakeAt
	trialBackOff                        // report the outage, and wait until wakeAt
	trialNewRound                       // send the messages, and let the scout start over
	trialResume                         // send in order again
)

// trial is the result of nextTrial.
type trial struct {
	action   trialAction
	messages []*outgoingMessage
	wakeAt   time.Time
	cause    error // of the outage
}

func sendTrial(messages ...*outgoingMessage) trial {
	return trial{action: trialSend, messages: messages}
}

// trialConditions describes what a sender can do at the moment.
type trialConditions struct {
	now          time.Time
	window       int                               // most messages in a trial
	bound        uint64                            // exclusive limit of the offsets
	isScoutReady bool                              // trialSendScouted is possible
	canScan      bool                              // trialScan is possible
	isConcurrent bool                              // the sink reports which request failed
	jitter       func(time.Duration) time.Duration // varies the pause between rounds
}

// nextTrial returns the next step while messages are parked, and ends the isolation if none is. One
// trial is in flight at a time, so that a failure can be attributed, unless the sink can do that.
func (d *diagnosis) nextTrial(b bufferView, in trialConditions) trial {
	if d.inTrial > 0 && !in.isConcurrent || in.window == 0 {
		return trial{action: trialWait}
	}
	c := d.listCandidates(b, in.now, in.bound)
	if d.inTrial > 0 {
		return d.nextConcurrentTrial(&c, in.window)
	}
	first := d.retryFirst
	// A burst can fill the buffer with more bad keys than a round has controls.
	isScoutsTurn := d.controls >= maxControls/2 && (in.isScoutReady || in.canScan)
	switch {
	case !c.anyParked:
		d.endIsolation()
		return trial{action: trialResume}
	case first != nil:
		d.retryFirst = nil
		return sendTrial(first)
	case d.phase == phaseSuspects && c.follower != nil && d.overtakes.awaitsRoute:
		return sendTrial(c.follower)
	case d.phase == phaseSuspects && c.due != nil:
		return sendTrial(c.due)
	case d.phase == phaseSuspects && len(c.free) > 0:
		return sendTrial(c.free[:min(len(c.free), d.inFlightLimit(in.window))]...)
	case d.controls >= maxControls:
	case len(c.free) > 0 && !isScoutsTurn:
		return sendTrial(pickControl(c.free))
	case in.isScoutReady:
		return trial{action: trialSendScouted}
	case in.canScan:
		return trial{action: trialScan}
	case c.follower != nil:
		return sendTrial(c.follower)
	}
	d.overtakes = nil
	switch {
	case d.phase == phaseSuspects && !c.wake.IsZero():
		return trial{action: trialSleep, wakeAt: c.wake}
	case d.phase != phaseOutage:
		d.phase = phaseOutage
		d.pause = min(max(2*d.pause, 2*driver.MinBackoff), maxBackoff)
		d.nextRound = in.now.Add(in.jitter(d.pause))
		return trial{action: trialBackOff, wakeAt: d.nextRound, cause: d.lastError}
	case !in.now.Before(d.nextRound):
		return trial{action: trialNewRound, messages: d.beginRound(b, in.window, in.bound)}
	}
	return trial{action: trialWait}
}

// nextConcurrentTrial is nextTrial while messages are in flight. A parked message may hang until
// its timeout, which must not hold up other keys.
func (d *diagnosis) nextConcurrentTrial(c *trialCandidates, window int) trial {
	room := d.inFlightLimit(window) - c.freeInTrial
	switch {
	case !c.anyParked:
	case d.phase == phaseSuspects && c.due != nil && !c.isParkedInTrial:
		return sendTrial(c.due)
	case len(c.free) == 0:
	case d.phase == phaseSuspects && room > 0:
		return sendTrial(c.free[:min(len(c.free), room)]...)
	case c.isParkedInTrial && c.freeInTrial == 0 && d.controls < maxControls:
		return sendTrial(pickControl(c.free))
	}
	return trial{action: trialWait}
}

// endWaits makes the next round and all suspects due.
func (d *diagnosis) endWaits(b bufferView, now time.Time) {
	if d.phase == phaseOutage {
		d.nextRound, d.pause = now, 0
	}
	for i := b.first; i < b.next; i++ {
		b.slot(i).retryAt = time.Time{}
	}
}

// beginRound returns a full batch, because the failures may have been an outage that has ended.
// Only the first message stays parked, so that the others can be controls again.
func (d *diagnosis) beginRound(b bufferView, window int, bound uint64) (list []*outgoingMessage) {
	d.phase = phaseControls
	d.controls = 0
	d.limit = 0
	d.ceiling = 0
	d.proven = false
	for i := b.first; i < b.next; i++ {
		m := b.slot(i)
		m.parked, m.accepted = i == b.first, d.endpoint.acceptedTotal
		if !m.done && m.Offset < bound && len(list) < window {
			list = append(list, m)
		}
	}
	return list
}

// trialCandidates are the messages that nextTrial can choose from.
type trialCandidates struct {
	anyParked bool
	due       *outgoingMessage   // the first suspect to retry now
	wake      time.Time          // when the next suspect is due; zero if there is none
	free      []*outgoingMessage // not in flight, nor behind a parked message with the same key
	follower  *outgoingMessage   // the next message behind diagnosis.overtakes

	isParkedInTrial bool
	freeInTrial     int // messages that would be free if they were not in flight
}

// listCandidates scans the buffer.
//
// A message may overtake a parked one with the same key only immediately after that one has failed.
// If the real cause is an outage, it is unlikely to have ended so soon, and the order is safe.
func (d *diagnosis) listCandidates(b bufferView, now time.Time, bound uint64) (c trialCandidates) {
	blocked, overtakes := map[uint64]bool{}, d.overtakes
	for i := b.first; i < b.next; i++ {
		m := b.slot(i)
		switch {
		case m.done:
		case m.parked:
			fresh := m.accepted < d.endpoint.acceptedTotal
			m.suspect = m.suspect || fresh
			if m.suspect && !blocked[m.Key] {
				// A parked message keeps the buffer from advancing. Once that holds up the queue,
				// each new success is reason enough to retry.
				if !now.Before(m.retryAt) || fresh && b.isFull {
					c.due = cmp.Or(c.due, m)
				} else if c.wake.IsZero() || m.retryAt.Before(c.wake) {
					c.wake = m.retryAt
				}
			}
			c.anyParked, blocked[m.Key] = true, true
			c.isParkedInTrial = c.isParkedInTrial || m.InTrial
		case m.Offset >= bound:
		case !blocked[m.Key] && m.InTrial:
			c.freeInTrial++
		case !blocked[m.Key]:
			c.free = append(c.free, m)
		case overtakes != nil && m.Key == overtakes.Key:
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
		if !seen[m.Key] && (control == nil || m.failures <= control.failures) {
			control = m
		}
		seen[m.Key] = true
	}
	return control
}

// verdict is what a sender must do after a failure. The zero value means to retry as usual.
type verdict struct {
	deadLetter       error // if not nil, the reason to dead-letter the one message that failed
	failsRoute       bool  // the message's route is down, even while others work
	pauses           bool  // wait briefly before the batch is repeated
	doublesTimeout   bool  // the transfer may only have been slow
	reconnectsAtOnce bool  // skip the backoff, because the trials have their own
}

// recordEmptyWrite takes the result of the empty write that followed a failed request. It returns
// whether that failure still counts as a rejection, and an error if the endpoint is down.
func (d *diagnosis) recordEmptyWrite(failure *driver.RequestError, result error) (rejects bool, outage error) {
	refusal, ambiguous := errors.AsType[*driver.RequestError](result)
	switch {
	case result == nil:
		d.endpoint.acceptsEmpty = true
	case !ambiguous:
		outage = result
	case d.endpoint.acceptsEmpty:
		outage = &driver.OutageError{Err: refusal.Err}
	case refusal.Answer == failure.Answer:
		return false, nil
	}
	return failure.Rejects, outage
}

// recordFailedRequest judges a failed request to an endpoint that is not known to be down.
func (d *diagnosis) recordFailedRequest(b bufferView, failure failedRequest, now time.Time) (v verdict) {
	m, n := failure.messages[0], len(failure.messages)
	maxStrikes := requestStrikes
	if errors.Is(failure, driver.ErrNoResponse) {
		maxStrikes = timeoutStrikes
	}
	d.failures++
	switch {
	case n == 1 && (failure.Rejects || failure.IsOfRoute && d.endpoint.acceptedEnd[m.Route] > m.Offset):
		v.deadLetter = failure.RequestError
		d.failures = 0
		d.ceiling = 0
	case n == 1 && failure.IsOfRoute && d.endpointWorks() && m != b.scouted:
		v.failsRoute = true
		d.parkForRoute(m, failure.RequestError, now)
	case n == 1 && (m.failures > 0 || d.isIsolating()):
		// An endpoint that fails requests at random must not make messages overtake each other.
		d.proven = !failure.IsTransient && m.failures >= requestStrikes
		if failure.IsTransient {
			d.overtakes = nil
		}
		if v.failsRoute = failure.IsOfRoute; v.failsRoute { // other routes prove nothing
			m.suspect, m.strikes = false, 0
			delete(d.endpoint.convicted, m.Key)
		}
		v.deadLetter = d.blame(b, m, failure.RequestError, maxStrikes, now)
	case n == 1:
		m.failures++
	case d.failures > 1 || failure.Rejects || d.limit > 0 || d.ceiling > 0:
		d.narrow(m)
		d.ceiling, d.credit = n/2, 0
	default:
		v.pauses = true
	}
	return v
}

// connectionFailure describes a connection that has ended.
type connectionFailure struct {
	why                    error
	messages               []*outgoingMessage // those that may be the cause
	openedAt, lastActivity time.Time
	mayBeSlow              bool // the size of the batch can explain a timeout
	mayHang                bool // see driver.Kind.HangsOnMessages
}

// recordFailedConnection judges a connection that has ended. A timeout is usually not attributed to
// a message, because a broker under memory pressure stops responding to all messages.
func (d *diagnosis) recordFailedConnection(b bufferView, f connectionFailure, now time.Time) (v verdict) {
	why, failed := f.why, f.messages
	_, isOutage := errors.AsType[*driver.OutageError](why)
	isTimeout := errors.Is(why, driver.ErrNoResponse)
	if isTimeout && f.mayHang && len(failed) > 0 {
		failed, isTimeout = failed[:1], false
	}
	switch {
	case len(failed) == 0 || errors.Is(why, driver.ErrNotLeader) || errors.Is(why, context.Canceled):
	case isOutage:
		d.limit, d.ceiling = 0, 0
	case isTimeout:
		if f.mayBeSlow {
			d.narrow(failed[0])
			v.doublesTimeout = true
		}
	case len(failed) > 1:
		d.failures++
		if d.failures > 2 || d.limit > 0 || d.isIsolating() {
			d.narrow(failed[0])
		}
	default:
		m := failed[0]
		d.proven = d.proven || f.lastActivity.Sub(f.openedAt) >= provenAge
		if m.failures > 0 {
			d.quiet = min(2*now.Sub(f.lastActivity), maxQuietPeriod)
		}
		if m.failures >= overtakeAfter && d.pause >= provenAge && !d.endpointWorks() {
			d.quiet = max(d.quiet, provenAge) // to become proven
		}
		if m.failures > 1 || d.isIsolating() {
			v.deadLetter = d.blame(b, m, why, connectionStrikes, now)
			v.reconnectsAtOnce = d.isIsolating()
		} else {
			m.failures++
		}
	}
	return v
}

// parkForRoute parks a message whose route has failed at a working endpoint. That is no evidence
// against the endpoint or against m, so the other messages keep their pace, and m gets no strike.
func (d *diagnosis) parkForRoute(m *outgoingMessage, why error, now time.Time) {
	const maxDoublings = 9 // about 25 seconds
	m.retryAt = now.Add(driver.MinBackoff << min(m.failures, maxDoublings))
	m.failures++
	m.parked, m.suspect, m.awaitsRoute, m.strikes, m.accepted = true, true, true, 0, d.endpoint.acceptedTotal
	// A later message with the same key may be the only one that can show that the route works.
	if d.overtakes != nil && d.overtakes.Key == m.Key || m.failures >= requestStrikes {
		d.overtakes = m
	}
	d.beginIsolation()
	d.failures, d.ceiling, d.lastError = 0, 0, why
}

// narrow starts over with one message after a batch that begins with first has failed.
func (d *diagnosis) narrow(first *outgoingMessage) {
	d.limit = 1
	if first.parked {
		d.retryFirst = first
	}
}

// blame records that m has failed alone. It parks m, or returns the reason to dead-letter it.
func (d *diagnosis) blame(b bufferView, m *outgoingMessage, why error, maxStrikes int, now time.Time) error {
	e := &d.endpoint
	if m == b.scouted {
		d.recordFailedControl()
		d.lastError = why
		return nil
	}
	m.failures++
	cause := "connection lost" // such errors differ in ports and system calls
	if _, ok := errors.AsType[*driver.RequestError](why); ok {
		cause = why.Error()
	}
	wasSuspect := m.suspect && d.endpointWorks()
	if d.endpointWorks() && e.convicted[m.Key] == cause && m.Offset < e.controlledBelow && e.deadLetterBudget > deadLettersPerControl {
		m.suspect, maxStrikes = true, repeatStrikes
	}
	if wasSuspect {
		m.strikes++
	} else if !m.suspect || !d.endpointWorks() {
		d.recordFailedControl()
		if e.convicted[m.Key] != cause {
			e.deadLetterBudget = 0
		}
	}
	if m.strikes >= maxStrikes {
		if len(e.convicted) >= driver.MaxWindow || e.convicted == nil {
			e.convicted = map[uint64]string{}
		}
		e.convicted[m.Key] = cause
		e.deadLetterBudget = max(0, e.deadLetterBudget-1)
		d.ceiling = 0
		return fmt.Errorf("the endpoint fails every time this message is sent, but accepts others: %w", why)
	}
	m.parked = true
	m.accepted = d.endpoint.acceptedTotal
	m.retryAt = time.Time{}
	if wasSuspect {
		m.retryAt = now.Add(driver.MinBackoff << m.strikes)
	}
	if d.overtakes != nil && d.overtakes.Key == m.Key || d.proven && m.failures >= overtakeAfter && !d.endpointWorks() {
		d.overtakes = m
	}
	d.beginIsolation()
	d.limit = 1
	d.ceiling = 0
	d.lastError = why
	return nil
}
