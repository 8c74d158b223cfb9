package broker

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

// refusalTracker remembers who was refused. Clients come back after it with the same packet, most
// of them each second and some without any pause, for as long as they run: many do not heed the
// limits in CONNACK, and 3.1.1 cannot even tell them why. So the log names each once and counts the
// rest, and who comes too often waits for the answer.
type refusalTracker struct {
	patience time.Duration // the longest wait; 0: nobody waits

	mu struct {
		sync.Mutex
		from map[netip.Addr]*refusedAddress
	}
}

// refusedAddress is what an address counts for that clients were refused at.
type refusedAddress struct {
	last    int64 // time awake, in milliseconds
	pace    rateLimitState
	clients map[refusalKey]*refusalCount
}

// refusalKey is what tells refusals of one origin apart.
type refusalKey struct {
	client string // empty: it has not said who it is, or there are too many
	what   string // of the log
	code   mqtt.ReasonCode
}

type refusalCount struct {
	times       uint64
	pace        rateLimitState
	first, last int64 // node time
	about, why  string
}

// longestNote bounds what is kept of a topic, in bytes; a reason may be twice as long.
const longestNote = 100

// clip gives the beginning of a text, with bytes of its own.
func clip(text string, most int) string {
	if len(text) > most {
		text = strings.ToValidUTF8(text[:most], "") + "..."
	}
	return strings.Clone(text)
}

const (
	maxOrigins   = 1000
	maxRefused   = 64             // of an origin that are told apart; the others count as one
	refusedAfter = 60 * 60 * 1000 // milliseconds after which an origin begins anew
)

// Who may be refused how often before it waits: one client, and all of an address, behind which
// there may be thousands.
var (
	clientRate  = rateLimit{every: 5000, burst: 50}
	addressRate = rateLimit{every: 50, burst: 1000}
)

// rateLimit is one event each so many milliseconds, and a number of them at once.
type rateLimit struct{ every, burst int64 }

// rateLimitState is the state of a rateLimit: the time at which the whole burst is available again.
type rateLimitState int64

// spend takes one event of the allowance, and gives the milliseconds until it was there.
func (p *rateLimitState) spend(now int64, a rateLimit, most int64) int64 {
	*p = min(max(*p, rateLimitState(now))+rateLimitState(a.every), rateLimitState(now+a.burst*a.every+most))
	return max(0, int64(*p)-now-a.burst*a.every)
}

// nodeAndAwakeTime is one moment, as node time and as time awake (see package clock).
type nodeAndAwakeTime struct{ node, awake int64 }

func newRefusalTracker(patience time.Duration) *refusalTracker {
	r := &refusalTracker{patience: patience}
	r.mu.from = make(map[netip.Addr]*refusedAddress)
	return r
}

// note counts a refusal, and gives how many there were of its kind. about is a topic or filter, why
// says more than the code. wait is for how long the answer is to be held back, if it ends a
// connection, or that of a client which has taken a session over again and again.
func (r *refusalTracker) note(peer net.Addr, who refusalKey, about, why string, ends bool, t nodeAndAwakeTime) (times uint64, wait time.Duration) {
	now := t.awake
	if strings.HasPrefix(who.client, assignedPrefix) {
		who.client = assignedPrefix // a new one each time
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	o := r.address(fairshare.Origin(peer), now)
	c := o.clients[who]
	if c == nil && len(o.clients) >= maxRefused {
		who = refusalKey{}
		c = o.clients[who]
	}
	if c == nil {
		c = new(refusalCount)
		o.clients[who] = c
	}
	if c.times++; c.first == 0 {
		c.first = t.node
	}
	if c.last = t.node; c.about != about || c.why != why {
		c.about, c.why = clip(about, longestNote), clip(why, 2*longestNote)
	}
	// two clients that think they are one go on like that for ever
	fight := who.code == mqtt.SessionTakenOver
	if !ends && !fight {
		return c.times, 0
	}
	most, ms := r.patience.Milliseconds(), int64(0)
	if ends {
		ms = o.pace.spend(now, addressRate, most)
	}
	if who.client != "" {
		ms = max(ms, c.pace.spend(now, clientRate, most))
	}
	return c.times, milliseconds(ms)
}

// address finds or makes the entry of an address, in place of the one that was quiet longest if
// there are too many. The caller holds mu.
func (r *refusalTracker) address(at netip.Addr, now int64) *refusedAddress {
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
	if o == nil || now-o.last > refusedAfter {
		o = &refusedAddress{clients: make(map[refusalKey]*refusalCount)}
		r.mu.from[at] = o
	}
	o.last = now
	return o
}

// worthSaying tells whether the log has a record for the so-manieth refusal: the first, and then
// each power of ten.
func worthSaying(times uint64) bool {
	for times >= 10 && times%10 == 0 {
		times /= 10
	}
	return times == 1
}

// What a Refusal is if nothing was refused by the broker.
const (
	TakenOver        = "session taken over"
	MessagesDropped  = "messages dropped"
	MessagesRejected = "messages rejected" // by a consumer of a queue
	NotAcknowledged  = "nothing acknowledged"
)

// Refusal is what went wrong with one client, or with those of an address that sent no valid
// CONNECT, again and again.
type Refusal struct {
	Client      string
	Address     netip.Addr // of IPv6 the first 64 bits; not valid: a unix socket
	What        string     // such as "publish refused"
	Code        mqtt.ReasonCode
	About       string // the last topic or filter, its beginning at least
	Why         string // more than the client is told
	Times       uint64
	First, Last int64 // node time
}

// Rejected notes that a consumer did not take a message of a queue, and what becomes of that.
func (w *Worker) Rejected(c *Client, topic string, code mqtt.ReasonCode, then string) {
	if l := c.connection(); l != nil {
		w.b.refusals.note(l.conn.RemoteAddr(), refusalKey{c.id(), MessagesRejected, code}, topic, then, false, nodeAndAwakeTime{w.turn.Now(), w.turn.Awake()})
	}
}

// Refusals gives those of a client and of an address, the latest first; "" and the zero address are
// for all.
func (b *Broker) Refusals(client string, from netip.Addr, limit int) (list []Refusal) {
	r := b.refusals
	r.mu.Lock()
	for at, o := range r.mu.from {
		if from.IsValid() && at != from {
			continue
		}
		for who, c := range o.clients {
			if client == "" || client == who.client {
				list = append(list, Refusal{who.client, at, who.what, who.code, c.about, c.why, c.times, c.first, c.last})
			}
		}
	}
	r.mu.Unlock()
	for _, x := range b.lossesOf(client) {
		if !from.IsValid() || x.Address == from {
			list = append(list, *x)
		}
	}
	slices.SortFunc(list, func(a, b Refusal) int {
		return cmp.Or(cmp.Compare(b.Last, a.Last), cmp.Compare(a.Client, b.Client), cmp.Compare(a.What, b.What))
	})
	return list[:min(limit, len(list))]
}
