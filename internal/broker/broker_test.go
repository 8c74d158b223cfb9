package broker

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// testTimeout is the timeout for events that a test expects.
const testTimeout = 20 * time.Second

// sessionLimits enables all protocol features and sets finite limits.
var sessionLimits = session.Limits{
	ReceiveMaximum: 1024, MaxPacketSize: 1 << 20, TopicAliasMaximum: 32, MaximumQoS: 2,
	RetainAvailable: true, WildcardAvailable: true, SubscriptionIDAvailable: true, SharedAvailable: true,
	MaxInflight: 1024, MaxQueued: 100_000, MaxQueuedBytes: 64 << 20, MaxSessionExpiry: session.Never, MaxSubscriptions: 100_000,
}

// rig is a test broker with its own event loops, listening on the loopback interface.
type rig struct {
	*Broker
	addr string
}

// Publish publishes a message as the broker itself and returns the number of matching
// subscriptions.
func (r *rig) Publish(m *message.Message) (receivers int, err error) {
	r.poller.Turn(func(t *netpoll.Turn) { receivers, err = r.worker(t).Begin(m).publish() })
	return receivers, err
}

func newRig(tb testing.TB, change func(*Options)) *rig {
	tb.Helper()
	return startRig(tb, change, func(*Broker) {})
}

// startRig starts a test broker. prepare is called with the broker before it starts.
func startRig(tb testing.TB, change func(*Options), prepare func(*Broker)) *rig {
	tb.Helper()
	o := Options{
		Log: slog.New(slog.DiscardHandler), Version: "test",
		Limits: Limits{OutageReasonCodes: true, Session: sessionLimits, MaxConnectSize: 64 << 10, MaxTopicLevels: 64, MaxOutboundBuffer: 1 << 20},
	}
	if change != nil {
		change(&o)
	}
	poller, err := netpoll.New(netpoll.Options{Loops: 2, Logger: o.Log})
	if err != nil {
		tb.Fatal(err)
	}
	b := New(o, poller)
	prepare(b)
	b.Start()
	door := b.Listener("test")
	ln, err := poller.Listen(netpoll.ListenConfig{
		Network: "tcp", Address: "127.0.0.1:0",
		Open: func(c *netpoll.Conn) netpoll.Handler { return b.Accept(c, door) },
	})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		if err := b.Stop(ctx); err != nil {
			tb.Error("broker:", err)
		}
		if err := poller.Stop(ctx); err != nil {
			tb.Error("poller:", err)
		}
	})
	return &rig{b, ln.Addr().String()}
}

// peer is a test client that writes and reads raw packets.
type peer struct {
	tb  testing.TB
	c   net.Conn
	r   *bufio.Reader
	v   mqtt.Version
	ack mqtt.Connack
}

// open opens a connection without sending a CONNECT.
func (r *rig) open(tb testing.TB, v mqtt.Version) *peer {
	tb.Helper()
	c, err := net.Dial("tcp", r.addr)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { c.Close() })
	return &peer{tb: tb, c: c, r: bufio.NewReader(c), v: v}
}

// find returns the client with the given identifier.
func (r *rig) find(id string) *Client { return r.clients.find(id) }

// link returns the connection of a connected client.
func (r *rig) link(id string) *Connection {
	c := r.find(id)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.activeConn
}

// dial connects a client. change may be nil.
func (r *rig) dial(tb testing.TB, v mqtt.Version, id string, change func(*mqtt.Connect)) *peer {
	tb.Helper()
	p := r.open(tb, v)
	packet := mqtt.Connect{Version: v, CleanStart: true, ClientID: []byte(id)}
	if change != nil {
		change(&packet)
	}
	p.write(packet.Append(nil, v))
	p.read(mqtt.CONNACK, p.ack.Decode)
	if p.ack.Code != mqtt.Success {
		tb.Fatalf("%s: CONNACK %v", id, p.ack.Code)
	}
	return p
}

func (p *peer) write(b []byte) {
	p.tb.Helper()
	if _, err := p.c.Write(b); err != nil {
		p.tb.Fatal(err)
	}
}

// read reads the next packet and fails the test unless it has the wanted type.
func (p *peer) read(want mqtt.Type, decode func(mqtt.Version, byte, []byte) error) {
	p.tb.Helper()
	p.c.SetReadDeadline(time.Now().Add(testTimeout))
	h, body, err := mqtt.ReadPacket(p.r, 1<<28)
	if err != nil {
		p.tb.Fatalf("waiting for %v: %v", want, err)
	}
	if h.Type != want {
		p.tb.Fatalf("got %v, want %v", h.Type, want)
	}
	if err := decode(p.v, h.Flags, body); err != nil {
		p.tb.Fatal(err)
	}
}

func (p *peer) subscribe(filter string, qos byte) {
	p.tb.Helper()
	s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte(filter), QoS: qos}}}
	p.write(s.Append(nil, p.v))
	var ack mqtt.Suback
	p.read(mqtt.SUBACK, ack.Decode)
	if ack.Codes[0] != mqtt.ReasonCode(qos) {
		p.tb.Fatalf("subscribe %s: %v", filter, ack.Codes[0])
	}
}

func (p *peer) publish(m mqtt.Publish) {
	p.tb.Helper()
	p.write(m.Append(nil, p.v))
	if m.QoS == 1 {
		ack := mqtt.NewPuback(0, 0)
		p.read(mqtt.PUBACK, ack.Decode)
	}
}

// next reads the next PUBLISH and acknowledges it if it has QoS 1.
func (p *peer) next() *mqtt.Publish {
	p.tb.Helper()
	m := new(mqtt.Publish)
	p.read(mqtt.PUBLISH, m.Decode)
	if m.QoS == 1 {
		p.write(mqtt.AppendAck(nil, p.v, mqtt.PUBACK, m.PacketID, mqtt.Success))
	}
	return m
}

// quiet checks that no packet is pending: it sends a PINGREQ and expects PINGRESP as the next
// packet.
func (p *peer) quiet() {
	p.tb.Helper()
	p.write((*mqtt.Pingreq)(nil).Append(nil, p.v))
	p.read(mqtt.PINGRESP, (&mqtt.Pingresp{}).Decode)
}

// closed waits for the broker to close the connection and returns the last packet received.
func (p *peer) closed() (last mqtt.Header, body []byte) {
	p.tb.Helper()
	p.c.SetReadDeadline(time.Now().Add(testTimeout))
	for {
		h, b, err := mqtt.ReadPacket(p.r, 1<<28)
		if err == nil {
			last, body = h, b
			continue
		}
		if ne, ok := err.(net.Error); ok && ne.Timeout() {
			p.tb.Fatal("the connection stays open")
		}
		if err != io.EOF {
			p.tb.Logf("closed with %v", err)
		}
		return last, body
	}
}
