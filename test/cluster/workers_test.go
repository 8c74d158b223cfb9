package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestAcknowledgementsAfterUnsubscribeCount(t *testing.T) {
	g := groupRig{standalone(t), t, "jobs"}
	first := g.join(0, "first", 1, 3600, 10)
	g.publishNumbered(t, 0, g.name, 10)
	var acks [][]byte
	for range 10 {
		acks = append(acks, wire.Ack(wire.PUBACK, first.Expect(wire.PUBLISH).ID))
	}
	second := g.join(0, "second", 1, 3600, 10)
	first.Unsubscribe(g.filter())
	first.Write(slices.Concat(acks...))
	first.Ping()
	g.joinClean(0, "publisher").Publish(wire.Publish{Topic: g.name, Payload: "new", QoS: 1})
	second.Deliver(g.name, "new")
}

func TestMemberLosesNothingWhileItRaisesItsQoS(t *testing.T) {
	const total = 40
	g := groupRig{standalone(t), t, "jobs"}
	member, publisher := g.join(0, "member", 0, 3600, total), g.joinClean(0, "publisher")
	for i := range total {
		if i == 10 {
			member.Write(wire.Subscribe(wire.V5, member.ID(), []wire.Sub{{Filter: g.filter(), Options: 1}}))
		}
		publisher.Publish(wire.Publish{Topic: g.name, Payload: fmt.Sprint(i), QoS: 1})
	}
	for received := 0; received < total; {
		if member.Read().Type == wire.PUBLISH {
			received++
		}
	}
}

// Each will matches the group of its own client, whose backlog ends at the same moment.
func TestEndingBacklogDoesNotRepeatAWill(t *testing.T) {
	const total = 150
	g := groupRig{standalone(t, "limits.group_backlog_expiry=0s"), t, "status"}
	reader := g.join(0, "reader", 1, 3600, 2*total)
	for i := range total {
		c := wire.Dial(t, wire.TCP, g.addr(0), wire.V5, "service")
		will := &wire.Will{Topic: g.name, Payload: fmt.Sprint(i), QoS: 2}
		c.Join(wire.Connect{ClientID: fmt.Sprint("service", i), Will: will, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
		c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: fmt.Sprint("$share/own", i, "/status"), Options: 1}}))
		c.Await(wire.SUBACK)
		c.Write(wire.Disconnect(wire.V5, byte(mqtt.DisconnectWithWill), wire.Num(wire.SessionExpiry, 0)))
		c.Closed()
	}
	g.expectAll(g.take(reader, total), total)
	reader.Quiet()
}

func TestSubackPrecedesWaitingMessages(t *testing.T) {
	no := standalone(t)
	for i := range 10 {
		for filter, topic := range map[string]string{"$share/workers/jobs%d": "jobs%d", "$queue/jobs%d": "$queue/jobs%d"} {
			filter, topic = fmt.Sprintf(filter, i), fmt.Sprintf(topic, i)
			old := no.joinPersistent(0, "old"+filter, 3600)
			old.Subscribe(filter, 1)
			old.Leave()
			no.publishNumbered(t, 0, topic, 3)
			c := no.joinPersistent(0, "new"+filter, 3600)
			c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: filter, Options: 1}}))
			c.Expect(wire.SUBACK)
			c.Expect(wire.PUBLISH)
		}
	}
}

// joinWithoutWindow connects a member that sets no Receive Maximum.
func (g groupRig) joinWithoutWindow(node int, id string) *wire.Conn {
	c := g.joinPersistent(node, g.name+id, 3600)
	c.Subscribe(g.filter(), 1)
	return c
}

func TestMemberHoldsOnlyWhatItProcesses(t *testing.T) {
	const total, initial = 400, 20
	g := groupRig{start(t, 3), t, "jobs"}
	hung := g.joinWithoutWindow(0, "hung")
	g.publishNumbered(t, 1, g.name, total)
	for range initial {
		hung.Expect(wire.PUBLISH)
	}
	batcher := g.joinWithoutWindow(2, "batcher")
	for _, size := range []int{initial, 2 * initial, 4 * initial} {
		var acks [][]byte
		for range size {
			acks = append(acks, wire.Ack(wire.PUBACK, batcher.Expect(wire.PUBLISH).ID))
		}
		batcher.Write(slices.Concat(acks...))
	}
	hung.Quiet()
}

// The member has sessions on all nodes in turn, so the backlogs' leaders are local and remote.
func TestSubscriptionsShareTheWindow(t *testing.T) {
	const busy, alarms, window = 200, 5, 4
	no := start(t, 3)
	for i, prefix := range []string{"$share/workers/", "$share/workers/", "$share/workers/", ""} {
		g := groupRig{no, t, fmt.Sprint("alarms", i)}
		telemetry := fmt.Sprint("telemetry", i)
		c := g.join(i%3, "worker", 1, 3600, window)
		c.Subscribe(prefix+telemetry, 1)
		g.publishNumbered(t, 0, telemetry, busy)
		g.publishNumbered(t, 0, g.name, alarms)
		for received, others := 0, 0; received < alarms; {
			if c.Message().Topic == g.name {
				received++
			} else if others++; others == busy*3/4 {
				t.Fatalf("%d alarms wait behind %d messages of %s", alarms-received, others, prefix+telemetry)
			}
		}
	}
}

func TestHungMemberIsDisconnected(t *testing.T) {
	for _, setting := range []string{"limits.group_ack_timeout=1s", "limits.ack_timeout=1s"} {
		g := groupRig{standalone(t, setting), t, "jobs"}
		hung := wire.Dial(t, wire.TCP, g.addr(0), wire.V5, "hung")
		hung.Join(wire.Connect{ClientID: "hung", KeepAlive: 3600, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
		hung.Subscribe(g.filter(), 1)
		g.publishNumbered(t, 0, g.name, 2)
		hung.Expect(wire.PUBLISH)
		hung.Acknowledge(hung.Expect(wire.PUBLISH))
		g.join(0, "healthy", 1, 3600, 10).Deliver(g.name, "0")
		hung.Refused(byte(mqtt.QuotaExceeded))
	}
}

func TestPoisonMessageBecomesADeadLetter(t *testing.T) {
	const deliveries = 2
	g := groupRig{start(t, 3, fmt.Sprint("queues.defaults.max_deliveries=", deliveries)), t, "jobs"}
	const deadLetters = "$share/workers$dlq/jobs/#"
	crash := func() {
		for node := range deliveries {
			c := g.join(node, fmt.Sprint("pod", node), 1, 3600, 10)
			if p := c.Expect(wire.PUBLISH); string(p.Payload) != "poison" || len(p.Props) != 1 {
				t.Fatalf("the worker receives %v", p)
			}
			c.Close()
			g.awaitOutput(t, node, "group list workers/ -o json", `"connected":0`)
		}
		g.awaitOutput(t, 2, "group list $dlq -o json", `"depth":1,`)
	}
	g.join(0, "founder", 1, 3600, 1).Leave()
	publisher := g.joinClean(1, "publisher")
	publisher.Publish(wire.Publish{Topic: "jobs/a", Payload: "poison", QoS: 1, Props: []wire.Prop{wire.User("order", "17")}})
	crash()
	g.awaitOutput(t, 0, "status", "dead_letters", g.filter())
	g.mustRun(t, 1, true, "group redrive "+g.filter(), "moved 1 message")
	crash()

	operator := g.joinClean(2, "operator")
	operator.Subscribe(deadLetters, 1)
	if p := operator.Deliver("jobs/a", "poison"); !strings.Contains(p.String(), "max_deliveries") {
		t.Errorf("the dead letter is %v", p)
	}
	worker := g.join(0, "successor", 1, 3600, 10)
	publisher.Publish(wire.Publish{Topic: "jobs/a", Payload: "good", QoS: 1})
	worker.Deliver("jobs/a", "good")
	operator.Quiet()
}

func TestKeyHasOneMemberAtEveryQoS(t *testing.T) {
	const keys = 12
	for _, strategy := range []string{"hash_topic", "sticky"} {
		g := groupRig{start(t, 3, "mqtt.shared_strategy="+strategy), t, "jobs"}
		members := []*wire.Conn{g.join(0, "a", 1, 3600, 100), g.join(1, "b", 1, 3600, 100), g.join(2, "c", 1, 3600, 100)}
		g.awaitOutput(t, 0, "group list -o json", `"connected":3`)
		publishers := []*wire.Conn{g.joinClean(0, "p0"), g.joinClean(1, "p1")}
		for i := range 2 * keys {
			publishers[i/2%2].Publish(wire.Publish{Topic: fmt.Sprint("jobs/", i/2), QoS: byte(i % 2)})
		}
		owners, received := map[string]*wire.Conn{}, 0
		eventually(t, func(context.Context) error {
			for _, c := range members {
				c.Write(wire.Pingreq())
				for p := c.Read(); p.Type == wire.PUBLISH; p = c.Read() {
					if received++; cmp.Or(owners[p.Topic], c) != c {
						t.Fatalf("%s: two members receive %s", strategy, p.Topic)
					}
					owners[p.Topic] = c
				}
			}
			if received < 2*keys {
				return fmt.Errorf("%d messages have arrived", received)
			}
			return nil
		})
	}
}

func TestQoS0MessagesDisplaceNothing(t *testing.T) {
	g := groupRig{standalone(t, "mqtt.shared_strategy=hash_topic", "limits.max_group_backlog_messages=10"), t, "jobs"}
	g.join(0, "worker", 1, 3600, 10).Leave()
	g.publishNumbered(t, 0, g.name, 5)
	sensor := g.joinClean(0, "sensor")
	for range 20 {
		sensor.Publish(wire.Publish{Topic: g.name, Payload: "reading"})
	}
	sensor.Publish(wire.Publish{Topic: g.name, Payload: "5", QoS: 1})
	g.mustRun(t, 0, true, "group list -o json", `"depth":6,`, `"dropped":0`)
}

func TestPersistentMemberReceivesSysEvents(t *testing.T) {
	no := standalone(t)
	member := no.joinPersistent(0, "auditor", 3600)
	member.Subscribe("$share/audit/$SYS/broker/clients/device/connected", 1)
	no.joinClean(0, "device")
	member.Expect(wire.PUBLISH)
}

// The slow member needs longer for its messages than a handover waits for a queue. Its session is
// on the node that is not drained, and the leaders of its groups are spread over all nodes.
func TestDrainKeepsKeysInOrder(t *testing.T) {
	tier.SkipInGate(t, "waits for a slow member")
	const groups, total = 3, 30
	no := start(t, 3, "mqtt.shared_strategy=hash_topic")
	g := groupRig{no, t, "jobs"}
	var member *wire.Conn
	attempt := 0
	eventually(t, func(ctx context.Context) error {
		attempt++
		id := fmt.Sprint("slow", attempt)
		member = wire.Dial(t, wire.TCP, no.addr(0), wire.V5, id)
		member.Join(wire.Connect{ClientID: id, Props: []wire.Prop{wire.Num(wire.ReceiveMaximum, total), wire.Num(wire.SessionExpiry, 3600)}})
		var client adminapi.Client
		if err := get(ctx, "http://"+no.admin[0]+"/api/v1/clients/"+id, &client); err != nil || client.Node != "n1" {
			return fmt.Errorf("the session is on %q: %v", client.Node, err)
		}
		return nil
	})
	for i := range groups {
		member.Subscribe(fmt.Sprint("$share/workers/jobs/", i), 1)
	}
	publisher := g.joinClean(0, "publisher")
	var held []wire.Packet
	for i := range total {
		publisher.Publish(wire.Publish{Topic: fmt.Sprint("jobs/", i%groups), QoS: 1})
		held = append(held, member.Expect(wire.PUBLISH))
	}
	var cluster adminapi.Cluster
	if err := get(within(t), "http://"+no.admin[0]+"/api/v1/cluster", &cluster); err != nil {
		t.Fatal(err)
	}
	for _, n := range cluster.Nodes {
		if n.Name != "n1" {
			g.callAPI(within(t), 0, http.MethodPut, fmt.Sprintf("/api/v1/cluster/nodes/%d/drain", n.Number), "")
		}
	}
	for _, p := range held {
		time.Sleep(100 * time.Millisecond)
		member.Acknowledge(p)
	}
	for i := range groups {
		publisher.Publish(wire.Publish{Topic: fmt.Sprint("jobs/", i), Payload: "new", QoS: 1})
		member.Deliver(fmt.Sprint("jobs/", i), "new")
	}
}

// A lease starts when the worker settles its previous message, also if that is from a partition
// with another leader.
func TestBusyWorkerKeepsItsLeases(t *testing.T) {
	tier.SkipInGate(t, "needs a worker that is never stalled for a lease")
	const partitions, job = 6, 500 * time.Millisecond
	no := start(t, 3, fmt.Sprint("queues.declared.jobs.partitions=", partitions), "queues.declared.jobs.lease=2s")
	no.settle("jobs", 3)
	publisher, worker := no.joinClean(0, "publisher"), no.joinClean(1, "worker")
	worker.Subscribe("$share/workers/$queue/jobs/#", 1)
	const total = 10 // the default prefetch
	for i := range total {
		publisher.Publish(wire.Publish{Topic: fmt.Sprint("$queue/jobs/", i), Payload: fmt.Sprint(i), QoS: 1})
	}
	seen := map[string]bool{}
	for range total {
		p := worker.Expect(wire.PUBLISH)
		if seen[string(p.Payload)] {
			t.Fatalf("message %s is redelivered", p.Payload)
		}
		seen[string(p.Payload)] = true
		time.Sleep(job)
		worker.Acknowledge(p)
	}
	worker.Quiet()
}
