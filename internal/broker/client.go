package broker

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// Client holds the state of one client identifier: its session and, while it is online, its
// connection. It stays in the registry from the first CONNECT until the session ends, across any
// number of connections.
type Client struct {
	// state packs the flags, the loop index and the last broadcast number into one word, so that
	// Client stays in its allocation size class. state is written with mu held. It may be read
	// without the lock if a stale value is acceptable.
	state atomic.Uint64

	mu sync.Mutex
	// The following fields are guarded by mu.
	activeConn *Connection // nil while the client is offline
	// connNumber is the number of the client's last connection. A later connection of the same
	// client has a higher number, even if that connection is to another node. connNumber is 0 on a
	// standalone node.
	connNumber uint64
	// rare is nil until the client needs one of its fields.
	rare *rareClientFields
	// durable is nil unless the session is stored on disk.
	durable *durableSession
	// sess is the MQTT session. Its ClientID, Sender and Load methods need no lock, and the
	// client's connection may also call KeepAlive without the lock.
	sess session.Session
}

// clientFlag is a bit in the flags of a Client.
type clientFlag uint16

const (
	online             clientFlag = 1 << iota // the client has a connection
	isDurable                                 // Client.durable is not nil
	willGuarded                               // a peer publishes the will if this node fails
	willInGrace                               // any reconnect cancels the will; see will_grace.go
	hasPrefixedFilter                         // a filter with a history prefix was subscribed to
	holdsWindows                              // see Connection.noteWindowUse
	deadlinesSuspended                        // see suspendedDeadlines
	takenOver                                 // the connection was replaced on another node
	sentQoS2                                  // see awaitsEarlierPublishes
	usesSessionWindow                         // see sessionWindow
	condemned                                 // see durableSession.condemn
	// The dead flag means that the client was removed from the registry. Code that sees this flag
	// must look up the client identifier again.
	dead
)

func (c *Client) hasFlag(t clientFlag) bool { return c.state.Load()&uint64(t) != 0 }

// setFlag sets or clears flag t. The caller must hold c.mu.
func (c *Client) setFlag(t clientFlag, holds bool) {
	if holds {
		c.state.Or(uint64(t))
	} else {
		c.state.And(^uint64(t))
	}
}

// Client.state holds 12 bits of flags, 11 bits of loop index and 41 bits of broadcast number.
const (
	loopShift, broadcastShift = 12, 23
	loopMask                  = 1<<broadcastShift - 1<<loopShift
)

// loopIndex returns the index of the event loop that served the client's last connection.
func (c *Client) loopIndex() int { return int(c.state.Load() & loopMask >> loopShift) }

// setLoopIndex records the index of the client's event loop. The caller must hold c.mu.
func (c *Client) setLoopIndex(i int) { c.state.Store(c.state.Load()&^loopMask | uint64(i)<<loopShift) }

// lastBroadcast returns the sequence number up to which broadcasts have been delivered to the
// client. Client.state stores only the low bits of that number. The high bits are derived from
// newest, the number of the node's newest broadcast.
func (c *Client) lastBroadcast(newest uint64) uint64 {
	return newest - (newest-c.state.Load()>>broadcastShift)&(1<<(64-broadcastShift)-1)
}

// setLastBroadcast records that the broadcasts up to number n have been delivered to the client.
// The caller must hold c.mu.
func (c *Client) setLastBroadcast(n uint64) {
	c.state.Store(c.state.Load()&(1<<broadcastShift-1) | n<<broadcastShift)
}

// rareClientFields holds the fields that most clients never need, so that they cost an idle client
// only one pointer.
type rareClientFields struct {
	// rights holds the client's current permissions; nil allows everything. The client's connection
	// reads it without the lock.
	rights Rights
	// sources is sourcesOf(rights), and is read in the same way.
	sources      *access.SourceRights
	keptIdentity // of the last login
	// cachedAuthor caches the result of RetainedAuthorCheck.Author. It is nil until first needed. A
	// packed identity already contains its author, and uses this cache only while a purge is in
	// effect.
	cachedAuthor atomic.Pointer[markedAuthor]
	// spans holds the telemetry spans of the client's unacknowledged publishes. It is nil if
	// tracing is disabled.
	spans *[]openSpan
	// lastSeen is set for a persistent session that is not durable; see Client.lastSeen.
	lastSeen *session.LastSeen
	// consuming is nil unless the client consumes from durable queues.
	consuming QueueConsumers
	// replay is nil unless retained messages are still being sent for a subscription.
	replay *retainedReplay
	// sentDuringReplay tracks the topics on which the client received a live retained message while
	// its stored retained messages were still being sent.
	sentDuringReplay *topicsSentDuringReplay
	// rewinding lists the unfinished replays from history. Only the first one is active.
	rewinding []*historyRewind
	// interrupted lists the replays from history that were cut short. For each one, the notice
	// about the missing messages is sent again on the client's next connection. It may be nil.
	interrupted *[]*historyRewind
}

func (x *rareClientFields) addInterrupted(r *historyRewind) {
	if x.interrupted == nil {
		x.interrupted = new([]*historyRewind)
	}
	*x.interrupted = append(*x.interrupted, r)
}

var noRareFields rareClientFields

// readRare returns the rarely used fields without allocating them. The result must not be modified.
func (c *Client) readRare() *rareClientFields {
	if c.rare == nil {
		return &noRareFields
	}
	return c.rare
}

// ensureRare returns the rarely used fields for writing, and allocates them if necessary. The
// caller must hold c.mu.
func (c *Client) ensureRare() *rareClientFields {
	if c.rare == nil {
		c.rare = new(rareClientFields)
	}
	return c.rare
}

// keptIdentity holds a ClientIdentity in as little memory as possible. At most one of its fields is
// set, and neither for an anonymous client.
type keptIdentity struct {
	packed access.PackedIdentity
	full   *ClientIdentity // any identity that expires is kept in full
}

// keepIdentity returns the form in which to keep who, which may be nil. rights are the client's.
func keepIdentity(who *ClientIdentity, rights Rights) keptIdentity {
	if who != nil && sourcesOf(rights) == nil {
		if packed := who.Pack(rights); packed != "" {
			return keptIdentity{packed: packed}
		}
	}
	return keptIdentity{full: who}
}

// unpack returns the identity, or nil. It may allocate, so it must not be called for each message.
func (k keptIdentity) unpack() *ClientIdentity {
	if k.packed != "" {
		return k.packed.Unpack()
	}
	return k.full
}

// identity returns the identity of the client's last login; see keptIdentity.unpack. The caller
// must hold c.mu or run on the loop of the client's connection.
func (c *Client) identity() *ClientIdentity { return c.readRare().unpack() }

// subscription is the element type of the router. The router and the session point to the same
// object.
type subscription = session.Subscription

// owner returns the client that s belongs to.
func owner(s *subscription) *Client { return s.Owner.(*Client) }

// load returns the number of the client's in-flight and queued messages. It takes no lock, so the
// value may be slightly stale.
func (c *Client) load() int { return c.sess.Load() }

func (c *Client) id() string { return c.sess.ClientID() }

// ID returns the client identifier.
func (c *Client) ID() string { return c.id() }

// Lock locks the client's mutex, which guards its session and connection state. See
// docs/design/locking.md for the lock order.
func (c *Client) Lock() { c.mu.Lock() }

// Unlock unlocks the client's mutex.
func (c *Client) Unlock() { c.mu.Unlock() }

// Session returns the client's session. The caller must hold the client's mutex.
func (c *Client) Session() *session.Session { return &c.sess }

// Connection returns the client's connection, or nil if it is offline. The caller must hold the
// client's mutex.
func (c *Client) Connection() *Connection { return c.activeConn }

// Consumers returns the client's queue consumers, or nil if it has none. The caller must hold the
// client's mutex.
func (c *Client) Consumers() QueueConsumers { return c.readRare().consuming }

// hasConsumers reports whether Consumers is not nil. The caller must not hold c.mu.
func (c *Client) hasConsumers() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Consumers() != nil
}

// SetConsumers replaces the client's queue consumers. The caller must hold the client's mutex.
func (c *Client) SetConsumers(g QueueConsumers) {
	if g != nil || c.rare != nil {
		c.ensureRare().consuming = g
	}
}

// ready reports whether the client is online and has fewer than limit bytes in its outbound buffer.
// The caller must hold c.mu.
func (c *Client) ready(limit int) bool {
	return c.activeConn != nil && c.activeConn.conn.Buffered() < limit
}

// connection returns the client's current connection, or nil. The caller must not hold c.mu.
func (c *Client) connection() *Connection {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.activeConn
}
