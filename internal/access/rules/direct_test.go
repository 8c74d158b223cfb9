package rules

import (
	"math/rand/v2"
	"testing"
)

func TestPublishDirectlyEqualsFor(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	some := func(values ...string) []string {
		if r.IntN(3) > 0 {
			return nil
		}
		return []string{values[r.IntN(len(values))]}
	}
	pick := func(values ...string) string { return values[r.IntN(len(values))] }
	direct := 0
	for range 3000 {
		list := make([]*Rule, r.IntN(8))
		for i := range list {
			list[i] = &Rule{
				ClientMatch: ClientMatch{Users: some("a", "b", "*"), Groups: some("g", "h"), Clients: some("a*", "b"), Anonymous: OptionalBool(r.IntN(9) / 7)},
				Allow:       r.IntN(3) > 0, Actions: Operation(1 + r.IntN(3)), Retain: OptionalBool(r.IntN(9) / 4),
				Topics: []string{pick("#", "t/%u", "t/%c/#", "+/a", "t/#", "$queue/#", "%u/+")}[:min(1, r.IntN(6))],
			}
		}
		set := New(list, map[string][]string{"c": {"g"}})
		for range 30 {
			c := &Client{User: pick("", "a", "b", "c", "d", "a/b", "+"), ID: pick("a", "b", "ab", "a/b"), Groups: some("g", "h")}
			topic, retain := []byte(pick("t", "t/a", "t/b", "t/a/b", "a/a", "t/d", "$queue/q", "$other/a")), r.IntN(2) == 0
			got, ok := set.PublishDirectly(c, topic, 1, retain)
			if want := set.For(c).Publish(topic, 1, retain); ok && got != want {
				t.Fatalf("%+v publishes to %s: the verdict is %+v, want %+v", c, topic, got, want)
			} else if ok {
				direct++
			}
		}
	}
	if direct < 10_000 {
		t.Errorf("only %d checks were direct", direct)
	}
}
