package queues

import (
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A member sends a QoS 2 message when it learns that its claim has won. Each claim is retried on
// its own, so a later one can be decided first. Two rules keep the messages in order all the same:
//
//   - The results of a backlog's claims are reported in the order in which the claims were made.
//   - A new leader offers a message again although its first claim is undecided. The second claim
//     waits for the first. If it won, its copy would follow later messages in the session.

// claimOrder holds this node's claims whose results have not been reported.
type claimOrder struct {
	mu        sync.Mutex
	byBacklog map[uint64]*pendingClaims
}

// pendingClaims holds the claims of one backlog.
type pendingClaims struct {
	list      []*pendingClaim          // oldest first
	undecided map[uint64]*pendingClaim // the latest claim for each position, until decided
}

type pendingClaim struct {
	backlog, position, claimant uint64
	isFinal                     bool
	done                        func(isWon bool)

	// These fields are guarded by claimOrder.mu.
	isDecided, isWon bool
	next             *pendingClaim // a claim of the same message that waits for this one
}

// Claim settles the message at a Partition.Position of the backlog with the given ID for a
// claimant, and calls done with whether no other claimant has come first. It retries until it knows
// that, or the Set stops. After a final claim, Unclaim leaves the message with its claimant.
//
// For each backlog, done is called in the order of the calls of Claim. It runs on any goroutine,
// and must not block or use the Set.
func (qs *Set) Claim(id, position, claimant uint64, isFinal bool, done func(isWon bool)) {
	c := &pendingClaim{backlog: id, position: position, claimant: claimant, isFinal: isFinal, done: done}
	if isDeferred := qs.backlogs.claims.add(c); !isDeferred {
		qs.proposeClaim(c)
	}
}

func (qs *Set) proposeClaim(c *pendingClaim) {
	decide := func(isWon bool) {
		if next := qs.backlogs.claims.decide(c, isWon); next != nil {
			qs.proposeClaim(next)
		}
	}
	p, offset, hasEnded := qs.findPosition(c.backlog, c.position)
	if hasEnded {
		decide(true)
		return
	}
	finish := replog.ProposerFunc(func(o replog.Outcome) {
		if r := replicas.ResultOf(&o); o.Err == nil && r.Err == nil {
			decide(r.Value != 0)
		} else if qs.stopping.Err() == nil {
			time.AfterFunc(retryPause*time.Millisecond, func() { qs.proposeClaim(c) })
		}
	})
	err := replog.ErrNotLeader // causes a retry if the backlog is not open here yet
	if p != nil {
		err = p.log.Propose(partition.AppendClaim(nil, qs.clock.Now(), offset, c.claimant, c.isFinal), true, finish)
	}
	if err != nil {
		finish(replog.Outcome{Err: err})
	}
}

// add appends c, and reports whether it must wait for another claim of the same message.
func (o *claimOrder) add(c *pendingClaim) (isDeferred bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	claims := o.byBacklog[c.backlog]
	if claims == nil {
		if o.byBacklog == nil {
			o.byBacklog = map[uint64]*pendingClaims{}
		}
		claims = &pendingClaims{undecided: map[uint64]*pendingClaim{}}
		o.byBacklog[c.backlog] = claims
	}
	claims.list = append(claims.list, c)
	previous := claims.undecided[c.position]
	if claims.undecided[c.position] = c; previous != nil {
		previous.next = c
	}
	return previous != nil
}

// decide records the result of c, and reports all results that no undecided claim precedes. It
// returns the claim that the caller must propose now, or nil.
func (o *claimOrder) decide(c *pendingClaim, isWon bool) (next *pendingClaim) {
	o.mu.Lock()
	defer o.mu.Unlock()
	c.isDecided, c.isWon = true, isWon
	claims := o.byBacklog[c.backlog]
	if c.next == nil {
		delete(claims.undecided, c.position)
	}
	for len(claims.list) > 0 && claims.list[0].isDecided {
		oldest := claims.list[0]
		claims.list[0], claims.list = nil, claims.list[1:]
		oldest.done(oldest.isWon)
	}
	if len(claims.list) == 0 {
		delete(o.byBacklog, c.backlog)
	}
	return c.next
}
