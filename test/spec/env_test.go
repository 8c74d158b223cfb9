package spec

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// env is one run of one test: its protocol version, transport, node and unique names.
type env struct {
	*testing.T
	version   byte
	transport string
	backend   string
	node      *target.Node
	number    int64
}

// counter numbers the runs. It starts at an arbitrary value, so that names do not collide with
// state left on an external server.
var counter atomic.Int64

func init() { counter.Store(time.Now().UnixMilli() % 1e9 * 1e4) }

func (e *env) v5() bool { return e.version == wire.V5 }

// topic returns a topic that is unique to this run.
func (e *env) topic(name string) string { return fmt.Sprintf("run%d/%s", e.number, name) }

// id returns a client identifier that is unique to this run.
func (e *env) id(name string) string { return fmt.Sprintf("c%d%s", e.number, name) }

// dial opens a connection and sends nothing.
func (e *env) dial(name string) *wire.Conn {
	e.Helper()
	return e.dialTo(e.node, name)
}

func (e *env) dialTo(n *target.Node, name string) *wire.Conn {
	e.Helper()
	addr := address(n, e.transport)
	if addr == "" {
		e.Skip("this node has no listener for it")
	}
	return wire.Dial(e, e.transport, addr, e.version, name)
}

// address returns a node's address for a transport, or "" if the node does not offer it.
func address(n *target.Node, transport string) string {
	switch transport {
	case wire.WS:
		return n.WS
	case wire.TLS:
		return n.TLS
	case wire.WSS:
		return n.WSS
	}
	return n.TCP
}

// join connects a client with a clean session.
func (e *env) join(name string, props ...wire.Prop) *wire.Conn {
	e.Helper()
	c := e.dial(name)
	c.Join(wire.Connect{ClientID: e.id(name), Clean: true, Props: props})
	return c
}

// stay returns the CONNECT of a client with a persistent session.
func (e *env) stay(name string, props ...wire.Prop) wire.Connect {
	c := wire.Connect{ClientID: e.id(name)}
	if e.v5() {
		c.Props = append([]wire.Prop{wire.Num(wire.SessionExpiry, 300)}, props...)
	}
	return c
}

// resume connects a client with a persistent session.
func (e *env) resume(name string, props ...wire.Prop) (*wire.Conn, wire.Packet) {
	e.Helper()
	c := e.dial(name)
	return c, c.Join(e.stay(name, props...))
}

// absent checks that no message is in flight between two clients. It sends a marker along the same
// route, which must be the next message to arrive.
func (e *env) absent(from, to *wire.Conn) {
	e.Helper()
	marker := fmt.Sprintf("marker/%d/%d", e.number, counter.Add(1))
	id := to.ID()
	to.Write(wire.Subscribe(e.version, id, []wire.Sub{{Filter: marker}}))
	to.Await(wire.SUBACK)
	from.Publish(wire.Publish{Topic: marker, Payload: "marker"})
	from.Ping()
	if p := to.Read(); p.Type != wire.PUBLISH || p.Topic != marker {
		e.Fatalf("%s: want nothing from %s but the marker, got %v", to.Name, from.Name, p)
	}
}

// watch subscribes a new client to the filters at QoS 2.
func (e *env) watch(name string, filters ...string) *wire.Conn {
	e.Helper()
	c := e.join(name)
	for _, f := range filters {
		c.Subscribe(f, 2)
	}
	return c
}

// refusedConnect expects an invalid CONNECT to close the connection. MQTT 3.1.1 forbids a CONNACK
// in that case; MQTT 5.0 allows one with one of the codes.
func (e *env) refusedConnect(c *wire.Conn, codes ...byte) {
	e.Helper()
	before := c.Closed()
	if len(before) == 0 {
		return
	}
	if !e.v5() || len(before) > 1 || before[0].Type != wire.CONNACK {
		e.Fatalf("%s: want the connection closed, got %v", c.Name, before)
	}
	for _, code := range codes {
		if before[0].Code == code && before[0].Present == 0 {
			return
		}
	}
	e.Fatalf("%s: want the end or CONNACK with a code of %#02x, got %v", c.Name, codes, before[0])
}

// payloads returns n numbered payloads.
func payloads(n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf("m%04d", i)
	}
	return all
}

// sleep sleeps for a number of seconds, the unit that the specification uses.
func sleep(seconds float64) { time.Sleep(time.Duration(seconds * float64(time.Second))) }
