package cluster

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// smallCapture declares a capturing queue that only one node has a replica of.
var smallCapture = []string{
	"queues.declared.small.capture=captured/data",
	"queues.declared.small.max_depth=4",
	"queues.declared.small.replication_factor=1",
}

// Every node rejects the publishes that a full capturing queue cannot store, including the nodes
// without a replica. Subscribers and the queue receive exactly the accepted messages.
func (no *nodes) fullCapturingQueue(t *testing.T) {
	ctx := within(t)
	subscriber, consumer := no.client(t, ctx, 1, ""), no.client(t, ctx, 2, "")
	if err := subscriber.SubscribeTo(ctx, 1, "captured/#"); err != nil {
		t.Fatal(err)
	}
	var accepted []string
	for node := range no.list {
		publisher := no.client(t, ctx, node, "")
		for n := 0; ; n++ { // bounded by the deadline of ctx
			payload := fmt.Sprint(node, "/", n)
			err := publisher.Publish(ctx, &mqtt.Publish{Topic: []byte("captured/data"), QoS: 1, Payload: []byte(payload)})
			if e, ok := errors.AsType[*client.PublishError](err); ok && e.Code == mqtt.QuotaExceeded {
				break
			} else if err != nil {
				t.Fatalf("message %s: %v", payload, err)
			}
			accepted = append(accepted, payload)
		}
		publish(t, ctx, publisher, "captured/end", 1, "end")
	}
	no.checkOverflowIsCounted(t)
	if len(accepted) < 4 {
		t.Errorf("only %v were accepted by a queue for 4", accepted)
	}
	if err := consumer.SubscribeTo(ctx, 1, "$queue/small/#"); err != nil {
		t.Fatal(err)
	}
	var delivered []string
	for ends := 0; ends < len(no.list); {
		switch m, err := subscriber.Receive(ctx); {
		case err != nil:
			t.Fatal(err)
		case string(m.Payload) == "end":
			ends++
		case m.QoS > 0:
			delivered = append(delivered, string(m.Payload))
		}
	}
	if fmt.Sprint(delivered) != fmt.Sprint(accepted) {
		t.Errorf("the subscriber received %v, want %v", delivered, accepted)
	}
	for _, want := range accepted {
		if m, err := consumer.Receive(ctx); err != nil || string(m.Payload) != want {
			t.Fatalf("the consumer received %v, %v; want %s", m, err, want)
		}
	}
}

// checkQueueChanges checks that a queue is created, altered and deleted on all nodes before the
// admin API responds. Publishers are connected beforehand, so that they publish at once.
func (no *nodes) checkQueueChanges(t *testing.T) {
	ctx := within(t)
	var publishers []*client.Client
	for node := range no.list {
		publishers = append(publishers, no.client(t, ctx, node, ""))
	}
	onEachNode := func(f func(node int)) {
		var running sync.WaitGroup
		for node := range no.list {
			running.Go(func() { f(node) })
		}
		running.Wait()
	}
	const queue = "/api/v1/queues/changing"
	for round := range 6 {
		by := round % len(no.list)
		checkCapture := func(topic string, want int) {
			onEachNode(func(node int) {
				if err := publishers[node].Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1}); err != nil {
					t.Errorf("round %d, node %d: %v", round, node+1, err)
				}
			})
			var q adminapi.Queue
			if err := get(ctx, "http://"+no.admin[by]+queue, &q); err != nil || int(q.Messages) != want {
				t.Errorf("round %d: after %s, the queue has %d messages, error %v; want %d", round, topic, q.Messages, err, want)
			}
		}
		no.callAPI(ctx, by, "POST", "/api/v1/queues", `{"name": "changing", "settings": {"partitions": 8, "capture": ["created"]}}`)
		checkCapture("created", len(publishers))
		no.callAPI(ctx, by, "PATCH", queue, `{"capture": ["altered"], "max_depth": 1000}`)
		checkCapture("altered", 2*len(publishers))
		no.callAPI(ctx, by, "DELETE", queue, "")
		onEachNode(func(node int) {
			if status, _, err := request(ctx, "GET", "http://"+no.admin[node]+queue, ""); status != http.StatusNotFound {
				t.Errorf("round %d, node %d: the deleted queue has the status %d, error %v", round, node+1, status, err)
			}
		})
	}
}

// checkOverflowIsCounted checks that the full queue's copy of a QoS 0 message is a counted drop.
func (no *nodes) checkOverflowIsCounted(t *testing.T) {
	ctx := within(t)
	publisher := no.client(t, ctx, 0, "")
	publish(t, ctx, publisher, "captured/data", 0, "QoS 0")
	publish(t, ctx, publisher, "other", 1, "")
	const want = `millrace_messages_dropped_total{reason="queue_overflow"} 1` + "\n"
	_, metrics, err := request(ctx, "GET", "http://"+no.admin[0]+"/metrics", "")
	if err != nil || !strings.Contains(string(metrics), want) {
		t.Errorf("the metrics lack %q: %v", want, err)
	}
}

// The backlog of a shared subscription is counted as dropped when its last member's session ends.
func (no *nodes) lastMemberLeaves(t *testing.T) {
	no.mustRun(t, 0, true, "config set --confirm-risks limits.group_backlog_expiry=1s")
	ctx := within(t)
	o := client.Options{ClientID: "last", CleanStart: true}
	o.Properties.SessionExpiry, o.Properties.Has = 60, o.Properties.Has.With(mqtt.PropSessionExpiry)
	member, err := no.connect(ctx, 0, o)
	if err == nil {
		err = errors.Join(member.SubscribeTo(ctx, 1, "$share/last/backlog"), member.Disconnect(nil))
	}
	if err != nil {
		t.Fatal(err)
	}
	const metric = `millrace_messages_dropped_total{reason="no_group_member"} `
	countDrops := func() (sum int) {
		for _, address := range no.admin {
			_, metrics, err := request(ctx, "GET", "http://"+address+"/metrics", "")
			_, value, _ := strings.Cut(string(metrics), metric)
			var n int
			if _, bad := fmt.Sscan(value, &n); err != nil || bad != nil {
				t.Fatalf("%d drops so far: %v", sum, errors.Join(err, bad))
			}
			sum += n
		}
		return sum
	}
	before, publisher := countDrops(), no.client(t, ctx, 1, "")
	for i := range 3 {
		publish(t, ctx, publisher, "backlog", 1, i)
	}
	no.client(t, ctx, 2, "last")
	for countDrops() != before+3 { // fails when ctx ends
		time.Sleep(20 * time.Millisecond)
	}
}
