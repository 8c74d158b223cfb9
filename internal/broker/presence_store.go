package broker

import (
	"bytes"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// This file retains the statuses of clients. See "Disk writes" in docs/design/presence.md.

// excessStatusExpiry replaces a longer PresenceOptions.Expiry while the retained store is above its
// limits. Statuses are never refused, so this bounds their number.
const excessStatusExpiry = 10 * time.Second

// addStatusExpiry returns the form of a status that the retained store gets. Only that copy of an
// offline status expires. In a session or a queue, the earlier online status would outlast it.
func (b *Broker) addStatusExpiry(m *message.Message) *message.Message {
	if len(m.Payload) == 0 || m.Expires != 0 || presence.Summarize(m.Payload).Online {
		return m
	}
	expiry := b.o.Presence.Expiry
	if b.retained.ExceedsLimits() && (expiry == 0 || expiry > excessStatusExpiry) {
		expiry = excessStatusExpiry
	}
	if expiry == 0 {
		return m
	}
	return &message.Message{Topic: m.Topic, Payload: m.Payload, QoS: m.QoS, Retain: true, Expires: b.clock.Now() + expiry.Milliseconds()}
}

// unroutedStatus is a retained status that waits for its own disk write, or for an earlier status.
type unroutedStatus struct {
	routing *reliableRouting
	written bool
}

// mustWriteAhead reports whether a status must be on disk before it is routed. A node that restarts
// corrects the online statuses that it has. A lost status therefore matters only if it is online
// and a queue or a session has stored it, because nothing would correct that copy.
func (w *Worker) mustWriteAhead(m *message.Message, captured bool) bool {
	store := w.b.retainedState
	if store == nil || store.Full() || !presence.Summarize(m.Payload).Online {
		return false
	}
	if captured || w.b.sessions == nil {
		return captured
	}
	return w.Begin(m).matchesDurable(1) || w.peers != nil && w.peers.MatchShards(m.Topic) != 0
}

// routeInOrder retains a status at once. It routes the status after the client's earlier ones and,
// if writesAhead is true, after its disk write. The caller must hold the shard's mutex.
func (w *Worker) routeInOrder(o *reliableRouting, writesAhead bool) {
	b, shard := w.b, w.b.presenceShardOf(o.m.Topic)
	if !writesAhead && len(shard.unrouted[string(o.m.Topic)]) == 0 {
		w.routeOwn(o, firstRouting)
		return
	}
	o.m.Topic, o.m.Payload = bytes.Clone(o.m.Topic), bytes.Clone(o.m.Payload)
	name, s := o.m.Topic, &unroutedStatus{routing: o}
	if shard.unrouted == nil {
		shard.unrouted = map[string][]*unroutedStatus{}
	}
	shard.unrouted[string(name)] = append(shard.unrouted[string(name)], s)
	b.unroutedBytes.Add(o.memorySize())
	loop := w.turn.Loop()
	if loop == nil {
		loop = b.loops[0]
	}
	write := newPendingAck(b, nil)
	write.done = func(error) {
		loop.Do(func(t *netpoll.Turn) { b.worker(t).routeWritten(name, s) })
	}
	if !o.alreadyRetained {
		p := w.Begin(o.m)
		p.version, p.writesAhead = o.version, writesAhead
		p.waits, p.pending = true, write
		_ = p.retain() // fails only if there is a newer status, which o.onArrival then repeats
		o.alreadyRetained = true
	}
	write.Done(0, nil)
}

// routeWritten records that s is on disk, and routes the statuses that have waited for that.
func (w *Worker) routeWritten(name []byte, s *unroutedStatus) {
	shard := w.b.presenceShardOf(name)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	s.written = true
	list := shard.unrouted[string(name)]
	for ; len(list) > 0 && list[0].written; list = list[1:] {
		size := list[0].routing.memorySize()
		w.routeOwn(list[0].routing, firstRouting)
		w.b.unroutedBytes.Add(-size)
	}
	if len(list) == 0 {
		delete(shard.unrouted, string(name))
	} else {
		shard.unrouted[string(name)] = list
	}
}
