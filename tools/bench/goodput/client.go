package main

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

const packetSpace = 128 // bytes; enough for any packet, apart from its payload

// client is the netpoll.Handler of a device or a consumer. It does not reconnect.
type client struct {
	load                 *load
	id, filter           string // a device has no filter
	isQuiet, isCollector bool

	conn       *netpoll.Conn
	topic      []byte
	packetID   uint16
	unanswered int
	probedAt   time.Time // when the quiet device sent its unanswered message
	jobs       []uint16  // deliveries whose results are unanswered, oldest first
}

func (c *client) open(conn *netpoll.Conn) netpoll.Handler {
	c.conn = conn
	p := mqtt.Connect{Version: mqtt.V5, ClientID: []byte(c.id)}
	p.Properties.SessionExpiry, p.Properties.Has = 3600, p.Properties.Has.With(mqtt.PropSessionExpiry)
	if n := c.load.o.receiveMaximum; n > 0 && c.filter != "" {
		p.Properties.ReceiveMaximum, p.Properties.Has = uint16(n), p.Properties.Has.With(mqtt.PropReceiveMaximum)
	}
	conn.Loop().Do(func(t *netpoll.Turn) { conn.Send(t, t.End(p.Append(t.Begin(packetSpace), mqtt.V5))) })
	return c
}

func (c *client) publish(t *netpoll.Turn, prefix string, payload []byte) {
	if c.topic == nil {
		c.topic = []byte(prefix + c.id)
	}
	if c.filter == "" {
		c.load.sent.Add(1)
	}
	c.packetID, c.unanswered = c.packetID%math.MaxUint16+1, c.unanswered+1
	p := mqtt.Publish{QoS: 1, PacketID: c.packetID, Topic: c.topic, Payload: payload}
	c.conn.Send(t, t.End(p.Append(t.Begin(packetSpace+len(payload)), mqtt.V5)))
}

// probe sends the quiet device's next message, unless its last one is unanswered.
func (c *client) probe(t *netpoll.Turn) {
	if c.unanswered > 0 {
		c.noteQuietWait()
		return
	}
	c.probedAt = time.Now()
	c.publish(t, c.load.prefix, c.load.readings[0])
}

func (c *client) noteQuietWait() {
	longest := &c.load.longestQuietWait
	longest.Store(max(longest.Load(), int64(time.Since(c.probedAt))))
}

func (c *client) acknowledge(t *netpoll.Turn, id uint16) {
	if !c.isCollector {
		c.load.delivered.Add(1)
	}
	c.conn.Send(t, t.End(mqtt.AppendAck(t.Begin(packetSpace), mqtt.V5, mqtt.PUBACK, id, mqtt.Success)))
}

func (c *client) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	for {
		h, ok, err := mqtt.ParseHeader(b[used:])
		end := used + int(h.Len())
		if !ok || end > len(b) {
			return used, err
		}
		if err := c.handle(t, h.Type, b[used+h.Size:end]); err != nil {
			return used, err
		}
		used = end
	}
}

func (c *client) handle(t *netpoll.Turn, kind mqtt.Type, body []byte) error {
	switch l := c.load; {
	case kind == mqtt.CONNACK && body[1] != 0:
		return fmt.Errorf("connection refused: %v", mqtt.ReasonCode(body[1]))
	case kind == mqtt.CONNACK && c.filter != "":
		s := mqtt.Subscribe{PacketID: math.MaxUint16, Subscriptions: []mqtt.Subscription{{Filter: []byte(c.filter), QoS: 1}}}
		c.conn.Send(t, t.End(s.Append(t.Begin(packetSpace), mqtt.V5)))
	case kind == mqtt.CONNACK || kind == mqtt.SUBACK:
		l.online.Add(1)
	case kind == mqtt.PUBLISH:
		id := binary.BigEndian.Uint16(body[2+binary.BigEndian.Uint16(body):])
		if l.hasResults && !c.isCollector {
			c.jobs = append(c.jobs, id)
			c.publish(t, "results/", l.readings[0][:64])
		} else {
			c.acknowledge(t, id)
		}
	case kind == mqtt.PUBACK:
		c.handlePuback(t, len(body) > 2 && mqtt.ReasonCode(body[2]).IsError())
	}
	return nil
}

func (c *client) handlePuback(t *netpoll.Turn, isRejected bool) {
	c.unanswered--
	if c.isQuiet {
		c.noteQuietWait()
	}
	switch {
	case isRejected:
		c.load.rejected.Add(1)
	case c.filter == "":
		c.load.acknowledged.Add(1)
	}
	if len(c.jobs) > 0 {
		c.acknowledge(t, c.jobs[0])
		c.jobs = c.jobs[1:]
	}
}

func (*client) Drained(*netpoll.Turn) {}

func (*client) Alarm(*netpoll.Turn) {}

func (c *client) Closed(*netpoll.Turn, error) {
	c.load.closed.Add(1)
	if c.filter == "" {
		c.load.sent.Add(-int64(c.unanswered))
	}
	c.unanswered = c.load.o.window // it sends nothing more
}
