package broker

import (
	"bytes"
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A burst is a run of PUBLISH packets that arrive in one read and differ from the PUBLISH before
// them only in payload and packet identifier. The topic validation, authorization and subscriber
// lookup of that first PUBLISH are reused for the whole burst. Each receiver is locked only once,
// and gets its messages from the burst as one contiguous buffer (a netpoll.ArenaSlice). The
// observable result is the same as publishing the messages one by one.
const (
	burstMessages = 64
	// burstBytes is the maximum total packet size of a burst. A receiver gets a burst in one send,
	// which a response on a slow link cannot overtake.
	burstBytes = 8 << 10
)

// burstState holds the fields of a Publication that are used for bursts.
type burstState struct {
	// The follows field is true if the last packet processed was a PUBLISH that has been routed. A
	// burst may follow such a packet.
	follows bool
	// The rest field holds the payloads that are still to be sent to the current receiver, after
	// the message that is being delivered. sendRest removes each payload that it sends.
	rest    [][]byte
	encoded [clientVariants]netpoll.ArenaSlice // cached encodings of rest

	// The field all holds every payload of the burst. The field share holds the subset of those
	// payloads that goes to one member of a shared subscription group.
	all, share [burstMessages][]byte
	members    [burstMessages]*subscription

	// The following fields are used only for QoS 1 and 2.
	tickets [burstMessages]session.AckTicket // the publisher's ticket for each payload
	ids     [burstMessages]uint16            // the receiver's packet identifiers for rest
}

// mayLeadBurst reports whether the message that was just routed can be followed by a burst. The
// message must have matched at most one filter or one shared subscription group, all on this node,
// and no tracing or traffic measurement may be active.
func (c *Connection) mayLeadBurst(p *Publication) bool {
	w, m, sets, groups := p.w, p.m, p.matches.Sets, p.matches.Groups
	switch {
	case m.Retain || p.captured || p.forwarded || p.durableOnly || p.postponed.shards != 0 || message.Reserved(m.Topic):
		return false
	case w.traced() || w.b.o.Tracer != nil || w.b.topTalkers.Running() != nil:
		return false
	case c.rare != nil && c.rare.quota != nil: // quotas are charged per message
		return false
	case p.cache != nil: // cached matches can list a client twice, and its copies must be adjacent
		return false
	// QoS 2 messages of a durable session must be stored in the outbox one by one before they are
	// delivered.
	case m.QoS == 2 && c.client.hasFlag(isDurable):
		return false
	// The message's acknowledgement waits for a write to a durable session. In a cluster, that
	// session may move to another node during the burst, so do not start one.
	case m.QoS > 0 && p.pending != nil && w.peers != nil:
		return false
	case len(groups) > 0:
		return len(groups) == 1 && len(sets) == 0 && w.peers == nil
	}
	return len(sets) == 0 || len(sets) == 1 && sets[0].Len() < w.b.o.BroadcastFrom
}

// publishBurst publishes the burst at the start of b, if there is one, and returns the number of
// bytes consumed. body is the body of the preceding PUBLISH.
func (c *Connection) publishBurst(w *Worker, body, b []byte) (used int) {
	p := w.current
	var only *subscription
	if p.m.QoS > 0 && len(p.matches.Sets) == 1 {
		for s := range p.matches.Sets[0].Each {
			if only != nil {
				// There is more than one receiver. Receivers share one copy of each QoS 1 or 2
				// message, which is possible only if the messages are published one at a time. So
				// do not use a burst.
				return 0
			}
			only = s
		}
	}
	payloads, used := c.readBurst(p, body, b[:min(len(b), burstBytes)])
	if len(payloads) == 0 {
		return 0
	}
	c.trackInput(w, b[:used])
	size := totalLen(payloads)
	w.intake.charge(p.m.QoS, len(payloads), used)
	w.countReceived(p.m.QoS, len(payloads), size)
	w.billReceived(c.client.tenant(), len(payloads), size)
	var n int
	if p.m.QoS == 0 {
		n = p.routeBurst(payloads)
	} else {
		n = c.routeAndAckBurst(p, only, payloads)
	}
	p.m.Return()
	if n == 0 {
		w.Count(PublishUnmatched, len(payloads))
	}
	w.recordBurst(c.client.id(), c.client.user(), p.m, payloads, n)
	w.work.packets += len(payloads)
	w.work.work += n * len(payloads)
	clear(payloads)
	return used
}

// readBurst parses the packets at the start of b that differ from the preceding PUBLISH only in
// payload and packet identifier. The body argument is the body of that PUBLISH. readBurst returns
// the packets' payloads and total size. For QoS 1 and 2, it registers each packet with the session
// and stores its ticket in p.burst.
func (c *Connection) readBurst(p *Publication, body, b []byte) (payloads [][]byte, used int) {
	qos, s := p.m.QoS, &c.client.sess
	first, limit := byte(mqtt.PUBLISH)<<4|qos<<1, int(s.Limits().MaxPacketSize)
	// Split the preceding PUBLISH's variable header into the bytes before the packet identifier and
	// the bytes after it. Each packet of the burst must have the same bytes in both places.
	before, behind, idSize := body[:len(body)-len(p.m.Payload)], []byte(nil), 0
	if qos > 0 {
		at := 2 + int(binary.BigEndian.Uint16(body))
		before, behind, idSize = before[:at], before[at+2:], 2
		c.client.mu.Lock()
		defer c.client.mu.Unlock()
	}
	payloads = p.burst.all[:0]
	// Limit the number of messages by the topic's length too. If the publisher uses a topic alias,
	// the incoming packets omit the topic but the outgoing packets may contain it, and so can be
	// much larger.
	maximum := min(burstMessages, burstBytes/len(p.m.Topic))
	for len(payloads) < maximum && used < len(b) && b[used] == first {
		// The error can be ignored: a malformed header ends the burst, and the normal packet
		// handling then rejects it.
		h, ok, _ := mqtt.ParseHeader(b[used:])
		end := used + int(h.Len())
		if !ok || end > len(b) || end-used > limit || h.Size > 2 && h.Check(c.version) != nil {
			break
		}
		rest, same := bytes.CutPrefix(b[used+h.Size:end], before)
		if !same || len(rest) < idSize || len(behind) > 0 && !bytes.HasPrefix(rest[idSize:], behind) {
			break
		}
		if qos > 0 {
			id := binary.BigEndian.Uint16(rest)
			p.burst.tickets[len(payloads)], ok = s.PublishLike(qos, id)
			if !ok {
				break
			}
		}
		payloads, used = append(payloads, rest[idSize+len(behind):]), end
	}
	return payloads, used
}

func totalLen(payloads [][]byte) (n int) {
	for _, payload := range payloads {
		n += len(payload)
	}
	return n
}

// routeAndAckBurst is like routeBurst, but for QoS 1 and 2. Each message has at most one receiver:
// either the single matching subscriber, or a member of the single matching shared subscription
// group. A message is acknowledged immediately, or once it is on disk if the receiver's session is
// durable.
func (c *Connection) routeAndAckBurst(p *Publication, only *subscription, payloads [][]byte) (matches int) {
	w, client, tickets := p.w, c.client, p.burst.tickets[:len(payloads)]
	answer := session.PublishAck{Code: mqtt.NoMatchingSubscribers}
	if only != nil || len(p.matches.Groups) > 0 {
		answer, matches = session.PublishAck{}, 1
	}
	for i := 0; i < len(payloads) && matches > 0; i++ {
		p.setPayload(payloads[i])
		p.pending = nil
		ticket := &tickets[i]
		if only != nil {
			p.burst.rest = payloads[i+1:]
			p.deliverTo(only)
			i, p.burst.rest = len(payloads)-len(p.burst.rest)-1, nil
			// Otherwise the receiver is a shared subscription group. Pick a member for each
			// message, because each delivery changes the members' load.
		} else if s := p.pick(p.matches.Groups[0]); s != nil {
			p.offerToMember(s, false)
		}
		if c.ackWhenSaved(p, p.unsaved(), AckTarget{client: client, ticket: *ticket, readAt: w.turnStart()}, answer) {
			*ticket = 0
		}
	}
	w.emitTo, w.emitFor = c, client
	client.mu.Lock()
	defer client.mu.Unlock()
	for _, t := range tickets {
		if t != 0 {
			_ = client.sess.Acknowledge(t, answer, w.emit) // only a rejection can return an error
			w.latency.acks.add(w.b, w.turnStart(), 1)
		}
	}
	w.resumeIfBelowReceiveMax(client)
	return matches
}

// routeBurst delivers one message per payload and returns the number of matching subscriptions.
func (p *Publication) routeBurst(payloads [][]byte) int {
	p.setPayload(payloads[0])
	switch m := &p.matches; {
	case len(m.Groups) > 0:
		p.shareBurst(m.Groups[0], payloads)
		return 1
	case len(m.Sets) == 0:
		return 0
	}
	n := 0
	for s := range p.matches.Sets[0].Each {
		p.deliverAll(s, payloads)
		n++
	}
	return n
}

// shareBurst picks a member of the shared subscription group for each payload, and then delivers
// each member's payloads as one batch.
func (p *Publication) shareBurst(g *SharedGroup, payloads [][]byte) {
	members := p.burst.members[:len(payloads)]
	for i := range members {
		members[i] = p.pick(g)
	}
	for first, s := range members {
		if s == nil {
			continue
		}
		share := p.burst.share[:0]
		for i := first; i < len(members); i++ {
			if members[i] == s {
				share, members[i] = append(share, payloads[i]), nil
			}
		}
		p.setPayload(share[0])
		p.deliverAll(s, share)
		clear(share)
	}
}

// deliverAll delivers one message per payload to s. When deliverAll is called, the payload of p.m
// must be the first of these payloads. deliverAll restores that payload before it returns.
func (p *Publication) deliverAll(s *subscription, payloads [][]byte) {
	p.burst.rest = payloads[1:]
	p.deliverTo(s)
	left := p.burst.rest
	p.burst.rest = nil
	// sendRest may have been unable to batch some payloads, for example because the client is
	// offline. Deliver those one by one.
	for _, payload := range left {
		p.setPayload(payload)
		p.deliverTo(s)
	}
	if len(left) > 0 {
		p.setPayload(payloads[0])
	}
}

// setPayload replaces the message's payload and discards the cached encodings.
func (p *Publication) setPayload(payload []byte) {
	p.m.Return()
	p.m.Payload, p.burst.encoded = payload, [clientVariants]netpoll.ArenaSlice{}
	p.plain.reset()
}

// sendRest sends as many of the burst's remaining payloads to c as possible. It reuses d, the
// delivery decision that the client's session made for the preceding message. Payloads that need
// their own decision stay in p.burst.rest. The caller must hold c.mu.
func (p *Publication) sendRest(c *Client, s *subscription, d *session.Delivery) {
	w, m, rest, h := p.w, p.m, p.burst.rest, d.Head()
	if d.Verdict != session.Send || d.Alias != 0 || d.QoS > 0 && c.durable != nil {
		return
	}
	name, props := w.selectFields(c, m, d)
	largest := mqtt.PublishSize(c.activeConn.version, h, len(name), len(props), burstBytes)
	if !c.sess.Fits(largest) {
		return
	}
	encoded := &p.burst.encoded[c.encodingVariant()]
	if !d.Plain() {
		// This encoding is specific to the client, so do not cache it.
		encoded = new(netpoll.ArenaSlice)
	}
	var ids []uint16
	if d.QoS > 0 {
		ids = c.sess.DeliverLike(m, &s.SubOptions, rest, p.burst.ids[:0])
		rest = rest[:len(ids)]
	}
	size := totalLen(rest)
	if encoded.Len() == 0 {
		buf := w.turn.Begin(size + len(rest)*(largest-burstBytes))
		for i, payload := range rest {
			if ids != nil {
				h.PacketID = ids[i]
			}
			buf = mqtt.AppendPublish(buf, c.activeConn.version, h, name, props, payload)
		}
		*encoded = w.turn.End(buf)
	}
	w.countSent(c.tenant(), d.QoS, len(rest), size)
	p.noteDeliveries(len(rest))
	c.activeConn.writeNow(w, *encoded)
	p.burst.rest = p.burst.rest[len(rest):]
}
