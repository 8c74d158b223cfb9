package session

import "github.com/millrace-mq/millrace/internal/protocol/message"

// A Claim identifies one delivery of a QoS 2 message from the backlog of a shared subscription. The
// session stores it with the message, and does not send the message before ResolveClaim.
type Claim struct {
	Queue, Offset uint64 // the backlog's ID, and the message's position in it
	Claimant      uint64 // random, and never 0
	// These fields are not stored. isAbandoned is set if the connection for which the message was
	// leased has ended before the claim was decided.
	isWon, isAbandoned bool
	isUnderWay         bool    // see SetUnderWay
	orphan             *Orphan // see Orphan
}

// An Orphan is an unsent message whose session has ended while its claim was undecided. The claim
// can still win, which settles the message in its backlog. The claimant must then give it back.
type Orphan struct {
	Message *message.Message // the claimant must release it
	Lease   SettledDelivery  // the claimant must end it
}

// SetUnderWay records whether a claimant is deciding the claim, and will take care of its Orphan.
// Like Orphan, it needs the lock that guards the session.
func (c *Claim) SetUnderWay(isUnderWay bool) { c.isUnderWay = isUnderWay }

// Orphan returns what TakeShared has left to the claimant, or nil.
func (c *Claim) Orphan() *Orphan { return c.orphan }

// WonClaim returns the claim of a message that needs no decision, because its session has no
// Journal.
func WonClaim() *Claim { return &Claim{isWon: true} }

// ownsLeased reports whether the session has won the claim for the slot's message, and still holds
// the backlog's lease on it.
func (sl *inflightSlot) ownsLeased() bool {
	return sl.token != 0 && sl.more != nil && sl.more.Claim != nil && sl.more.Claim.isWon
}

// UnresolvedClaim returns the claim of an in-flight message that waits for ResolveClaim, or nil,
// and its lease. The arguments are as for Release.
func (s *Session) UnresolvedClaim(id uint16, number uint64) (*Claim, SettledDelivery) {
	if sl := s.out.at(id); sl != nil && sl.number == number && sl.awaitsClaim() {
		return sl.more.Claim, SettledDelivery{Token: sl.lease(), Source: sl.more.Source}
	}
	return nil, SettledDelivery{}
}

func (sl *inflightSlot) awaitsClaim() bool {
	return sl.more != nil && sl.more.Claim != nil && !sl.more.Claim.isWon && sl.state == sent
}

// AbandonedMessage returns the message of an unresolved claim if its connection has ended and it
// has certainly not been sent, and otherwise nil. It returns nil for a restored message, which the
// session's previous owner may have sent.
func (s *Session) AbandonedMessage(id uint16, number uint64) *message.Message {
	if claim, lease := s.UnresolvedClaim(id, number); claim == nil || !claim.isAbandoned || lease.Token == 0 {
		return nil
	}
	return s.out.at(id).m
}

// ResolveClaim makes a message the session's own, or removes it because another session has it. It
// returns the message's lease if that has ended. For a connected client, the lease lasts until the
// message is acknowledged, so that a hash strategy does not assign the message's key to another
// member before then. The caller must then call Release or Next.
func (s *Session) ResolveClaim(id uint16, number uint64, isWon bool) SettledDelivery {
	claim, lease := s.UnresolvedClaim(id, number)
	switch sl := s.out.at(id); {
	case claim == nil:
	case isWon && !claim.isAbandoned && s.state == online:
		claim.isWon, lease = true, SettledDelivery{}
	case isWon:
		claim.isWon, sl.token = true, 0
	default:
		s.journalDrop(&sl.outboundMessage, id)
		s.out.remove(id)
		s.updateLoad()
	}
	return lease
}
