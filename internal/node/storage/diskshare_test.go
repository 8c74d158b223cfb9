package storage_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// suspend advances the node's clock.
func suspend(r *nodetest.ShareRig, d time.Duration) {
	c := r.Node.Internals().Clock
	until := c.Now() + d.Milliseconds()
	r.Ahead.Add(int64(d))
	r.WaitUntil("the clock has advanced", func() bool { return c.Now() >= until })
}

// fill publishes until a message is rejected, and returns the number of accepted ones.
func fill(r *nodetest.ShareRig, topic string) (accepted int) {
	r.Helper()
	for ; r.Publish(topic); accepted++ {
		if accepted > nodetest.ShareDiskSize/nodetest.ShareMessageSize {
			r.Fatalf("%s has accepted more than the disk holds", topic)
		}
	}
	return accepted
}

// relay publishes messages to a topic that the given client receives.
func relay(r *nodetest.ShareRig, to *wire.Conn, topic string, messages int) {
	r.Helper()
	for i := range messages {
		if !r.Publish(topic) {
			r.Fatalf("message %d for a healthy consumer was rejected", i)
		}
		to.Acknowledge(to.Message())
	}
}

// receiveNumbered acknowledges the given number of messages, which must have consecutive numbers.
func receiveNumbered(r *nodetest.ShareRig, filter string, first, messages int) {
	r.Helper()
	c := nodetest.Join(r.T, r.Node, "reader", false)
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

func findAlarm(r *nodetest.ShareRig, code, subject string) (adminapi.Alarm, bool) {
	var o adminapi.Overview
	_, text := get(&r.DiskRig, "/api/v1/overview")
	r.Must(json.Unmarshal([]byte(text), &o))
	if i := slices.IndexFunc(o.Alarms, func(a adminapi.Alarm) bool { return a.Code == code && a.Subject == subject }); i >= 0 {
		return o.Alarms[i], true
	}
	return adminapi.Alarm{}, false
}

func awaitAlarm(r *nodetest.ShareRig, code, subject string) (a adminapi.Alarm) {
	r.Helper()
	r.WaitUntil("the alarm "+code+" is raised", func() (ok bool) {
		a, ok = findAlarm(r, code, subject)
		return ok
	})
	return a
}

func post(r *nodetest.ShareRig, path, body string) int {
	response, err := http.Post("http://"+r.Node.AdminAddr().String()+"/api/v1/"+path, "application/json", strings.NewReader(body))
	r.Must(err)
	response.Body.Close()
	return response.StatusCode
}

func expectNoDrops(r *nodetest.ShareRig) {
	r.Helper()
	if n := r.Node.Internals().Broker.Drops().Total(); n > 0 {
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
			r := nodetest.NewShareRig(t, c.change)
			if name == "backlog" {
				r.Abandon("dead", c.subject)
			}
			healthy := nodetest.Join(t, r.Node, "healthy", true)
			healthy.Subscribe("$share/healthy/other", 1)
			accepted := fill(r, c.topic)
			if size := accepted * nodetest.ShareMessageSize; size > nodetest.ShareDiskSize/2 || size < nodetest.ShareDiskSize/4 {
				t.Errorf("the holder has taken %d MiB of %d", size>>20, nodetest.ShareDiskSize>>20)
			}
			if a := awaitAlarm(r, c.alarm, c.subject); a.Severity != "critical" || !strings.Contains(a.Text, "share of the disk") {
				t.Errorf("the alarm is %+v", a)
			}
			relay(r, healthy, "other", 100)
			expectNoDrops(r)
			switch name {
			case "queue":
				receiveNumbered(r, c.topic, 0, accepted)
			case "backlog":
				receiveNumbered(r, c.subject, 0, accepted)
			}
		})
	}
}

// A connector frees the messages that it has written before they cost its backlog any room.
func TestConnectorIsCrowdedBeforeItsShareIsFull(t *testing.T) {
	r := nodetest.NewShareRig(t, addDeadConnector)
	r.Publish("jobs")
	p := r.Node.Internals().Store.Queues.Find([]byte("connector.dead")).Partitions()[0]
	for !p.CrowdsShare() {
		if !r.Publish("jobs") {
			t.Fatal("a message was rejected first")
		}
	}
	if size := r.Sent * nodetest.ShareMessageSize; size < nodetest.ShareDiskSize/8 {
		t.Errorf("the connector is crowded at %d MiB of %d", size>>20, nodetest.ShareDiskSize>>20)
	}
}

// The loss is reported until it is dismissed, also after its cause has ended and after a restart.
func TestDeadGroupGivesWayToAnotherReceiver(t *testing.T) {
	for _, other := range []string{"jobs", "$share/healthy/jobs"} {
		t.Run(other, func(t *testing.T) {
			const group = "$share/dead/jobs"
			r := nodetest.NewShareRig(t, nil)
			r.Abandon("dead", group)
			healthy := nodetest.Join(t, r.Node, "healthy", other != "jobs")
			healthy.Subscribe(other, 1)
			relay(r, healthy, "jobs", 2*nodetest.ShareDiskSize/nodetest.ShareMessageSize)
			dropped := int(r.Node.Internals().Broker.Drops().Count(drop.GroupBacklogFull))
			if kept := (r.Sent - dropped) * nodetest.ShareMessageSize; kept > nodetest.ShareDiskSize/2 || kept < nodetest.ShareDiskSize/8 {
				t.Errorf("the backlog has kept %d MiB of %d", kept>>20, nodetest.ShareDiskSize>>20)
			}
			receiveNumbered(r, group, dropped, r.Sent-dropped)
			r.WaitUntil("the loss is stored", func() bool { return r.Node.Internals().Store.Replicas.Document("losses").Version > 0 })
			r.Must(r.Node.Stop(t.Context()))
			r.Start()
			awaitAlarm(r, "messages_lost", group)
			if status := post(r, "alarms/dismiss", `{"subject": "`+group+`"}`); status != http.StatusOK {
				t.Fatalf("the dismissal returns %d", status)
			}
			if a, ok := findAlarm(r, "messages_lost", group); ok {
				t.Errorf("the alarm stays: %+v", a)
			}
		})
	}
}

// Acknowledged messages must not give way for a subscription that would receive nothing.
func TestOfflineQoS0SubscriptionIsNoReceiver(t *testing.T) {
	r := nodetest.NewShareRig(t, nil)
	r.Abandon("dead", "$share/dead/jobs")
	fill(r, "jobs")
	viewer := nodetest.Join(t, r.Node, "viewer", true)
	viewer.Subscribe("jobs", 0)
	viewer.Leave()
	if r.Publish("jobs") {
		t.Error("the full backlog accepts a message")
	}
	expectNoDrops(r)
}

// A backlog without subscribers must not reject its topics' publishers indefinitely.
func TestAbandonedBacklogExpiresAtItsShare(t *testing.T) {
	const group = "$share/gone/jobs"
	r := nodetest.NewShareRig(t, nil)
	c := nodetest.Join(t, r.Node, "worker", true)
	c.Subscribe(group, 1)
	c.Unsubscribe(group)
	r.Publish("jobs")
	all := r.Node.Internals().Store.Queues
	r.WaitUntil("the backlog is abandoned", func() bool { return all.IsAbandoned(group) })
	if all.BacklogExpiry(group) != 0 {
		t.Fatal("the backlog expires although it has room")
	}
	fill(r, "jobs")
	if all.BacklogExpiry(group) == 0 {
		t.Error("the backlog never expires")
	}
}

func TestHealthyGroupOfTheSameUserMayFallBehind(t *testing.T) {
	r := nodetest.NewShareRig(t, nil)
	r.Abandon("dead", "$share/dead/jobs")
	healthy := nodetest.Join(t, r.Node, "healthy", true)
	healthy.Subscribe("$share/healthy/other", 1)
	fill(r, "jobs")
	relay(r, healthy, "other", 1)
	r.WaitUntil("the message is settled", func() bool {
		return r.Node.Internals().Store.Queues.FindBacklog("$share/healthy/other").Partitions()[0].LocalStatus().Depth == 0
	})
	healthy.Leave()
	if size := fill(r, "other") * nodetest.ShareMessageSize; size < nodetest.ShareDiskSize/24 || size > nodetest.ShareDiskSize/6 {
		t.Errorf("the healthy group has taken %d KiB", size>>10)
	}
}

// An empty backlog stays open when its user is at its share, but not all of them can use that.
func TestManyEmptyBacklogsStayNearTheirShare(t *testing.T) {
	const backlogs, size = 64, nodetest.ShareDiskSize / 64
	r := nodetest.NewShareRig(t, nil)
	healthy := nodetest.Join(t, r.Node, "healthy", true)
	healthy.Subscribe("$share/healthy/other", 1)
	relay(r, healthy, "other", 1)
	r.WaitUntil("the message is settled", func() bool {
		return r.Node.Internals().Store.Queues.FindBacklog("$share/healthy/other").Partitions()[0].LiveBytes() == 0
	})
	for i := range backlogs {
		r.Abandon(fmt.Sprint("dead", i), fmt.Sprint("$share/dead/jobs/", i))
	}
	small := r.Payload
	r.Payload = slices.Repeat(small, size/len(small))
	for i := range backlogs {
		r.Publish(fmt.Sprint("jobs/", i))
	}
	r.Payload = small
	relay(r, healthy, "other", 100)
}

func TestDeadGroupLeavesRoomForAnotherOutageOfTheSameUser(t *testing.T) {
	r := nodetest.NewShareRig(t, nil)
	for i := range 30 {
		r.Abandon(fmt.Sprint("idle", i), fmt.Sprint("$share/idle/", i))
	}
	r.Abandon("dead", "$share/dead/jobs")
	r.Abandon("away", "$share/away/other")
	first := fill(r, "jobs")
	const messages = 20
	for i := range messages {
		if !r.Publish("other") {
			t.Fatalf("message %d was rejected", i)
		}
	}
	receiveNumbered(r, "$share/away/other", first, messages)
}

// An unused consumer group must not block the queue's other groups indefinitely.
func TestUnattendedGroupGivesWayAtTheShare(t *testing.T) {
	r := nodetest.NewShareRig(t, nil)
	look := nodetest.Join(t, r.Node, "look", false)
	look.Subscribe("$queue/jobs", 1)
	look.Leave()
	worker := nodetest.Join(t, r.Node, "worker", false)
	worker.Subscribe("$share/workers/$queue/jobs", 1)
	r.Publish("$queue/jobs")
	q := r.Node.Internals().Store.Queues.Find([]byte("jobs"))
	if expiry := q.GroupExpiry(&partition.GroupInfo{}); expiry != 0 {
		t.Fatalf("groups expire after %v although there is room", expiry)
	}
	worker.Acknowledge(worker.Message())
	for i := 0; i < nodetest.ShareDiskSize/nodetest.ShareMessageSize && r.Publish("$queue/jobs"); i++ {
		worker.Acknowledge(worker.Message())
	}
	if expiry := q.GroupExpiry(&partition.GroupInfo{}); expiry != config.Week {
		t.Errorf("at the share, groups expire after %v", expiry)
	}
	if a := awaitAlarm(r, "queue_full", "jobs"); !strings.Contains(a.Text, "consumer group default") {
		t.Errorf("the alarm does not name the group: %s", a.Text)
	}
}

// A look with QoS 0 creates a consumer group, which must never stop the queue's workers.
func TestGroupOfQoS0ConsumersGivesWayBeforeTheShare(t *testing.T) {
	for name, isUpgraded := range map[string]bool{"only QoS 0": false, "then QoS 1": true} {
		t.Run(name, func(t *testing.T) {
			r := nodetest.NewShareRig(t, nil)
			worker := nodetest.Join(t, r.Node, "worker", false)
			worker.Subscribe("$share/workers/$queue/jobs", 1)
			look := nodetest.Join(t, r.Node, "look", false)
			look.Subscribe("$queue/jobs", 0)
			if isUpgraded {
				look.Subscribe("$queue/jobs", 1)
			}
			look.Leave()
			q := r.Node.Internals().Store.Queues.Find([]byte("jobs"))
			for u, _ := q.ShareUse(); u.Used < 0.96; u, _ = q.ShareUse() {
				relay(r, worker, "$queue/jobs", 1)
			}
			groups := q.Partitions()[0].Status().Groups
			i := slices.IndexFunc(groups, func(g queues.GroupStatus) bool { return g.Name == "default" })
			if expiry := q.GroupExpiry(&groups[i].GroupInfo); isUpgraded != (expiry == 0) {
				t.Fatalf("the group expires after %v", expiry)
			}
			if !isUpgraded {
				suspend(r, 20*time.Second)
				r.WaitUntil("the group is deleted", func() bool { return !q.HasGroup("default") })
				relay(r, worker, "$queue/jobs", 100)
			}
		})
	}
}

func TestAlarmPrecedesTheLossOfUnmatchedMessages(t *testing.T) {
	for name, c := range map[string]struct {
		maxDepth, messages int
	}{"share": {0, 330}, "max_depth": {10, 9}} {
		t.Run(name, func(t *testing.T) {
			r := nodetest.NewShareRig(t, func(cfg *config.Config) { cfg.Queues.Defaults.MaxDepth = c.maxDepth })
			nodetest.Join(t, r.Node, "worker", false).Subscribe("$share/eu/$queue/jobs/eu/#", 1)
			for range c.messages {
				r.Publish("$queue/jobs/us")
			}
			r.WaitUntil("the alarm is raised", func() bool {
				a, _ := findAlarm(r, "queue_full", "jobs")
				return a.Severity == "critical" && strings.Contains(a.Text, "unmatched")
			})
			expectNoDrops(r)
		})
	}
}

func TestDeadGroupsAreNoReceiversForEachOther(t *testing.T) {
	r := nodetest.NewShareRig(t, nil)
	r.Abandon("dead", "$share/a/jobs", "$share/b/jobs", "$share/c/jobs")
	if size := 3 * fill(r, "jobs") * nodetest.ShareMessageSize; size > nodetest.ShareDiskSize/2 {
		t.Errorf("one user's backlogs have taken %d MiB of %d", size>>20, nodetest.ShareDiskSize>>20)
	}
	expectNoDrops(r)
}

func TestForeignFileCostsNoMessage(t *testing.T) {
	const group = "$share/dead/jobs"
	r := nodetest.NewShareRig(t, nil)
	r.Abandon("dead", group)
	healthy := nodetest.Join(t, r.Node, "healthy", false)
	healthy.Subscribe("jobs", 1)
	relay(r, healthy, "jobs", 150)
	taken := int64(0)
	for _, left := range []int64{14 << 20, 0} { // the first leaves less than the backlog's size
		more := nodetest.ShareDiskSize - r.Faulty.Used() - left
		r.Must(r.Faulty.Charge(more))
		taken += more
		r.WaitUntil("the node has noticed", func() bool { return r.Node.Internals().Store.WAL.FreeBytes() < left+4<<20 })
		for i := 0; i < 30 && r.Publish("jobs"); i++ {
			healthy.Acknowledge(healthy.Message())
		}
	}
	r.Must(r.Faulty.Charge(-taken))
	r.WaitUntil("a message is accepted again", func() bool { return r.Publish("jobs") })
	expectNoDrops(r)
	receiveNumbered(r, group, 0, r.Sent)
}

func TestExplicitZeroIsLimitedOnlyByTheDisk(t *testing.T) {
	r := nodetest.NewShareRig(t, func(c *config.Config) { c.Queues.Defaults.MaxBytes = 0 })
	if size := fill(r, "$queue/jobs") * nodetest.ShareMessageSize; size < nodetest.ShareDiskSize*2/3 {
		t.Errorf("the queue has taken only %d MiB of %d", size>>20, nodetest.ShareDiskSize>>20)
	}
}

func TestUnmatchedMessagesNeverFillTheDisk(t *testing.T) {
	tier.SkipInGate(t, "waits for several checks of the share")
	r := nodetest.NewShareRig(t, nil)
	worker := nodetest.Join(t, r.Node, "worker", false)
	worker.Subscribe("$share/eu/$queue/jobs/eu/#", 1)
	for i := range 2 * nodetest.ShareDiskSize / nodetest.ShareMessageSize {
		if !r.Publish("$queue/jobs/us") {
			t.Fatalf("message %d was rejected", i)
		}
		time.Sleep(10 * time.Millisecond)
	}
	relay(r, worker, "$queue/jobs/eu", 10)
	awaitAlarm(r, "unmatched_messages", "jobs")
	awaitAlarm(r, "messages_lost", "jobs")
}

func TestPurgeOfUnmatchedMessagesLeavesTheOthers(t *testing.T) {
	r := nodetest.NewShareRig(t, nil)
	r.Abandon("worker", "$share/eu/$queue/jobs/eu/#")
	r.Publish("$queue/jobs/us")
	r.Publish("$queue/jobs/eu")
	awaitAlarm(r, "unmatched_messages", "jobs")
	if status := post(r, "queues/jobs/purge?unmatched=true", ""); status != http.StatusOK {
		t.Fatalf("the purge returns %d", status)
	}
	receiveNumbered(r, "$share/all/$queue/jobs/#", 1, 1)
}

// A backlog without subscribers outlasts any time, until space is short.
func TestAbandonedBacklogGivesWayOnlyWhenSpaceIsShort(t *testing.T) {
	tier.SkipInGate(t, "waits for several reviews of the backlogs")
	const group = "$share/gone/jobs"
	r := nodetest.NewShareRig(t, func(c *config.Config) { c.Queues.Defaults.MaxBytes = 0 })
	c := nodetest.Join(t, r.Node, "worker", true)
	c.Subscribe(group, 1)
	c.Unsubscribe(group)
	r.Publish("jobs")
	all := r.Node.Internals().Store.Queues
	r.WaitUntil("the backlog is abandoned", func() bool { return all.IsAbandoned(group) })
	suspend(r, 30*24*time.Hour)
	time.Sleep(6 * time.Second)
	if all.FindBacklog(group) == nil {
		t.Fatal("the backlog has ended on a disk with room")
	}
	fill(r, "$queue/filler")
	r.WaitUntil("space is short", func() bool { return all.FindBacklog(group).Partitions()[0].IsSpaceShort() })
	suspend(r, 2*time.Minute)
	awaitAlarm(r, "messages_lost", group)
}

func TestHistoryGivesWayWhenSpaceIsShort(t *testing.T) {
	tier.SkipInGate(t, "waits for the history's check of the disk")
	r := nodetest.NewShareRig(t, func(c *config.Config) {
		c.History.Enabled, c.History.MaxBytes, c.Queues.Defaults.MaxBytes = true, 32<<20, 0
	})
	rng, history := rand.NewChaCha8([32]byte{}), r.Node.Internals().Store.Queues.History().Partitions()[0]
	r.WaitUntil("the history is large", func() bool {
		_, _ = rng.Read(r.Payload)
		r.Publish("readings")
		return history.LocalStatus().Bytes > 4<<20
	})
	fill(r, "$queue/filler")
	r.WaitUntil("the history has shrunk", func() bool { return history.LocalStatus().Bytes < 3<<20 })
	expectNoDrops(r)
}

func TestBacklogIsDeletedOnlyWithoutSubscribers(t *testing.T) {
	const group, body = "$share/old/jobs", `{"name": "$share/old/jobs"}`
	r := nodetest.NewShareRig(t, nil)
	r.Abandon("worker", group)
	r.Publish("jobs")
	if status := post(r, "shared-groups/delete", body); status != http.StatusConflict {
		t.Fatalf("with an offline member, the deletion returns %d", status)
	}
	nodetest.Join(t, r.Node, "worker", false).Leave()
	if status := post(r, "shared-groups/delete", body); status != http.StatusOK {
		t.Fatalf("the deletion returns %d", status)
	}
	r.WaitUntil("the backlog is gone", func() bool { return r.Node.Internals().Store.Queues.FindBacklog(group) == nil })
	if a, ok := findAlarm(r, "messages_lost", group); ok {
		t.Errorf("a requested deletion raises %+v", a)
	}
}
