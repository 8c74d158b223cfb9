package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// newSpreadPlan returns a plan whose group is busy after about a second. Its publishers use every
// path into a backlog, and its member checks the order of each.
func newSpreadPlan(nodes int) *Plan {
	p := &Plan{Seed: 1, Nodes: nodes, Length: 5 * time.Second, History: true, SpreadFrom: 20_000, Settings: []string{"mqtt.shared_strategy=hash_client"}}
	for i := range 8 {
		p.Clients = append(p.Clients, PlannedClient{
			Name: fmt.Sprint("publisher", i), Role: publisher, Node: i % nodes, Topic: fmt.Sprint("t/", i),
			QoS: byte(1 + i%2), Persistent: i%4 >= 2, Interval: 20 * time.Millisecond, Size: 200,
		})
	}
	p.Clients = append(p.Clients, PlannedClient{Name: "member", Role: member, QoS: 2, Topic: spreadGroup, Persistent: true})
	return p
}

const spreadGroup = "$share/group/t/#"

// expectLayouts returns a Plan.plant that checks the number of partitions in each of the group's
// layouts after its first, and that all of them dispatch.
func expectLayouts(t *testing.T, counts ...int) func(*World) {
	return func(w *World) {
		r := w.nodes[0].node.Replicas().Table().FindQueue(spreadGroup)
		var got []int
		for _, l := range r.Layouts {
			got = append(got, l.Count)
		}
		if fmt.Sprint(got) != fmt.Sprint(counts) || r.OpenLayouts != len(counts) {
			t.Errorf("the layouts have %v partitions, want %v, and %d are open", got, counts, r.OpenLayouts)
		}
	}
}

func TestBusyBacklogSpreads(t *testing.T) {
	for name, change := range map[string]func(*testing.T, *Plan){
		"three nodes": func(t *testing.T, p *Plan) { p.plant = expectLayouts(t, 2) },
		"five nodes": func(t *testing.T, p *Plan) {
			*p = *newSpreadPlan(5)
			p.plant = expectLayouts(t, 4)
		},
		"a quiet one stays": func(t *testing.T, p *Plan) { p.SpreadFrom, p.plant = 0, expectLayouts(t) },
		"other strategies": func(t *testing.T, p *Plan) {
			p.script, p.plant = changeStrategies(1500*time.Millisecond, "hash_topic", "sticky"), expectLayouts(t, 2, 2, 1)
		},
		"a member that is often away": func(t *testing.T, p *Plan) {
			member := &p.Clients[len(p.Clients)-1]
			member.OnlineFor, member.OfflineFor, p.plant = 300*time.Millisecond, 700*time.Millisecond, expectLayouts(t, 2)
		},
		"slow disks": func(t *testing.T, p *Plan) {
			for node := range p.Nodes {
				p.Faults = append(p.Faults, Fault{Kind: slowDisk, At: 500 * time.Millisecond, For: 3 * time.Second, By: 200 * time.Millisecond, From: node})
			}
			p.plant = expectLayouts(t, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			p := newSpreadPlan(3)
			change(t, p)
			checkPlan(t, p)
		})
	}
}

// A node fails while a change of the strategy gives the backlog a new layout.
func TestNewLayoutSurvivesAFailure(t *testing.T) {
	if delegate(t) {
		return
	}
	const changeAt = 3 * time.Second
	for i, after := range []time.Duration{2, 10, 30} {
		p := newSpreadPlan(3)
		p.script = changeStrategies(changeAt, "hash_topic")
		p.Faults = []Fault{{Kind: kill, At: changeAt + after*time.Millisecond, For: time.Second, From: i}}
		checkPlan(t, p)
	}
}

// joinGroup connects a persistent member of spreadGroup.
func (w *World) joinGroup(t *testing.T, name string, o client.Options) *client.Client {
	p := PlannedClient{Name: name, Persistent: true}
	c, _ := w.dial(&p, w.runCtx, p.session(o))
	context.AfterFunc(w.runCtx, func() { _ = c.Close() })
	if err := c.SubscribeTo(w.runCtx, 1, spreadGroup); err != nil {
		t.Error(err)
	}
	return c
}

// publishNumbers starts publishers that each send the numbers below count to a topic of their own.
// They alternate between QoS 1 and 2, and wait for no acknowledgement.
func (w *World) publishNumbers(t *testing.T, publishers, count int, pause time.Duration) {
	for i := range publishers {
		c := w.join(PlannedClient{Name: fmt.Sprint("publisher", i), Node: i % 3, Persistent: i%2 == 0}, nil)
		go func() {
			for n := range count {
				m := &mqtt.Publish{Topic: fmt.Append(nil, "t/", i), QoS: byte(1 + n%2), Payload: fmt.Append(nil, n)}
				if _, err := c.Start(w.runCtx, m); err != nil {
					t.Error(err)
					return
				}
				wait(w.runCtx, pause)
			}
		}()
	}
}

func newScriptedSpreadPlan(t *testing.T, script func(*World)) *Plan {
	p := newSpreadPlan(3)
	p.Clients, p.History, p.Length, p.script = nil, false, 10*time.Second, script
	p.plant = func(w *World) {
		if len(w.nodes[0].node.Replicas().Table().FindQueue(spreadGroup).Layouts) == 0 {
			t.Error("the backlog has not spread")
		}
	}
	return p
}

func TestHungMemberDelaysOnlyItsKeysAfterASpread(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, newScriptedSpreadPlan(t, func(w *World) {
		w.joinGroup(t, "hung", client.Options{ManualAck: true})
		healthy := w.joinGroup(t, "healthy", client.Options{})
		w.publishNumbers(t, 12, 250, 20*time.Millisecond)
		w.collect(t, healthy, "")
		if len(w.collect(t, healthy, "")) == 0 {
			t.Error("the healthy member has received nothing for two seconds")
		}
	}))
}

func TestMixedQoSStaysInOrderThroughASpread(t *testing.T) {
	if delegate(t) {
		return
	}
	const publishers, count = 12, 150
	p := newScriptedSpreadPlan(t, func(w *World) {
		member := w.joinGroup(t, "member", client.Options{})
		w.publishNumbers(t, publishers, count, time.Millisecond)
		got := w.collect(t, member, "")
		for i := range publishers {
			numbers := got[fmt.Sprint(i)]
			isInOrder := slices.IsSortedFunc(numbers, func(a, b string) int { return cmp.Or(len(a)-len(b), cmp.Compare(a, b)) })
			if len(numbers) != count || !isInOrder {
				t.Errorf("from publisher %d: %v", i, numbers)
			}
		}
	})
	checkPlan(t, p)
}
