package connectors

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// natsServer starts a NATS server with an MQTT listener and returns its address. The server resends
// unacknowledged messages after one second instead of thirty.
func natsServer(t *testing.T) string {
	t.Helper()
	program := need.Program(t, "nats-server")
	dir, address := t.TempDir(), wire.FreeAddress(t)
	_, port, _ := net.SplitHostPort(address)
	conf := filepath.Join(dir, "nats.conf")
	text := fmt.Sprintf("server_name: test\nlisten: 127.0.0.1:-1\njetstream { store_dir: %q }\nmqtt { host: 127.0.0.1, port: %s, ack_wait: 1s }\n", dir, port)
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	runBroker(t, address, program, "-c", conf)
	return address
}

// NATS closes the connection when a topic contains a space. That message is dead-lettered, and the
// others arrive in order. All inbound messages arrive through a link that fails repeatedly,
// although NATS resends in-flight messages after newer ones.
func TestNATS(t *testing.T) {
	tier.SkipInGate(t, "waits for servers, retries or restarts")
	far := natsServer(t)
	out := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(far), "connectors.far.out=out/#")
	there := wire.Dial(t, wire.TCP, far, wire.V311, "there")
	there.Join(wire.Connect{ClientID: "there", Clean: true})
	there.Subscribe("out/#", 1)
	near := joined(t, out.TCP, "near")
	const total = 50
	for i := range total {
		topic := "out/a"
		if i == 10 {
			topic = "out/with a blank"
		}
		near.Publish(wire.Publish{Topic: topic, Payload: strconv.Itoa(i), QoS: 1})
	}
	for next := 0; next < total; {
		n, err := strconv.Atoi(string(there.Message().Payload))
		if next == 10 {
			next++
		}
		if err != nil || n > next {
			t.Fatalf("%d came, not %d", n, next)
		}
		next = max(next, n+1)
	}
	near.Subscribe("$queue/connector.far.dlq", 1)
	if p := near.Message(); string(p.Payload) != "10" {
		t.Errorf("%q is set aside", p.Payload)
	}

	// Start the unreliable link only once there are messages to fetch, because connections that
	// transfer nothing increase the connector's backoff.
	link := newBadLink(t, far)
	in := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(link.Addr().String()), "connectors.far.in=in/#")
	other := joined(t, in.TCP, "other")
	other.Subscribe("in/#", 1)
	for came := false; !came; { // publish until the connector has subscribed remotely
		there.Publish(wire.Publish{Topic: "in/a", Payload: "first", QoS: 1})
		_, err := other.ReadWithin(10 * time.Millisecond)
		came = err == nil
	}
	for i := range total {
		there.Publish(wire.Publish{Topic: "in/a", Payload: strconv.Itoa(i), QoS: 1})
		time.Sleep(5 * time.Millisecond) // so that some messages arrive while the link is down
	}
	link.hold()
	for came := map[string]bool{}; len(came) < total; {
		if text := string(other.Message().Payload); text != "first" {
			came[text] = true
		}
	}
}
