package node

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const (
	shareDiskSize, shareMessageSize = 64 << 20, 64 << 10
	quotaExceeded                   = 0x97
)

// shareRig is a node with default limits on a small disk.
type shareRig struct {
	tight
	faulty    *faultydisk.Disk
	state     pebblefs.FS
	ahead     atomic.Int64 // how long the machine has been suspended, as a time.Duration
	change    func(*config.Config)
	publisher *wire.Conn
	payload   []byte
	sent      int
}

func newShareRig(t *testing.T, change func(*config.Config)) *shareRig {
	t.Parallel()
	r := &shareRig{faulty: faultydisk.New(1), state: pebblefs.NewMem(), change: change, payload: make([]byte, shareMessageSize)}
	r.T = t
	r.faulty.SetCapacity(shareDiskSize)
	_, _ = rand.NewChaCha8([32]byte{}).Read(r.payload)
	r.run()
	return r
}

func (r *shareRig) run() {
	r.node = start(r.T, "/data", func(c *config.Config) {
		c.History.Enabled, c.Admin.Address = false, "127.0.0.1:0"
		if r.change != nil {
			r.change(c)
		}
	}, OnDisk(storage.Disk{Log: r.faulty, State: r.state}), func(o *options) {
		began := time.Now()
		o.time = clock.TimeSource{
			Wall: func() time.Time { return time.Now().Add(time.Duration(r.ahead.Load())) },
			Up:   func() time.Duration { return time.Hour + time.Since(began) + time.Duration(r.ahead.Load()) },
		}
	})
	r.publisher = join(r.T, r.node, "publisher", false)
}

// suspend advances the node's clock.
func (r *shareRig) suspend(d time.Duration) {
	c := r.node.poller.Clock()
	until := c.Now() + d.Milliseconds()
	r.ahead.Add(int64(d))
	r.waitUntil("the clock has advanced", func() bool { return c.Now() >= until })
}

// abandon leaves a persistent session with the given subscriptions.
func (r *shareRig) abandon(id string, filters ...string) {
	c := join(r.T, r.node, id, true)
	for _, filter := range filters {
		c.Subscribe(filter, 1)
	}
	c.Leave()
}

// publish sends a numbered message, and reports whether it was accepted.
func (r *shareRig) publish(topic string) bool {
	r.Helper()
	copy(r.payload, fmt.Sprintf("%06d", r.sent))
	r.publisher.Write(wire.Publish{Topic: topic, Payload: string(r.payload), QoS: 1, ID: 1}.Bytes(wire.V5))
	code := r.publisher.Expect(wire.PUBACK).Code
	if code >= 0x80 && code != quotaExceeded {
		r.Fatalf("reason code 0x%x", code)
	} else if code < 0x80 {
		r.sent++
	}
	return code < 0x80
}

// fill publishes until a message is rejected, and returns the number of accepted ones.
func (r *shareRig) fill(topic string) (accepted int) {
	r.Helper()
	for ; r.publish(topic); accepted++ {
		if accepted > shareDiskSize/shareMessageSize {
			r.Fatalf("%s has accepted more than the disk holds", topic)
		}
	}
	return accepted
}

// relay publishes messages to a topic that the given client receives.
func (r *shareRig) relay(to *wire.Conn, topic string, messages int) {
	r.Helper()
	for i := range messages {
		if !r.publish(topic) {
			r.Fatalf("message %d for a healthy consumer was rejected", i)
		}
		to.Acknowledge(to.Message())
	}
}

// receive acknowledges the given number of messages, which must have consecutive numbers.
func (r *shareRig) receive(filter string, first, messages int) {
	r.Helper()
	c := join(r.T, r.node, "reader", false)
	c.Subscribe(filter, 1)
	for i := range messages {
		m := c.Message()
		if got, want := string(m.Payload[:6]), fmt.Sprintf("%06d", first+i); got != want {
			r.Fatalf("received message %s, want %s", got, want)
		}
		c.Acknowledge(m)
	}
	c.Quiet()
	c.Leave()
}

func (r *shareRig) findAlarm(code, subject string) (adminapi.Alarm, bool) {
	var o adminapi.Overview
	_, text := r.get("/api/v1/overview")
	r.must(json.Unmarshal([]byte(text), &o))
	if i := slices.IndexFunc(o.Alarms, func(a adminapi.Alarm) bool { return a.Code == code && a.Subject == subject }); i >= 0 {
		return o.Alarms[i], true
	}
	return adminapi.Alarm{}, false
}

func (r *shareRig) awaitAlarm(code, subject string) (a adminapi.Alarm) {
	r.Helper()
	r.waitUntil("the alarm "+code+" is raised", func() (ok bool) {
		a, ok = r.findAlarm(code, subject)
		return ok
	})
	return a
}

func (r *shareRig) post(path, body string) int {
	response, err := http.Post("http://"+r.node.AdminAddr().String()+"/api/v1/"+path, "application/json", strings.NewReader(body))
	r.must(err)
	response.Body.Close()
	return response.StatusCode
}

func (r *shareRig) expectNoDrops() {
	r.Helper()
	if n := r.node.broker.Drops().Total(); n > 0 {
		r.Fatalf("%d messages were dropped", n)
	}
}

func addDeadConnector(c *config.Config) {
	k := config.DefaultConnector()
	k.URL, k.Out, k.Paused = "http://127.0.0.1:1/", []string{"jobs"}, true
	c.Connectors["dead"] = k
}

func TestDeadConsumerTakesAtMostHalfTheDisk(t *testing.T) {
	for name, c := range map[string]struct {
		change                func(*config.Config)
		topic, alarm, subject string
	}{
		"queue":     {nil, "$queue/jobs", "queue_full", "jobs"},
		"backlog":   {nil, "jobs", "group_backlog", "$share/dead/jobs"},
		"connector": {addDeadConnector, "jobs", "queue_full", "connector.dead"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newShareRig(t, c.change)
			if name == "backlog" {
				r.abandon("dead", c.subject)
			}
			healthy := join(t, r.node, "healthy", true)
			healthy.Subscribe("$share/healthy/other", 1)
			accepted := r.fill(c.topic)
			if size := accepted * shareMessageSize; size > shareDiskSize/2 || size < shareDiskSize/4 {
				t.Errorf("the holder has taken %d MiB of %d", size>>20, shareDiskSize>>20)
			}
			if a := r.awaitAlarm(c.alarm, c.subject); a.Severity != "critical" || !strings.Contains(a.Text, "share of the disk") {
				t.Errorf("the alarm is %+v", a)
			}
			r.relay(healthy, "other", 100)
			r.expectNoDrops()
			switch name {
			case "queue":
				r.receive(c.topic, 0, accepted)
			case "backlog":
				r.receive(c.subject, 0, accepted)
			}
		})
	}
}

// A connector frees the messages that it has written before they cost its backlog any room.
func TestConnectorIsCrowdedBeforeItsShareIsFull(t *testing.T) {
	r := newShareRig(t, addDeadConnector)
	r.publish("jobs")
	p := r.node.store.Queues.Find([]byte("connector.dead")).Partitions()[0]
	for !p.CrowdsShare() {
		if !r.publish("jobs") {
			t.Fatal("a message was rejected first")
		}
	}
	if size := r.sent * shareMessageSize; size < shareDiskSize/8 {
		t.Errorf("the connector is crowded at %d MiB of %d", size>>20, shareDiskSize>>20)
	}
}

// The loss is reported until it is dismissed, also after its cause has ended and after a restart.
func TestDeadGroupGivesWayToAnotherReceiver(t *testing.T) {
	for _, other := range []string{"jobs", "$share/healthy/jobs"} {
		t.Run(other, func(t *testing.T) {
			const group = "$share/dead/jobs"
			r := newShareRig(t, nil)
			r.abandon("dead", group)
			healthy := join(t, r.node, "healthy", other != "jobs")
			healthy.Subscribe(other, 1)
			r.relay(healthy, "jobs", 2*shareDiskSize/shareMessageSize)
			dropped := int(r.node.broker.Drops().Count(drop.GroupBacklogFull))
			if kept := (r.sent - dropped) * shareMessageSize; kept > shareDiskSize/2 || kept < shareDiskSize/8 {
				t.Errorf("the backlog has kept %d MiB of %d", kept>>20, shareDiskSize>>20)
			}
			r.receive(group, dropped, r.sent-dropped)
			r.waitUntil("the loss is stored", func() bool { return r.node.store.Replicas.Document("losses").Version > 0 })
			r.must(r.node.Stop(t.Context()))
			r.run()
			r.awaitAlarm("messages_lost", group)
			if status := r.post("alarms/dismiss", `{"subject": "`+group+`"}`); status != http.StatusOK {
				t.Fatalf("the dismissal returns %d", status)
			}
			if a, ok := r.findAlarm("messages_lost", group); ok {
				t.Errorf("the alarm stays: %+v", a)
			}
		})
	}
}

func TestHealthyGroupOfTheSameUserMayFallBehind(t *testing.T) {
	r := newShareRig(t, nil)
	r.abandon("dead", "$share/dead/jobs")
	healthy := join(t, r.node, "healthy", true)
	healthy.Subscribe("$share/healthy/other", 1)
	r.fill("jobs")
	r.relay(healthy, "other", 1)
	r.waitUntil("the message is settled", func() bool {
		return r.node.store.Queues.FindBacklog("$share/healthy/other").Partitions()[0].LocalStatus().Depth == 0
	})
	healthy.Leave()
	if size := r.fill("other") * shareMessageSize; size < shareDiskSize/24 || size > shareDiskSize/6 {
		t.Errorf("the healthy group has taken %d KiB", size>>10)
	}
}

// An empty backlog stays open when its user is at its share, but not all of them can use that.
func TestManyEmptyBacklogsStayNearTheirShare(t *testing.T) {
	const backlogs, size = 64, shareDiskSize / 64
	r := newShareRig(t, nil)
	healthy := join(t, r.node, "healthy", true)
	healthy.Subscribe("$share/healthy/other", 1)
	r.relay(healthy, "other", 1)
	r.waitUntil("the message is settled", func() bool {
		return r.node.store.Queues.FindBacklog("$share/healthy/other").Partitions()[0].LiveBytes() == 0
	})
	for i := range backlogs {
		r.abandon(fmt.Sprint("dead", i), fmt.Sprint("$share/dead/jobs/", i))
	}
	small := r.payload
	r.payload = slices.Repeat(small, size/len(small))
	for i := range backlogs {
		r.publish(fmt.Sprint("jobs/", i))
	}
	r.payload = small
	r.relay(healthy, "other", 100)
}

func TestDeadGroupLeavesRoomForAnotherOutageOfTheSameUser(t *testing.T) {
	r := newShareRig(t, nil)
	for i := range 30 {
		r.abandon(fmt.Sprint("idle", i), fmt.Sprint("$share/idle/", i))
	}
	r.abandon("dead", "$share/dead/jobs")
	r.abandon("away", "$share/away/other")
	first := r.fill("jobs")
	const messages = 20
	for i := range messages {
		if !r.publish("other") {
			t.Fatalf("message %d was rejected", i)
		}
	}
	r.receive("$share/away/other", first, messages)
}

// An unused consumer group must not block the queue's other groups indefinitely.
func TestUnattendedGroupGivesWayAtTheShare(t *testing.T) {
	r := newShareRig(t, nil)
	look := join(t, r.node, "look", false)
	look.Subscribe("$queue/jobs", 1)
	look.Leave()
	worker := join(t, r.node, "worker", false)
	worker.Subscribe("$share/workers/$queue/jobs", 1)
	r.publish("$queue/jobs")
	q := r.node.store.Queues.Find([]byte("jobs"))
	if expiry := q.GroupExpiry(&partition.GroupInfo{}); expiry != 0 {
		t.Fatalf("groups expire after %v although there is room", expiry)
	}
	worker.Acknowledge(worker.Message())
	for i := 0; i < shareDiskSize/shareMessageSize && r.publish("$queue/jobs"); i++ {
		worker.Acknowledge(worker.Message())
	}
	if expiry := q.GroupExpiry(&partition.GroupInfo{}); expiry != config.Week {
		t.Errorf("at the share, groups expire after %v", expiry)
	}
	if a := r.awaitAlarm("queue_full", "jobs"); !strings.Contains(a.Text, "consumer group default") {
		t.Errorf("the alarm does not name the group: %s", a.Text)
	}
}

// A look with QoS 0 creates a consumer group, which must never stop the queue's workers.
func TestGroupOfQoS0ConsumersGivesWayBeforeTheShare(t *testing.T) {
	for name, isUpgraded := range map[string]bool{"only QoS 0": false, "then QoS 1": true} {
		t.Run(name, func(t *testing.T) {
			r := newShareRig(t, nil)
			worker := join(t, r.node, "worker", false)
			worker.Subscribe("$share/workers/$queue/jobs", 1)
			look := join(t, r.node, "look", false)
			look.Subscribe("$queue/jobs", 0)
			if isUpgraded {
				look.Subscribe("$queue/jobs", 1)
			}
			look.Leave()
			q := r.node.store.Queues.Find([]byte("jobs"))
			for u, _ := q.ShareUse(); u.Used < 0.96; u, _ = q.ShareUse() {
				r.relay(worker, "$queue/jobs", 1)
			}
			groups := q.Partitions()[0].Status().Groups
			i := slices.IndexFunc(groups, func(g queues.GroupStatus) bool { return g.Name == "default" })
			if expiry := q.GroupExpiry(&groups[i].GroupInfo); isUpgraded != (expiry == 0) {
				t.Fatalf("the group expires after %v", expiry)
			}
			if !isUpgraded {
				r.suspend(20 * time.Second)
				r.waitUntil("the group is deleted", func() bool { return !q.HasGroup("default") })
				r.relay(worker, "$queue/jobs", 100)
			}
		})
	}
}

func TestAlarmPrecedesTheLossOfUnmatchedMessages(t *testing.T) {
	for name, c := range map[string]struct {
		maxDepth, messages int
	}{"share": {0, 330}, "max_depth": {10, 9}} {
		t.Run(name, func(t *testing.T) {
			r := newShareRig(t, func(cfg *config.Config) { cfg.Queues.Defaults.MaxDepth = c.maxDepth })
			join(t, r.node, "worker", false).Subscribe("$share/eu/$queue/jobs/eu/#", 1)
			for range c.messages {
				r.publish("$queue/jobs/us")
			}
			r.waitUntil("the alarm is raised", func() bool {
				a, _ := r.findAlarm("queue_full", "jobs")
				return a.Severity == "critical" && strings.Contains(a.Text, "unmatched")
			})
			r.expectNoDrops()
		})
	}
}

func TestDeadGroupsAreNoReceiversForEachOther(t *testing.T) {
	r := newShareRig(t, nil)
	r.abandon("dead", "$share/a/jobs", "$share/b/jobs", "$share/c/jobs")
	if size := 3 * r.fill("jobs") * shareMessageSize; size > shareDiskSize/2 {
		t.Errorf("one user's backlogs have taken %d MiB of %d", size>>20, shareDiskSize>>20)
	}
	r.expectNoDrops()
}

func TestForeignFileCostsNoMessage(t *testing.T) {
	const group = "$share/dead/jobs"
	r := newShareRig(t, nil)
	r.abandon("dead", group)
	healthy := join(t, r.node, "healthy", false)
	healthy.Subscribe("jobs", 1)
	r.relay(healthy, "jobs", 150)
	taken := int64(0)
	for _, left := range []int64{14 << 20, 0} { // the first leaves less than the backlog's size
		more := shareDiskSize - r.faulty.Used() - left
		r.must(r.faulty.Charge(more))
		taken += more
		r.waitUntil("the node has noticed", func() bool { return r.node.store.WAL.FreeBytes() < left+4<<20 })
		for i := 0; i < 30 && r.publish("jobs"); i++ {
			healthy.Acknowledge(healthy.Message())
		}
	}
	r.must(r.faulty.Charge(-taken))
	r.waitUntil("a message is accepted again", func() bool { return r.publish("jobs") })
	r.expectNoDrops()
	r.receive(group, 0, r.sent)
}

func TestExplicitZeroIsLimitedOnlyByTheDisk(t *testing.T) {
	r := newShareRig(t, func(c *config.Config) { c.Queues.Defaults.MaxBytes = 0 })
	if size := r.fill("$queue/jobs") * shareMessageSize; size < shareDiskSize*2/3 {
		t.Errorf("the queue has taken only %d MiB of %d", size>>20, shareDiskSize>>20)
	}
}

func TestUnmatchedMessagesNeverFillTheDisk(t *testing.T) {
	tier.SkipInGate(t, "waits for several checks of the share")
	r := newShareRig(t, nil)
	worker := join(t, r.node, "worker", false)
	worker.Subscribe("$share/eu/$queue/jobs/eu/#", 1)
	for i := range 2 * shareDiskSize / shareMessageSize {
		if !r.publish("$queue/jobs/us") {
			t.Fatalf("message %d was rejected", i)
		}
		time.Sleep(10 * time.Millisecond)
	}
	r.relay(worker, "$queue/jobs/eu", 10)
	r.awaitAlarm("unmatched_messages", "jobs")
	r.awaitAlarm("messages_lost", "jobs")
}

func TestPurgeOfUnmatchedMessagesLeavesTheOthers(t *testing.T) {
	r := newShareRig(t, nil)
	r.abandon("worker", "$share/eu/$queue/jobs/eu/#")
	r.publish("$queue/jobs/us")
	r.publish("$queue/jobs/eu")
	r.awaitAlarm("unmatched_messages", "jobs")
	if status := r.post("queues/jobs/purge?unmatched=true", ""); status != http.StatusOK {
		t.Fatalf("the purge returns %d", status)
	}
	r.receive("$share/all/$queue/jobs/#", 1, 1)
}

// A backlog without subscribers outlasts any time, until space is short.
func TestAbandonedBacklogGivesWayOnlyWhenSpaceIsShort(t *testing.T) {
	tier.SkipInGate(t, "waits for several reviews of the backlogs")
	const group = "$share/gone/jobs"
	r := newShareRig(t, func(c *config.Config) { c.Queues.Defaults.MaxBytes = 0 })
	c := join(t, r.node, "worker", true)
	c.Subscribe(group, 1)
	c.Unsubscribe(group)
	r.publish("jobs")
	all := r.node.store.Queues
	r.waitUntil("the backlog is abandoned", func() bool { return all.IsAbandoned(group) })
	r.suspend(30 * 24 * time.Hour)
	time.Sleep(6 * time.Second)
	if all.FindBacklog(group) == nil {
		t.Fatal("the backlog has ended on a disk with room")
	}
	r.fill("$queue/filler")
	r.waitUntil("space is short", func() bool { return all.FindBacklog(group).Partitions()[0].IsSpaceShort() })
	r.suspend(2 * time.Minute)
	r.awaitAlarm("messages_lost", group)
}

func TestHistoryGivesWayWhenSpaceIsShort(t *testing.T) {
	tier.SkipInGate(t, "waits for the history's check of the disk")
	r := newShareRig(t, func(c *config.Config) {
		c.History.Enabled, c.History.MaxBytes, c.Queues.Defaults.MaxBytes = true, 32<<20, 0
	})
	rng, history := rand.NewChaCha8([32]byte{}), r.node.store.Queues.History().Partitions()[0]
	r.waitUntil("the history is large", func() bool {
		_, _ = rng.Read(r.payload)
		r.publish("readings")
		return history.LocalStatus().Bytes > 4<<20
	})
	r.fill("$queue/filler")
	r.waitUntil("the history has shrunk", func() bool { return history.LocalStatus().Bytes < 3<<20 })
	r.expectNoDrops()
}

func TestBacklogIsDeletedOnlyWithoutSubscribers(t *testing.T) {
	const group, body = "$share/old/jobs", `{"name": "$share/old/jobs"}`
	r := newShareRig(t, nil)
	r.abandon("worker", group)
	r.publish("jobs")
	if status := r.post("shared-groups/delete", body); status != http.StatusConflict {
		t.Fatalf("with an offline member, the deletion returns %d", status)
	}
	join(t, r.node, "worker", false).Leave()
	if status := r.post("shared-groups/delete", body); status != http.StatusOK {
		t.Fatalf("the deletion returns %d", status)
	}
	r.waitUntil("the backlog is gone", func() bool { return r.node.store.Queues.FindBacklog(group) == nil })
	if a, ok := r.findAlarm("messages_lost", group); ok {
		t.Errorf("a requested deletion raises %+v", a)
	}
}
