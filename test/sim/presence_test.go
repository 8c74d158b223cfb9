package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/presence"
)

// presencePlan returns a plan with visitors of every kind on every node: some stay, some leave
// during the faults, and some keep taking over their own connection.
func presencePlan(nodes int, faults ...Fault) *Plan {
	p := &Plan{Seed: 1, Nodes: nodes, Standalone: nodes == 1, Length: 8 * time.Second, Presence: true, Faults: faults}
	for i := range 6 * nodes {
		one := PlannedClient{Name: fmt.Sprint("visitor", i), Role: visitor, Node: i % nodes, Persistent: i/nodes%2 == 0, Burst: 1}
		switch i / nodes / 2 {
		case 1:
			one.OnlineFor, one.Abrupt = 4*time.Second, true
		case 2:
			one.OnlineFor, one.Burst = 1500*time.Millisecond, 20
		}
		p.Clients = append(p.Clients, one)
	}
	return p
}

func TestStatusesEqualTheTruthAfterFaults(t *testing.T) {
	clusterOfOne := presencePlan(1, Fault{Kind: lowDisk, At: time.Second, For: 10 * time.Second}, Fault{Kind: killAll, At: 7 * time.Second, For: time.Second})
	clusterOfOne.Standalone = false
	clusterOfOne.Clients = []PlannedClient{{Name: "visitor", Role: visitor, Burst: 1, ConnectDelay: 4 * time.Second}}
	// The observer of n2 moves to n3, and returns just before n2 gets the missed statuses.
	lateObserver := presencePlan(3, Fault{Kind: restart, From: 1, At: time.Second, For: time.Second},
		Fault{Kind: cutLink, From: 0, To: 1, At: 10240 * time.Millisecond, For: time.Second},
		Fault{Kind: kill, From: 2, At: 10 * time.Second, For: 4 * time.Second})
	lateObserver.Length = 15 * time.Second
	lateObserver.Clients = nil
	for i := range 8 {
		leaves := 10240*time.Millisecond + time.Duration(i)*30*time.Millisecond
		lateObserver.Clients = append(lateObserver.Clients, PlannedClient{Name: fmt.Sprint("visitor", i), Role: visitor, Burst: 1, OnlineFor: leaves})
	}
	for name, p := range map[string]*Plan{
		"a client subscribes as a partition ends": lateObserver,
		"a cluster of one crashes on a low disk":  clusterOfOne,
		"a single node loses power":               presencePlan(1, Fault{Kind: killAll, At: 3 * time.Second, For: time.Second}),
		"a single node restarts with a full disk": presencePlan(1, Fault{Kind: fullDisk, At: time.Second, For: 8 * time.Second}, Fault{Kind: restart, At: 7 * time.Second}),
		"a node loses power":                      presencePlan(3, Fault{Kind: kill, At: 3 * time.Second, For: 6 * time.Second}),
		"all nodes lose power":                    presencePlan(3, Fault{Kind: killAll, At: 3 * time.Second, For: time.Second}),
		"a node is isolated":                      presencePlan(3, Fault{Kind: cutNode, At: 3 * time.Second, For: 4500 * time.Millisecond}),
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			if s := run(t, p); len(s.Violations) > 0 {
				t.Error(s)
			}
		})
	}
}

func TestWrongStatusIsDetected(t *testing.T) {
	if delegate(t) {
		return
	}
	p := presencePlan(1)
	p.plantStatus = func(w *World) {
		w.statusViews["statuses-queue"]["visitor2"] = observedStatus{Status: presence.Status{State: presence.Online}}
	}
	if s := run(t, p); !slices.Equal(s.Rules(), []string{rulePresence}) {
		t.Errorf("not found: %v", s)
	}
}

// A cluster of one withholds online statuses from queues and sessions while its disk is low. It
// must write them to disk before it releases them, or a crash leaves the clients online.
func TestWithheldStatusIsStoredBeforeItIsRouted(t *testing.T) {
	if delegate(t) {
		return
	}
	// The first visitor determines when the rejected writes are retried.
	for _, first := range []time.Duration{3 * time.Second, 3500 * time.Millisecond} {
		p := presencePlan(1, Fault{Kind: lowDisk, For: 6 * time.Second})
		p.Standalone, p.Clients = false, nil
		for i := range 10 {
			delay := first + time.Duration(i)*100*time.Millisecond
			p.Clients = append(p.Clients, PlannedClient{Name: fmt.Sprint("visitor", i), Role: visitor, Burst: 1, ConnectDelay: delay})
		}
		p.script = func(w *World) {
			for isRouted := false; !isRouted && w.publishCtx.Err() == nil; w.sleep(10 * time.Millisecond) {
				w.mu.Lock()
				isRouted = w.statusViews["statuses-persistent"]["visitor5"].State == presence.Online
				w.mu.Unlock()
			}
			w.injectFault(&Fault{Kind: kill, For: time.Second})
		}
		checkPlan(t, p)
	}
}
