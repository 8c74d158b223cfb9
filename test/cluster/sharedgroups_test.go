package cluster

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A groupRig tests the group $share/workers/NAME/#.
type groupRig struct {
	*nodes
	t    *testing.T
	name string
}

func (g groupRig) filter() string { return "$share/workers/" + g.name + "/#" }

// join connects a member that accepts window unacknowledged messages. expiry is in seconds.
func (g groupRig) join(node int, id string, qos byte, expiry, window uint32) *wire.Conn {
	c := wire.Dial(g.t, wire.TCP, g.addr(node), wire.V5, g.name+id)
	c.Join(wire.Connect{ClientID: g.name + id, Props: []wire.Prop{wire.Num(wire.ReceiveMaximum, window), wire.Num(wire.SessionExpiry, expiry)}})
	if code := c.Subscribe(g.filter(), qos); code != qos {
		g.t.Fatalf("the SUBACK has the code %#x", code)
	}
	return c
}

// take acknowledges n messages, and returns their numbers.
func (g groupRig) take(c *wire.Conn, n int) (numbers []int) {
	g.t.Helper()
	for range n {
		p := c.Message()
		number, _ := strconv.Atoi(string(p.Payload)) // see publishNumbered
		numbers = append(numbers, number)
	}
	return numbers
}

func (g groupRig) expectAll(numbers []int, n int) {
	g.t.Helper()
	if distinct := slices.Compact(slices.Sorted(slices.Values(numbers))); len(distinct) != n {
		g.t.Fatalf("the members have received %d of %d messages: %v", len(distinct), n, numbers)
	}
}

func TestSharedSubscriptionBacklog(t *testing.T) {
	no := start(t, 3, "limits.max_queued_messages=20", "limits.max_burst_messages=0")
	for name, test := range map[string]func(groupRig){
		"renamed": groupRig.checkNewMembers, "unacknowledged": groupRig.checkUnacknowledged, "sent": groupRig.checkSentQoS2,
		"hung": func(g groupRig) { g.checkHungMember(3600) }, "hungclean": func(g groupRig) { g.checkHungMember(0) },
		"peek": groupRig.checkQoS0Member,
		"will": groupRig.checkWill, "restart": groupRig.checkRestart, "mixed": groupRig.checkMixedGroup, "unchanged": groupRig.checkMessageIsUnchanged,
	} {
		t.Run(name, func(t *testing.T) { test(groupRig{no, t, name}) })
	}
	t.Run("limit", func(t *testing.T) { groupRig{no, t, "limit"}.checkLimit() })
	t.Run("hash", func(t *testing.T) { groupRig{no, t, "hash"}.checkHashOrder() })
	t.Run("hashqos2", func(t *testing.T) { groupRig{no, t, "hashqos2"}.checkHashOrderAtQoS2() })
	no.mustRun(t, 0, true, "config set --confirm-risks limits.group_backlog_expiry=0s")
	t.Run("ended", func(t *testing.T) { groupRig{no, t, "ended"}.checkEnd() })
	t.Run("denied", func(t *testing.T) { groupRig{no, t, "denied"}.checkPermissions() })
}

func (g groupRig) checkNewMembers() {
	for node := range 3 {
		g.join(node, fmt.Sprint("old", node), 1, 3600, 10).Leave()
	}
	g.publishNumbered(g.t, 0, g.name, 100)
	g.expectAll(g.take(g.join(1, "new", 1, 3600, 10), 100), 100)
}

func (g groupRig) checkUnacknowledged() {
	first := g.join(0, "first", 1, 3600, 10)
	g.publishNumbered(g.t, 1, g.name, 3)
	first.Expect(wire.PUBLISH)
	second := g.join(2, "second", 1, 3600, 10)
	first.Close()
	g.expectAll(g.take(second, 3), 3)
}

func (g groupRig) checkSentQoS2() {
	first := g.join(0, "first", 2, 3600, 10)
	g.joinClean(1, g.name).Publish(wire.Publish{Topic: g.name, Payload: "once", QoS: 2})
	first.Expect(wire.PUBLISH)
	second := g.join(2, "second", 2, 3600, 10)
	first.Close()
	g.publishNumbered(g.t, 1, g.name, 1)
	second.Deliver(g.name, "0")
	first = wire.Dial(g.t, wire.TCP, g.addr(1), wire.V5, "first")
	first.Join(wire.Connect{ClientID: g.name + "first", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
	first.Deliver(g.name, "once")
}

func (g groupRig) checkHungMember(expiry uint32) {
	const total, window = 300, 2
	hung, healthy := g.join(0, "hung", 1, expiry, window), g.join(1, "healthy", 1, expiry, total)
	g.publishNumbered(g.t, 0, g.name, total)
	numbers := g.take(healthy, total-window)
	g.expectAll(append(numbers, g.take(hung, window)...), total)
}

// A member with QoS 0 has no window, and would take the whole backlog with it.
func (g groupRig) checkQoS0Member() {
	g.join(0, "worker", 1, 3600, 10).Leave()
	g.publishNumbered(g.t, 1, g.name, 30)
	time.Sleep(100 * time.Millisecond) // exceeds the difference of the nodes' clocks
	peek := g.join(2, "peek", 0, 0, 10)
	time.Sleep(100 * time.Millisecond)
	g.joinClean(1, g.name).Publish(wire.Publish{Topic: g.name, Payload: "new", QoS: 1})
	peek.Deliver(g.name, "new")
	peek.Leave()
	g.expectAll(g.take(g.join(0, "worker", 1, 3600, 10), 30), 30)
}

func (g groupRig) checkHashOrderAtQoS2() {
	g.mustRun(g.t, 0, true, "config set --confirm-risks mqtt.shared_strategy=hash_topic")
	defer g.mustRun(g.t, 0, true, "config unset --confirm-risks mqtt.shared_strategy")
	const keys = 16
	publisher := g.joinClean(1, g.name)
	publish := func() {
		for key := range keys {
			publisher.Publish(wire.Publish{Topic: fmt.Sprint(g.name, "/", key), Payload: fmt.Sprint(key), QoS: 2})
		}
	}
	first := g.join(0, "first", 2, 3600, keys)
	publish()
	for range keys {
		first.Expect(wire.PUBLISH)
	}
	second := g.join(2, "second", 2, 3600, keys)
	publish()
	publish()
	g.awaitOutput(g.t, 1, "group list hashqos2 -o json", fmt.Sprintf(`"depth":%d,`, 2*keys))
	second.Quiet()
	first.Close() // it keeps its messages, but not their keys
	for range keys {
		second.Expect(wire.PUBLISH)
	}
}

func (g groupRig) checkWill() {
	g.join(0, "old", 1, 3600, 10).Leave()
	camera := wire.Dial(g.t, wire.TCP, g.addr(1), wire.V5, "camera")
	camera.Join(wire.Connect{ClientID: "camera", Clean: true, Will: &wire.Will{Topic: g.name, Payload: "gone", QoS: 1}})
	camera.Close()
	g.join(2, "new", 1, 3600, 10).Deliver(g.name, "gone")
}

// The backlog keeps receiving after its only member has unsubscribed, or started a clean session.
func (g groupRig) checkRestart() {
	g.join(0, "first", 1, 3600, 10).Unsubscribe(g.filter())
	g.awaitOutput(g.t, 1, "group list restart -o json", `"members":0`)
	g.publishNumbered(g.t, 1, g.name, 5)
	g.awaitOutput(g.t, 0, "status", "no_members", g.filter(), "the group has no subscriber")
	g.expectAll(g.take(g.join(2, "second", 1, 3600, 10), 5), 5)
	g.joinClean(1, g.name+"second")
	g.publishNumbered(g.t, 1, g.name, 5)
	g.expectAll(g.take(g.join(0, "third", 1, 3600, 10), 5), 5)
}

func (g groupRig) checkEnd() {
	last := g.join(0, "last", 1, 3600, 1)
	g.publishNumbered(g.t, 1, g.name, 5)
	last.Expect(wire.PUBLISH)
	last.Unsubscribe(g.filter())
	next := g.join(2, "next", 1, 3600, 10)
	g.joinClean(1, g.name).Publish(wire.Publish{Topic: g.name, Payload: "new", QoS: 1})
	next.Deliver(g.name, "new")
}

// Clean members follow the group into its backlog, and keep it after the persistent one has left.
func (g groupRig) checkMixedGroup() {
	clean := g.join(1, "clean", 1, 0, 1)
	persistent := g.join(0, "persistent", 1, 3600, 1)
	persistent.Leave()
	g.publishNumbered(g.t, 2, g.name, 50)
	g.joinClean(0, g.name+"persistent") // ends its session
	g.expectAll(g.take(clean, 50), 50)
}

func (g groupRig) checkMessageIsUnchanged() {
	member := wire.Dial(g.t, wire.TCP, g.addr(0), wire.V5, "member")
	member.Join(wire.Connect{ClientID: g.name, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
	const retainAsPublished = 8
	member.Subscribe(g.filter(), 1|retainAsPublished, wire.Num(wire.SubscriptionID, 7))
	props := []wire.Prop{wire.Text(wire.ResponseTopic, "reply")}
	ack := g.joinClean(1, "writer").Publish(wire.Publish{Topic: g.name + "/a", Payload: "x", QoS: 1, Retain: true, Props: props})
	p := member.Deliver(g.name+"/a", "x")
	if p.Flags&1 == 0 || len(p.Props) != 2 || len(ack.Props) != 0 {
		g.t.Errorf("the member receives %v, and the publisher %v", p, ack)
	}
}

func (g groupRig) checkLimit() {
	g.join(0, "away", 1, 3600, 10).Leave()
	g.publishNumbered(g.t, 1, g.name, 12)
	g.mustRun(g.t, 2, false, "config set limits.max_group_backlog_messages=10", "drops 2 messages of "+g.filter())
	g.mustRun(g.t, 2, true, "config set --yes limits.max_group_backlog_messages=10")
	g.awaitOutput(g.t, 1, "group list limit -o json", `"members":1,"connected":0,"depth":10`, `"dropped":2`, `"oldest"`)
	g.awaitOutput(g.t, 1, "status", "group_backlog", g.filter())
	g.mustRun(g.t, 0, true, "group purge --yes "+g.filter(), "purged 10 messages")
	g.mustRun(g.t, 0, false, "group purge --yes $share/workers/typo", "no shared subscription group")
	g.mustRun(g.t, 2, true, "config unset limits.max_group_backlog_messages")

	device := g.joinPersistent(0, "device", 3600)
	device.Subscribe("commands", 1)
	device.Leave()
	g.publishNumbered(g.t, 1, "commands", 16)
	g.awaitOutput(g.t, 2, "status", "client_backlog", "device")
}

// A key stays with its member, and its unacknowledged messages come first when that member leaves.
func (g groupRig) checkHashOrder() {
	g.mustRun(g.t, 0, true, "config set --confirm-risks mqtt.shared_strategy=hash_topic")
	first := g.join(0, "first", 1, 3600, 5)
	g.publishNumbered(g.t, 1, g.name, 20)
	for range 5 {
		first.Expect(wire.PUBLISH)
	}
	second := g.join(2, "second", 1, 3600, 5)
	second.Quiet()
	first.Close()
	if numbers := g.take(second, 20); !slices.IsSorted(numbers) {
		g.t.Errorf("the second member receives %v", numbers)
	}
	g.mustRun(g.t, 0, true, "config unset --confirm-risks mqtt.shared_strategy")
}

// A message waits for the member that may receive it.
func (g groupRig) checkPermissions() {
	const rules = `rules:\n  - {clients: deniedlimited, deny: receive, topics: [denied/secret]}\n  - {allow: all}\n`
	g.callAPI(within(g.t), 0, http.MethodPost, "/api/v1/config", `{"confirm_risks": true, "set": {"access.rules": "rules.yaml"}, "rules": "`+rules+`"}`)
	g.join(0, "trusted", 1, 3600, 5).Leave()
	limited := g.join(1, "limited", 1, 3600, 5)
	g.publishNumbered(g.t, 2, "denied/secret", 3)
	g.publishNumbered(g.t, 2, "denied/public", 1)
	limited.Deliver("denied/public", "0")
	trusted := g.join(2, "trusted", 1, 3600, 5)
	g.expectAll(g.take(trusted, 3), 3)

	trusted.Unsubscribe(g.filter())
	g.publishNumbered(g.t, 2, "denied/secret", 3)
	g.awaitOutput(g.t, 0, "group list denied -o json", `"depth":0`)
	limited.Quiet()
}

func TestExpiredBacklogIsReported(t *testing.T) {
	g := groupRig{standalone(t, "limits.group_backlog_expiry=1s"), t, "jobs"}
	last := g.join(0, "last", 1, 3600, 1)
	last.Leave()
	g.publishNumbered(t, 0, g.name, 7)
	g.joinClean(0, g.name+"last")
	g.awaitOutput(t, 0, "timeline", g.filter(), "messages dropped: 7")
	g.mustRun(t, 0, false, "group purge --yes "+g.filter(), "no shared subscription group")
}

// A backlog stores all messages of its filter, so a client that may read only a corner of the
// filter must not create one. It may join one that exists.
func TestBacklogNeedsARuleForItsWholeFilter(t *testing.T) {
	g := groupRig{standalone(t), t, "fleet"}
	const rules = `rules:\n  - {clients: backend, allow: all}\n  - {allow: all, topics: [\"fleet/%c/#\", fleet/+/status]}\n`
	g.callAPI(within(t), 0, http.MethodPost, "/api/v1/config", `{"confirm_risks": true, "set": {"access.rules": "rules.yaml"}, "rules": "`+rules+`"}`)
	connect := func(id string) *wire.Conn {
		c := wire.Dial(t, wire.TCP, g.addr(0), wire.V5, id)
		c.Join(wire.Connect{ClientID: id, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
		return c
	}
	device, backend := connect("device"), connect("backend")
	const refused = byte(mqtt.NotAuthorized)
	for _, step := range []struct {
		client    *wire.Conn
		filter    string
		qos, want byte
	}{
		{device, "fleet/#", 1, refused}, {device, "fleet/+/+", 1, refused}, {device, "fleet/+/data", 2, refused},
		{device, "fleet/device/#", 1, 1}, {device, "fleet/+/status", 1, 1}, {device, "fleet/+/#", 0, 0},
		{backend, "fleet/#", 1, 1}, {device, "fleet/#", 1, 1},
	} {
		step.client.Write(wire.Subscribe(wire.V5, step.client.ID(), []wire.Sub{{Filter: "$share/g/" + step.filter, Options: step.qos}}))
		if code := step.client.Await(wire.SUBACK).Codes[0]; code != step.want {
			t.Errorf("%s with QoS %d gets %#x, want %#x", step.filter, step.qos, code, step.want)
		}
	}
}

// A standalone node counts a message that no member may receive, as a cluster does.
func TestMessageWithoutAnEligibleMemberIsCounted(t *testing.T) {
	g := groupRig{standalone(t), t, "fleet"}
	const rules = `rules:\n  - {clients: backend, allow: all}\n  - {allow: all, topics: [fleet/open]}\n`
	g.callAPI(within(t), 0, http.MethodPost, "/api/v1/config", `{"confirm_risks": true, "set": {"access.rules": "rules.yaml"}, "rules": "`+rules+`"}`)
	member, backend := g.join(0, "member", 1, 0, 10), g.joinClean(0, "backend")
	for _, topic := range []string{"fleet/closed", "fleet/open"} {
		backend.Publish(wire.Publish{Topic: topic, Payload: "1", QoS: 1})
	}
	member.Message()
	const want = `millrace_messages_dropped_total{reason="no_group_member"} 1` + "\n"
	_, text, err := request(within(t), http.MethodGet, "http://"+g.admin[0]+"/metrics", "")
	if !strings.Contains(string(text), want) {
		t.Errorf("the metrics lack %q (%v)", want, err)
	}
}

// A session that is resumed in the middle of its SUBSCRIBE gets a backlog only within its quota.
func TestResumedSessionKeepsTheBacklogQuota(t *testing.T) {
	no := standalone(t, "quotas.all.anonymous=true", "quotas.all.user.max_queues=1")
	groupRig{no, t, "first"}.join(0, "worker", 1, 3600, 10)
	for i := range 10 {
		connect := wire.Connect{ClientID: fmt.Sprint("worker", i), Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}}
		c, resumed := wire.Dial(t, wire.TCP, no.addr(0), wire.V5, "first"), wire.Dial(t, wire.TCP, no.addr(0), wire.V5, "resumed")
		c.Join(connect)
		c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: fmt.Sprint("$share/extra", i, "/jobs"), Options: 1}}))
		resumed.Join(connect)
		resumed.Quiet()
	}
	_, text, err := request(within(t), http.MethodGet, "http://"+no.admin[0]+"/metrics", "")
	if n := strings.Count(string(text), "\nmillrace_shared_backlog_depth{"); n != 1 {
		t.Errorf("%d groups have a backlog, want 1 (%v)", n, err)
	}
}

func TestTooManyBacklogs(t *testing.T) {
	g := groupRig{standalone(t, "limits.max_group_backlogs=1"), t, "jobs"}
	c := g.join(0, "worker", 1, 3600, 10)
	c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: "$share/others/jobs", Options: 1}}))
	if ack := c.Await(wire.SUBACK); ack.Codes[0] != byte(mqtt.QuotaExceeded) {
		t.Errorf("the second group gets %v", ack)
	}
	c.Leave()
	g.publishNumbered(t, 0, "jobs", 30)
	g.kill(0)
	g.up(0)
	g.expectAll(g.take(g.join(0, "successor", 1, 3600, 10), 30), 30)
}

// Members leave while their sessions store and claim QoS 2 messages, which takes two commits.
func TestUnsentQoS2MessagesReturnToTheBacklog(t *testing.T) {
	const total, leavers, window = 100, 20, 2
	g := groupRig{standalone(t), t, "jobs"}
	g.join(0, "founder", 2, 3600, 1).Leave()
	publisher := g.joinClean(0, "publisher")
	for i := range total {
		publisher.Publish(wire.Publish{Topic: g.name, Payload: fmt.Sprint(i), QoS: 2})
	}
	sent := 0
	for i := range leavers {
		c := wire.Dial(t, wire.TCP, g.addr(0), wire.V5, "leaver")
		c.Join(wire.Connect{ClientID: fmt.Sprint("leaver", i), Props: []wire.Prop{wire.Num(wire.ReceiveMaximum, window), wire.Num(wire.SessionExpiry, 3600)}})
		c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: g.filter(), Options: 2}}))
		first := c.Read()
		c.Write(wire.Disconnect(wire.V5, 0))
		for _, p := range append(c.Closed(), first) {
			if p.Type == wire.PUBLISH {
				sent++
			}
		}
	}
	successor := g.join(0, "successor", 2, 3600, total)
	for range total - sent {
		successor.Expect(wire.PUBLISH)
	}
}
