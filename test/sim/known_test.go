package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// several returns n copies of a client, spread over the nodes.
func several(name string, n int, p PlannedClient) (all []PlannedClient) {
	for i := range n {
		one := p
		one.Name, one.Node = fmt.Sprint(name, i+1), i%3
		if p.Role == retainedWriter || p.Role == presenceClient {
			one.Topic += one.Name
		}
		all = append(all, one)
	}
	return all
}

// These are regression tests: each plan reproduces a bug that violated an invariant.
func TestKnownFaults(t *testing.T) {
	tier.SkipInGate(t, "runs many or long plans")
	const s, year = time.Second, 365 * 24 * time.Hour
	sleepers := several("sleeper", 12, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", Persistent: true, OnlineFor: s, OfflineFor: 20 * s})
	publishers := several("publisher", 3, PlannedClient{Role: publisher, QoS: 1, Topic: "t/0", Interval: 10 * time.Millisecond})
	exact := several("publisher", 6, PlannedClient{Role: publisher, QoS: 2, Topic: "t/0", Interval: 20 * time.Millisecond, Persistent: true})
	subscribers := several("subscriber", 3, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#"})
	kept := several("kept", 6, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", Persistent: true})
	writers := several("writer", 3, PlannedClient{Role: retainedWriter, QoS: 1, Topic: "kept/", Interval: 100 * time.Millisecond, OnlineFor: 6 * s})
	friends := append(several("friend", 3, PlannedClient{Role: presenceClient, QoS: 1, Topic: "is/"}), PlannedClient{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Node: 1})
	mourners := several("mourner", 12, PlannedClient{Role: subscriber, QoS: 2, Topic: "is/#", Persistent: true})
	for i := range mourners {
		mourners[i].Node = 2 // the node whose links have no faults
	}
	all := func(f Fault) (list []Fault) {
		for i := range 3 {
			f.From = i
			list = append(list, f)
		}
		return list
	}
	// far adds latency to all links, to expose races that do not occur when nodes communicate
	// instantly.
	far := func(by, long time.Duration, more ...Fault) []Fault {
		for i := range 3 {
			more = append(more, Fault{Kind: slow, At: 2 * s, For: long, By: by, From: i, To: (i + 1) % 3})
		}
		return more
	}
	for name, p := range map[string]Plan{
		"a node is isolated briefly": {Clients: append(subscribers, publishers...), Faults: []Fault{{Kind: cutNode, At: 3 * s, For: 300 * time.Millisecond}}},
		"a node fails while it buffers messages for an isolated node": {Clients: append(subscribers, publishers...), Faults: []Fault{
			{Kind: cutNode, At: 3 * s, For: 2 * s, From: 2}, {Kind: kill, At: 4 * s, For: 2 * s},
		}},
		"shared subscription members reconnect constantly": {Length: 20 * s, Clients: append(publishers, several("member", 6, PlannedClient{
			Role: member, QoS: 1, Topic: "$share/group/t/#", OnlineFor: 3 * time.Millisecond, OfflineFor: time.Millisecond,
		})...), Faults: far(2*time.Millisecond, 20*s)},
		"a node misses retained updates and returns while the others restart": {Length: 10 * s, Clients: writers, Faults: []Fault{
			{Kind: kill, At: 3 * s, For: 10 * s, From: 2}, {Kind: restart, At: 10 * s, For: s}, {Kind: restart, At: 10 * s, For: s, From: 1},
		}},
		"a node is isolated and its clients stay connected": {Clients: friends, Faults: []Fault{{Kind: cutNode, At: 3 * s, For: 4 * s}}},
		"rolling restart":      {Length: 50 * s, Clients: append(exact, members...), Faults: far(20*time.Millisecond, 50*s, every(20*s, 3, Fault{Kind: rolling, By: time.Millisecond})...)},
		"all nodes lose power": {Length: 50 * s, Clients: append(exact, members...), Faults: far(20*time.Millisecond, 50*s, every(5*s, 8, Fault{Kind: killAll, For: s})...)},
		"all nodes lose power and two return": {Length: 40 * s, Clients: append(subscribers, friends...), Faults: []Fault{
			{Kind: majorityRestart, At: 3 * s, For: s}, {Kind: majorityRestart, At: 18 * s, For: s, From: 1}, {Kind: majorityRestart, At: 33 * s, For: s, From: 2},
		}},
		"one of three links is down": {Length: 35 * s, Clients: append(publishers, kept...), Faults: []Fault{{Kind: cutLink, At: 3 * s, For: 30 * s, To: 1}}},
		"only short packets pass":    {Length: 30 * s, Clients: append(subscribers, publishers...), Faults: []Fault{{Kind: smallOnly, At: 3 * s, For: 25 * s, To: 1}}},
		"an isolated node does not treat a shared subscription as empty": {Length: 40 * s, Clients: []PlannedClient{
			{Name: "member", Role: member, QoS: 1, Topic: "$share/group/t/#", Node: 1},
			{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Interval: 20 * time.Millisecond, Size: 4000},
		}, Faults: []Fault{{Kind: cutLink, At: 3 * s, For: 35 * s, To: 1}, {Kind: smallOnly, At: 8 * s, For: 20 * s, To: 2}}},
		"other nodes publish the will of an isolated node's client": {Length: 15 * s, Clients: []PlannedClient{
			{Name: "friend", Role: presenceClient, QoS: 1, Topic: "is/", Node: 1, Abrupt: true, OnlineFor: 4592 * time.Millisecond, OfflineFor: 230 * time.Millisecond},
			{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#"},
		}, Faults: []Fault{{Kind: cutNode, At: 8878 * time.Millisecond, For: 3240 * time.Millisecond, From: 1}}},
		"buffered messages survive a move of the publisher's session": {Length: 15 * s, Clients: append(several("publisher", 6, PlannedClient{
			Role: publisher, QoS: 2, Topic: "t/0", Interval: 50 * time.Millisecond, Persistent: true,
		}), PlannedClient{Name: "subscriber", Role: subscriber, QoS: 2, Topic: "t/0", Node: 1}), Faults: []Fault{
			{Kind: cutNode, At: 5 * s, For: 958 * time.Millisecond, From: 1}, {Kind: cutNode, At: 6478 * time.Millisecond, For: 280 * time.Millisecond},
			{Kind: cutNode, At: 10 * s, For: 958 * time.Millisecond, From: 1}, {Kind: cutNode, At: 11478 * time.Millisecond, For: 280 * time.Millisecond, From: 2},
		}},
		"a node starts while a link loses packets": {Length: 25 * s, Clients: append(several("publisher", 6, PlannedClient{
			Role: publisher, QoS: 2, Topic: "t/0", Interval: 300 * time.Millisecond, Persistent: true,
		}), subscribers[0], PlannedClient{Name: "member", Role: member, QoS: 1, Topic: "$share/group/t/#"}), Faults: []Fault{
			{Kind: lossy, At: 3 * s, For: 20 * s, To: 1}, {Kind: cutLink, At: 5 * s, For: 18 * s, To: 2}, {Kind: restart, At: 5400 * time.Millisecond, For: 8 * s, From: 1},
		}},
		"a node stores wills and its responses are lost": {Length: 12 * s, Clients: append(several("friend", 9, PlannedClient{
			Role: presenceClient, QoS: 2, Topic: "is/", OnlineFor: 100 * time.Millisecond, OfflineFor: 50 * time.Millisecond, Abrupt: true,
		}), mourners...), Faults: append(
			every(s, 8, Fault{Kind: oneWay, For: 250 * time.Millisecond, To: 1}), Fault{Kind: slow, At: 2 * s, For: 10 * s, By: 50 * time.Millisecond, To: 1},
		)},
		"each node restarts with a new address": {Length: 20 * s, Clients: subscribers, Faults: []Fault{{Kind: move, At: 3 * s, For: s}, {Kind: move, At: 10 * s, For: s, From: 1}, {Kind: move, At: 17 * s, For: s, From: 2}}},
		"a client reconnects to a node that may be declared dead": {Length: 30 * s, Clients: several("friend", 1, PlannedClient{
			Role: presenceClient, QoS: 1, Topic: "is/", Abrupt: true, OnlineFor: 3350 * time.Millisecond, OfflineFor: 1276 * time.Millisecond,
		}), Faults: []Fault{{Kind: restart, At: 7 * s, For: 25 * s, From: 2}, {Kind: smallOnly, At: 16 * s, For: 60 * s, To: 1}}},
		"a client subscribes while a link is slow": {Length: 20 * s, Clients: []PlannedClient{
			{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Interval: 20 * time.Millisecond},
			{Name: "subscriber", Role: subscriber, QoS: 1, Topic: "t/#", Node: 1, OnlineFor: 4 * s, OfflineFor: s},
		}, Faults: every(200*time.Millisecond, 8, Fault{Kind: slow, For: 25 * s, To: 1, By: 25 * time.Millisecond})},
		"a node restarts immediately but starts slowly": {Length: 25 * s, Clients: []PlannedClient{
			{Name: "friend", Role: presenceClient, QoS: 1, Topic: "is/", OfflineFor: willTimeout + s},
			{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Node: 1},
		}, Faults: []Fault{{Kind: kill, At: 8 * s, For: s}, {Kind: slowDisk, At: 9*s + time.Microsecond, For: 15 * s, By: 600 * s}}},
		"a node stops without a majority and its successor lacks the wills": {Length: 15 * s, Clients: []PlannedClient{
			{Name: "friend", Role: presenceClient, QoS: 1, Topic: "is/", Node: 2, OfflineFor: willTimeout + s},
			{Name: "writer", Role: retainedWriter, QoS: 1, Topic: "kept/writer", Node: 2, Interval: 100 * time.Millisecond},
			{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#"},
		}, Faults: []Fault{{Kind: cutNode, At: 5 * s, For: 6100 * time.Millisecond, From: 1}, {Kind: badDisk, At: 6770 * time.Millisecond, From: 2}}},
		"a node restarts with its clock a year ahead": {Length: 30 * s, Clients: sleepers, Faults: []Fault{
			{Kind: kill, At: 3 * s, For: 2 * s}, {Kind: setDate, At: 4 * s, By: year}, {Kind: restart, At: 9 * s, For: s, From: 1}, {Kind: restart, At: 14 * s, For: s, From: 2},
		}},
		"all nodes lose power and one of two returns with its clock a year ahead": {Length: 30 * s, Clients: sleepers, Faults: []Fault{
			{Kind: majorityRestart, At: 3 * s, For: 2 * s, From: 2}, {Kind: setDate, At: 4 * s, By: year},
		}},
		"all nodes restart with new addresses at once": {Clients: subscribers, Faults: all(Fault{Kind: move, At: 3 * s, For: s})},
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			p.Seed, p.Nodes, p.Length = 1, 3, max(p.Length, 5*s)
			if s := run(t, &p); len(s.Violations) > 0 {
				p, s := smaller(t, &p, s)
				t.Errorf("made smaller:\n%v%v", p, s)
			}
		})
	}
}

// A standalone node counts a jump of the date after a power loss as downtime. A replay of the whole
// history must still include the messages from before the power loss.
func TestReplayReachesBackAcrossDowntime(t *testing.T) {
	if delegate(t) {
		return
	}
	const s = time.Second
	// The power fails after the first messages were synced, which can take 10 seconds.
	p := Plan{Seed: 1, Nodes: 1, Standalone: true, History: true, Length: 20 * s, Clients: []PlannedClient{
		{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Interval: s / 10},
		{Name: "latecomer", Role: subscriber, QoS: 1, Topic: "t/#", Replay: true, ConnectDelay: 19 * s},
	}, Faults: []Fault{{Kind: killAll, At: 14 * s, For: s / 10}, {Kind: setDate, At: 16 * s, By: 6 * time.Hour}}}
	// The gap notice for the power loss excuses any loss from the invariants, so check directly.
	replayed := false
	p.plant = func(w *World) {
		for _, c := range w.connections {
			replayed = replayed || len(c.received) > 0 && c.received[0].number == 1
		}
	}
	if report := run(t, &p); len(report.Violations) > 0 || !replayed {
		t.Errorf("first message replayed: %v\n%v", replayed, report)
	}
}

// every returns n copies of a fault, spaced d apart.
func every(d time.Duration, n int, f Fault) (all []Fault) {
	for i := range n {
		f.At = 3*time.Second + time.Duration(i)*d
		all = append(all, f)
	}
	return all
}

var members = several("member", 6, PlannedClient{Role: member, QoS: 2, Topic: "$share/group/t/#", Persistent: true})

// These seeds are regression tests. If its bug returns, most of them fail in about half of the
// runs.
func TestKnownSeeds(t *testing.T) {
	t.Parallel()
	tier.SkipInGate(t, "runs many long plans")
	for seed, what := range map[uint64]string{
		520067:   "an isolated node treated a shared subscription as empty",
		1000042:  "a node that stopped during a link failure and its successor both published a will",
		1000164:  "an isolated node repeated a will when the partition healed",
		3000419:  "messages from before a subscription arrived after newer ones",
		4300127:  "a node reported an empty group before it had loaded the members",
		4300158:  "clients of an isolated node missed the messages of a restarted node",
		2000222:  "an isolated node and its successor both published a will",
		3300008:  "a shard stalled because a proposal exceeded the log's size limit",
		1400382:  "a node served clients before it had a live peer's subscriptions",
		7000416:  "the checker attributed a resent message to its first connection",
		10030039: "the checker did not count the exit after a disk failure as a fault",
		10031322: "one end kept a relayed link that the other had closed",
		10041284: "a deferred will followed its client's online status from another node",
		10200147: "a successor published a will before it had a link to the client's new node",
		20122369: "an isolated successor repeated the wills of a stopped node",
		20202317: "a snapshot transfer on a failed link blocked all table flushes",
		20405494: "a link that closed unused ended the buffering for its peer",
		30001363: "sessions expired when a node started with its clock 30 hours ahead",
		30002228: "a starting node treated a link that closed immediately as synchronized",
		30012796: "a node failed with buffered messages, and their subscribers stayed connected",
		40001341: "simulated time stopped while a client's write waited for an earlier write",
		50000064: "a will was sent again before its shard had it on disk, and was stored twice",
		50100121: "a node did not exit when its disk failed while it waited for a peer",
		50200389: "a node that stopped as its link returned repeated a will that it had just received",
		50400071: "a successor stopped waiting for the live node to which the client had reconnected",
	} {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Log("the bug:", what)
			checkKnownSeed(t, seed)
		})
	}
}

// A restarted node disconnects subscribers on other nodes only if it may have held messages for
// them when it stopped.
func TestRestartKeepsUnaffectedSubscribersConnected(t *testing.T) {
	const s = time.Second
	for name, faults := range map[string][]Fault{
		"another node loses power":                  {{Kind: kill, At: 3 * s, For: s}},
		"the others are restarted":                  {{Kind: restart, At: 3 * s, For: s}, {Kind: restart, At: 8 * s, For: s, From: 1}},
		"a cut is over before another node is lost": {{Kind: cutNode, At: 3 * s, For: s, From: 2}, {Kind: kill, At: 8 * s, For: s}},
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			connections := 0
			p := &Plan{Seed: 1, Nodes: 3, Length: 12 * s, Faults: faults, Clients: []PlannedClient{
				{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Interval: 20 * time.Millisecond},
				{Name: "subscriber", Role: subscriber, QoS: 1, Topic: "t/#", Node: 2},
			}, plant: func(w *World) { connections = len(w.connections) }}
			if s := run(t, p); len(s.Violations) > 0 || connections != 1 {
				t.Errorf("the subscriber had %d connections:\n%v%v", connections, p, s)
			}
		})
	}
}
