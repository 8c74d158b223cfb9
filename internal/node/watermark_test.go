package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/storage"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/mqtt"
)

// limited is the system's disk, which says that it has as much room as the test wants.
type limited struct {
	vfs.OS
	free atomic.Int64
}

func (l *limited) Space(string) (vfs.Space, error) {
	return vfs.Space{Free: l.free.Load(), Total: 1 << 40}, nil
}

// tight is a node on a disk with little room.
type tight struct {
	*testing.T
	node *Node
	dir  string
	disk *limited
	log  lines
}

func newTight(t *testing.T) *tight {
	t.Helper()
	n := &tight{T: t, dir: t.TempDir(), disk: &limited{}}
	cfg := testConfig(n.dir)
	cfg.Admin.Address = "127.0.0.1:0"
	cfg.Storage.MinFree, cfg.Storage.ResumeFree = 1<<30, 2<<30
	n.disk.free.Store(4 << 30)
	var err error
	n.node, err = Start(t.Context(), cfg, slog.New(slog.NewTextHandler(&n.log, nil)), OnDisk(storage.Disk{Log: n.disk}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.node.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return n
}

// room sets the room and waits until the node has seen it.
func (n *tight) room(free int64, full bool) {
	n.Helper()
	n.disk.free.Store(free)
	w := n.node.store.WAL
	n.until("the room is seen", func() bool { return w.Room() >= free && w.Room() < free+(1<<29) && w.Full() == full })
}

// until waits for something that must come.
func (n *tight) until(what string, done func() bool) {
	n.Helper()
	for end := time.Now().Add(30 * time.Second); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			n.Fatalf("it has not come that %s", what)
		}
	}
}

func (n *tight) connect(id string, version mqtt.Version, clean bool) *client.Client {
	n.Helper()
	o := client.Options{URL: "mqtt://" + n.node.Addr("mqtt").String(), ClientID: id, CleanStart: clean, Version: version, Timeout: 30 * time.Second}
	if version == mqtt.V5 {
		o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
	}
	c, err := client.Dial(n.Context(), o)
	if err != nil {
		n.Fatal(err)
	}
	n.Cleanup(func() { c.Close() })
	return c
}

func (n *tight) publish(c *client.Client, topic string, qos byte, retain bool) error {
	ctx, cancel := context.WithTimeout(n.Context(), 30*time.Second)
	defer cancel()
	return c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), Payload: []byte("x"), QoS: qos, Retain: retain})
}

func (n *tight) must(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

// receive takes messages, with their acknowledgement.
func (n *tight) receive(c *client.Client, many int) {
	n.Helper()
	ctx, cancel := context.WithTimeout(n.Context(), 30*time.Second)
	defer cancel()
	for i := range many {
		if _, err := c.Receive(ctx); err != nil {
			n.Fatalf("message %d of %d: %v", i+1, many, err)
		}
	}
}

// stored are the messages that must be refused while there is no room: each would have to be on the
// disk.
var stored = []struct {
	topic  string
	qos    byte
	retain bool
}{
	{"$queue/q", 1, false}, {"$queue/q", 2, false}, {"$queue/new", 1, false}, {"t/x", 1, false}, {"t/x", 2, false}, {"lamp", 1, true},
}

// refused tells whether a message is refused as the protocol says: 5.0 with a code, 3.1.1 by the
// end of the connection.
func (n *tight) refused(topic string, qos byte, retain bool) {
	n.Helper()
	c := n.connect("", mqtt.V5, true)
	defer c.Close()
	var failed *client.PublishError
	if err := n.publish(c, topic, qos, retain); !errors.As(err, &failed) || failed.Code != mqtt.QuotaExceeded {
		n.Errorf("5.0, %s at QoS %d: %v", topic, qos, err)
	}
	old := n.connect("", mqtt.V311, true)
	defer old.Close()
	if err := n.publish(old, topic, qos, retain); err == nil || errors.Is(err, context.DeadlineExceeded) {
		n.Errorf("3.1.1, %s at QoS %d: %v", topic, qos, err)
	}
}

// With less room than storage.min_free what would have to be stored is refused, everything else
// goes on, and so does all of it once there is storage.resume_free.
func TestWatermarks(t *testing.T) {
	n := newTight(t)
	away, pub, worker := n.connect("away", mqtt.V5, true), n.connect("pub", mqtt.V5, true), n.connect("worker", mqtt.V5, true)
	n.must(away.SubscribeTo(t.Context(), 2, "t/#"))
	n.must(worker.SubscribeTo(t.Context(), 1, "live"))
	n.must(away.Close())
	const many = 20
	for range many {
		n.must(n.publish(pub, "$queue/q", 1, false))
		n.must(n.publish(pub, "t/x", 1, false))
	}

	n.room(1<<29, true)
	for _, m := range stored {
		n.refused(m.topic, m.qos, m.retain)
	}
	// What nobody has to keep goes through, and what waits is consumed and settled.
	n.must(n.publish(pub, "live", 0, false))
	n.receive(worker, 1)
	n.must(n.publish(pub, "nobody", 1, false))
	n.must(worker.SubscribeTo(t.Context(), 1, "$queue/q"))
	n.receive(worker, many)
	n.until("the queue is empty", func() bool { return n.node.store.Queues.Find([]byte("q")).Status()[0].Depth == 0 })
	back := n.connect("away", mqtt.V5, false)
	n.receive(back, many)
	if err := n.node.Backup(t.Context(), io.Discard, false); !errors.Is(err, storage.ErrBackupFull) {
		t.Errorf("a backup while there is no room: %v", err)
	}
	if code, _ := n.get("/readyz"); code != http.StatusOK {
		t.Errorf("consumers would be sent elsewhere: %d", code)
	}
	if _, text := n.get("/metrics"); !strings.Contains(text, "millrace_log_full 1\n") || !strings.Contains(text, fmt.Sprintln("millrace_disk_min_free_bytes", "1.073741824e+09")) {
		t.Error("the metrics do not say so")
	}

	n.room(3<<29, true) // between the two marks
	n.refused("$queue/q", 1, false)
	n.refused("t/x", 1, false)

	n.room(5<<29, false)
	for _, m := range stored {
		n.until("messages are accepted again", func() bool { return n.publish(pub, m.topic, m.qos, m.retain) == nil })
	}
	n.receive(worker, 2)
	n.receive(back, 2)
	if _, text := n.get("/metrics"); !strings.Contains(text, "millrace_log_full 0\n") {
		t.Error("the metrics do not say that there is room again")
	}
	n.must(n.node.Stop(t.Context()))
	// What was subscribed to while there was no room is on the disk as well.
	if rep, err := storage.Check(n.dir); err != nil || len(rep.Problems) > 0 || rep.State.Subscriptions != 3 {
		t.Errorf("%+v, %v", rep.State, err)
	}
	n.log.mu.Lock()
	defer n.log.mu.Unlock()
	for _, line := range []string{"the disk has reached its reserve", "the disk has room again"} {
		if c := strings.Count(n.log.text.String(), `msg="`+line); c != 1 {
			t.Errorf("the log says %d times that %s", c, line)
		}
	}
}

// Who clears retained messages makes room, also where somebody who is away has to hear of it.
func TestClearingOnAFullDisk(t *testing.T) {
	n := newTight(t)
	away, pub := n.connect("away", mqtt.V5, true), n.connect("pub", mqtt.V5, true)
	n.must(away.SubscribeTo(t.Context(), 1, "lamps/#"))
	topics := []string{"lamps/1", "lamps/2", "lamps/3", "lamps/4"}
	for _, topic := range topics {
		n.must(n.publish(pub, topic, 1, true))
	}
	n.receive(away, len(topics))
	n.must(away.Close())
	n.room(1<<29, true)
	n.refused("lamps/1", 1, true)
	for i, topic := range topics {
		if err := pub.Publish(t.Context(), &mqtt.Publish{Topic: []byte(topic), QoS: byte(1 + i%2), Retain: true}); err != nil {
			t.Errorf("%s: %v", topic, err)
		}
	}
	n.receive(n.connect("away", mqtt.V5, false), len(topics))
	n.must(n.node.Stop(t.Context()))
}

func (n *tight) get(path string) (int, string) {
	n.Helper()
	answer, err := http.Get("http://" + n.node.AdminAddr().String() + path)
	n.must(err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	n.must(err)
	return answer.StatusCode, string(text)
}
