package broker

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// suspendedCheckInterval is how often suspendedDeadlines looks at the reports of the nodes.
const suspendedCheckInterval = 200 * time.Millisecond

// resumeCost is the nominal CPU time of Shards.resumeDeadlinesOf.
const resumeCost = 20 * time.Microsecond

// suspendedDeadlines holds the sessions whose connections may be parked. Their Will Delay and
// Session Expiry Intervals begin only when the connection is known to have ended.
type suspendedDeadlines struct {
	mu     sync.Mutex                            // acquired after a client's mutex
	groups map[socketsOfShard]map[uint64]*Client // by token; not nil while a check is scheduled
}

// socketsOfShard identifies the connections that one node has for one shard.
type socketsOfShard struct {
	node  uint8
	shard int
}

// add suspends a session's deadlines. The caller must hold the client's mutex.
func (s *suspendedDeadlines) add(d *durableSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.groups == nil {
		s.groups = map[socketsOfShard]map[uint64]*Client{}
		s.scheduleCheck(d.b)
	}
	key := socketsOfShard{uint8(d.token), d.shard.Index()}
	if s.groups[key] == nil {
		s.groups[key] = map[uint64]*Client{}
	}
	s.groups[key][d.token] = d.c
	d.c.setFlag(deadlinesSuspended, true)
}

func (s *suspendedDeadlines) scheduleCheck(b *Broker) {
	time.AfterFunc(suspendedCheckInterval, func() { s.check(b) })
}

// check resumes the deadlines of the sessions whose connections were not reattached.
func (s *suspendedDeadlines) check(b *Broker) {
	s.mu.Lock()
	keys := slices.Collect(maps.Keys(s.groups))
	s.mu.Unlock()
	for _, key := range keys {
		anyToken := 1<<8 | uint64(key.node)
		if b.peers.MayBeParked(key.shard, anyToken) {
			continue
		}
		s.mu.Lock()
		clients := s.groups[key]
		delete(s.groups, key)
		s.mu.Unlock()
		for _, c := range clients {
			if c.hasFlag(online | dead) {
				continue
			}
			b.Overload.pacer.Submit(fairshare.Announcing, resumeCost, func() { b.Shards.resumeDeadlinesOf(c) })
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.groups) == 0 || b.closing.Load() {
		s.groups = nil
		return
	}
	s.scheduleCheck(b)
}

// ResumeDeadlines reports that the connection with the given token has ended. The caller may hold
// a client's mutex.
func (sh *Shards) ResumeDeadlines(token uint64) {
	s := &sh.suspended
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, clients := range s.groups {
		if c := clients[token]; c != nil {
			delete(clients, token)
			sh.b.loops[0].DoBulk(func(*netpoll.Turn) { sh.resumeDeadlinesOf(c) })
		}
	}
}

func (sh *Shards) resumeDeadlinesOf(c *Client) {
	c.mu.Lock()
	c.restartDeadlines()
	c.mu.Unlock()
	sh.b.flushState()
	sh.b.scheduleExpiry(c)
}

// restartDeadlines ends a suspension, if there is one. The caller must hold c.mu.
func (c *Client) restartDeadlines() {
	wasSuspended := c.hasFlag(deadlinesSuspended)
	c.setFlag(deadlinesSuspended, false)
	if d := c.durable; wasSuspended && d != nil && !d.ending && !c.hasFlag(dead) {
		c.sess.RestartExpiry(d.b.awake())
		c.markHeader(nil)
	}
}
