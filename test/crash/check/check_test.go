package check

import (
	"strings"
	"testing"
)

func TestCorrectHistoryHasNoViolations(t *testing.T) {
	for seed := range uint64(100) {
		log, deliveries := newWorld(seed, noBug).live()
		if len(log)+len(deliveries) > 0 {
			t.Fatalf("seed %d:\n%s\n%s", seed, strings.Join(log, "\n"), strings.Join(deliveries, "\n"))
		}
	}
}

// For each rule, an injected bug violates the rule and the checker must detect it.
func TestPlantedBugsAreFound(t *testing.T) {
	words := [bugs]string{
		ackBeforeStore: "is lost", storeTwice: "is stored at", storeRefused: "was rejected but is stored", storeStranger: "never sent",
		wrongOffset: "but is stored at", swapBatches: "is stored out of order", settleTwo: "never received", settleLost: "was committed",
		silentRedeliver: "again while it is in flight", tooOften: "are allowed", deadLetterForgotten: "has not settled", keysIgnored: "of key",
		resurrect: "which is in the dead-letter queue", skipMessage: "never received", rejectedAgain: "which it has rejected",
	}
	for b := noBug + 1; b < bugs; b++ {
		t.Run(bugNames[b], func(t *testing.T) {
			var last []string
			for seed := range uint64(20) {
				log, deliveries := newWorld(seed, b).live()
				last = append(log, deliveries...)
				for _, finding := range last {
					if strings.Contains(finding, words[b]) {
						return
					}
				}
			}
			t.Errorf("not found in 20 histories; the last one:\n%s", strings.Join(last, "\n"))
		})
	}
}

func TestReplicas(t *testing.T) {
	a := []ReplicaRecord{{1, "a"}, {2, "b"}, {3, "c"}}
	for _, c := range []struct {
		b    []ReplicaRecord
		good bool
	}{
		{a, true}, {a[:2], true}, {a[1:], true}, {nil, true}, {[]ReplicaRecord{{2, "x"}}, false}, {[]ReplicaRecord{{1, "a"}, {3, "b"}}, false},
	} {
		if found := CompareReplicas(a, c.b); (len(found) == 0) != c.good {
			t.Errorf("%v and %v: %v", a, c.b, found)
		}
	}
}

// These cases cover log histories that the simulation in world_test.go does not produce.
func TestLogHistories(t *testing.T) {
	for name, c := range map[string]struct {
		play func(l *LogChecker)
		want string
	}{
		"a hole": {func(l *LogChecker) {
			l.Sent(1, 1, 1)
			l.Sent(2, 1, 2)
			l.Stored(1, MessagePosition{0, 0})
			l.Stored(2, MessagePosition{0, 2})
		}, "continues at offset 2"},
		"dropped by retention": {func(l *LogChecker) { l.Sent(1, 1, 1); l.Acknowledged(1, MessagePosition{0, 0}); l.KeptFrom(0, 1) }, ""},
		"two acknowledgements": {func(l *LogChecker) {
			l.Sent(1, 1, 1)
			l.Acknowledged(1, MessagePosition{0, 0})
			l.Acknowledged(1, MessagePosition{0, 1})
		}, "was acknowledged at both"},
		"unknown, never there": {func(l *LogChecker) { l.Sent(1, 1, 1) }, ""},
		"unknown, there once":  {func(l *LogChecker) { l.Sent(1, 1, 1); l.Stored(1, MessagePosition{0, 0}) }, ""},
		"unsent":               {func(l *LogChecker) { l.Acknowledged(1, MessagePosition{0, 0}) }, "was not sent"},
		"refused, then stored": {func(l *LogChecker) { l.Sent(1, 1, 1); l.Refused(1); l.Unknown(1); l.Stored(1, MessagePosition{0, 0}) }, ""},
		"told nowhere, lost":   {func(l *LogChecker) { l.Sent(1, 1, 1); l.Acknowledged(1, MessagePosition{0, UnknownOffset}) }, "at 0/? and is lost"},
		"told nowhere, there": {func(l *LogChecker) {
			l.Sent(1, 1, 1)
			l.Acknowledged(1, MessagePosition{0, UnknownOffset})
			l.Stored(1, MessagePosition{0, 0})
		}, ""},
		"told elsewhere": {func(l *LogChecker) {
			l.Sent(1, 1, 1)
			l.Acknowledged(1, MessagePosition{1, UnknownOffset})
			l.Stored(1, MessagePosition{0, 0})
		}, "is stored at"},
		"told once": {func(l *LogChecker) {
			l.Sent(1, 1, 1)
			l.Acknowledged(1, MessagePosition{0, 1})
			l.Acknowledged(1, MessagePosition{0, UnknownOffset})
			l.Stored(1, MessagePosition{0, 0})
		}, "is stored at"},
		"one number twice": {func(l *LogChecker) { l.Sent(1, 1, 1); l.Sent(1, 2, 1) }, "invalid history"},
	} {
		l := NewLog()
		c.play(l)
		found := strings.Join(l.Done(), "\n")
		if (found == "") != (c.want == "") || !strings.Contains(found, c.want) {
			t.Errorf("%s: found %q, want %q", name, found, c.want)
		}
	}
}

func TestDeliveryHistories(t *testing.T) {
	at := MessagePosition{0, 5}
	for name, c := range map[string]struct {
		play func(d *DeliveryChecker)
		want string
	}{
		"dropped by retention": {func(d *DeliveryChecker) { d.Dropped(0, 6) }, ""},
		"another offset":       {func(d *DeliveryChecker) { d.Delivered("g", 1, MessagePosition{0, 6}, "", 1); d.Ended("g", 1, Settled) }, "it was acknowledged at"},
		"a wrong count":        {func(d *DeliveryChecker) { d.Delivered("g", 1, at, "", 2); d.Ended("g", 1, Settled) }, "the reported delivery count is 2"},
		"settled again": {func(d *DeliveryChecker) {
			d.Delivered("g", 1, at, "", 1)
			d.Ended("g", 1, Settled)
			d.Delivered("g", 1, at, "", 2)
		}, "which it has settled"},
		"after a failover": {func(d *DeliveryChecker) {
			d.Delivered("g", 1, at, "", 1)
			d.Failover(0)
			d.Delivered("g", 1, at, "", 1)
			d.Ended("g", 1, Settled)
		}, ""},
		"told nowhere": {func(d *DeliveryChecker) {
			d.Delivered("g", 1, MessagePosition{0, UnknownOffset}, "", 1)
			d.Ended("g", 1, Settled)
		}, ""},
		"unknown group": {func(d *DeliveryChecker) { d.Delivered("x", 1, at, "", 1); d.Dropped(0, 6) }, "unexpected group"},
		"buried twice":  {func(d *DeliveryChecker) { d.DeadLetter("g", 1); d.DeadLetter("g", 1) }, "twice in the dead-letter queue"},
		"buried before": {func(d *DeliveryChecker) {
			d.Delivered("g", 1, at, "", 1)
			d.Failover(0)
			d.DeadLetterBefore("g", 1)
			d.Delivered("g", 1, at, "", 1)
		}, ""},
		"buried now": {func(d *DeliveryChecker) {
			d.Delivered("g", 1, at, "", 1)
			d.DeadLetter("g", 1)
			d.Delivered("g", 1, at, "", 1)
		}, "is in the dead-letter queue"},
		"buried unread":   {func(d *DeliveryChecker) { d.DeadLetter("g", 1) }, ""},
		"ended, not got":  {func(d *DeliveryChecker) { d.Ended("g", 1, Nacked); d.Dropped(0, 6) }, "never received"},
		"not finished":    {func(d *DeliveryChecker) { d.Delivered("g", 1, at, "", 1); d.Ended("g", 1, Nacked) }, "has not settled"},
		"stranger buried": {func(d *DeliveryChecker) { d.DeadLetter("x", 1); d.Dropped(0, 6) }, "unexpected group"},
	} {
		d := NewDeliveries(DeliverySettings{}, "g")
		d.Published(1, at, "")
		c.play(d)
		found := strings.Join(d.Done(), "\n")
		if (found == "") != (c.want == "") || !strings.Contains(found, c.want) {
			t.Errorf("%s: found %q, want %q", name, found, c.want)
		}
	}
}

// The number of reported violations is bounded, so a badly broken run cannot exhaust memory.
func TestFindingsAreBounded(t *testing.T) {
	l := NewLog()
	for i := range uint64(1000) {
		l.Stored(i, MessagePosition{0, i})
	}
	found := l.Done()
	if len(found) != maxFindings+1 || found[maxFindings] != "and 950 more" {
		t.Errorf("%d findings, the last %q", len(found), found[len(found)-1])
	}
}
