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

	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// limited is the real file system with a free disk space that the test controls.
type limited struct {
	vfs.OS
	free atomic.Int64
}

func (l *limited) Space(string) (vfs.Space, error) {
	return vfs.Space{Free: l.free.Load(), Total: 1 << 40}, nil
}

// tight is a test node with little free disk space.
type tight struct {
	*testing.T
	node *Node
	dir  string
	disk *limited
	log  lines
}

func newTight(t *testing.T) *tight {
	t.Helper()
	return newTightWith(t, 4<<30)
}

// newTightWith starts a node on a disk with the given number of free bytes.
func newTightWith(t *testing.T, free int64) *tight {
	t.Helper()
	n := &tight{T: t, dir: t.TempDir(), disk: &limited{}}
	cfg := testConfig(n.dir)
	cfg.Admin.Address = "127.0.0.1:0"
	cfg.Storage.MinFree, cfg.Storage.ResumeFree = 1<<30, 2<<30
	n.disk.free.Store(free)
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

// setFreeSpace sets the free disk space and waits until the node has detected it.
func (t *tight) setFreeSpace(free int64, full bool) {
	t.Helper()
	t.disk.free.Store(free)
	w := t.node.store.WAL
	t.waitUntil("the room is seen", func() bool { return w.FreeBytes() >= free && w.FreeBytes() < free+(1<<29) && w.Full() == full })
}

// waitUntil waits until done returns true, and fails the test on timeout.
func (t *tight) waitUntil(what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("it has not come that %s", what)
		}
	}
}

func (t *tight) connect(id string, version mqtt.Version, clean bool) *client.Client {
	t.Helper()
	o := client.Options{URL: "mqtt://" + t.node.Addr("mqtt").String(), ClientID: id, CleanStart: clean, Version: version, Timeout: 30 * time.Second}
	if version == mqtt.V5 {
		o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
	}
	c, err := client.Dial(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func (t *tight) publish(c *client.Client, topic string, qos byte, retain bool) error {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	return c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), Payload: []byte("x"), QoS: qos, Retain: retain})
}

func (t *tight) must(err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// receive receives and acknowledges the given number of messages.
func (t *tight) receive(c *client.Client, many int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for i := range many {
		if _, err := c.Receive(ctx); err != nil {
			t.Fatalf("message %d of %d: %v", i+1, many, err)
		}
	}
}

// stored lists messages that must be rejected while the disk is full, because each would be written
// to disk.
var stored = []struct {
	topic  string
	qos    byte
	retain bool
}{
	{"$queue/q", 1, false}, {"$queue/q", 2, false}, {"$queue/new", 1, false}, {"t/x", 1, false}, {"t/x", 2, false}, {"lamp", 1, true},
}

// expectRejected checks that a publish is rejected as the protocol requires: with a reason code in
// MQTT 5.0, and by closing the connection in 3.1.1.
func (t *tight) expectRejected(topic string, qos byte, retain bool) {
	t.Helper()
	c := t.connect("", mqtt.V5, true)
	defer c.Close()
	var failed *client.PublishError
	if err := t.publish(c, topic, qos, retain); !errors.As(err, &failed) || failed.Code != mqtt.QuotaExceeded {
		t.Errorf("5.0, %s at QoS %d: %v", topic, qos, err)
	}
	old := t.connect("", mqtt.V311, true)
	defer old.Close()
	if err := t.publish(old, topic, qos, retain); err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("3.1.1, %s at QoS %d: %v", topic, qos, err)
	}
}

// Below storage.min_free, messages that need to be stored are rejected and other traffic continues.
// Storing resumes at storage.resume_free.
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

	n.setFreeSpace(1<<29, true)
	for _, m := range stored {
		n.expectRejected(m.topic, m.qos, m.retain)
	}
	// Messages that need no storage are still accepted, and the backlog can be consumed and
	// acknowledged.
	n.must(n.publish(pub, "live", 0, false))
	n.receive(worker, 1)
	n.must(n.publish(pub, "nobody", 1, false))
	n.must(worker.SubscribeTo(t.Context(), 1, "$queue/q"))
	n.receive(worker, many)
	n.waitUntil("the queue is empty", func() bool { return n.node.store.Queues.Find([]byte("q")).Status()[0].Depth == 0 })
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

	n.setFreeSpace(3<<29, true) // between the two watermarks
	n.expectRejected("$queue/q", 1, false)
	n.expectRejected("t/x", 1, false)

	n.setFreeSpace(5<<29, false)
	for _, m := range stored {
		n.waitUntil("messages are accepted again", func() bool { return n.publish(pub, m.topic, m.qos, m.retain) == nil })
	}
	n.receive(worker, 2)
	n.receive(back, 2)
	if _, text := n.get("/metrics"); !strings.Contains(text, "millrace_log_full 0\n") {
		t.Error("the metrics do not say that there is room again")
	}
	n.must(n.node.Stop(t.Context()))
	// Subscriptions created while the disk was full were persisted too.
	if rep, err := storage.Check(n.dir); err != nil || len(rep.Problems) > 0 || rep.State.Subscriptions != 3 {
		t.Errorf("%+v, %v", rep.State, err)
	}
	n.log.mu.Lock()
	defer n.log.mu.Unlock()
	for _, line := range []string{"free disk space is below storage.min_free, rejecting new data", "free disk space recovered"} {
		if c := strings.Count(n.log.text.String(), `msg="`+line); c != 1 {
			t.Errorf("the log says %d times that %s", c, line)
		}
	}
}

// Retained messages can be cleared on a full disk, even if an offline subscriber matches the topic.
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
	n.setFreeSpace(1<<29, true)
	n.expectRejected("lamps/1", 1, true)
	for i, topic := range topics {
		if err := pub.Publish(t.Context(), &mqtt.Publish{Topic: []byte(topic), QoS: byte(1 + i%2), Retain: true}); err != nil {
			t.Errorf("%s: %v", topic, err)
		}
	}
	n.receive(n.connect("away", mqtt.V5, false), len(topics))
	n.must(n.node.Stop(t.Context()))
}

func (t *tight) get(path string) (int, string) {
	t.Helper()
	answer, err := http.Get("http://" + t.node.AdminAddr().String() + path)
	t.must(err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	t.must(err)
	return answer.StatusCode, string(text)
}

// The history cannot start later than the node, so its queue is created even if the disk is low.
func TestHistoryWorksAfterFirstStartOnLowDisk(t *testing.T) {
	n := newTightWith(t, 1<<29)
	if n.node.history.Load() == nil {
		t.Fatalf("the history is unavailable:\n%s", &n.log)
	}
	n.setFreeSpace(4<<30, false)
	c, err := client.Dial(t.Context(), client.Options{URL: "mqtt://" + n.node.Addr("mqtt").String(), CleanStart: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	n.waitUntil("a message is recorded", func() bool {
		if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("a"), Payload: []byte("1"), QoS: 1}); err != nil {
			t.Fatal(err)
		}
		response, err := http.Get(fmt.Sprintf("http://%s/api/v1/history/messages?filter=a", n.node.AdminAddr()))
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return strings.Contains(string(body), `"topic":"a"`)
	})
}

func TestRefusedBackupIsLoggedAsFailure(t *testing.T) {
	n := newTight(t)
	n.setFreeSpace(1<<29, true)
	response, err := http.Post(fmt.Sprintf("http://%s/api/v1/backup", n.node.AdminAddr()), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	n.waitUntil("the log, which is written in the background, has the refusal", func() bool {
		log := n.log.String()
		return strings.Contains(log, "status=409") && strings.Contains(log, "backup refused")
	})
}
