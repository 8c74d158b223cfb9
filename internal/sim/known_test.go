package sim

import (
	"fmt"
	"testing"
	"time"
)

// several gives people of one kind, at all nodes in turn.
func several(name string, n int, p PlannedClient) (all []PlannedClient) {
	for i := range n {
		one := p
		one.Name, one.Node = fmt.Sprint(name, i+1), i%3
		if p.Role == writer || p.Role == friend {
			one.Topic += one.Name
		}
		all = append(all, one)
	}
	return all
}

// What once went wrong between nodes: each of these broke a promise.
func TestKnownFaults(t *testing.T) {
	const s, year = time.Second, 365 * 24 * time.Hour
	sleepers := several("sleeper", 12, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", Kept: true, Stay: s, Away: 20 * s})
	publishers := several("publisher", 3, PlannedClient{Role: publisher, QoS: 1, Topic: "t/0", Pace: 10 * time.Millisecond})
	exact := several("publisher", 6, PlannedClient{Role: publisher, QoS: 2, Topic: "t/0", Pace: 20 * time.Millisecond, Kept: true})
	subscribers := several("subscriber", 3, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#"})
	kept := several("kept", 6, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", Kept: true})
	writers := several("writer", 3, PlannedClient{Role: writer, QoS: 1, Topic: "kept/", Pace: 100 * time.Millisecond, Stay: 6 * s})
	friends := append(several("friend", 3, PlannedClient{Role: friend, QoS: 1, Topic: "is/"}), PlannedClient{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Node: 1})
	mourners := several("mourner", 12, PlannedClient{Role: subscriber, QoS: 2, Topic: "is/#", Kept: true})
	for i := range mourners {
		mourners[i].Node = 2 // whose links hold
	}
	all := func(f Fault) (list []Fault) {
		for i := range 3 {
			f.From = i
			list = append(list, f)
		}
		return list
	}
	// what takes no time on one machine does between several
	far := func(by, long time.Duration, more ...Fault) []Fault {
		for i := range 3 {
			more = append(more, Fault{Kind: slow, At: 2 * s, For: long, By: by, From: i, To: (i + 1) % 3})
		}
		return more
	}
	for name, p := range map[string]Plan{
		"a link is cut for a moment": {People: append(subscribers, publishers...), Faults: []Fault{{Kind: cutNode, At: 3 * s, For: 300 * time.Millisecond}}},
		"a node dies with what it holds for one that is cut off": {People: append(subscribers, publishers...), Faults: []Fault{
			{Kind: cutNode, At: 3 * s, For: 2 * s, From: 2}, {Kind: kill, At: 4 * s, For: 2 * s},
		}},
		"members of a group come and go": {Length: 20 * s, People: append(publishers, several("member", 6, PlannedClient{
			Role: member, QoS: 1, Topic: "$share/group/t/#", Stay: 3 * time.Millisecond, Away: time.Millisecond,
		})...), Faults: far(2*time.Millisecond, 20*s)},
		"a node is away while topics are changed, and comes back when the others restart": {Length: 10 * s, People: writers, Faults: []Fault{
			{Kind: kill, At: 3 * s, For: 10 * s, From: 2}, {Kind: restart, At: 10 * s, For: s}, {Kind: restart, At: 10 * s, For: s, From: 1},
		}},
		"a node is cut off, and its clients stay":      {People: friends, Faults: []Fault{{Kind: cutNode, At: 3 * s, For: 4 * s}}},
		"all nodes are restarted, one after the other": {Length: 50 * s, People: append(exact, members...), Faults: far(20*time.Millisecond, 50*s, every(20*s, 3, Fault{Kind: rolling, By: time.Millisecond})...)},
		"all nodes lose power":                         {Length: 50 * s, People: append(exact, members...), Faults: far(20*time.Millisecond, 50*s, every(5*s, 8, Fault{Kind: killAll, For: s})...)},
		"all nodes lose power, and two come back": {Length: 40 * s, People: append(subscribers, friends...), Faults: []Fault{
			{Kind: twoBack, At: 3 * s, For: s}, {Kind: twoBack, At: 18 * s, For: s, From: 1}, {Kind: twoBack, At: 33 * s, For: s, From: 2},
		}},
		"one link of three is away": {Length: 35 * s, People: append(publishers, kept...), Faults: []Fault{{Kind: cutLink, At: 3 * s, For: 30 * s, To: 1}}},
		"only short packets pass":   {Length: 30 * s, People: append(subscribers, publishers...), Faults: []Fault{{Kind: smallOnly, At: 3 * s, For: 25 * s, To: 1}}},
		"a node that is cut off does not take the members of a group for gone": {Length: 40 * s, People: []PlannedClient{
			{Name: "member", Role: member, QoS: 1, Topic: "$share/group/t/#", Node: 1},
			{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Pace: 20 * time.Millisecond, Size: 4000},
		}, Faults: []Fault{{Kind: cutLink, At: 3 * s, For: 35 * s, To: 1}, {Kind: smallOnly, At: 8 * s, For: 20 * s, To: 2}}},
		"a client dies while its node is cut off, and others see to that": {Length: 15 * s, People: []PlannedClient{
			{Name: "friend", Role: friend, QoS: 1, Topic: "is/", Node: 1, Rude: true, Stay: 4592 * time.Millisecond, Away: 230 * time.Millisecond},
			{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#"},
		}, Faults: []Fault{{Kind: cutNode, At: 8878 * time.Millisecond, For: 3240 * time.Millisecond, From: 1}}},
		"what waits for a node is not forgotten when the session that published it moves": {Length: 15 * s, People: append(several("publisher", 6, PlannedClient{
			Role: publisher, QoS: 2, Topic: "t/0", Pace: 50 * time.Millisecond, Kept: true,
		}), PlannedClient{Name: "subscriber", Role: subscriber, QoS: 2, Topic: "t/0", Node: 1}), Faults: []Fault{
			{Kind: cutNode, At: 5 * s, For: 958 * time.Millisecond, From: 1}, {Kind: cutNode, At: 6478 * time.Millisecond, For: 280 * time.Millisecond},
			{Kind: cutNode, At: 10 * s, For: 958 * time.Millisecond, From: 1}, {Kind: cutNode, At: 11478 * time.Millisecond, For: 280 * time.Millisecond, From: 2},
		}},
		"a node starts while another is hardly reached": {Length: 25 * s, People: append(several("publisher", 6, PlannedClient{
			Role: publisher, QoS: 2, Topic: "t/0", Pace: 300 * time.Millisecond, Kept: true,
		}), subscribers[0], PlannedClient{Name: "member", Role: member, QoS: 1, Topic: "$share/group/t/#"}), Faults: []Fault{
			{Kind: lossy, At: 3 * s, For: 20 * s, To: 1}, {Kind: cutLink, At: 5 * s, For: 18 * s, To: 2}, {Kind: restart, At: 5400 * time.Millisecond, For: 8 * s, From: 1},
		}},
		"a node has stored wills, and its answers are lost": {Length: 12 * s, People: append(several("friend", 9, PlannedClient{
			Role: friend, QoS: 2, Topic: "is/", Stay: 100 * time.Millisecond, Away: 50 * time.Millisecond, Rude: true,
		}), mourners...), Faults: append(
			every(s, 8, Fault{Kind: oneWay, For: 250 * time.Millisecond, To: 1}), Fault{Kind: slow, At: 2 * s, For: 10 * s, By: 50 * time.Millisecond, To: 1},
		)},
		"each node comes back with another address": {Length: 20 * s, People: subscribers, Faults: []Fault{{Kind: move, At: 3 * s, For: s}, {Kind: move, At: 10 * s, For: s, From: 1}, {Kind: move, At: 17 * s, For: s, From: 2}}},
		"a client comes back to a node that others may take for dead": {Length: 30 * s, People: several("friend", 1, PlannedClient{
			Role: friend, QoS: 1, Topic: "is/", Rude: true, Stay: 3350 * time.Millisecond, Away: 1276 * time.Millisecond,
		}), Faults: []Fault{{Kind: restart, At: 7 * s, For: 25 * s, From: 2}, {Kind: smallOnly, At: 16 * s, For: 60 * s, To: 1}}},
		"a client subscribes while a link lasts and is slow": {Length: 20 * s, People: []PlannedClient{
			{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Pace: 20 * time.Millisecond},
			{Name: "subscriber", Role: subscriber, QoS: 1, Topic: "t/#", Node: 1, Stay: 4 * s, Away: s},
		}, Faults: every(200*time.Millisecond, 8, Fault{Kind: slow, For: 25 * s, To: 1, By: 25 * time.Millisecond})},
		"a node is back at once, and takes long to start": {Length: 25 * s, People: []PlannedClient{
			{Name: "friend", Role: friend, QoS: 1, Topic: "is/", Away: mournTime + s},
			{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Node: 1},
		}, Faults: []Fault{{Kind: kill, At: 8 * s, For: s}, {Kind: slowDisk, At: 9*s + time.Microsecond, For: 15 * s, By: 600 * s}}},
		"a node stops without a majority, and its successor has not heard of the wills": {Length: 15 * s, People: []PlannedClient{
			{Name: "friend", Role: friend, QoS: 1, Topic: "is/", Node: 2, Away: mournTime + s},
			{Name: "writer", Role: writer, QoS: 1, Topic: "kept/writer", Node: 2, Pace: 100 * time.Millisecond},
			{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#"},
		}, Faults: []Fault{{Kind: cutNode, At: 5 * s, For: 6100 * time.Millisecond, From: 1}, {Kind: badDisk, At: 6770 * time.Millisecond, From: 2}}},
		"a machine comes back with a date that is a year ahead": {Length: 30 * s, People: sleepers, Faults: []Fault{
			{Kind: kill, At: 3 * s, For: 2 * s}, {Kind: setDate, At: 4 * s, By: year}, {Kind: restart, At: 9 * s, For: s, From: 1}, {Kind: restart, At: 14 * s, For: s, From: 2},
		}},
		"all nodes lose power, and one of the two that come back is a year ahead": {Length: 30 * s, People: sleepers, Faults: []Fault{
			{Kind: twoBack, At: 3 * s, For: 2 * s, From: 2}, {Kind: setDate, At: 4 * s, By: year},
		}},
		"all nodes come back with other addresses at once": {People: subscribers, Faults: all(Fault{Kind: move, At: 3 * s, For: s})},
	} {
		t.Run(name, func(t *testing.T) {
			p.Seed, p.Nodes, p.Length = 1, 3, max(p.Length, 5*s)
			if s := run(t, &p); len(s.Wrongs) > 0 {
				p, s := smaller(t, &p, s)
				t.Errorf("made smaller:\n%v%v", p, s)
			}
		})
	}
}

// every gives a fault several times.
func every(d time.Duration, n int, f Fault) (all []Fault) {
	for i := range n {
		f.At = 3*time.Second + time.Duration(i)*d
		all = append(all, f)
	}
	return all
}

var members = several("member", 6, PlannedClient{Role: member, QoS: 2, Topic: "$share/group/t/#", Kept: true})

// Seeds that broke a promise once, most of them in every other run.
func TestKnownSeeds(t *testing.T) {
	for seed, what := range map[uint64]string{
		520067:   "a node that was cut off took the members of a group for gone",
		1000042:  "a node that stopped while a link was away, and its successor, both published a will",
		1000164:  "so did one that was cut off, when it was back",
		3000419:  "clients had what was published before they subscribed, behind newer messages",
		4300127:  "a group had no member, by who was asked before it had the members",
		4300158:  "clients of a node that was cut off lacked what a node said that had started since",
		2000222:  "a node that was cut off published a will, and so did its successor",
		3300008:  "a shard stood still, as more was to be stored at once than the log takes",
		1400382:  "a node served before it knew who subscribes at one that lives",
		7000416:  "the judge took a message that was sent again for one of its first connection",
		10030039: "the judge did not count the end of a node whose disk had failed as a fault",
		10031322: "a detour was kept for one end after the other had given up",
		10041284: "a will that was held came after its client had said elsewhere that it is back",
		10200147: "so did one that was inherited, by a node that had no link to there yet",
		20122369: "a successor that was cut off had not heard that a node which stopped had published wills",
		20202317: "a snapshot that a cut link held up kept all tables of the node from being written",
		20405494: "a link that ended before it was used had a node hold no more messages for another one",
		30001363: "a machine that started with a date 30 hours ahead had sessions expire",
		30002228: "a node that had started took a link that ended at once for having heard the other one",
		30012796: "a node died with messages that it held for another, whose clients were never told",
		40001341: "time stood still while a client waited to write behind one of its own that was not read",
		50000064: "a will was sent again before its shard had it on disk, and was stored twice",
		50100121: "a node whose disk failed while it waited for another one never ended",
		50200389: "a node that stopped as it was linked again published a will that had just come to it",
		50400071: "a successor gave up waiting for a node that lives, where the client was by then",
	} {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			p := Make(seed)
			if s := run(t, p); len(s.Wrongs) > 0 {
				t.Errorf("%s:\n%v%v", what, p, s)
			}
		})
	}
}

// A node that comes back ends the connections of subscribers elsewhere only if it may have held
// messages for them when it ended.
func TestSubscriberStays(t *testing.T) {
	const s = time.Second
	for name, faults := range map[string][]Fault{
		"another node loses power":                  {{Kind: kill, At: 3 * s, For: s}},
		"the others are restarted":                  {{Kind: restart, At: 3 * s, For: s}, {Kind: restart, At: 8 * s, For: s, From: 1}},
		"a cut is over before another node is lost": {{Kind: cutNode, At: 3 * s, For: s, From: 2}, {Kind: kill, At: 8 * s, For: s}},
	} {
		t.Run(name, func(t *testing.T) {
			connections := 0
			p := &Plan{Seed: 1, Nodes: 3, Length: 12 * s, Faults: faults, People: []PlannedClient{
				{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Pace: 20 * time.Millisecond},
				{Name: "subscriber", Role: subscriber, QoS: 1, Topic: "t/#", Node: 2},
			}, plant: func(w *World) { connections = len(w.visits) }}
			if s := run(t, p); len(s.Wrongs) > 0 || connections != 1 {
				t.Errorf("the subscriber had %d connections:\n%v%v", connections, p, s)
			}
		})
	}
}
