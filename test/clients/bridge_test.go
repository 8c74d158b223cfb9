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

	"github.com/millrace-mq/millrace/test/target"
	"github.com/millrace-mq/millrace/test/wire"
)

// bridged is a node, a mosquitto that has a bridge to it, and one client at each, which get what
// the other publishes.
type bridged struct {
	*testing.T
	protocol   string // bridge_protocol_version
	dir        string
	here, far  string // addresses of the node and of mosquitto
	node       *target.Node
	mosquitto  *exec.Cmd
	state      *wire.Conn // hears of the bridge at the node
	near, away *wire.Conn
}

// Mosquitto's bridges with hardly a setting of their own carry each message once, both ways, in
// every version that they speak. Either side may restart: what is published meanwhile arrives
// afterwards. $SYS tells whether the bridge is there.
func TestMosquittoBridge(t *testing.T) {
	if _, err := exec.LookPath("mosquitto"); err != nil {
		missing(t, "mosquitto", "the broker of the Debian package mosquitto is not installed")
	}
	for _, protocol := range []string{"mqttv31", "mqttv311", "mqttv50"} {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			b := &bridged{T: t, protocol: protocol, dir: t.TempDir(), here: wire.FreeAddress(t), far: wire.FreeAddress(t)}
			b.startNode()
			b.startMosquitto()
			b.awaitState("1")
			b.awaitSubscription()
			b.cross("first", 0, 1, 2)

			b.away.Ping() // what it has acknowledged is read
			b.stopMosquitto()
			b.awaitState("0")
			var kept []byte
			// in which mosquitto 2.0 asks for a session that ends with the connection
			if protocol != "mqttv50" {
				kept = []byte{1, 2}
			}
			b.publish(b.near, "while mosquitto is away", kept...)
			// the publisher is subscribed itself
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

// client is one whose session is durable, which is subscribed: what comes before it is back waits
// for it.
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
	for deadline := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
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
	b.mosquitto.Process.Signal(syscall.SIGTERM) // it stores its sessions
	b.mosquitto.Wait()
}

// awaitState waits until the node says so of the bridge: 1, connected, or 0.
func (b *bridged) awaitState(want string) {
	b.Helper()
	for string(b.state.Message().Payload) != want {
	}
}

// awaitSubscription waits until what is published at the node crosses, which may be a little later
// than the bridge's connection.
func (b *bridged) awaitSubscription() {
	b.Helper()
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		b.near.Publish(wire.Publish{Topic: "b/ready"})
		b.near.Message()
		if _, err := b.away.Take(100 * time.Millisecond); err != nil {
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

// cross publishes at either side, and expects each message once at both.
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
