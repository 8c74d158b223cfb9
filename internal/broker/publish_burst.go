package broker

import (
	"bytes"
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// A burst is messages that one read brought behind another, from which they differ by their
// payloads and packet identifiers alone. What was found for that one holds for them: that the topic
// is valid and allowed, and who has subscribed. A receiver gets all that are for it under one lock,
// as one run of the arena. Nobody can tell them from messages that took the whole way each.
const (
	burstMessages = 64
	burstBytes    = 32 << 10 // of their packets together
)

// burstState is the part of a Publication that serves bursts.
type burstState struct {
	// follows: the packet that was taken last was a PUBLISH, and is routed.
	follows bool
	// rest are payloads that the receiver of the message is to get behind it. Who sends some
	// takes them out.
	rest    [][]byte
	encoded [2]netpoll.ArenaSlice // rest for 3.1.1 and 5.0, if it was encoded

	all, share [burstMessages][]byte // payloads of the burst, and those of one member of a group
	members    [burstMessages]*subscription

	// of QoS 1 and 2
	tickets [burstMessages]session.AckTicket // of the publisher, by payload
	ids     [burstMessages]uint16            // of the receiver, for rest
}

// mayLeadBurst tells whether the message, which was just routed, went a way that others can follow:
// to the subscribers of one filter or to one group, here, and unwatched.
func (c *Connection) mayLeadBurst(p *Publication) bool {
	w, m, sets, groups := p.w, p.m, p.matches.Sets, p.matches.Groups
	switch {
	case m.Retain || p.captured || p.forwarded || p.durableOnly || message.Reserved(m.Topic):
		return false
	case w.traced() || w.b.o.Tracer != nil || w.b.topTalkers.running.Load() != nil:
		return false
	case c.rare != nil && c.rare.share != nil: // a quota counts each
		return false
	case p.memory != nil: // its sets may have a client twice, whose copies belong side by side
		return false
	case m.QoS == 2 && c.client.is(isDurable): // each is stored before anybody has it
		return false
	case m.QoS > 0 && p.pending != nil && w.peers != nil: // the session may leave for another node
		return false
	case len(groups) > 0:
		return len(groups) == 1 && len(sets) == 0 && w.peers == nil
	}
	return len(sets) == 0 || len(sets) == 1 && sets[0].Len() < spreadFrom
}

// takeBurst publishes the burst that b begins with, if any, and gives the number of its bytes. body
// is that of the PUBLISH before.
func (c *Connection) takeBurst(w *Worker, body, b []byte) (used int) {
	p := w.current
	var only *subscription
	if p.m.QoS > 0 && len(p.matches.Sets) == 1 {
		for s := range p.matches.Sets[0].Each {
			if only != nil {
				return 0 // they share one copy of a message, so all get it before the next
			}
			only = s
		}
	}
	payloads, used := c.readBurst(p, body, b[:min(len(b), burstBytes)])
	if len(payloads) == 0 {
		return 0
	}
	w.Count(PublishReceived0+Counter(p.m.QoS), len(payloads))
	w.Count(PublishBytesReceived, totalLen(payloads))
	var n int
	if p.m.QoS == 0 {
		n = p.routeBurst(payloads)
	} else {
		n = c.answerBurst(p, only, payloads)
	}
	p.m.Return()
	if n == 0 {
		w.Count(PublishUnmatched, len(payloads))
	}
	w.rememberAll(c.client.id(), p.m, payloads, n)
	w.work.packets += len(payloads)
	w.work.work += n * len(payloads)
	clear(payloads)
	return used
}

// readBurst gives the payloads of the packets at the beginning of b that are like the one with
// body. Of QoS 1 and 2 the session has taken them, and p.burst has their tickets.
func (c *Connection) readBurst(p *Publication, body, b []byte) (payloads [][]byte, used int) {
	qos, s := p.m.QoS, &c.client.sess
	first, limit := byte(mqtt.PUBLISH)<<4|qos<<1, int(s.Limits().MaxPacketSize)
	// What comes before the packet identifier and behind it has to be the same.
	before, behind, idSize := body[:len(body)-len(p.m.Payload)], []byte(nil), 0
	if qos > 0 {
		at := 2 + int(binary.BigEndian.Uint16(body))
		before, behind, idSize = before[:at], before[at+2:], 2
		c.client.mu.Lock()
		defer c.client.mu.Unlock()
	}
	payloads = p.burst.all[:0]
	most := min(burstMessages, burstBytes/len(p.m.Topic)) // with an alias no packet has the topic
	for len(payloads) < most && used < len(b) && b[used] == first {
		h, ok, _ := mqtt.ParseHeader(b[used:]) // a bad one is refused in its turn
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
			if p.burst.tickets[len(payloads)], ok = s.PublishLike(qos, id); !ok {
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

// answerBurst is routeBurst for QoS 1 and 2, where a message is for the only subscriber, for a
// member of the only group, or for nobody. It is acknowledged at once, or when its receiver's
// session has it on disk.
func (c *Connection) answerBurst(p *Publication, only *subscription, payloads [][]byte) (matches int) {
	w, client, tickets := p.w, c.client, p.burst.tickets[:len(payloads)]
	answer := session.PublishAck{Code: mqtt.NoMatchingSubscribers}
	if only != nil || len(p.matches.Groups) > 0 {
		answer, matches = session.PublishAck{}, 1
	}
	for i := 0; i < len(payloads) && matches > 0; i++ {
		p.carry(payloads[i])
		p.pending = nil
		ticket := &tickets[i]
		if only != nil {
			p.burst.rest = payloads[i+1:]
			p.deliverTo(only)
			i, p.burst.rest = len(payloads)-len(p.burst.rest)-1, nil
		} else if s := p.pick(p.matches.Groups[0]); s != nil { // its load counts for the next
			p.deliverTo(s)
		}
		if c.ackWhenSaved(p, p.unsaved(), AckTarget{client: client, ticket: *ticket}, answer) {
			*ticket = 0
		}
	}
	w.emitTo, w.emitFor = c, client
	client.mu.Lock()
	defer client.mu.Unlock()
	for _, t := range tickets {
		if t != 0 {
			_ = client.sess.Acknowledge(t, answer, w.emit) // only a refusal gives an error
		}
	}
	w.acknowledged(client)
	return matches
}

// routeBurst delivers the message once with each payload, and gives the number of subscriptions
// that match.
func (p *Publication) routeBurst(payloads [][]byte) int {
	p.carry(payloads[0])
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

// shareBurst chooses a member for each message, and then gives each member its own.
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
		p.carry(share[0])
		p.deliverAll(s, share)
		clear(share)
	}
}

// deliverAll gives a receiver the message with each payload. It has the first one before and after.
func (p *Publication) deliverAll(s *subscription, payloads [][]byte) {
	p.burst.rest = payloads[1:]
	p.deliverTo(s)
	left := p.burst.rest
	p.burst.rest = nil
	for _, payload := range left { // the receiver has something of its own in each, or is away
		p.carry(payload)
		p.deliverTo(s)
	}
	if len(left) > 0 {
		p.carry(payloads[0])
	}
}

// carry gives the message another payload.
func (p *Publication) carry(payload []byte) {
	p.m.Return()
	p.m.Payload, p.burst.encoded = payload, [2]netpoll.ArenaSlice{}
	p.plain.reset()
}

// sendRest sends the rest of a burst to a client whose session has decided d about the message
// before it, as far as it would decide the same. The caller holds c.mu.
func (p *Publication) sendRest(c *Client, s *subscription, d *session.Delivery) {
	w, m, rest, h := p.w, p.m, p.burst.rest, d.Head()
	if d.Verdict != session.Send || d.Alias != 0 || d.QoS > 0 && c.durable != nil {
		return
	}
	largest := mqtt.PublishSize(c.link.version, h, len(m.Topic), len(m.Props), burstBytes)
	if !c.sess.Fits(largest) {
		return
	}
	encoded := &p.burst.encoded[0]
	if !d.Plain() {
		encoded = new(netpoll.ArenaSlice) // for this client alone
	} else if c.link.version == mqtt.V5 {
		encoded = &p.burst.encoded[1]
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
			buf = mqtt.AppendPublish(buf, c.link.version, h, m.Topic, m.Props, payload)
		}
		*encoded = w.turn.End(buf)
	}
	w.Count(PublishSent0+Counter(d.QoS), len(rest))
	w.Count(PublishBytesSent, size)
	w.Count(PacketsSent, len(rest))
	c.link.putNow(w, *encoded)
	p.burst.rest = p.burst.rest[len(rest):]
}
