package cluster

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// device is a client with a durable session. It reconnects to the nodes in turn and resumes its
// session.
type device struct {
	c    *nodes
	id   string
	node int // index of the node for the next connection
	conn net.Conn
	r    *bufio.Reader
	// present is the Session Present flag of the last CONNACK.
	present bool
	will    bool
	delay   uint32               // will delay, in seconds
	expiry  uint32               // session expiry, in seconds; 0 means one hour
	clean   bool                 // use a clean session that ends with the connection
	last    uint16               // last packet identifier used
	heard   func(payload string) // called for each received message; may be nil
}

var errNotAccepted = errors.New("CONNACK says no")

func (d *device) dial() error {
	d.close()
	conn, err := net.DialTimeout("tcp", d.c.addr(d.node), time.Second)
	d.node = (d.node + 1) % len(d.c.list)
	if err != nil {
		return err
	}
	d.conn, d.r = conn, bufio.NewReader(conn)
	p := mqtt.Connect{Version: mqtt.V5, ClientID: []byte(d.id)}
	if p.CleanStart = d.clean; !d.clean {
		p.Properties.Has, p.Properties.SessionExpiry = p.Properties.Has.With(mqtt.PropSessionExpiry), cmp.Or(d.expiry, 3600)
	}
	if d.will {
		p.HasWill, p.Will = true, mqtt.Will{Topic: []byte("will/" + d.id), Payload: []byte(d.id), QoS: 1}
		p.Will.Properties.Has, p.Will.Properties.WillDelay = p.Will.Properties.Has.With(mqtt.PropWillDelay), d.delay
	}
	var ack mqtt.Connack
	if err = d.send(p.Append(nil, mqtt.V5)); err == nil {
		err = d.read(mqtt.CONNACK, ack.Decode)
	}
	if err == nil && ack.Code != mqtt.Success {
		err = errNotAccepted
	}
	if err != nil {
		d.close()
		return err
	}
	d.present = ack.SessionPresent
	return nil
}

func (d *device) close() {
	if d.conn != nil {
		_ = d.conn.Close()
		d.conn = nil
	}
}

func (d *device) send(b []byte) error {
	_ = d.conn.SetDeadline(time.Now().Add(10 * time.Second))
	_, err := d.conn.Write(b)
	return err
}

// read waits for a packet of the wanted type and skips other packets.
func (d *device) read(want mqtt.Type, decode func(mqtt.Version, byte, []byte) error) error {
	for {
		h, body, err := mqtt.ReadPacket(d.r, 1<<20)
		if err != nil {
			return err
		}
		if h.Type == want {
			return decode(mqtt.V5, h.Flags, body)
		}
	}
}

// persist retries do until it succeeds, reconnecting whenever the connection breaks.
func (d *device) persist(do func() error) {
	d.c.t.Helper()
	limit := time.Now().Add(testTimeout)
	for {
		var err error
		if d.conn == nil {
			err = d.dial()
		}
		if err == nil {
			err = do()
		}
		if err == nil {
			return
		}
		d.close()
		if time.Now().After(limit) {
			d.c.t.Fatalf("%s: %v", d.id, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (d *device) subscribe(filter string) {
	d.c.t.Helper()
	d.persist(func() error {
		s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte(filter), QoS: 2}}}
		var ack mqtt.Suback
		return errors.Join(d.send(s.Append(nil, mqtt.V5)), d.read(mqtt.SUBACK, ack.Decode))
	})
}

// publish returns when the message is acknowledged. At QoS 2 it is published exactly once; at QoS 1
// it may be duplicated.
func (d *device) publish(topic, payload string, qos byte) {
	d.c.t.Helper()
	d.last = d.last%1000 + 1
	p := mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: qos, PacketID: d.last}
	taken := false
	d.persist(func() error {
		if !taken {
			if err := d.send(p.Append(nil, mqtt.V5)); err != nil {
				return err
			}
			p.Dup = true
			kind, ack := mqtt.PUBACK, mqtt.NewPuback(0, 0)
			if qos == 2 {
				kind, ack = mqtt.PUBREC, mqtt.NewPubrec(0, 0)
			}
			if err := d.read(kind, ack.Decode); err != nil {
				return err
			}
			if ack.Code.IsError() {
				return fmt.Errorf("refused with %v", ack.Code)
			}
			taken = true
		}
		if qos < 2 {
			return nil
		}
		ack := mqtt.NewPubcomp(0, 0)
		return errors.Join(d.send(mqtt.AppendAck(nil, mqtt.V5, mqtt.PUBREL, d.last, mqtt.Success)), d.read(mqtt.PUBCOMP, ack.Decode))
	})
}

// publishAtOnce pipelines QoS 2 messages and returns when all are acknowledged.
func (d *device) publishAtOnce(topic string, payloads []string) {
	d.c.t.Helper()
	taken, again := make([]bool, len(payloads)), false
	d.persist(func() error {
		var messages, releases []byte
		for i, payload := range payloads {
			p := mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: 2, PacketID: uint16(i + 1), Dup: again}
			if !taken[i] {
				messages = p.Append(messages, mqtt.V5)
			}
			releases = mqtt.AppendAck(releases, mqtt.V5, mqtt.PUBREL, p.PacketID, mqtt.Success)
		}
		again = true
		if err := d.send(messages); err != nil {
			return err
		}
		for slices.Contains(taken, false) {
			ack := mqtt.NewPubrec(0, 0)
			if err := d.read(mqtt.PUBREC, ack.Decode); err != nil {
				return err
			}
			if ack.Code.IsError() {
				return fmt.Errorf("refused with %v", ack.Code)
			}
			taken[ack.PacketID-1] = true
		}
		if err := d.send(releases); err != nil {
			return err
		}
		for range payloads {
			ack := mqtt.NewPubcomp(0, 0)
			if err := d.read(mqtt.PUBCOMP, ack.Decode); err != nil {
				return err
			}
		}
		return nil
	})
}

// receive reads messages until the payload last arrives, and returns how often each was received.
func (d *device) receive(last string) map[string]int {
	d.c.t.Helper()
	got, held := map[string]int{}, map[uint16]bool{}
	d.persist(func() error {
		for {
			h, body, err := mqtt.ReadPacket(d.r, 1<<20)
			if err != nil {
				return err
			}
			_ = d.conn.SetDeadline(time.Now().Add(10 * time.Second))
			switch h.Type {
			case mqtt.PUBLISH:
				var m mqtt.Publish
				if err := m.Decode(mqtt.V5, h.Flags, body); err != nil {
					return err
				}
				kind := mqtt.PUBACK
				if m.QoS == 2 {
					kind = mqtt.PUBREC
				}
				if m.QoS < 2 || !held[m.PacketID] {
					if d.heard != nil {
						d.heard(string(m.Payload))
					}
					got[string(m.Payload)]++
				}
				if m.QoS == 2 {
					held[m.PacketID] = true
				}
				if err := d.send(mqtt.AppendAck(nil, mqtt.V5, kind, m.PacketID, mqtt.Success)); err != nil {
					return err
				}
				if string(m.Payload) == last && m.QoS < 2 {
					return nil
				}
			case mqtt.PUBREL:
				a := mqtt.Ack{Type: mqtt.PUBREL}
				if err := a.Decode(mqtt.V5, h.Flags, body); err != nil {
					return err
				}
				delete(held, a.PacketID)
				if err := d.send(mqtt.AppendAck(nil, mqtt.V5, mqtt.PUBCOMP, a.PacketID, mqtt.Success)); err != nil {
					return err
				}
				if got[last] > 0 && len(held) == 0 {
					return nil
				}
			}
		}
	})
	return got
}

// A durable session survives the loss of each node. A client subscribes and goes offline, and the
// nodes are killed in turn while messages are published. The client then receives every message
// through another node, exactly once at QoS 2.
func TestSessionOutlivesNodes(t *testing.T) {
	c := start(t, 3)
	sub := &device{c: c, id: "camera"}
	sub.subscribe("t")
	sub.close()
	n, began := 0, time.Now()
	// Spread over shard owners.
	pubs := []*device{{c: c, id: "p0"}, {c: c, id: "p1"}, {c: c, id: "p2"}}
	more := func(count int) {
		for range count {
			n++
			pubs[n%len(pubs)].publish("t", strconv.Itoa(n), byte(1+n%2))
		}
		t.Logf("%d messages after %v", n, time.Since(began).Round(time.Millisecond))
	}
	more(12)
	for i := range c.list {
		c.kill(i)
		more(12)
		c.up(i)
		// Wait for rebalancing to finish. This test covers node failures; TestSessionsMoveUnderLoad
		// covers sessions that move between running nodes.
		c.moved(i)
		more(12)
	}
	sub.node = 2
	got := sub.receive(strconv.Itoa(n))
	if !sub.present {
		t.Error("the session is not present")
	}
	for i := 1; i <= n; i++ {
		// Order holds only per publisher, so the messages of the others may still be on their way.
		if payload := strconv.Itoa(i); got[payload] == 0 && (n-i)%len(pubs) != 0 {
			t.Logf("waiting for message %d, which message %d has overtaken", i, n)
			for late, times := range sub.receive(payload) {
				got[late] += times
			}
		}
	}
	for i := 1; i <= n; i++ {
		if times := got[strconv.Itoa(i)]; times == 0 || times > 1 && i%2 == 1 {
			t.Errorf("message %d of QoS %d came %d times", i, 1+i%2, times)
		}
	}
}
