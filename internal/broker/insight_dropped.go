package broker

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// droppedMessageStats remembers for operators which clients had messages dropped. Each worker has
// its own, so that nobody waits for another to count.
type droppedMessageStats struct {
	mu      sync.Mutex
	of      map[dropStatKey]*dropStat // guarded by mu
	cleared int64                     // guarded by mu; time awake
}

type dropStatKey struct {
	client string
	reason session.DropReason
}

type dropStat struct {
	times       uint64
	first, last int64 // node time
	noted       int64 // time awake at which the following was true
	from        netip.Addr
	topic, why  string
}

const (
	maxLosses = 1000 // of a worker; those that were quiet longest go
	// milliseconds for which what is said of a loss is good enough, as there may be many a second
	lossPause = 1000
)

// lost counts n messages that a client does not get, the last of them to a topic. The caller holds
// c.mu.
func (w *Worker) lost(c *Client, topic []byte, reason session.DropReason, n int) {
	now := w.turn.Awake()
	s := &w.losses
	s.mu.Lock()
	defer s.mu.Unlock()
	key := dropStatKey{c.id(), reason}
	x := s.of[key]
	if x == nil {
		if !s.room(now) {
			return
		}
		x = &dropStat{first: w.turn.Now(), noted: now - lossPause}
		s.of[key] = x
	}
	x.times += uint64(n)
	x.last = w.turn.Now()
	if now-x.noted < lossPause {
		return
	}
	x.noted, x.topic, x.why = now, clip(string(topic), longestNote), c.shortage(reason)
	if c.link != nil {
		x.from = fairshare.Origin(c.link.conn.RemoteAddr())
	}
}

// room tells whether there is room for one more, and makes some now and then. The caller holds mu.
func (s *droppedMessageStats) room(now int64) bool {
	switch {
	case s.of == nil:
		s.of = make(map[dropStatKey]*dropStat)
	case len(s.of) < maxLosses:
	case now-s.cleared < lossPause:
		return false
	default:
		var times []int64
		for _, x := range s.of {
			times = append(times, x.last)
		}
		slices.Sort(times)
		for key, x := range s.of {
			if x.last <= times[len(times)/2] {
				delete(s.of, key)
			}
		}
		s.cleared = now
	}
	return true
}

// shortage says which limit a client has met. The caller holds c.mu.
func (c *Client) shortage(reason session.DropReason) string {
	switch reason {
	case session.NotReady:
		return "it does not read what it is sent (limits.max_outbound_buffer)"
	case session.NoRoom:
		return "memory was short (node.memory_limit), and many messages wait for it"
	case session.TooLarge:
		return "the message is longer than the client's Maximum Packet Size"
	}
	inflight, waiting := c.sess.Outgoing()
	text := fmt.Sprintf("%d messages wait for it, its limit (max_queued_messages)", waiting)
	if waiting < c.sess.Limits().MaxQueued {
		text = fmt.Sprintf("%d messages wait for it, with as many bytes as may (max_queued_bytes)", waiting)
	}
	if c.link == nil {
		return text + ", and it is away"
	}
	return fmt.Sprintf("%s, with %d in flight unacknowledged", text, inflight)
}

// lossCodes are what a publisher is told in such a case, for lack of a code for subscribers.
var lossCodes = [session.Reasons]mqtt.ReasonCode{session.NotReady: mqtt.QuotaExceeded, session.QueueFull: mqtt.QuotaExceeded, session.NoRoom: mqtt.QuotaExceeded, session.TooLarge: mqtt.PacketTooLarge}

// lossesOf gives the losses of a client, or of all of them for "".
func (b *Broker) lossesOf(client string) map[dropStatKey]*Refusal {
	b.workers.Lock()
	workers := b.workers.all
	b.workers.Unlock()
	all := make(map[dropStatKey]*Refusal)
	for _, w := range workers {
		w.losses.mu.Lock()
		for key, x := range w.losses.of {
			if client != "" && client != key.client {
				continue
			}
			r := all[key]
			if r == nil {
				r = &Refusal{Client: key.client, What: MessagesDropped, Code: lossCodes[key.reason], First: x.first}
				all[key] = r
			}
			if r.Times += x.times; x.last >= r.Last {
				r.Last, r.Address, r.About, r.Why = x.last, x.from, x.topic, x.why
			}
			r.First = min(r.First, x.first)
		}
		w.losses.mu.Unlock()
	}
	return all
}
