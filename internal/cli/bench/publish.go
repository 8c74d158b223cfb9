package bench

import (
	"bytes"
	"strconv"

	"github.com/millrace-mq/millrace/mqtt"
)

const (
	packetIDs = 65535
	writeMax  = 64 << 10 // bytes of packets batched into one write
	allowAll  = ^uint32(0)
)

// publisher is the publishing state of one client. A message is unconfirmed if its sequence number
// is at least the done field and less than the seq field.
type publisher struct {
	head    []byte // fixed header and topic, the same in every message
	seq     uint32 // sequence number of the next message
	allowed uint32 // only sequence numbers below this may be sent
	done    uint32
	limit   uint32         // maximum unconfirmed messages; 0 disables tracking
	confirm int32          // acknowledgements plus deliveries needed to confirm a message
	acks    int32          // 1 if each message needs an acknowledgement from the broker, else 0
	slots   []inflightSlot // unconfirmed messages, in a ring buffer whose size is a power of two
	maximum uint32         // Receive Maximum of the broker
	seen    uint32         // value of done at the last stall check
	cleared uint32         // value of seq at the start of the stage, for appendEmpty
	topicAt int            // offset of the topic in head
	queued  bool
}

// inflightSlot tracks one unconfirmed message.
type inflightSlot struct {
	left int32
	due  int64
}

const perMessageDigits = 8

// populatePublishers creates the publishers of g and pre-encodes the packet prefix that all
// messages of a publisher share.
func (e *eventLoop) populatePublishers(g *clientGroupState) {
	g.pubs = make([]publisher, g.Count)
	for i := range g.pubs {
		p := &g.pubs[i]
		p.maximum = packetIDs
		topic := e.topic(g.Base, g.First+i)
		switch {
		case g.PerMessage:
			topic += "/" + strconv.Itoa(g.First+i) + "/00000000"
		case g.Keys > 0:
			topic = g.Base + "/00000000"
		}
		whole := mqtt.AppendPublish(nil, e.plan.Target.Version, mqtt.PublishHead{QoS: g.QoS, Retain: g.Retain, PacketID: 1, Expiry: -1},
			[]byte(topic), nil, make([]byte, g.Payload))
		p.topicAt = bytes.Index(whole, []byte(topic))
		p.head = bytes.Clone(whole[:p.topicAt+len(topic)])
	}
}

// receivers returns how many of this worker's subscribers receive each message of publisher n. A
// shared subscription group counts as one.
func (e *eventLoop) receivers(n int) int32 {
	total := 0
	for i := range e.groups {
		g := &e.groups[i]
		if g.checker == nil {
			continue
		}
		k := g.checker
		owners := (g.Count + k.members - 1) / k.members
		if k.stride <= 1 {
			total += owners
			continue
		}
		for o := range owners {
			if (n-k.first/k.members-o)%k.stride == 0 {
				total++
			}
		}
	}
	return int32(total)
}

// send writes as many messages as the publisher's schedule, window and write backlog allow.
func (e *eventLoop) send(c *client) {
	g := &e.groups[c.group]
	if g.pubs == nil {
		return
	}
	p := &g.pubs[c.index]
	p.queued = false
	if c.state != stateUp {
		return
	}
	now := e.clock.now()
	for p.canSend() && c.state == stateUp && c.backlog() < backlogMax {
		e.out = e.out[:0]
		for p.canSend() && len(e.out) < writeMax {
			e.out = e.append(e.out, g, p, int(c.index), now)
		}
		e.write(c, e.out)
	}
}

func (p *publisher) canSend() bool {
	return p.seq < p.allowed && (p.limit == 0 || p.seq-p.done < p.limit)
}

// append appends the next message of p to dst.
func (e *eventLoop) append(dst []byte, g *clientGroupState, p *publisher, index int, now int64) []byte {
	due := now
	if e.stage.Interval > 0 {
		due = e.driver.(*publishStage).due(g.First+index, p.seq)
	}
	if p.limit > 0 {
		p.addInflight(due)
	}
	p.seq++
	e.counters.Sent++
	if e.stage.Clear {
		return e.appendEmpty(dst, g, p)
	}
	return e.appendMessage(dst, g, p, index, due)
}

// appendEmpty appends a PUBLISH with an empty payload, which deletes a retained message. It carries
// no sequence number and is not part of the delivery check.
func (e *eventLoop) appendEmpty(dst []byte, g *clientGroupState, p *publisher) []byte {
	p.numberTopic(p.head, p.seq-1-p.cleared)
	head := mqtt.PublishHead{QoS: g.QoS, Retain: g.Retain, PacketID: p.packetID(), Expiry: -1}
	return mqtt.AppendPublish(dst, e.plan.Target.Version, head, p.head[p.topicAt:], nil, nil)
}

// packetID returns the packet identifier of the most recent message.
func (p *publisher) packetID() uint16 { return uint16((p.seq-1)%packetIDs + 1) }

// keyOf returns the key of a publisher's message with sequence number seq. Publishers start at
// different keys, so that few publishers use the same key at the same time.
func keyOf(publisher int, seq uint32, publishers, keys int) uint32 {
	return uint32((publisher*keys/max(1, publishers) + int(seq)) % keys)
}

// numberTopic writes n in decimal over the last perMessageDigits bytes of head, which must end with
// the topic. The value n is a message number or a key.
func (p *publisher) numberTopic(head []byte, n uint32) {
	digits := head[len(head)-perMessageDigits:]
	for i := perMessageDigits - 1; i >= 0; i, n = i-1, n/10 {
		digits[i] = '0' + byte(n%10)
	}
}

func (e *eventLoop) appendMessage(dst []byte, g *clientGroupState, p *publisher, index int, due int64) []byte {
	dst = append(dst, p.head...)
	switch {
	case g.PerMessage:
		p.numberTopic(dst, p.seq-1)
	case g.Keys > 0:
		p.numberTopic(dst, keyOf(g.First+index, p.seq-1, e.plan.Publishers, g.Keys))
	}
	if g.QoS > 0 {
		id := p.packetID()
		dst = append(dst, byte(id>>8), byte(id))
	}
	if e.plan.Target.Version == mqtt.V5 {
		dst = append(dst, 0)
	}
	var s [stampSize]byte
	putStamp(s[:], uint32(g.First+index), p.seq-1, due)
	return append(append(dst, s[:]...), g.readings.Of(uint32(g.First+index), p.seq-1)...)
}

// addInflight records the next message as unconfirmed. It grows the ring buffer if it is full.
func (p *publisher) addInflight(due int64) {
	if int(p.seq-p.done) == len(p.slots) {
		bigger := make([]inflightSlot, max(16, 2*len(p.slots)))
		for n := p.done; n != p.seq; n++ {
			bigger[int(n)&(len(bigger)-1)] = p.slots[int(n)&(len(p.slots)-1)]
		}
		p.slots = bigger
	}
	p.slots[int(p.seq)&(len(p.slots)-1)] = inflightSlot{p.confirm, due}
}

// confirmMessage records one acknowledgement or delivery of message n. If that frees space in the
// publisher's in-flight window, confirmMessage schedules the publisher to send more messages.
func (e *eventLoop) confirmMessage(g *clientGroupState, index int, n uint32) {
	p := &g.pubs[index]
	if n-p.done >= p.seq-p.done || len(p.slots) == 0 {
		return
	}
	mask := len(p.slots) - 1
	p.slots[int(n)&mask].left--
	if n != p.done {
		return
	}
	for p.done < p.seq && p.slots[int(p.done)&mask].left <= 0 {
		p.done++
	}
	e.scheduleSend(g, index)
}

func (e *eventLoop) scheduleSend(g *clientGroupState, index int) {
	p := &g.pubs[index]
	if !p.queued && p.canSend() {
		p.queued = true
		e.dirty = append(e.dirty, g.first+uint32(index))
	}
}

// completePublish handles the final acknowledgement of a QoS 1 or QoS 2 publish.
func (e *eventLoop) completePublish(c *client, id uint16, code mqtt.ReasonCode) {
	g := &e.groups[c.group]
	if g.pubs == nil {
		if g.Role == roleBackEnd {
			e.countAck(code)
		}
		return
	}
	p := &g.pubs[c.index]
	n := p.done + (uint32(id)-1-p.done%packetIDs+packetIDs)%packetIDs
	if n-p.done >= p.seq-p.done || len(p.slots) == 0 {
		return
	}
	e.countAck(code)
	if due := p.slots[int(n)&(len(p.slots)-1)].due; due >= e.from && due < e.to {
		e.timed.Ack.record(e.now - due)
	}
	e.confirmMessage(g, int(c.index), n)
}

func (e *eventLoop) countAck(code mqtt.ReasonCode) {
	e.counters.Acked++
	e.lastActivity = e.now
	if code.IsError() {
		e.counters.Refused++
		e.errors["refused: "+code.String()]++
	}
}
