package partition

import (
	"maps"
	"math/bits"
	"slices"
)

// When a member loses its connection or lets a lease expire, only its oldest message counts as
// failed. A member that processes several messages at once may have failed because of any of them,
// so all are suspects. Suspects are retried one at a time, which identifies the poison message.

// Isolation says whether a message must be the only one that its client has in flight.
type Isolation uint8

// Isolation values.
const (
	NotIsolated Isolation = iota
	// PreferAlone may be given up after a while, because the client may wait for a full batch.
	PreferAlone
	// RequireAlone marks a suspect's last attempt, whose failure makes it a dead letter.
	RequireAlone
)

// suspicion says how often a message was in flight during a failure of its member.
type suspicion uint8

const (
	notSuspected suspicion = iota
	// suspectedOnce is common after a restart or a network fault, and does not slow deliveries
	// down.
	suspectedOnce
	suspectedAgain
)

// maxConsecutiveSuspects is the number of a member's oldest messages that are all retried alone. It
// covers the default windows. Of the later ones, only those at positions that are powers of two
// are. They divide a large window into batches, so that a few more failures find the poison
// message.
const maxConsecutiveSuspects = 20

// suspectAll records a failure of member m for all the messages that it has in flight.
func (d *Dispatcher) suspectAll(c *groupDispatchState, m *GroupMember) {
	if c.stream || d.m.settings.MaxDeliveries == 0 {
		return
	}
	if c.suspects == nil {
		c.suspects = map[uint64]suspicion{}
	}
	// Before the map has doubled, remove the messages that were purged or dropped by retention.
	if len(c.suspects) >= c.pruneSuspectsAt {
		maps.DeleteFunc(c.suspects, func(offset uint64, _ suspicion) bool { return c.contains(offset) })
		c.pruneSuspectsAt = 2 * (len(c.suspects) + m.leased)
	}
	position := uint(m.leased) // the list begins with the newest lease
	for n := m.first; n != 0; n = d.leases.at(n).down {
		offset := d.leases.at(n).offset
		switch position--; {
		case c.suspects[offset] == notSuspected:
			c.suspects[offset] = suspectedOnce
		case position < maxConsecutiveSuspects || bits.OnesCount(position) == 1:
			c.suspects[offset] = suspectedAgain
		}
	}
}

// inheritSuspects derives the suspects of a new leader from the replicated failures. Those without
// a backoff were caused by a lost connection or an expired lease.
func inheritSuspects(all failures) map[uint64]suspicion {
	suspects := map[uint64]suspicion{}
	for offset, f := range all {
		if f.retryAt == 0 {
			suspects[offset] = suspicion(min(f.count, uint32(suspectedAgain)))
		}
	}
	return suspects
}

// isolationOf returns the isolation of the next delivery of a message.
func (d *Dispatcher) isolationOf(c *groupDispatchState, it pendingDelivery) Isolation {
	if len(c.suspects) == 0 {
		return NotIsolated
	}
	switch s := c.suspects[it.offset]; {
	case s != notSuspected && d.exhausted(it.count+1):
		return RequireAlone
	case s == suspectedAgain:
		return PreferAlone
	}
	return NotIsolated
}

// isConclusive reports whether a failure of its member makes the message of a lease a dead letter.
// That requires its last attempt, without other messages in flight.
func (d *Dispatcher) isConclusive(s *lease) bool {
	return d.exhausted(s.count) && (s.member.leased == 1 || s.member.groupState.suspects[s.offset] != notSuspected)
}

// pickFor returns the member with capacity for a message without a key, or nil if it must wait.
//
// A hung member has no leases left, so it would attract all suspects, and fail them. A suspect
// therefore waits for a connected member that has not let a lease expire, if there is one.
func (d *Dispatcher) pickFor(c *groupDispatchState, it pendingDelivery) *GroupMember {
	m := d.pickEligible(c, it.offset)
	if !m.mayBeHung || d.isolationOf(c, it) == NotIsolated {
		return m
	}
	isHealthy := func(m *GroupMember) bool {
		return !m.mayBeHung && !m.suspended && it.offset >= d.firstOffsetFor(m)
	}
	if i := slices.IndexFunc(c.open, isHealthy); i >= 0 {
		return c.open[i]
	}
	if slices.ContainsFunc(c.members, isHealthy) {
		return nil
	}
	return m
}
