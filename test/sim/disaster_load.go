package sim

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
)

// disasterLedger records what a cluster has promised. A message's name is its topic.
type disasterLedger struct {
	mu           sync.Mutex
	acknowledged map[string]time.Time
	processed    map[string]bool
	banned       map[string]time.Time // by client ID
}

func (l *disasterLedger) update(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
}

// disasterConsumers holds the filter of each persistent consumer. Only the worker, the relay and
// the member are connected under load.
var disasterConsumers = map[string]string{
	"worker": "$queue/jobs/#", "relay": "$queue/inbox/#", "member": "$share/group/shared/#", "offline": "stored/#",
	"dead": "$queue/jobs.dlq/#", "relayed": "$queue/outbox/#",
}

// startLoad starts the clients, which run until the publishing phase ends.
func (r *disasterRun) startLoad(clients *sync.WaitGroup) {
	r.ledger = disasterLedger{acknowledged: map[string]time.Time{}, processed: map[string]bool{}, banned: map[string]time.Time{}}
	for _, name := range []string{"worker", "relay", "member", "offline", "relayed"} {
		if c := r.subscribe(r.publishCtx, name); c != nil {
			_ = c.Disconnect(nil) // the session is stored
		}
	}
	for i, prefix := range []string{"$queue/jobs/", "$queue/inbox/", "shared/", "stored/", "retained/", "$queue/late"} {
		clients.Go(func() { r.keepPublishing(i, prefix) })
	}
	for _, name := range []string{"worker", "relay", "member"} {
		clients.Go(func() { r.keepConsuming(name) })
	}
	clients.Go(func() {
		for n := 0; r.request(http.MethodPut, fmt.Sprint("bans/client/banned", n), "application/json", "{}"); n++ {
			r.ledger.update(func() { r.ledger.banned[fmt.Sprint("banned", n)] = time.Now() })
			wait(r.publishCtx, 400*time.Millisecond)
		}
	})
}

func (r *disasterRun) subscribe(ctx context.Context, name string) *client.Client {
	p := PlannedClient{Name: name, Node: len(name), Persistent: true}
	for ctx.Err() == nil {
		if c, _ := r.dial(&p, ctx, p.session(client.Options{ManualAck: true})); c != nil {
			if c.SubscribeTo(ctx, 1, disasterConsumers[name]) == nil {
				return c
			}
			_ = c.Close() // it has failed
			wait(ctx, 100*time.Millisecond)
		}
	}
	return nil
}

// keepPublishing publishes numbered topics. Those of the last prefix each create a queue.
func (r *disasterRun) keepPublishing(i int, prefix string) {
	p, pause := PlannedClient{Name: fmt.Sprint("publisher", i), Node: i, Persistent: i%2 == 1}, 30*time.Millisecond
	if prefix == "$queue/late" {
		pause = 900 * time.Millisecond
	}
	for n := 0; r.publishCtx.Err() == nil; {
		c, _ := r.dial(&p, r.publishCtx, p.session(client.Options{}))
		for c != nil && c.Err() == nil && r.publishCtx.Err() == nil {
			n++
			name := fmt.Sprint(prefix, n)
			m := &mqtt.Publish{Topic: []byte(name), QoS: byte(1 + n%2), Retain: prefix == "retained/", Payload: fmt.Appendf(nil, "%-2000s", name)}
			if c.Publish(r.publishCtx, m) == nil {
				r.ledger.update(func() { r.ledger.acknowledged[name] = time.Now() })
			}
			wait(r.publishCtx, pause)
		}
		if c != nil {
			_ = c.Close() // the node is gone
		}
	}
}

func nameOfMessage(m *mqtt.Publish) string { return strings.TrimSpace(string(m.Payload)) }

// keepConsuming processes messages. The worker rejects half of them, which become dead letters, and
// the relay moves all of them to another queue.
func (r *disasterRun) keepConsuming(name string) {
	for c := r.subscribe(r.publishCtx, name); c != nil; c = r.subscribe(r.publishCtx, name) {
		for m, err := c.Receive(r.publishCtx); err == nil; m, err = c.Receive(r.publishCtx) {
			var code mqtt.ReasonCode
			if id := nameOfMessage(m); name == "relay" {
				if c.Publish(r.publishCtx, &mqtt.Publish{Topic: []byte("$queue/outbox/x"), QoS: 1, Payload: m.Payload}) != nil {
					break
				}
			} else if name == "worker" && id[len(id)-1] < '5' {
				code = mqtt.PayloadFormatInvalid
			} else {
				r.ledger.update(func() { r.ledger.processed[id] = true })
			}
			_ = c.Ack(m, code) // a failure ends Receive
		}
		_ = c.Close() // it has failed, or the run is over
	}
}

// drain records the messages of a client as processed, until none arrives for some time.
func (r *disasterRun) drain(c *client.Client) {
	defer c.Close()
	for {
		ctx, cancel := context.WithTimeout(r.runCtx, 3*time.Second)
		m, err := c.Receive(ctx)
		if cancel(); err != nil {
			return
		}
		r.ledger.update(func() { r.ledger.processed[nameOfMessage(m)] = true })
		_ = c.Ack(m, 0) // a failure ends Receive
	}
}

// checkPromoted checks rulePromoted.
func (r *disasterRun) checkPromoted(point time.Time) {
	ctx, cancel := context.WithTimeout(r.runCtx, time.Minute)
	defer cancel()
	var drains sync.WaitGroup
	for _, name := range slices.Sorted(maps.Keys(disasterConsumers)) {
		if c := r.subscribe(ctx, name); c != nil {
			drains.Go(func() { r.drain(c) })
		}
	}
	r.ledger.mu.Lock()
	names, filters := slices.Sorted(maps.Keys(r.ledger.acknowledged)), []string{"retained/#"}
	r.ledger.mu.Unlock()
	for _, name := range names {
		if strings.HasPrefix(name, "$queue/late") {
			filters = append(filters, name)
		}
	}
	if c, _ := r.dial(&PlannedClient{Name: "reader"}, ctx, client.Options{CleanStart: true, ManualAck: true}); c != nil {
		drains.Go(func() { r.drain(c) })
		if err := c.SubscribeTo(ctx, 1, filters...); err != nil {
			r.reportViolation(rulePromoted, "", "the promoted node refuses a subscription: %v", err)
		}
	}
	drains.Wait()
	for _, name := range names {
		if at := r.ledger.acknowledged[name]; at.Before(point) && !r.ledger.processed[name] {
			r.reportViolation(rulePromoted, "", "%s is lost, although it was acknowledged %v before the recovery point", name, point.Sub(at))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(r.ledger.banned)) {
		o := client.Options{URL: process.URL(r.site.at(clientPort)), ClientID: id, CleanStart: true, Dial: r.clientProcess.DialContext, Timeout: 5 * time.Second}
		if r.ledger.banned[id].Before(point) {
			drains.Go(func() {
				if c, err := client.Dial(ctx, o); err == nil {
					r.reportViolation(rulePromoted, "", "%s connects, although it was banned before the recovery point", id)
					_ = c.Close() // cannot fail
				}
			})
		}
	}
	drains.Wait()
}
