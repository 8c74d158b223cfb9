package connectors

import (
	"bufio"
	"errors"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/process"
	"github.com/millrace-mq/millrace/test/target"
	"github.com/millrace-mq/millrace/test/wire"
)

// Real brokers say nothing to a CONNECT (RabbitMQ with a node dead) or to messages (short of
// memory), and take a message for delivered that was refused (Mosquitto's bridge, PUBACK 0x97).
// Here the connector has limits of its own, and begins again with the first message that nobody has
// taken.
func TestNoAnswerIsNoDelivery(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(ln.Addr().String()), "connectors.far.out=a", "connectors.far.timeout=1s")
	near := joined(t, here.TCP, "near")
	const total = 20
	for i := range total {
		near.Publish(wire.Publish{Topic: "a", Payload: strconv.Itoa(i), QoS: 1})
	}
	taken := 0
	for _, far := range []struct {
		name  string
		mute  bool            // it does not answer CONNECT
		takes int             // messages, before
		then  mqtt.ReasonCode // what it says to the next one; 0: nothing
	}{
		{name: "says nothing to CONNECT", mute: true},
		{name: "says nothing to messages"},
		{name: "takes some, and says nothing to the others", takes: 5},
		{name: "has its quota exceeded", takes: 5, then: mqtt.QuotaExceeded},
		{name: "takes all that is left", takes: total - 10},
	} {
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetDeadline(time.Now().Add(patience))
		r := bufio.NewReader(conn)
		if head, _, err := mqtt.ReadPacket(r, 0); err != nil || head.Type != mqtt.CONNECT {
			t.Fatalf("a broker that %s: %s, %v", far.name, head.Type, err)
		}
		if !far.mute {
			_, _ = conn.Write(new(mqtt.Connack).Append(nil, mqtt.V5))
		}
		for next := taken; taken < total; next++ { // until the connector ends the connection
			head, body, err := mqtt.ReadPacket(r, 0)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("the connector stays with a broker that %s", far.name)
			}
			if err != nil || head.Type == mqtt.DISCONNECT {
				break
			}
			var p mqtt.Publish
			if err := p.Decode(mqtt.V5, head.Flags, body); err != nil || string(p.Payload) != strconv.Itoa(next) {
				t.Fatalf("to a broker that %s came %q, not %d: %v", far.name, p.Payload, next, err)
			}
			ack := mqtt.Ack{Type: mqtt.PUBACK, PacketID: p.PacketID}
			switch {
			case far.takes > 0:
				far.takes--
				taken++
			case far.then != 0:
				ack.Code, far.then = far.then, 0
			default:
				continue
			}
			_, _ = conn.Write(ack.Append(nil, mqtt.V5))
		}
		if far.takes > 0 {
			t.Errorf("a broker that %s did not get %d more", far.name, far.takes)
		}
		conn.Close()
	}
}

// A packet identifier that the other broker still holds would swallow the message that has it next.
// None is left, however long PUBRELs got no answer, however many messages were passed over or
// dropped meanwhile, and though the node remembers nothing of it.
func TestNoIdentifierIsLeftHeld(t *testing.T) {
	t.Run("passed over", func(t *testing.T) {
		const total, passedOver = 1200, 1100
		leavesNoIdentifier(t, func(near *wire.Conn) {
			for i := range total {
				p := wire.Publish{Topic: "a", Payload: strconv.Itoa(i)}
				if i >= 10 && i < 10+passedOver {
					p.Props = []wire.Prop{wire.User("millrace-via", "far")}
				}
				near.Publish(p)
			}
		}, func(*wire.Conn) {})
	})
	t.Run("dropped", func(t *testing.T) {
		publish := func(n int) func(*wire.Conn) {
			return func(near *wire.Conn) {
				for range n {
					near.Publish(wire.Publish{Topic: "a", Payload: strings.Repeat("x", 2000)})
				}
			}
		}
		leavesNoIdentifier(t, publish(10), publish(2500)) // of which 500 have room
	})
}

// leavesNoIdentifier has messages published before a connection that hears no PUBREL, and after it;
// then the node is killed.
func leavesNoIdentifier(t *testing.T, before, after func(near *wire.Conn)) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	here := process.New(t, "", "connectors.far.url="+process.URL(ln.Addr().String()), "connectors.far.out=a", "connectors.far.exactly_once=true",
		"connectors.far.timeout=1m", "connectors.far.max_bytes=1MiB")
	here.Start()
	near := joined(t, here.Addr, "near")
	before(near)
	near.Publish(wire.Publish{Topic: "a", Payload: "all are on disk", QoS: 1})
	held, last := map[uint16]bool{}, false
	serve := func(hearsPubrel bool) (err error) {
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		r, wait := bufio.NewReader(conn), patience
		for !hearsPubrel || !last || len(held) > 0 {
			_ = conn.SetDeadline(time.Now().Add(wait))
			head, body, err := mqtt.ReadPacket(r, 0)
			if err != nil {
				return err
			}
			var p mqtt.Publish
			switch ack := (mqtt.Ack{Type: mqtt.PUBREL}); {
			case head.Type == mqtt.CONNECT:
				hello := mqtt.Connack{SessionPresent: hearsPubrel}
				hello.Properties.AddUser("millrace-identity", "far")
				_, _ = conn.Write(hello.Append(nil, mqtt.V5))
			case head.Type == mqtt.PUBLISH && p.Decode(mqtt.V5, head.Flags, body) == nil:
				held[p.PacketID], last = true, string(p.Payload) == "last"
				_, _ = conn.Write((&mqtt.Ack{Type: mqtt.PUBREC, PacketID: p.PacketID}).Append(nil, mqtt.V5))
			case head.Type == mqtt.PUBREL && !hearsPubrel:
				wait = time.Second / 2
			case head.Type == mqtt.PUBREL && ack.Decode(mqtt.V5, head.Flags, body) == nil:
				delete(held, ack.PacketID)
				_, _ = conn.Write((&mqtt.Ack{Type: mqtt.PUBCOMP, PacketID: ack.PacketID}).Append(nil, mqtt.V5))
			}
		}
		return nil
	}
	_ = serve(false) // until it is silent
	after(near)
	near.Publish(wire.Publish{Topic: "a", Payload: "and so are these", QoS: 1})
	here.Kill()
	here.Start()
	last = false
	joined(t, here.Addr, "near").Publish(wire.Publish{Topic: "a", Payload: "last", QoS: 1})
	if err := serve(true); err != nil {
		t.Errorf("%d identifiers are held: %v", len(held), err)
	}
}

// Connections that end without an answer have the next one begin with one message, which may be to
// blame. When that is taken more go at once: else each of a thousand would wait for its answer.
func TestBadLinkIsSoonAtFullSpeed(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(ln.Addr().String()), "connectors.far.out=a", "connectors.far.timeout=1m")
	near := joined(t, here.TCP, "near")
	const total = 15
	for i := range total {
		near.Publish(wire.Publish{Topic: "a", Payload: strconv.Itoa(i), QoS: 1})
	}
	// each takes so many messages at a time, and answers them unless it is all of them
	for _, steps := range [][]int{{total}, {total}, {total}, {1, 2, 4, 8}} {
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetDeadline(time.Now().Add(patience / 2))
		_, _ = conn.Write(new(mqtt.Connack).Append(nil, mqtt.V5))
		r := bufio.NewReader(conn)
		for _, n := range steps {
			var acks []byte
			for had := 0; had < n; {
				head, body, err := mqtt.ReadPacket(r, 0)
				if err != nil {
					t.Fatalf("%d messages came at a time, not %d: %v", had, n, err)
				}
				if p := new(mqtt.Publish); head.Type == mqtt.PUBLISH && p.Decode(mqtt.V5, head.Flags, body) == nil {
					acks, had = (&mqtt.Ack{Type: mqtt.PUBACK, PacketID: p.PacketID}).Append(acks, mqtt.V5), had+1
				}
			}
			if n < total {
				_, _ = conn.Write(acks)
			}
		}
		conn.Close()
	}
}
