package broker

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/mqtt"
)

// dropObserver adapts the Broker to the drop.Observer interface.
type dropObserver Broker

// observedDrop is a drop event together with the client, event loop and time at which it occurred.
type observedDrop struct {
	drop.Event
	client *Client // nil unless the reporting goroutine holds the client's mutex
	loop   int     // index of the event loop, or noLoop
	now    int64   // when the drop occurred, on the node's clock
}

// ObserveDrop records a dropped message in the active traces, the message history, the drop table
// and the log. The command "millrace explain" reads the history and the drop table.
func (o *dropObserver) ObserveDrop(e drop.Event) {
	b, d := (*Broker)(o), observedDrop{Event: e, loop: noLoop}
	traces := b.traces.active.Load()
	// A drop for an offline client goes only to the active traces, because one publish can match
	// any number of offline clients. With no trace running, there is nothing to do. "millrace
	// explain" infers these drops from the disconnect times in the message history.
	if e.Reason == drop.Offline && traces == nil {
		return
	}
	d.client, _ = e.Source.Client.(*Client)
	if w, ok := e.Source.Worker.(*Worker); ok {
		d.loop, d.now = w.index, w.turn.Now()
	} else {
		d.now = b.clock.Now()
	}
	if traces != nil {
		x := d.traceEvent()
		for _, t := range *traces {
			t.record(x)
		}
	}
	if e.Reason == drop.Offline {
		return
	}
	if r := b.history.recorder; r != nil && e.Message != nil {
		r.RecordDrop(d.loop, d.now, e.To, originalTopic(e.Message.Topic), e.Message, e.Reason.String())
	}
	b.dropTable.shardOf(b.seed, &d).add(&d)
	if !e.Reason.Routine() {
		b.logDrop(&d)
	}
}

// topic returns the topic of the message, or "" if it is not known.
func (d *observedDrop) topic() string {
	if d.Message != nil {
		return string(d.Message.Topic)
	}
	return d.Topic
}

func (d *observedDrop) traceEvent() TraceEvent {
	x := TraceEvent{Time: d.now, What: "dropped", Client: d.To.String(), Topic: d.topic(), Detail: d.Reason.String()}
	if d.Count > 1 {
		x.Detail += fmt.Sprintf(", %d messages", d.Count)
	}
	if d.Detail != "" {
		x.Detail += ": " + d.Detail
	}
	if m := d.Message; m != nil {
		x.QoS, x.sender = m.QoS, m.Sender
	}
	if c := d.client; c != nil && c.activeConn != nil {
		x.Remote = c.activeConn.conn.RemoteAddr()
	}
	return x
}

// dropLogTimes holds the time on the node's clock at which each drop reason was last logged.
type dropLogTimes [drop.Reasons]atomic.Int64

// dropLogInterval is the minimum time between two log records for one reason, in milliseconds.
const dropLogInterval = 10_000

// logDrop logs a drop, unless one with the same reason was logged within dropLogInterval.
func (b *Broker) logDrop(d *observedDrop) {
	logged := &b.dropLogged[d.Reason]
	if last := logged.Load(); last != 0 && d.now-last < dropLogInterval || !logged.CompareAndSwap(last, d.now) {
		return
	}
	fields := []any{"destination", d.To.String(), "reason", d.Reason.String(), "topic", d.topic()}
	if d.To.IsClient() {
		fields[0] = "client"
	}
	if d.Detail != "" {
		fields = append(fields, "detail", d.Detail)
	}
	b.o.Log.Warn("messages dropped", fields...)
}

// dropTable aggregates recent drops by destination and reason. Routine drops (see
// drop.Reason.Routine) are expected, such as the expiry of a message. They are kept in the second
// half of the shards, so that they do not evict entries for more serious reasons.
type dropTable [2 * dropShards]dropShard

const (
	dropShards = 8
	// maxDropStats is the maximum number of entries in a shard. When a shard is full, the least
	// recently updated half is evicted.
	maxDropStats = 500
	// dropRefreshInterval is how often the topic and the explanation of an entry are updated, in
	// milliseconds.
	dropRefreshInterval = 1000
)

type dropShard struct {
	mu    sync.Mutex
	stats map[dropStatKey]*dropStat // guarded by mu
	// Time of the last eviction, on the node's clock; guarded by mu.
	cleared int64
}

type dropStatKey struct {
	to     drop.Destination
	reason drop.Reason
}

type dropStat struct {
	count       uint64
	first, last int64 // times of the first and the last drop, on the node's clock
	refreshed   int64 // when the following fields were last set, on the node's clock
	from        netip.Addr
	topic, why  string
}

func (t *dropTable) shardOf(seed maphash.Seed, d *observedDrop) *dropShard {
	i := maphash.Comparable(seed, d.To) % dropShards
	if d.Reason.Routine() {
		i += dropShards
	}
	return &t[i]
}

// add records a drop in the entry for its destination and reason, creating the entry if there is
// space.
func (s *dropShard) add(d *observedDrop) {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := dropStatKey{d.To, d.Reason}
	x := s.stats[key]
	if x == nil {
		if !s.makeRoom(d.now) {
			return
		}
		x = &dropStat{first: d.now, refreshed: d.now - dropRefreshInterval}
		s.stats[key] = x
	}
	x.count += uint64(d.Count)
	x.last = max(x.last, d.now)
	if d.now-x.refreshed < dropRefreshInterval {
		return
	}
	x.refreshed, x.topic, x.why = d.now, truncateCopy(d.topic(), maxRecordedTopic), truncateCopy(d.explain(), 3*maxRecordedTopic)
	if c := d.client; c != nil && c.activeConn != nil {
		x.from = fairshare.Origin(c.activeConn.conn.RemoteAddr())
	}
}

// makeRoom reports whether the shard has space for another entry, evicting old entries if it is
// full. It evicts at most once per dropRefreshInterval. The caller must hold the shard's mutex.
func (s *dropShard) makeRoom(now int64) bool {
	switch {
	case s.stats == nil:
		s.stats = make(map[dropStatKey]*dropStat)
	case len(s.stats) < maxDropStats:
	case now-s.cleared < dropRefreshInterval:
		return false
	default:
		var times []int64
		for _, x := range s.stats {
			times = append(times, x.last)
		}
		slices.Sort(times)
		for key, x := range s.stats {
			if x.last <= times[len(times)/2] {
				delete(s.stats, key)
			}
		}
		s.cleared = now
	}
	return true
}

// explain returns the cause of the drop as a clause without a final period. For a full session
// queue it names the limit that was reached.
func (d *observedDrop) explain() string {
	if c := d.client; c != nil && d.Reason == drop.SessionQueueFull {
		inflight, waiting := c.sess.Outgoing()
		limit := c.sess.Limits().MaxQueued
		text := fmt.Sprintf("%d messages are queued, which is the limit (max_queued_messages)", limit)
		if waiting+1 < limit { // the +1 allows for a message that was just evicted from the queue
			text = fmt.Sprintf("%d messages are queued, and their size has reached the limit (max_queued_bytes)", waiting)
		}
		if waiting > limit {
			text = fmt.Sprintf("%d messages are queued after a burst, more than the limits allow (max_queued_messages, max_burst_messages)", waiting)
		}
		if c.activeConn == nil {
			return text + ", and the client is offline"
		}
		return fmt.Sprintf("%s, with %d unacknowledged messages in flight", text, inflight)
	}
	if d.Detail != "" {
		return d.Reason.Clause() + ": " + d.Detail
	}
	return d.Reason.Clause()
}

// dropCodes maps each drop reason to the closest MQTT reason code, if there is one.
var dropCodes = [drop.Reasons]mqtt.ReasonCode{
	drop.SlowConsumer: mqtt.QuotaExceeded, drop.SessionQueueFull: mqtt.QuotaExceeded, drop.MemoryPressure: mqtt.QuotaExceeded,
	drop.SlowNode: mqtt.QuotaExceeded, drop.RetainedFull: mqtt.QuotaExceeded, drop.QueueOverflow: mqtt.QuotaExceeded,
	drop.TooLarge: mqtt.PacketTooLarge, drop.NotAuthorized: mqtt.NotAuthorized,
}

// list returns the entries for the destination with the given name, or all entries for "".
func (t *dropTable) list(name string) (all []Refusal) {
	for i := range t {
		s := &t[i]
		s.mu.Lock()
		for key, x := range s.stats {
			if to := key.to.String(); name == "" || name == to {
				all = append(all, Refusal{
					Client: to, Address: x.from, What: MessagesDropped, Code: cmp.Or(dropCodes[key.reason], mqtt.UnspecifiedError),
					About: x.topic, Why: x.why, Times: x.count, First: x.first, Last: x.last, Drop: key.reason, To: key.to,
				})
			}
		}
		s.mu.Unlock()
	}
	return all
}
