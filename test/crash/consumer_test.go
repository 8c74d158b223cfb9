package crash

import (
	"fmt"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/crash/check"
	"github.com/millrace-mq/millrace/test/support/device"
)

// consumer is a member of a consumer group. The device's lock guards the fields that follow it.
type consumer struct {
	group   string
	version mqtt.Version
	qos     byte
	stays   bool // uses a durable session, which keeps the subscription
	roams   bool // disconnects and reconnects while the node runs
	holds   bool // acknowledges in batches, in reverse order
	decides func(id uint64, first bool) check.DeliveryOutcome

	q       *trial
	d       *device.Device
	out     map[uint64]outcome // unsettled deliveries, by message ID
	packets map[uint16]uint64  // message IDs of open QoS 2 deliveries, by packet identifier
	held    []answer
	settled []settle // acknowledged since the last pings
	leaving bool     // ignore further deliveries: another member may already have them
}

type outcome struct {
	packet uint16
	qos    byte
}

type answer struct {
	id     uint64
	packet uint16
	qos    byte
}

// refuses rejects some messages, and nacks some others on their first delivery.
func refuses(id uint64, first bool) check.DeliveryOutcome {
	switch {
	case id%97 == 0:
		return check.Rejected
	case id%11 == 0 && first:
		return check.Nacked
	}
	return check.Settled
}

// wearsOut nacks some messages on every delivery.
func wearsOut(id uint64, _ bool) check.DeliveryOutcome {
	if id%101 == 0 {
		return check.Nacked
	}
	return check.Settled
}

const prefetch = 8

func (c *consumer) begin(q *trial, number int) *consumer {
	c.q, c.out, c.packets = q, map[uint64]outcome{}, map[uint16]uint64{}
	c.d = device.New(fmt.Sprintf("%s-c%d", q.name, number))
	c.d.Version, c.d.Message, c.d.Done = c.version, c.got, c.done
	if c.version == mqtt.V5 {
		c.d.Window = prefetch
	}
	q.t.Cleanup(c.d.Drop)
	return c
}

// join connects, and subscribes unless the session already has the subscription.
func (c *consumer) join(addr string, first bool) error {
	c.d.Lock()
	c.leaving = false
	c.d.Unlock()
	err := c.d.Connect(addr, first || !c.stays)
	if err == nil && c.stays && !first && !c.d.Present {
		c.q.problem("%s: the session is gone", c.d.ID)
	}
	if err == nil && (first || !c.stays) {
		err = c.d.Subscribe("$share/"+c.group+"/$queue/"+c.q.name+"/#", c.qos)
	}
	return err
}

// leave disconnects gracefully.
func (c *consumer) leave() {
	c.left()
	c.d.Disconnect()
	c.d.Lock()
	c.leaving = false
	c.d.Unlock()
}

// left records that the connection has ended or is about to, which releases the messages in flight.
func (c *consumer) left() {
	c.d.Lock()
	defer c.d.Unlock()
	c.leaving = true
	for id := range c.out {
		c.q.deliveries.Ended(c.group, id, check.Disconnected)
	}
	clear(c.out)
	c.held, c.settled = nil, nil
	if !c.stays {
		clear(c.packets)
	}
}

// got is called for every received message.
func (c *consumer) got(m *mqtt.Publish, again bool) device.Answer {
	q := c.q
	id, ok := q.number(m)
	if c.leaving || q.parting.Load() {
		if ok && m.QoS == 2 {
			c.packets[m.PacketID] = id // the device still tracks the packet identifier
		}
		return device.Answer{Never: true}
	}
	if !ok {
		return device.Answer{}
	}
	q.counts.delivered.Add(1)
	if had, ok := c.packets[m.PacketID]; again && (!ok || had != id) {
		q.problem("%s: message %d comes under packet identifier %d, which message %d still has: a client drops it", c.d.ID, id, m.PacketID, had)
	}
	if m.QoS == 2 && m.Dup {
		// Complete the exchange that the crash interrupted, so that the client can free the packet
		// identifier. The queue has no record of the exchange and redelivers the message under a
		// new identifier.
		c.packets[m.PacketID] = id
		return device.Answer{}
	}
	key := keyOf(m.Topic)
	at, ok := placeOf(m.Properties)
	if !ok {
		if c.version == mqtt.V5 {
			q.problem("%s: message %d comes without its place", c.d.ID, id)
		}
		at = check.MessagePosition{Partition: q.partition[key], Offset: check.UnknownOffset}
	}
	count, _ := strconv.Atoi(text(m, "delivery-count"))
	if count > 1 {
		q.counts.again.Add(1)
	}
	first := count <= 1
	if !q.keys {
		key = ""
	}
	q.deliveries.Delivered(c.group, id, at, key, count)
	c.out[id] = outcome{m.PacketID, m.QoS}
	if c.version == mqtt.V5 && len(c.out) > prefetch {
		q.problem("%s: %d messages at a time, Receive Maximum is %d", c.d.ID, len(c.out), prefetch)
	}
	if m.QoS == 2 {
		c.packets[m.PacketID] = id
		return device.Answer{}
	}
	if c.holds {
		c.held = append(c.held, answer{id, m.PacketID, m.QoS})
		return device.Answer{Never: true}
	}
	return device.Answer{Code: c.decide(id, first)}
}

// decide chooses and records the outcome of a delivery before it is acknowledged.
func (c *consumer) decide(id uint64, first bool) mqtt.ReasonCode {
	how := check.Settled
	if c.decides != nil {
		how = c.decides(id, first)
	}
	delete(c.out, id)
	c.q.deliveries.Ended(c.group, id, how)
	switch how {
	case check.Rejected:
		return mqtt.PayloadFormatInvalid
	case check.Nacked:
		return mqtt.UnspecifiedError
	}
	c.settled = append(c.settled, settle{c.group, id})
	return mqtt.Success
}

// done is called when the exchange of a QoS 2 message completes.
func (c *consumer) done(packet uint16) {
	id := c.packets[packet]
	delete(c.packets, packet)
	if o, ok := c.out[id]; !ok || o.packet != packet {
		return // the packet belongs to an earlier connection and settles nothing
	}
	delete(c.out, id)
	c.q.deliveries.Ended(c.group, id, check.Settled)
	c.settled = append(c.settled, settle{c.group, id})
}

// run acknowledges held messages and determines which settlements the node has processed. It
// returns when the connection breaks or end is closed.
func (c *consumer) run(addr string, end <-chan struct{}) {
	for n := 1; ; n++ {
		select {
		case <-end:
			return
		case <-time.After(3 * time.Millisecond):
		}
		c.d.Lock()
		held := c.held
		c.held = nil
		for i := len(held) - 1; i >= 0; i-- {
			code := c.decide(held[i].id, false)
			c.d.AnswerHeld(held[i].qos, held[i].packet, code)
		}
		list := c.settled
		c.settled = nil
		c.d.Unlock()
		for range 2 {
			if c.d.Ping() != nil {
				return
			}
		}
		c.recordProcessed(list)
		if c.roams && n%8 == 0 {
			c.leave()
			if c.join(addr, false) != nil {
				return // the node has been killed
			}
		}
	}
}

// recordProcessed records the settlements that the node has processed.
func (c *consumer) recordProcessed(list []settle) {
	for partition, s := range c.q.settled {
		var mine []settle
		for _, x := range list {
			if c.q.partitionOf(x.id) == partition {
				mine = append(mine, x)
			}
		}
		s.known(mine)
	}
}

// partitionOf returns the partition of a message. The message number determines its key.
func (t *trial) partitionOf(id uint64) int {
	return t.partition[fmt.Sprint("k", id&(1<<32-1)%keysOfTrial)]
}
