package clients

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// bridged is a node and a Mosquitto broker that bridges to it. Each has one client, which receives
// the other client's messages.
type bridged struct {
	*testing.T
	protocol   string // bridge_protocol_version
	dir        string
	here, far  string // addresses of the node and of mosquitto
	node       *target.Node
	mosquitto  *exec.Cmd
	state      *wire.Conn // receives the bridge's state notifications on the node
	near, away *wire.Conn
}

// A Mosquitto bridge with nearly default settings forwards each message once, in both directions
// and with every protocol version. Messages published while either broker restarts arrive
// afterwards. $SYS reports the state of the bridge.
func TestMosquittoBridge(t *testing.T) {
	need.Program(t, "mosquitto")
	for _, protocol := range []string{"mqttv31", "mqttv311", "mqttv50"} {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			b := &bridged{T: t, protocol: protocol, dir: t.TempDir(), here: wire.FreeAddress(t), far: wire.FreeAddress(t)}
			b.startNode()
			b.startMosquitto()
			b.awaitState("1")
			b.awaitSubscription()
			b.cross("first", 0, 1, 2)

			b.away.Ping() // ensures that mosquitto has read the acknowledgements
			b.stopMosquitto()
			b.awaitState("0")
			var kept []byte
			// With MQTT 5.0, the bridge of mosquitto 2.0 requests a session that ends with the
			// connection, so no messages are queued for it.
			if protocol != "mqttv50" {
				kept = []byte{1, 2}
			}
			b.publish(b.near, "while mosquitto is away", kept...)
			// The publisher is also a subscriber.
			b.receive(b.near, "while mosquitto is away", kept...)
			b.startMosquitto()
			b.receive(b.away, "while mosquitto is away", kept...)
			b.awaitState("1")
			b.awaitSubscription()
			b.cross("after the restart of mosquitto", 0, 1, 2)

			b.near.Ping()
			b.node.Stop()
			b.publish(b.away, "while the node is away", 1, 2)
			b.receive(b.away, "while the node is away", 1, 2)
			b.startNode()
			b.receive(b.near, "while the node is away", 1, 2)
			b.awaitState("1")
			b.awaitSubscription()
			b.cross("after the restart of the node", 1, 2)
		})
	}
}

func (b *bridged) startNode() {
	b.Helper()
	b.node = target.Start(b, target.Backends()[0], "node.data_dir="+filepath.Join(b.dir, "node"), "listeners.mqtt.address="+b.here)
	b.near = b.client(b.here, "near", "b/#")
	b.state = b.client(b.here, "state", "$SYS/broker/connection/+/state")
}

// client returns a subscribed client with a durable session, so messages are queued while it is
// offline.
func (b *bridged) client(addr, name, filter string) *wire.Conn {
	b.Helper()
	c := wire.Dial(b, wire.TCP, addr, wire.V311, name)
	c.Join(wire.Connect{ClientID: name})
	c.Subscribe(filter, 2)
	return c
}

func (b *bridged) startMosquitto() {
	b.Helper()
	_, port, _ := net.SplitHostPort(b.far)
	conf := filepath.Join(b.dir, "mosquitto.conf")
	text := fmt.Sprintf("listener %s 127.0.0.1\nallow_anonymous true\nconnection up\naddress %s\ntopic b/# both 2\n"+
		"cleansession false\nrestart_timeout 1 1\nbridge_protocol_version %s\n"+
		"user root\npersistence true\npersistence_location %s/\n", port, b.here, b.protocol, b.dir)
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		b.Fatal(err)
	}
	b.mosquitto = exec.Command("mosquitto", "-c", conf)
	if err := b.mosquitto.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(b.stopMosquitto)
	for deadline := time.Now().Add(testTimeout); ; time.Sleep(20 * time.Millisecond) {
		if c, err := net.Dial("tcp", b.far); err == nil {
			c.Close()
			break
		} else if time.Now().After(deadline) {
			b.Fatal(err)
		}
	}
	b.away = b.client(b.far, "away", "b/#")
}

func (b *bridged) stopMosquitto() {
	b.mosquitto.Process.Signal(syscall.SIGTERM) // on SIGTERM, mosquitto saves its sessions
	b.mosquitto.Wait()
}

// awaitState waits until the node reports the bridge state want: "1" for connected, "0" for
// disconnected.
func (b *bridged) awaitState(want string) {
	b.Helper()
	for string(b.state.Message().Payload) != want {
	}
}

// awaitSubscription waits until the bridge forwards messages from the node, which may start
// slightly after it connects.
func (b *bridged) awaitSubscription() {
	b.Helper()
	for deadline := time.Now().Add(testTimeout); time.Now().Before(deadline); {
		b.near.Publish(wire.Publish{Topic: "b/ready"})
		b.near.Message()
		if _, err := b.away.ReadWithin(100 * time.Millisecond); err != nil {
			continue
		}
		b.publish(b.near, "ready", 1)
		b.receive(b.near, "ready", 1)
		for string(b.away.Message().Payload) != "ready 1" {
		}
		return
	}
	b.Fatal("nothing crosses the bridge")
}

// cross publishes on each broker and expects every message to arrive once on both.
func (b *bridged) cross(text string, qos ...byte) {
	b.Helper()
	for _, from := range []*wire.Conn{b.near, b.away} {
		b.publish(from, text, qos...)
		b.receive(b.near, text, qos...)
		b.receive(b.away, text, qos...)
	}
}

func (b *bridged) publish(from *wire.Conn, text string, qos ...byte) {
	b.Helper()
	for _, q := range qos {
		from.Publish(wire.Publish{Topic: "b/t", Payload: fmt.Sprint(text, " ", q), QoS: q})
	}
}

func (b *bridged) receive(at *wire.Conn, text string, qos ...byte) {
	b.Helper()
	for _, q := range qos {
		if m := at.Deliver("b/t", fmt.Sprint(text, " ", q)); m.QoS() != q {
			b.Errorf("%q came at QoS %d", m.Payload, m.QoS())
		}
	}
}
