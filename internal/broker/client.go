package broker

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/session"
)

// Client is one client identifier: its session and, while it is connected, its link.
// It lives in the registry from the first CONNECT until its session has ended, across
// any number of connections.
type Client struct {
	// loop is the index of the loop that had the client's last connection. Messages mailed
	// to that loop are the reason that it stays after the connection is gone (see lanes).
	loop atomic.Int32
	// flags are written by who holds mu. Readers that only prefer one or the other take no lock.
	flags atomic.Uint32

	mu sync.Mutex
	// guarded by mu:
	link *Connection // nil while not connected
	// since numbers the last connection among those of all nodes, see WorkerPeers.Connected; 0 on a
	// node alone.
	since uint64
	// rare is nil for a client that never had any of them.
	rare *rareClientFields
	// durable is nil unless the session outlives the process.
	durable *durableSession
	// sess needs no lock for ClientID, Sender and Load, nor does the link for KeepAlive.
	sess session.Session
}

// clientFlag is a bit in the flags of a Client.
type clientFlag uint32

const (
	online      clientFlag = 1 << iota // it has a connection
	isDurable                          // durable is set
	willGuarded                        // another node publishes the will if this one is lost
	dead                               // no longer in the registry; claim again
)

func (c *Client) is(t clientFlag) bool { return c.flags.Load()&uint32(t) != 0 }

// mark says whether a trait holds from now on. The caller holds c.mu.
func (c *Client) mark(t clientFlag, holds bool) {
	if holds {
		c.flags.Or(uint32(t))
	} else {
		c.flags.And(^uint32(t))
	}
}

// rareClientFields holds the fields that most clients never need, so that an idle client spends one
// pointer on them.
type rareClientFields struct {
	// granted is what the client may do, as it was found when it connected last; nil: everything.
	// The link reads it without the lock.
	granted Rights
	// spans are those of messages that have no answer yet; nil on a node without a Tracer.
	spans []openSpan
	// who is whom the client logged in as when it connected last; nil: nobody in particular.
	who *ClientIdentity
	// signature is who, as RetainedAuthorCheck has it; nil: nobody has asked.
	signature atomic.Pointer[string]
	// consuming is nil unless the client consumes from durable queues.
	consuming QueueConsumers
	// replay is nil unless a subscription is still to get retained messages.
	replay *retainedReplay
	// news is nil unless there is a replay.
	news *topicsSentDuringReplay
	// rewinding are the subscriptions that have not caught up; it is the first one's turn.
	rewinding []*historyRewind
}

var noRareFields rareClientFields

// has gives the extras to read.
func (c *Client) has() *rareClientFields {
	if c.rare == nil {
		return &noRareFields
	}
	return c.rare
}

// gets gives the extras to write. The caller holds c.mu.
func (c *Client) gets() *rareClientFields {
	if c.rare == nil {
		c.rare = new(rareClientFields)
	}
	return c.rare
}

// subscription is what the router holds: the very object that is in the session's list.
type subscription = session.Subscription

// owner is the client whose subscription it is.
func owner(s *subscription) *Client { return s.Owner.(*Client) }

// load is how many messages the client has that it did not acknowledge or that wait
// for it; read without a lock, so it may be a moment old.
func (c *Client) load() int { return c.sess.Load() }

func (c *Client) id() string { return c.sess.ClientID() }

// ID is the client identifier.
func (c *Client) ID() string { return c.id() }

// Lock holds the client's mutex, which guards all that is said of it, as long as Unlock is not
// called. ARCHITECTURE.md has the order of locks.
func (c *Client) Lock() { c.mu.Lock() }

// Unlock ends Lock.
func (c *Client) Unlock() { c.mu.Unlock() }

// Session is the client's session. The caller holds the mutex, as of the following.
func (c *Client) Session() *session.Session { return &c.sess }

// Connection is that of the client, nil while it is away.
func (c *Client) Connection() *Connection { return c.link }

// Consumers is what the client has that consumes from queues, nil for nothing.
func (c *Client) Consumers() QueueConsumers { return c.has().consuming }

// SetConsumers changes it.
func (c *Client) SetConsumers(g QueueConsumers) {
	if g != nil || c.rare != nil {
		c.gets().consuming = g
	}
}

// ready tells whether the client's connection takes more: less than limit bytes wait for the
// client to read. The caller holds c.mu.
func (c *Client) ready(limit int) bool {
	return c.link != nil && c.link.conn.Backlog() < limit
}

// connection gives the client's present connection, or nil. The caller does not hold c.mu.
func (c *Client) connection() *Connection {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.link
}
