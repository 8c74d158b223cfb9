package broker

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// A burst is messages of QoS 0 that one read brought behind another, from which they differ by
// their payloads alone. What was found for that one holds for them: that the topic is valid and
// allowed, and who has subscribed. A receiver gets all that are for it under one lock, as one run
// of the arena. Nobody can tell them from messages that took the whole way each.
const (
	burstMessages = 64
	burstBytes    = 32 << 10 // of their packets together
)

// burstState is the part of a Publication that serves bursts.
type burstState struct {
	// follows: the packet that was taken last was a PUBLISH of QoS 0, and is routed.
	follows bool
	// rest are payloads that the receiver of the message is to get behind it. Who sends them
	// empties it.
	rest    [][]byte
	encoded [2]netpoll.ArenaSlice // rest for 3.1.1 and 5.0, if it was encoded

	all, share [burstMessages][]byte // payloads of the burst, and those of one member of a group
	members    [burstMessages]*subscription
}

// mayLeadBurst tells whether the message, which was just routed, went a way that others can follow:
// to the subscribers of one filter or to one group, here, and unwatched.
func (c *Connection) mayLeadBurst(p *Publication) bool {
	w, m, sets, groups := p.w, p.m, p.matches.Sets, p.matches.Groups
	switch {
	case m.Retain || p.captured || p.forwarded || message.Reserved(m.Topic):
		return false
	case w.traced() || w.b.o.Tracer != nil || w.b.topTalkers.running.Load() != nil:
		return false
	case c.stops != 0 || c.rare != nil && c.rare.share != nil: // a quota counts each
		return false
	case p.memory != nil: // its sets may have a client twice, whose copies belong side by side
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
	head, limit := body[:len(body)-len(p.m.Payload)], int(c.client.sess.Limits().MaxPacketSize)
	b = b[:min(len(b), burstBytes)]
	payloads, size := p.burst.all[:0], 0
	most := min(burstMessages, burstBytes/len(p.m.Topic)) // with an alias no packet has the topic
	for len(payloads) < most && used < len(b) && b[used] == byte(mqtt.PUBLISH)<<4 {
		h, ok, _ := mqtt.ParseHeader(b[used:]) // a bad one is refused in its turn
		end := used + int(h.Len())
		if !ok || end > len(b) || end-used > limit || h.Size > 2 && h.Check(c.version) != nil {
			break
		}
		payload, same := bytes.CutPrefix(b[used+h.Size:end], head)
		if !same {
			break
		}
		payloads, size, used = append(payloads, payload), size+len(payload), end
	}
	if len(payloads) == 0 {
		return 0
	}
	w.Count(PublishReceived0, len(payloads))
	w.Count(PublishBytesReceived, size)
	n := p.routeBurst(payloads)
	w.rememberAll(c.client.id(), p.m, payloads, n)
	w.work.packets += len(payloads)
	w.work.work += n * len(payloads)
	clear(payloads)
	return used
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
		p.w.Count(PublishUnmatched, len(payloads))
		return 0
	}
	n := 0
	for s := range p.matches.Sets[0].Each {
		p.deliverAll(s, payloads)
		n++
	}
	p.m.Return()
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
	p.m.Return()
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
// before it, if it would decide the same about all. The caller holds c.mu.
func (p *Publication) sendRest(c *Client, d *session.Delivery) {
	if d.Verdict != session.Send || !d.Plain() {
		return
	}
	w, m, rest, v, h := p.w, p.m, p.burst.rest, c.link.version, d.Head()
	largest := mqtt.PublishSize(v, h, len(m.Topic), len(m.Props), burstBytes)
	if !c.sess.Fits(largest) {
		return
	}
	size := 0
	for _, payload := range rest {
		size += len(payload)
	}
	encoded := &p.burst.encoded[0]
	if v == mqtt.V5 {
		encoded = &p.burst.encoded[1]
	}
	if encoded.Len() == 0 {
		buf := w.turn.Begin(size + len(rest)*(largest-burstBytes))
		for _, payload := range rest {
			buf = mqtt.AppendPublish(buf, v, h, m.Topic, m.Props, payload)
		}
		*encoded = w.turn.End(buf)
	}
	w.Count(PublishSent0, len(rest))
	w.Count(PublishBytesSent, size)
	w.Count(PacketsSent, len(rest))
	c.link.putNow(w, *encoded)
	p.burst.rest = nil
}
