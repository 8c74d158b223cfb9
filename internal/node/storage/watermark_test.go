package storage_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// receive receives and acknowledges the given number of messages.
func receive(t *nodetest.DiskRig, c *client.Client, many int) {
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
func expectRejected(t *nodetest.DiskRig, topic string, qos byte, retain bool) {
	t.Helper()
	c := t.Connect("", mqtt.V5, true)
	defer c.Close()
	var failed *client.PublishError
	if err := t.Publish(c, topic, qos, retain); !errors.As(err, &failed) || failed.Code != mqtt.QuotaExceeded {
		t.Errorf("5.0, %s at QoS %d: %v", topic, qos, err)
	}
	old := t.Connect("", mqtt.V311, true)
	defer old.Close()
	if err := t.Publish(old, topic, qos, retain); err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("3.1.1, %s at QoS %d: %v", topic, qos, err)
	}
}

// Below storage.min_free, messages that need to be stored are rejected and other traffic continues.
// Storing resumes at storage.resume_free.
func TestWatermarks(t *testing.T) {
	n := nodetest.NewDiskRig(t)
	away, pub, worker := n.Connect("away", mqtt.V5, true), n.Connect("pub", mqtt.V5, true), n.Connect("worker", mqtt.V5, true)
	n.Must(away.SubscribeTo(t.Context(), 2, "t/#"))
	n.Must(worker.SubscribeTo(t.Context(), 1, "live"))
	n.Must(away.Close())
	const many = 20
	for range many {
		n.Must(n.Publish(pub, "$queue/q", 1, false))
		n.Must(n.Publish(pub, "t/x", 1, false))
	}

	n.SetFreeSpace(1<<29, true)
	for _, m := range stored {
		expectRejected(n, m.topic, m.qos, m.retain)
	}
	// Messages that need no storage are still accepted, and the backlog can be consumed and
	// acknowledged.
	n.Must(n.Publish(pub, "live", 0, false))
	receive(n, worker, 1)
	n.Must(n.Publish(pub, "nobody", 1, false))
	n.Must(worker.SubscribeTo(t.Context(), 1, "$queue/q"))
	receive(n, worker, many)
	n.WaitUntil("the queue is empty", func() bool { return n.Node.Internals().Store.Queues.Find([]byte("q")).Status()[0].Depth == 0 })
	back := n.Connect("away", mqtt.V5, false)
	receive(n, back, many)
	if err := n.Node.Backup(t.Context(), io.Discard, false); !errors.Is(err, storage.ErrBackupFull) {
		t.Errorf("a backup while there is no room: %v", err)
	}
	if code, _ := get(n, "/readyz"); code != http.StatusOK {
		t.Errorf("consumers would be sent elsewhere: %d", code)
	}
	if _, text := get(n, "/metrics"); !strings.Contains(text, "millrace_log_full 1\n") || !strings.Contains(text, fmt.Sprintln("millrace_disk_min_free_bytes", "1.073741824e+09")) {
		t.Error("the metrics do not say so")
	}

	n.SetFreeSpace(3<<29, true) // between the two watermarks
	expectRejected(n, "$queue/q", 1, false)
	expectRejected(n, "t/x", 1, false)

	n.SetFreeSpace(5<<29, false)
	for _, m := range stored {
		n.WaitUntil("messages are accepted again", func() bool { return n.Publish(pub, m.topic, m.qos, m.retain) == nil })
	}
	receive(n, worker, 2)
	receive(n, back, 2)
	if _, text := get(n, "/metrics"); !strings.Contains(text, "millrace_log_full 0\n") {
		t.Error("the metrics do not say that there is room again")
	}
	n.Must(n.Node.Stop(t.Context()))
	// Subscriptions created while the disk was full were persisted too.
	if rep, err := storage.Check(n.Dir); err != nil || len(rep.Problems) > 0 || rep.State.Subscriptions != 3 {
		t.Errorf("%+v, %v", rep.State, err)
	}
	for _, line := range []string{"free disk space is below storage.min_free, rejecting new data", "free disk space recovered"} {
		if c := strings.Count(n.Logged.String(), `msg="`+line); c != 1 {
			t.Errorf("the log says %d times that %s", c, line)
		}
	}
}

// Retained messages can be cleared on a full disk, even if an offline subscriber matches the topic.
func TestClearingOnAFullDisk(t *testing.T) {
	n := nodetest.NewDiskRig(t)
	away, pub := n.Connect("away", mqtt.V5, true), n.Connect("pub", mqtt.V5, true)
	n.Must(away.SubscribeTo(t.Context(), 1, "lamps/#"))
	topics := []string{"lamps/1", "lamps/2", "lamps/3", "lamps/4"}
	for _, topic := range topics {
		n.Must(n.Publish(pub, topic, 1, true))
	}
	receive(n, away, len(topics))
	n.Must(away.Close())
	n.SetFreeSpace(1<<29, true)
	expectRejected(n, "lamps/1", 1, true)
	for i, topic := range topics {
		if err := pub.Publish(t.Context(), &mqtt.Publish{Topic: []byte(topic), QoS: byte(1 + i%2), Retain: true}); err != nil {
			t.Errorf("%s: %v", topic, err)
		}
	}
	receive(n, n.Connect("away", mqtt.V5, false), len(topics))
	n.Must(n.Node.Stop(t.Context()))
}

func get(t *nodetest.DiskRig, path string) (int, string) {
	t.Helper()
	answer, err := http.Get("http://" + t.Node.AdminAddr().String() + path)
	t.Must(err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	t.Must(err)
	return answer.StatusCode, string(text)
}

// The history cannot start later than the node, so its queue is created even if the disk is low.
func TestHistoryWorksAfterFirstStartOnLowDisk(t *testing.T) {
	n := nodetest.NewDiskRigWith(t, 1<<29)
	if n.Node.Internals().Past == nil {
		t.Fatalf("the history is unavailable:\n%s", &n.Logged)
	}
	n.SetFreeSpace(4<<30, false)
	c, err := client.Dial(t.Context(), client.Options{URL: "mqtt://" + n.Node.Addr("mqtt").String(), CleanStart: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	n.WaitUntil("a message is recorded", func() bool {
		if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("a"), Payload: []byte("1"), QoS: 1}); err != nil {
			t.Fatal(err)
		}
		response, err := http.Get(fmt.Sprintf("http://%s/api/v1/history/messages?filter=a", n.Node.AdminAddr()))
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return strings.Contains(string(body), `"topic":"a"`)
	})
}

func TestRefusedBackupIsLoggedAsFailure(t *testing.T) {
	n := nodetest.NewDiskRig(t)
	n.SetFreeSpace(1<<29, true)
	response, err := http.Post(fmt.Sprintf("http://%s/api/v1/backup", n.Node.AdminAddr()), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	n.WaitUntil("the log, which is written in the background, has the refusal", func() bool {
		log := n.Logged.String()
		return strings.Contains(log, "status=409") && strings.Contains(log, "backup refused")
	})
}
