package insight

import (
	"cmp"
	"hash/maphash"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// Refusals counts refusals by client and address, and dropped messages by destination. It is safe
// for concurrent use.
//
// A refused client usually reconnects and sends the same packet again indefinitely, once per second
// or with no pause at all. Many clients ignore the limits in CONNACK, and MQTT 3.1.1 cannot report
// a reason. The counts let the broker limit logging of repeated refusals and delay its response to
// clients that retry too often.
type Refusals struct {
	seed  maphash.Seed
	drops dropTable

	mu struct {
		sync.Mutex
		from     map[netip.Addr]*refusedAddress
		maxDelay time.Duration // maximum response delay; 0 disables delays
	}
}

// AssignedPrefix is the prefix of server-assigned client identifiers.
const AssignedPrefix = "auto-"

// refusedAddress holds the refusal counts and the rate limit state for one client address.
type refusedAddress struct {
	last    int64 // time of the last refusal, in milliseconds of awake time (see package clock)
	pace    rateLimitState
	clients map[RefusalKey]*refusalCount
}

// RefusalKey distinguishes the refusals recorded for one address.
type RefusalKey struct {
	Client string // empty if the client identifier is unknown or the address has too many entries
	What   string // log message, such as "publish refused"
	Code   mqtt.ReasonCode
}

type refusalCount struct {
	times       uint64
	pace        rateLimitState
	first, last int64 // times of the first and the last refusal, on the node's clock
	about, why  string
}

// MaxTopic is the maximum number of bytes of a topic stored in diagnostic records.
// Explanations in those records are limited to a small multiple of MaxTopic.
const MaxTopic = 100

// Truncate returns a copy of text. Text longer than maxBytes is truncated and ends in "...".
func Truncate(text string, maxBytes int) string {
	if len(text) > maxBytes {
		text = strings.ToValidUTF8(text[:maxBytes], "") + "..."
	}
	return strings.Clone(text)
}

const (
	maxOrigins = 1000
	maxRefused = 64 // entries per address; further refusals share one entry
	// refusalResetAfter is the idle time after which an address's entries are reset, in
	// milliseconds.
	refusalResetAfter = 60 * 60 * 1000
)

// ClientBurst is the number of refusals of one client that are answered without delay.
const ClientBurst = 50

// Refusal rates above which responses are delayed, per client and per address. The address rate is
// higher because thousands of clients can share an address.
var (
	clientRate  = rateLimit{every: 5000, burst: ClientBurst}
	addressRate = rateLimit{every: 50, burst: 1000}
)

// rateLimit configures a token bucket. The every field is the interval at which a token is added,
// in milliseconds. The burst field is the bucket's capacity.
type rateLimit struct{ every, burst int64 }

// rateLimitState is the state of a token bucket (see rateLimit). It is stored as the time at which
// the bucket will be full again.
type rateLimitState int64

// spend takes one token from the bucket and returns how long the caller must wait for that token,
// in milliseconds. The result is 0 if a token was available, and is at most maxWait.
func (s *rateLimitState) spend(now int64, a rateLimit, maxWait int64) int64 {
	*s = min(max(*s, rateLimitState(now))+rateLimitState(a.every), rateLimitState(now+a.burst*a.every+maxWait))
	return max(0, int64(*s)-now-a.burst*a.every)
}

// Instant is one instant expressed in both node time and awake time (see package clock).
type Instant struct{ Node, Awake int64 }

// NewRefusals returns an empty table. Responses are delayed by at most maxDelay.
func NewRefusals(maxDelay time.Duration) *Refusals {
	r := &Refusals{seed: maphash.MakeSeed()}
	r.mu.from, r.mu.maxDelay = make(map[netip.Addr]*refusedAddress), maxDelay
	return r
}

// Record counts a refusal and returns the total for its address and key. subject is the topic or
// filter, and detail is the detailed reason. closesConn indicates that the refusal closes the
// connection.
//
// The wait result is how long to delay the response. It can be nonzero only for refusals that close
// the connection and for repeated session takeovers.
func (r *Refusals) Record(peer net.Addr, who RefusalKey, subject, detail string, closesConn bool, t Instant) (times uint64, wait time.Duration) {
	now := t.Awake
	if t, id := tenant.Split(who.Client); strings.HasPrefix(id, AssignedPrefix) {
		// A client identifier that the broker assigns differs on every connect, so count all such
		// clients under one key.
		who.Client = t.Qualify(AssignedPrefix)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.address(fairshare.Origin(peer), now)
	c := o.clients[who]
	if c == nil && len(o.clients) >= maxRefused {
		who = RefusalKey{}
		c = o.clients[who]
	}
	if c == nil {
		c = new(refusalCount)
		o.clients[who] = c
	}
	c.times++
	if c.first == 0 {
		c.first = t.Node
	}
	c.last = t.Node
	if c.about != subject || c.why != detail {
		c.about, c.why = Truncate(subject, MaxTopic), Truncate(detail, 2*MaxTopic)
	}
	// Two clients that share an identifier take the session over from each other indefinitely, so
	// takeovers are rate limited too.
	fight := who.Code == mqtt.SessionTakenOver
	if !closesConn && !fight {
		return c.times, 0
	}
	limit, ms := r.mu.maxDelay.Milliseconds(), int64(0)
	if closesConn {
		ms = o.pace.spend(now, addressRate, limit)
	}
	if who.Client != "" {
		ms = max(ms, c.pace.spend(now, clientRate, limit))
	}
	return c.times, time.Duration(ms) * time.Millisecond
}

// address returns the entry for an address, creating it if necessary. If the table is full, it
// evicts the least recently used entry. The caller must hold mu.
func (r *Refusals) address(at netip.Addr, now int64) *refusedAddress {
	o := r.mu.from[at]
	if o == nil && len(r.mu.from) >= maxOrigins {
		var oldest netip.Addr
		last := now + 1
		for a, o := range r.mu.from {
			if o.last < last {
				oldest, last = a, o.last
			}
		}
		delete(r.mu.from, oldest)
	}
	if o == nil || now-o.last > refusalResetAfter {
		o = &refusedAddress{clients: make(map[RefusalKey]*refusalCount)}
		r.mu.from[at] = o
	}
	o.last = now
	return o
}

// ShouldLog reports whether to log a refusal, given how many times it has occurred. Only the
// 1st, 10th and 100th occurrences are logged, and so on for each power of ten.
func ShouldLog(times uint64) bool {
	for times >= 10 && times%10 == 0 {
		times /= 10
	}
	return times == 1
}

// Values of Refusal.What for problems other than a request that the broker refused.
const (
	TakenOver        = "session taken over"
	MessagesDropped  = "messages dropped"
	MessagesRejected = "messages rejected" // rejected by a queue consumer
	AccessRevoked    = "access revoked"
	HandshakeFailed  = "TLS handshake failed"
	NotAcknowledged  = "nothing acknowledged"
)

// SessionHeld is the Refusal.What of a CONNECT that would have deleted the undelivered messages of
// another user's session.
const SessionHeld = "session belongs to another user"

// Refusal summarizes repeated occurrences of one problem for one client. Connections that sent no
// valid CONNECT are summarized by their address instead.
type Refusal struct {
	Client      string
	Address     netip.Addr // first 64 bits only for IPv6; invalid for a Unix socket
	What        string     // kind of problem, such as "publish refused"
	Code        mqtt.ReasonCode
	About       string // most recent topic or filter, possibly truncated
	Why         string // explanation, more detailed than the one sent to the client
	Times       uint64
	First, Last int64 // times of the first and the last occurrence, on the node's clock

	// Drop is the reason why messages were dropped, and To is their destination. Both fields are
	// set only if the What field is MessagesDropped. Client then holds the destination's name.
	Drop drop.Reason
	To   drop.Destination
}

// List returns up to limit refusals and drops for the given client and address, most recent
// first. An empty client matches all clients, and the zero address matches all addresses.
func (r *Refusals) List(client string, from netip.Addr, limit int) (list []Refusal) {
	r.mu.Lock()
	for at, o := range r.mu.from {
		if from.IsValid() && at != from {
			continue
		}
		for who, c := range o.clients {
			if client == "" || client == who.Client {
				list = append(list, Refusal{
					Client: who.Client, Address: at, What: who.What, Code: who.Code, About: c.about, Why: c.why, Times: c.times, First: c.first, Last: c.last,
				})
			}
		}
	}
	r.mu.Unlock()
	for _, x := range r.drops.list(client) {
		if !from.IsValid() || x.Address == from {
			list = append(list, x)
		}
	}
	slices.SortFunc(list, func(a, b Refusal) int {
		return cmp.Or(cmp.Compare(b.Last, a.Last), cmp.Compare(a.Client, b.Client), cmp.Compare(a.What, b.What))
	})
	return list[:min(limit, len(list))]
}

// Forget deletes the refusals and drops that concern a tenant's clients, queues or topics.
func (r *Refusals) Forget(t tenant.ID) {
	r.mu.Lock()
	for at, o := range r.mu.from {
		maps.DeleteFunc(o.clients, func(who RefusalKey, c *refusalCount) bool { return t.Owns(who.Client) || t.Owns(c.about) })
		if len(o.clients) == 0 {
			delete(r.mu.from, at)
		}
	}
	r.mu.Unlock()
	for i := range r.drops {
		s := &r.drops[i]
		s.mu.Lock()
		maps.DeleteFunc(s.stats, func(key dropStatKey, x *dropStat) bool { return t.Owns(key.to.String()) || t.Owns(x.topic) })
		s.mu.Unlock()
	}
}

// SetMaxDelay sets the maximum response delay. 0 disables delays.
func (r *Refusals) SetMaxDelay(maxDelay time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.maxDelay = maxDelay
}
