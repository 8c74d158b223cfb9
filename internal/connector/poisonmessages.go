package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// This file handles endpoints that close the connection instead of rejecting a message. One failure
// cannot show whether the message or an outage is the cause, so a sender gathers evidence:
//
//  1. After several failed connections, it sends one message at a time.
//  2. It sends nothing on a new connection for a while. If that connection fails too, the endpoint
//     is down, and no message is blamed.
//  3. It sets aside (parks) a message that keeps failing, and tries later ones. This phase is
//     called isolation.
//  4. It dead-letters a parked message that fails again after another message was accepted.

const (
	// parkAfter is the number of times that a message must fail while sent alone before it is
	// parked and isolation starts.
	parkAfter = 3
	// maxStrikes is the number of failures after which a parked message is dead-lettered. Only
	// failures that occur after another message was accepted count (step 4 above).
	maxStrikes = 2
	// maxOvertaken is the maximum number of parked messages with the same key that a later message
	// may overtake.
	maxOvertaken = 3
	// maxOrderedFailures is the number of times that a message must fail at QoS 2 before it is
	// dead-lettered. Isolation is not possible at QoS 2, because packet identifiers must be used in
	// order.
	maxOrderedFailures = 5
	maxQuietPeriod     = 2 * time.Second
	// provenAge is the minimum time that a connection must have been open for its failure to be
	// strong evidence against a message. Only after such a failure may a later message with the
	// same key overtake a parked message. The failure of a younger connection is weak evidence: an
	// endpoint that is down but slow to fail can also close a connection just after a message was
	// sent.
	provenAge = time.Second
)

// suspicion is the evidence that a message makes connections fail.
type suspicion struct {
	failures int    // connections that failed while the message was the only one in flight
	parked   bool   // later messages are tried first
	evidence uint64 // value of partitionSender.acceptedTotal at the last failure
	strikes  int    // failures since another message proved that the endpoint works
}

// isolation is the state of a sender that looks for the messages that make connections fail.
type isolation struct {
	active     bool             // some message is parked
	alone      *outgoingMessage // the message in flight while active, or nil
	justFailed bool             // the last attempt failed; lastKey is its message's key
	lastKey    uint64
	proven     bool          // in this round, a message ended a connection of provenAge
	quiet      time.Duration // how long the next connection sends nothing
	// When no message is left to try because all are parked or must wait for a parked one, the
	// sender pauses until nextRound and then retries the parked messages. The pause grows with each
	// round.
	pause     time.Duration
	nextRound time.Time
}

// quietPeriod returns how long a new connection must stay open before the first message is sent on
// it.
func (ps *partitionSender) quietPeriod() time.Duration {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.isolation.quiet
}

// pickIsolated returns the next message to send during isolation, or nil. It ends isolation if no
// message is parked. The caller must hold mu.
//
// A message may overtake a parked message with the same key only immediately after the parked
// message has failed. This protects the order if the real cause was an outage. The outage is
// unlikely to have ended so soon, so the later message fails too.
func (ps *partitionSender) pickIsolated() *outgoingMessage {
	iso := &ps.isolation
	if iso.alone != nil {
		return nil
	}
	parked := map[uint64]int{}
	var other, follower *outgoingMessage
	for i := ps.first; i < ps.next; i++ {
		switch m := ps.slot(i); {
		case m.done:
		case m.parked && ps.hasEvidenceAgainst(m):
			iso.alone = m
			return m
		case m.parked:
			parked[m.key]++
		case parked[m.key] == 0:
			other = cmp.Or(other, m)
		case iso.justFailed && iso.proven && m.key == iso.lastKey && parked[m.key] <= maxOvertaken:
			follower = cmp.Or(follower, m)
		}
	}
	if len(parked) == 0 {
		*iso = isolation{quiet: iso.quiet}
		return nil
	}
	if iso.alone, iso.justFailed = cmp.Or(other, follower), false; iso.alone != nil {
		return iso.alone
	}
	if iso.nextRound.IsZero() {
		iso.pause, iso.proven = min(max(2*iso.pause, provenAge), maxBackoff), false
		iso.nextRound = time.Now().Add(iso.pause)
		time.AfterFunc(iso.pause, ps.signalWake)
	} else if !time.Now().Before(iso.nextRound) {
		for i := ps.first; i < ps.next; i++ {
			ps.slot(i).parked = false
		}
		iso.nextRound, iso.alone = time.Time{}, ps.slot(ps.first)
	}
	return iso.alone
}

// hasEvidenceAgainst reports whether another message was accepted after m was parked. The caller
// must hold mu.
func (ps *partitionSender) hasEvidenceAgainst(m *outgoingMessage) bool {
	return m.evidence < ps.acceptedTotal || m.strikes > 0
}

// attributeFailure records that a connection ended for the given reason, and dead-letters a message
// that has proved to be the cause. It returns the error to report. A timeout is never attributed to
// a message, because a broker under memory pressure stops responding to all messages.
func (ps *partitionSender) attributeFailure(why error) error {
	r, vague := errors.AsType[*messageRefusedError](why)
	_, known := errors.AsType[*retryAfterError](why)
	_, among := errors.AsType[*batchRefusedError](why)
	ps.mu.Lock()
	var culprit *outgoingMessage
	switch {
	case vague:
		culprit = ps.slot(uint64(r.at))
	case among:
		ps.suspect = ps.sent
	case errors.Is(why, errNoResponse) && (ps.bytes > writeSize || ps.c.o.Postgres()):
		ps.suspect, ps.doublings = ps.sent, min(ps.doublings+1, maxTimeoutDoublings)
	case known || errors.Is(why, errNoResponse) || errors.Is(why, errNotLeader) || errors.Is(why, context.Canceled) || !ps.hasInFlight():
	case ps.isolation.active:
		culprit = ps.isolation.alone
	case ps.sent-ps.first == 1:
		culprit = ps.slot(ps.first)
	default:
		if ps.failedConnections++; ps.failedConnections >= 3 {
			ps.suspect = ps.sent
		}
	}
	ps.isolation.alone = nil
	blamed := culprit != nil && !culprit.done
	ps.isolation.proven = blamed && (ps.isolation.proven || ps.lastActivity.Sub(ps.openedAt) >= provenAge)
	guilty := blamed && ps.blame(culprit)
	isolating := ps.isolation.active
	ps.mu.Unlock()
	if guilty {
		ps.handleResults([]sendResult{{at: culprit.at, err: fmt.Errorf("the connection fails every time this message is sent: %w", why)}}, nil)
	}
	if blamed && isolating {
		return &retryAtOnceError{why}
	}
	return why
}

// blame attributes a failed connection to m, and reports whether m must be dead-lettered. The
// caller must hold mu.
func (ps *partitionSender) blame(m *outgoingMessage) (guilty bool) {
	iso := &ps.isolation
	if m.failures++; m.failures > 1 {
		iso.quiet = min(2*time.Since(ps.lastActivity), maxQuietPeriod)
	}
	if ps.once != nil {
		return m.failures >= maxOrderedFailures
	}
	if m.parked && ps.hasEvidenceAgainst(m) {
		m.strikes++
	}
	if m.evidence = ps.acceptedTotal; m.failures >= parkAfter || iso.active {
		m.parked, iso.active, iso.justFailed, iso.lastKey = true, true, true, m.key
	}
	return m.strikes >= maxStrikes
}
