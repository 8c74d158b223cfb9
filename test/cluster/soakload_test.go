package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/tier"
)

const (
	soakPassword = "sesame"
	soakDevices  = 600
	// soakTimeout is how long a client waits before it tries another node.
	soakTimeout = 5 * time.Second

	shortNote = 100
	// maxCommandNote is large enough that the logs of the session shards fill up within the first
	// third of a run. With short commands, the logs and their index would still be growing at its
	// end, and would never be compacted.
	maxCommandNote = 24 << 10
)

// soakTenants are also the names of their users.
var soakTenants = [...]string{"acme", "globex"}

// ledger numbers the messages of one workload, and records their fate. It is safe for concurrent
// use.
type ledger struct {
	ackedAtCheck, receivedAtCheck int // used only by checkProgress

	mu              sync.Mutex
	acked, received []bool // by number
}

// publish sends the next message at QoS 1, with a note of the given length in bytes.
func (l *ledger) publish(ctx context.Context, c *client.Client, topic string, note int) error {
	l.mu.Lock()
	n := len(l.acked)
	l.acked, l.received = append(l.acked, false), append(l.received, false)
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, soakTimeout)
	defer cancel()
	err := c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1, Payload: fmt.Appendf(nil, `{"n":%d,"topic":%q,"note":"%0*d"}`, n, topic, note, n)})
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acked[n] = err == nil
	return err
}

func (l *ledger) markReceived(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.received[n] = true
}

// receive records messages until ctx is done or the connection ends. A message counts only if it
// was published to the given topic, unless that is "".
func (l *ledger) receive(ctx context.Context, c *client.Client, topic string) {
	for m, err := c.Receive(ctx); err == nil; m, err = c.Receive(ctx) {
		var n int
		var to string
		if _, err := fmt.Sscanf(string(m.Payload), `{"n":%d,"topic":%q`, &n, &to); err == nil && (topic == "" || to == topic) {
			l.markReceived(n)
		}
	}
}

// tally returns the number of acknowledged messages, and those of them that were not received.
func (l *ledger) tally() (acked int, missing []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for n := range l.acked {
		if l.acked[n] {
			if acked++; !l.received[n] {
				missing = append(missing, n)
			}
		}
	}
	return acked, missing
}

// soakLoad is the clients of TestSoak.
type soakLoad struct {
	nodes                              *nodes
	commands, jobs, readings, invoices ledger
	audits, bursts                     ledger          // for the dead consumer, and from flood
	receiving, publishing              context.Context // publishing ends first
	stopPublishing                     func()

	mu    sync.Mutex
	waits []time.Duration // of the backends' messages since takeWaits
}

func startSoakLoad(t *testing.T, c *nodes) *soakLoad {
	l := &soakLoad{nodes: c, receiving: t.Context()}
	l.publishing, l.stopPublishing = context.WithCancel(l.receiving)
	var clients, subscribing sync.WaitGroup
	t.Cleanup(clients.Wait)
	seed, streams := tier.Seed(t), uint64(0)
	run := func(f func(*rand.Rand)) {
		streams++
		r := rand.New(rand.NewPCG(seed, streams))
		clients.Go(func() { f(r) })
	}
	subscribing.Add(soakDevices)
	for i := range soakDevices {
		run(func(r *rand.Rand) { l.runDevice(r, i, sync.OnceFunc(subscribing.Done)) })
	}
	for _, id := range []string{"biller-a", "biller-b", hungMember} {
		subscribing.Add(1)
		run(func(r *rand.Rand) { l.runMember(r, id, sync.OnceFunc(subscribing.Done)) })
	}
	for _, id := range []string{"ingest-a", "ingest-b"} {
		subscribing.Add(1)
		run(func(r *rand.Rand) { l.runIngester(r, id, sync.OnceFunc(subscribing.Done)) })
	}
	subscribing.Add(1)
	run(func(r *rand.Rand) { l.runDeadConsumer(r, sync.OnceFunc(subscribing.Done)) })
	subscribing.Wait()
	for i := range 5 {
		run(l.runBackend)
		run(func(r *rand.Rand) { l.runVisitors(r, i) })
	}
	run(l.runWorker)
	run(l.runWorker)
	return l
}

// connect tries random nodes. It returns nil once ctx is done.
func (l *soakLoad) connect(ctx context.Context, r *rand.Rand, user string, o client.Options) *client.Client {
	o.Username, o.Password, o.Timeout, o.KeepAlive, o.Buffer = user, []byte(soakPassword), soakTimeout, 10*time.Second, 64
	for {
		if c, err := l.nodes.connect(ctx, r.IntN(3), o); err == nil {
			return c
		} else if !clock.Sleep(ctx, 200*time.Millisecond) {
			return nil
		}
	}
}

func withSessionExpiry(o client.Options, seconds uint32) client.Options {
	o.Properties.SessionExpiry, o.Properties.Has = seconds, o.Properties.Has.With(mqtt.PropSessionExpiry)
	return o
}

func upTo(r *rand.Rand, d time.Duration) time.Duration { return time.Duration(r.Int64N(int64(d))) }

// runDevice is a persistent session that is online for up to two minutes, and then offline for up
// to 30 seconds. It receives commands, and sends a reading about every ten seconds. The tenants use
// the same client IDs.
func (l *soakLoad) runDevice(r *rand.Rand, i int, subscribed func()) {
	defer subscribed()
	name := strconv.Itoa(i / len(soakTenants))
	will := &mqtt.Will{Topic: []byte("will/" + name), Payload: []byte("gone"), QoS: 1, Retain: true}
	o := withSessionExpiry(client.Options{ClientID: name, Will: will}, 3600)
	for hasSession := false; ; {
		c := l.connect(l.receiving, r, soakTenants[i%len(soakTenants)], o)
		if c == nil {
			return
		} else if hasSession && !c.Connack().SessionPresent {
			l.nodes.t.Errorf("device %d has lost its session", i)
		} else if hasSession = hasSession || c.SubscribeTo(l.receiving, 1, "command/"+name) == nil; hasSession {
			subscribed()
		}
		online, leave := context.WithTimeout(l.receiving, upTo(r, 2*time.Minute))
		var receiver sync.WaitGroup
		receiver.Go(func() {
			defer leave()
			l.commands.receive(online, c, commandTopic(i))
		})
		for clock.Sleep(online, upTo(r, 20*time.Second)) {
			if l.publishing.Err() == nil && l.readings.publish(l.receiving, c, "telemetry/"+name, shortNote) != nil {
				leave()
			}
		}
		if receiver.Wait(); r.IntN(2) == 0 {
			_ = c.Disconnect(nil) // the connection may have failed
		}
		c.Close()
		clock.Sleep(l.receiving, upTo(r, 30*time.Second))
	}
}

// commandTopic returns the backend's name for the topic to which a device subscribes.
func commandTopic(device int) string {
	return fmt.Sprintf("$tenants/%s/command/%d", soakTenants[device%len(soakTenants)], device/len(soakTenants))
}

// runBackend sends up to 20 messages per second: commands for devices, jobs, invoices and audits.
func (l *soakLoad) runBackend(r *rand.Rand) {
	for since := time.Now(); ; {
		c := l.connect(l.publishing, r, "backend", client.Options{CleanStart: true})
		if c == nil {
			return
		}
		for {
			to, topic, note := &l.jobs, fmt.Sprint("$queue/jobs/", r.IntN(100)), shortNote
			if i := r.IntN(2 * soakDevices); i < soakDevices {
				to, topic, note = &l.commands, commandTopic(i), r.IntN(maxCommandNote)
			} else if r.IntN(5) == 0 { // large, so that a backlog that keeps its log would show
				to, topic, note = &l.invoices, "invoices", r.IntN(maxCommandNote)
			} else if r.IntN(10) == 0 {
				to, topic = &l.audits, auditTopics[r.IntN(len(auditTopics))]
			}
			if to.publish(l.publishing, c, topic, note) != nil {
				break
			}
			l.mu.Lock()
			l.waits = append(l.waits, time.Since(since))
			l.mu.Unlock()
			clock.Sleep(l.publishing, 50*time.Millisecond)
			since = time.Now()
		}
		c.Close()
	}
}

// takeWaits returns the times that the backends have waited since the last call, sorted.
func (l *soakLoad) takeWaits() (waits []time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	waits, l.waits = l.waits, nil
	slices.Sort(waits)
	return waits
}

// runWorker consumes jobs, and reconnects at least once a minute.
func (l *soakLoad) runWorker(r *rand.Rand) {
	for {
		c := l.connect(l.receiving, r, "backend", client.Options{CleanStart: true})
		if c == nil {
			return
		}
		online, leave := context.WithTimeout(l.receiving, upTo(r, time.Minute))
		if c.SubscribeTo(online, 1, "$share/workers/$queue/jobs/#") == nil {
			l.jobs.receive(online, c, "")
		}
		leave()
		c.Close()
	}
}

// hungMember is the client ID of the member that stays connected and acknowledges nothing.
const hungMember = "biller-hung"

// runMember is a persistent member of the group that processes invoices. The hung member leaves
// when publishing ends, so that the others get the messages that it holds.
func (l *soakLoad) runMember(r *rand.Rand, id string, subscribed func()) {
	defer subscribed()
	ctx, record := l.receiving, &l.invoices
	if id == hungMember {
		ctx, record = l.publishing, nil
	}
	for {
		c := l.connect(ctx, r, "backend", withSessionExpiry(client.Options{ClientID: id, ManualAck: record == nil}, 3600))
		if c == nil {
			return
		}
		if c.SubscribeTo(ctx, 1, "$share/billing/invoices") == nil {
			if subscribed(); record != nil {
				record.receive(ctx, c, "")
			}
			for _, err := c.Receive(ctx); err == nil; _, err = c.Receive(ctx) {
			}
		}
		c.Close()
	}
}

// runVisitors connects a new client each second. Its ID, filter and retained topic are never used
// again, and its state expires, which exposes tables that keep their entries.
func (l *soakLoad) runVisitors(r *rand.Rand, stream int) {
	for n := 0; clock.Sleep(l.publishing, time.Second); n++ {
		id := fmt.Sprint("visitor-", stream, "-", n)
		o := client.Options{ClientID: id, CleanStart: true, Will: &mqtt.Will{Topic: []byte("will/" + id), QoS: 1}}
		c := l.connect(l.publishing, r, soakTenants[r.IntN(len(soakTenants))], withSessionExpiry(o, 60*r.Uint32N(2)))
		if c == nil {
			return
		}
		m := &mqtt.Publish{Topic: []byte("visit/" + id), Payload: []byte(id), QoS: byte(r.IntN(3)), Retain: true}
		m.Properties.MessageExpiry, m.Properties.Has = 60, m.Properties.Has.With(mqtt.PropMessageExpiry)
		ctx, cancel := context.WithTimeout(l.publishing, soakTimeout)
		if c.SubscribeTo(ctx, 1, "visit/"+id+"/#") == nil {
			_ = c.Publish(ctx, m) // fails during a fault
		}
		cancel()
		c.Close()
	}
}

func (l *soakLoad) ledgers() map[string]*ledger {
	return map[string]*ledger{"commands": &l.commands, "jobs": &l.jobs, "readings": &l.readings, "invoices": &l.invoices, "audits": &l.audits, "bursts": &l.bursts}
}

// checkProgress fails the test if a workload had no acknowledgement since the last call, or if the
// hung member has stopped its group.
func (l *soakLoad) checkProgress(t *testing.T) {
	for name, of := range l.ledgers() {
		acked, _ := of.tally()
		isBeforeFirstBurst := of == &l.bursts && acked == 0
		if acked == of.ackedAtCheck && !isBeforeFirstBurst {
			t.Errorf("no %s were acknowledged since the last fault", name)
		}
		of.ackedAtCheck = acked
	}
	acked, missing := l.invoices.tally()
	if acked-len(missing) == l.invoices.receivedAtCheck {
		t.Error("no invoices were processed since the last fault")
	}
	l.invoices.receivedAtCheck = acked - len(missing)
}

// finish stops the publishers, and waits until every acknowledged message has arrived.
func (l *soakLoad) finish(t *testing.T, db *database.Postgres) {
	l.stopPublishing()
	eventually(t, func(context.Context) error {
		time.Sleep(time.Second)
		rows, err := db.TryQuery("SELECT n FROM readings")
		for _, row := range rows {
			n, _ := strconv.Atoi(row[0])
			l.readings.markReceived(n)
		}
		for name, of := range l.ledgers() {
			if acked, missing := of.tally(); acked == 0 || len(missing) > 0 {
				return fmt.Errorf("%d of %d acknowledged %s are missing, such as %v", len(missing), acked, name, missing[:min(10, len(missing))])
			}
		}
		return err
	})
	if duplicates := db.Query("SELECT count(*) - count(DISTINCT id) FROM readings"); duplicates != "0" {
		t.Errorf("the connector has written %s messages twice", duplicates)
	}
	// A node resends an unacknowledged QoS 1 message when its publisher's session moves.
	t.Logf("%s readings were queued twice, which QoS 1 allows", db.Query("SELECT count(*) - count(DISTINCT n) FROM readings"))
	for name, of := range l.ledgers() {
		acked, _ := of.tally()
		t.Logf("acknowledged and delivered: %d %s", acked, name)
	}
}
