package bench

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/mqtt"
)

// receive reads from the socket once and handles every complete packet.
func (e *eventLoop) receive(c *client) {
	kept := 0
	plain := c.buffers == nil || c.buffers.codec == nil
	if plain && c.buffers != nil {
		kept = copy(e.in, c.buffers.in)
		if kept == len(e.in) { // a packet bigger than the buffer
			e.in = append(e.in, make([]byte, len(e.in))...)
		}
	}
	n, no := sysRead(c.fd, e.in[kept:])
	e.now = e.clock.now()
	switch {
	case no == wouldBlock || no == interrupted:
		return
	case no != 0:
		e.fail(c, "read: "+no.Error())
		return
	case n == 0:
		e.fail(c, "closed by the broker")
		return
	}
	e.counters.BytesIn += uint64(n)
	if plain {
		e.feed(c, e.in[:kept+n])
		return
	}
	b, replies, err := c.buffers.codec.unwrap(e.in[:n])
	if len(replies) > 0 {
		e.writeRaw(c, replies)
	}
	if c.fd >= 0 && len(b) > 0 {
		if len(c.buffers.in) > 0 {
			c.buffers.in = append(c.buffers.in, b...)
			b = c.buffers.in
		}
		e.feed(c, b)
	}
	if err != nil && c.fd >= 0 {
		e.fail(c, "transport: "+err.Error())
	}
}

// feed handles the packets in b, which starts with any previously buffered bytes, and buffers an
// incomplete trailing packet.
func (e *eventLoop) feed(c *client, b []byte) {
	if c.state == stateUpgrading {
		if !e.handleUpgradeResponse(c, b) {
			c.bufferInput(b)
		}
		return
	}
	e.acks = e.acks[:0]
	rest := e.handlePackets(c, b)
	if c.fd < 0 {
		return
	}
	if len(e.acks) > 0 {
		e.write(c, e.acks)
	}
	if c.fd < 0 {
		return
	}
	if len(rest) > 0 {
		c.bufferInput(rest)
	} else if c.buffers != nil {
		c.buffers.in = c.buffers.in[:0]
		if len(c.buffers.out) == 0 && c.buffers.codec == nil {
			c.buffers = nil
		}
	}
}

// bufferInput saves incomplete input until the next read.
func (c *client) bufferInput(b []byte) {
	if c.buffers == nil {
		c.buffers = &clientBuffers{}
	}
	c.buffers.in = append(c.buffers.in[:0], b...)
}

// handlePackets handles the complete packets in b and returns the remaining bytes. It may close the
// client.
func (e *eventLoop) handlePackets(c *client, b []byte) []byte {
	g := &e.groups[c.group]
	for {
		size, remaining := parseFixedHeader(b)
		if size < 0 {
			e.fail(c, "protocol: malformed header")
			return nil
		}
		if size == 0 || size+remaining > len(b) {
			return b
		}
		first, body := b[0], b[size:size+remaining]
		b = b[size+remaining:]
		if first>>4 == 3 {
			e.handlePublish(c, g, first, body)
		} else {
			e.handleControlPacket(c, first, body)
		}
		if c.fd < 0 {
			return nil
		}
	}
}

// handlePublish acknowledges a received PUBLISH, checks its contents and records its latency.
func (e *eventLoop) handlePublish(c *client, g *clientGroupState, first byte, body []byte) {
	id, payload, ok := publishParts(e.plan.Target.Version, first, body)
	if !ok {
		e.fail(c, "protocol: malformed PUBLISH")
		return
	}
	e.counters.Received++
	e.lastActivity = e.now
	if c.flags&flagReceived == 0 {
		c.flags |= flagReceived
		delayAcks(c.fd)
	}
	switch first & 6 {
	case 2:
		e.acks = mqtt.AppendAck(e.acks, e.plan.Target.Version, mqtt.PUBACK, id, mqtt.Success)
	case 4:
		e.acks = mqtt.AppendAck(e.acks, e.plan.Target.Version, mqtt.PUBREC, id, mqtt.Success)
	}
	if first&8 != 0 {
		e.counters.Redeliver++
	}
	if g.checker == nil {
		if event, ok := e.driver.(*eventStage); ok {
			event.recordMessage(c, payload)
		}
		return
	}
	if first>>1&3 != g.QoS {
		e.errors[qosNames[first>>1&3]+" message received, but the scenario uses a different QoS"]++
	}
	if !g.readings.isIntact(payload) {
		g.checker.Corrupt++
		return
	}
	publisher, seq, due := stamp(payload)
	from, n := e.localPublisher(publisher)
	if from != nil && seq >= from.pubs[n].seq {
		g.checker.Corrupt++ // this sequence number has not been sent yet
		return
	}
	if !g.checker.record(int(c.index), publisher, seq) {
		return
	}
	if due >= e.from && due < e.to {
		e.timed.Delivery.record(e.now - due)
		if e.stage.Event != "" {
			e.samples = append(e.samples, latencySample{due, e.now - due})
		}
	}
	if from != nil {
		if p := &from.pubs[n]; p.limit > 0 && p.confirm > p.acks {
			e.confirmMessage(from, n, seq)
		}
	}
}

// localPublisher returns the group and index of a publisher. The group is nil if the publisher
// belongs to another worker.
func (e *eventLoop) localPublisher(publisher uint32) (*clientGroupState, int) {
	for i := range e.groups {
		g := &e.groups[i]
		if n := int(publisher) - g.First; g.pubs != nil && n >= 0 && n < len(g.pubs) {
			return g, n
		}
	}
	return nil, 0
}

var qosNames = [4]string{"QoS 0", "QoS 1", "QoS 2", "QoS 3"}

// handleControlPacket handles every packet type except PUBLISH.
func (e *eventLoop) handleControlPacket(c *client, first byte, body []byte) {
	switch mqtt.Type(first >> 4) {
	case mqtt.CONNACK:
		e.handleConnack(c, first, body)
	case mqtt.SUBACK:
		e.handleSuback(c, first, body)
	case mqtt.PINGRESP:
		if c.flags&flagPinged != 0 {
			c.flags &^= flagPinged
			e.counters.Pings++
			e.timed.Ping.record(e.now - c.since)
		}
	case mqtt.DISCONNECT:
		var d mqtt.Disconnect
		_ = d.Decode(e.plan.Target.Version, first&15, body) // the connection ends either way
		e.fail(c, "DISCONNECT: "+d.Code.String())
	default:
		e.handleAck(c, first, body)
	}
}

// handleAck handles PUBACK, PUBREC, PUBREL and PUBCOMP.
func (e *eventLoop) handleAck(c *client, first byte, body []byte) {
	t := mqtt.Type(first >> 4)
	if len(body) < 2 || t < mqtt.PUBACK || t > mqtt.PUBCOMP {
		e.fail(c, "protocol: unexpected "+t.String())
		return
	}
	id, code := binary.BigEndian.Uint16(body), mqtt.Success
	if len(body) > 2 {
		code = mqtt.ReasonCode(body[2])
	}
	if qos := e.groups[c.group].QoS; (t == mqtt.PUBACK) == (qos == 2) {
		e.errors["protocol: "+t.String()+" received for a message with "+qosNames[qos]]++
	}
	switch {
	case t == mqtt.PUBACK, t == mqtt.PUBCOMP, t == mqtt.PUBREC && code.IsError():
		e.completePublish(c, id, code)
	case t == mqtt.PUBREC:
		e.acks = mqtt.AppendAck(e.acks, e.plan.Target.Version, mqtt.PUBREL, id, mqtt.Success)
	default:
		e.acks = mqtt.AppendAck(e.acks, e.plan.Target.Version, mqtt.PUBCOMP, id, mqtt.Success)
	}
}
