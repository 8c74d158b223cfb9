package sim

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// strictDevice is a persistent client that never reconnects and reports every protocol violation.
// It publishes numbered messages, acknowledges late, remaps its topic alias, and pauses in the
// middle of packets.
type strictDevice struct {
	t        *testing.T
	name, to string // client identifier, and that of the device that receives its messages
	version  mqtt.Version
	qos      byte
	conn     net.Conn
	output   chan []byte

	mu         sync.Mutex
	closed     bool
	sent       int
	lastID     uint16
	pings      int
	expected   map[uint16]mqtt.Type // next packet for each identifier of the device
	open       map[uint16]mqtt.Type // last packet for each identifier of the broker
	received   int                  // highest message number
	duplicates int
}

const (
	strictWindow   = 4
	strictInterval = 100 * time.Millisecond
	strictAckDelay = 150 * time.Millisecond
)

func (d *strictDevice) connect(w *World, m *Machine) {
	conn, err := w.clientProcess.DialContext(w.runCtx, "tcp", m.at(clientPort))
	if err != nil {
		panic(err)
	}
	d.conn, d.output = conn, make(chan []byte, 1000)
	d.expected, d.open = map[uint16]mqtt.Type{0: mqtt.CONNACK}, map[uint16]mqtt.Type{}
	c := mqtt.Connect{Version: d.version, ClientID: []byte(d.name), KeepAlive: 60, HasWill: true}
	c.Will = mqtt.Will{Topic: []byte("to/" + d.to + "/will"), Payload: []byte("will"), QoS: 1}
	c.Properties = mqtt.Properties{SessionExpiry: 3600, ReceiveMaximum: strictWindow}
	c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry).With(mqtt.PropReceiveMaximum)
	d.output <- c.Append(nil, d.version)
	d.subscribe()
	go d.readPackets()  // exits when the connection closes
	go d.writePackets() // exits after finish
}

func (d *strictDevice) expect(answer mqtt.Type) uint16 {
	d.lastID++
	d.expected[d.lastID] = answer
	return d.lastID
}

func (d *strictDevice) subscribe() {
	s := mqtt.Subscribe{PacketID: d.expect(mqtt.SUBACK), Subscriptions: []mqtt.Subscription{{Filter: []byte("to/" + d.name + "/+"), QoS: 2}}}
	d.output <- s.Append(nil, d.version)
}

// publishNext publishes a message unless too many are unanswered. The last topic level is the
// message's number divided by three.
func (d *strictDevice) publishNext() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.expected) > 8 {
		return
	}
	d.sent++
	p := mqtt.Publish{QoS: d.qos, PacketID: d.expect(mqtt.PUBLISH + mqtt.Type(d.qos)), Payload: fmt.Append(nil, d.sent)}
	p.Properties.TopicAlias, p.Properties.Has = 1, p.Properties.Has.With(mqtt.PropTopicAlias)
	if d.version != mqtt.V5 || d.sent == 1 || d.sent%3 == 0 {
		p.Topic = fmt.Append(nil, "to/", d.to, "/", d.sent/3)
	}
	d.output <- p.Append(nil, d.version)
	if d.sent%5 == 0 {
		d.subscribe()
		d.pings++
		d.output <- (*mqtt.Pingreq)(nil).Append(nil, d.version)
	}
}

func (d *strictDevice) writePackets() {
	for packet := range d.output {
		d.conn.Write(packet[:len(packet)/2])
		time.Sleep(5 * time.Millisecond)
		d.conn.Write(packet[len(packet)/2:])
	}
}

func (d *strictDevice) readPackets() {
	for r := bufio.NewReader(d.conn); ; {
		h, body, err := mqtt.ReadPacket(r, 1<<20)
		d.mu.Lock()
		closed := d.closed
		if err == nil && !closed {
			err = d.handlePacket(h, body)
		}
		d.mu.Unlock()
		if err != nil {
			if !closed {
				d.t.Errorf("%s: %v", d.name, err)
			}
			return
		}
	}
}

func (d *strictDevice) handlePacket(h mqtt.Header, body []byte) error {
	var id uint16
	if len(body) >= 2 {
		id = uint16(body[0])<<8 | uint16(body[1])
	}
	switch {
	case h.Type == mqtt.PUBLISH:
		return d.handlePublish(h, body)
	case h.Type == mqtt.PINGRESP:
		d.pings--
	case h.Type == mqtt.PUBREL && d.open[id] == mqtt.PUBREC:
		d.open[id] = mqtt.PUBREL
		d.acknowledgeLater(mqtt.PUBCOMP, id)
	case d.expected[id] != h.Type, h.Type == mqtt.SUBACK && body[len(body)-1] != 2, len(body) > 2 && mqtt.ReasonCode(body[2]).IsError():
		return fmt.Errorf("unexpected %v %q", h.Type, body)
	case h.Type == mqtt.PUBREC:
		d.expected[id] = mqtt.PUBCOMP
		d.output <- mqtt.AppendAck(nil, d.version, mqtt.PUBREL, id, mqtt.Success)
	default:
		delete(d.expected, id)
	}
	return nil
}

func (d *strictDevice) handlePublish(h mqtt.Header, body []byte) error {
	var p mqtt.Publish
	if err := p.Decode(d.version, h.Flags, body); err != nil {
		return err
	}
	switch n, err := strconv.Atoi(string(p.Payload)); {
	case err != nil || !bytes.HasSuffix(p.Topic, fmt.Append(nil, "/", n/3)):
		return fmt.Errorf("unexpected message %q on %s", p.Payload, p.Topic)
	case p.Dup || d.open[p.PacketID] != 0:
		return fmt.Errorf("message %d is a resend, or reuses the open identifier %d", n, p.PacketID)
	case d.version == mqtt.V5 && len(d.open) >= strictWindow:
		return fmt.Errorf("message %d exceeds Receive Maximum", n)
	case n == d.received+1:
		d.received = n
	case n > d.received || p.QoS == 2:
		return fmt.Errorf("QoS %d message %d follows message %d", p.QoS, n, d.received)
	default:
		d.duplicates++
	}
	d.open[p.PacketID] = mqtt.PUBLISH
	d.acknowledgeLater(mqtt.PUBLISH+mqtt.Type(p.QoS), p.PacketID)
	return nil
}

func (d *strictDevice) acknowledgeLater(kind mqtt.Type, id uint16) {
	time.AfterFunc(strictAckDelay, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.open[id] = kind; kind != mqtt.PUBREC {
			delete(d.open, id)
		}
		if !d.closed {
			d.output <- mqtt.AppendAck(nil, d.version, kind, id, mqtt.Success)
		}
	})
}

// finish checks that every exchange is complete and that all messages of the sender have arrived.
// It returns the number of duplicates.
func (d *strictDevice) finish(sender *strictDevice) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.expected)+len(d.open) > 0 || d.pings != 0 || d.received != sender.sent {
		d.t.Errorf("%s: received %d of %d messages; expects %v and %d PINGRESPs; open deliveries %v", d.name, d.received, sender.sent, d.expected, d.pings, d.open)
	}
	d.closed = true
	close(d.output)
	return d.duplicates
}
