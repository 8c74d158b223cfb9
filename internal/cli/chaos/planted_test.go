package chaos

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// bug simulates a broker defect between the load's clients and a node. It is called for each
// PUBLISH and returns the bytes to forward to the node and the bytes to send back to the client.
type bug func(p *mqtt.Publish) (toNode, toClient []byte)

// The checker detects each simulated broker defect when a full load runs against a real node
// through a faulty proxy.
func TestPlantedBugsAreCaught(t *testing.T) {
	tier.SkipInGate(t, "waits until the checker gives up on a lost message")
	keep := func(p *mqtt.Publish) []byte { return p.Append(nil, mqtt.V5) }
	acknowledge := func(p *mqtt.Publish) []byte {
		return mqtt.AppendAck(nil, mqtt.V5, mqtt.PUBACK, p.PacketID, mqtt.Success)
	}
	forget := func(topic string) bug { // acknowledges a message, and does not store it
		var done atomic.Bool
		return func(p *mqtt.Publish) ([]byte, []byte) {
			if strings.HasPrefix(string(p.Topic), topic) && done.CompareAndSwap(false, true) {
				return nil, acknowledge(p)
			}
			return keep(p), nil
		}
	}
	for _, c := range []struct {
		name string
		bug  bug
		want string // substring of the checker's error; "" means no error
	}{
		{"none", func(p *mqtt.Publish) ([]byte, []byte) { return keep(p), nil }, ""},
		{"a message of QoS 1 is acknowledged and forgotten", forget("load/kept/1"), "kept QoS 1: 1 lost, 0 duplicated"},
		{"one of QoS 2 is taken for a new one when it is sent again", func() bug {
			var done atomic.Bool
			return func(p *mqtt.Publish) ([]byte, []byte) {
				b := keep(p)
				if p.QoS == 2 && done.CompareAndSwap(false, true) {
					twice := *p
					twice.QoS = 0
					b = append(b, keep(&twice)...)
				}
				return b, nil
			}
		}(), "QoS 2: 0 lost, 2 duplicated"}, // each of the two subscribers receives the duplicate
		{"the retained message of a topic stays as it was", func(p *mqtt.Publish) ([]byte, []byte) {
			if string(p.Topic) == "load/retained/7" && string(p.Payload) != "7/0" {
				return nil, acknowledge(p)
			}
			return keep(p), nil
		}, "but node 1 still has message number 0"},
		{"the retained message of a topic is not cleared", func(p *mqtt.Publish) ([]byte, []byte) {
			if string(p.Topic) == "load/retained/7" && string(p.Payload) != "7/0" && string(p.Payload) != "7/1" && string(p.Payload) != "7/2" {
				return nil, acknowledge(p)
			}
			return keep(p), nil
		}, "but node 1 still has message number 2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			err := runWithBug(t, c.bug)
			if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
				t.Errorf("the judge says %v, and not %q", err, c.want)
			}
		})
	}
}

// runWithBug runs a load against a node with a simulated defect, long enough for a retained topic
// to be cleared, and returns the checker's error.
func runWithBug(t *testing.T, b bug) error {
	cfg := millrace.Defaults()
	cfg.Node.DataDir, cfg.Admin.Address = t.TempDir(), ""
	cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	node, err := millrace.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Stop(context.Background()) })
	addr := startBugProxy(t, node.Addr("tcp").String(), b)
	load := StartLoad(t.Context(), LoadOptions{
		Dial: func(ctx context.Context, _ int, as client.Options) (*client.Client, error) {
			as.URL = addr
			return client.Dial(ctx, as)
		},
		Nodes: 1, Queue: "load", Partitions: 1, Publishers: 1, Consumers: 1, Rate: 2000, Topics: true, staleLimit: time.Millisecond,
	})
	defer load.Close()
	retained := load.workloads[2].(*retainedLoad)
	if err := retained.WaitUntil(t.Context(), func(MessageCounts) bool {
		retained.mu.Lock()
		defer retained.mu.Unlock()
		return retained.last[7] >= 3
	}); err != nil {
		t.Fatal(err)
	}
	return load.Drain(t.Context()).Err()
}

// startBugProxy starts a proxy that applies b to the traffic to a node, and returns the proxy's
// address.
func startBugProxy(t *testing.T, node string, b bug) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() { // exits when the listener is closed
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			n, err := net.Dial("tcp", node)
			if err != nil {
				_ = c.Close()
				return
			}
			go func() { // both copies exit when either connection closes
				_, _ = io.Copy(c, n)
				_ = c.Close()
			}()
			go func() {
				forwardWithBug(c, n, b)
				_ = n.Close()
			}()
		}
	}()
	return l.Addr().String()
}

// forwardWithBug forwards a client's packets to a node, passing each PUBLISH through b.
func forwardWithBug(c, n net.Conn, b bug) {
	var read bytes.Buffer
	r := bufio.NewReader(io.TeeReader(c, &read))
	for {
		h, body, err := mqtt.ReadPacket(r, 0)
		if err != nil {
			return
		}
		packet := bytes.Clone(read.Next(read.Len() - r.Buffered()))
		if h.Type == mqtt.PUBLISH {
			var p mqtt.Publish
			if p.Decode(mqtt.V5, h.Flags, body) != nil {
				return
			}
			var answer []byte
			packet, answer = b(&p)
			if _, err := c.Write(answer); err != nil {
				return
			}
		}
		if _, err := n.Write(packet); err != nil {
			return
		}
	}
}
