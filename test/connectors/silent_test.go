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
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Real brokers may ignore a CONNECT (RabbitMQ with a dead node), ignore messages (when low on
// memory), or treat a rejected message as delivered (Mosquitto's bridge on PUBACK 0x97). The
// connector applies its own timeouts and resumes from the first message that was not accepted.
func TestUnansweredMessagesAreResent(t *testing.T) {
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
		mute  bool            // the remote broker does not respond to CONNECT
		takes int             // number of messages that it accepts first
		then  mqtt.ReasonCode // reason code for the next message; 0 means no response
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
		_ = conn.SetDeadline(time.Now().Add(testTimeout))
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

// If the remote broker still holds a QoS 2 packet identifier, it discards the next message that
// uses it. The connector must release every identifier, however long its PUBRELs went unanswered,
// however many messages were skipped or dropped, and even after the node has lost that state.
func TestNoIdentifierIsLeftHeld(t *testing.T) {
	t.Run("passed over", func(t *testing.T) {
		const total, passedOver = 1200, 1100
		leavesNoIdentifier(t, func(near *wire.Conn) { // near connects as a connector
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
		leavesNoIdentifier(t, publish(10), publish(2500)) // only 500 of these fit
	})
}

// leavesNoIdentifier publishes messages before and after a connection on which PUBRELs are lost,
// and then kills the node.
func leavesNoIdentifier(t *testing.T, before, after func(near *wire.Conn)) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	here := process.New(t, "", "connectors.far.url="+process.URL(ln.Addr().String()), "connectors.far.out=a", "connectors.far.exactly_once=true",
		"connectors.far.timeout=1m", "connectors.far.max_bytes=1MiB")
	here.Start()
	near := joinAsConnector(t, here.Addr, "near")
	before(near)
	near.Publish(wire.Publish{Topic: "a", Payload: "all are on disk", QoS: 1})
	held, last := map[uint16]bool{}, false
	serve := func(hearsPubrel bool) (err error) {
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		r, wait := bufio.NewReader(conn), testTimeout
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
	_ = serve(false) // runs until the remote broker stops responding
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

// After connections close without a response, the connector starts with a single message, in case
// that message is the cause. Once it is accepted, the window must grow; otherwise each of a
// thousand messages would wait for a round trip.
func TestWindowRecoversAfterBadLink(t *testing.T) {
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
	// Each list holds the batch sizes expected on one connection. A batch is acknowledged unless it
	// contains all the messages.
	for _, steps := range [][]int{{total}, {total}, {total}, {1, 2, 4, 8}} {
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetDeadline(time.Now().Add(testTimeout / 2))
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
