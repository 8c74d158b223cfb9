package topic

import (
	"maps"
	"testing"

	"pgregory.net/rapid"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// memberCounts records the calls made by Each: the number of members by group and filter.
type memberCounts map[[2]string]int

// Each visits every filter and group that has subscribers.
func TestEach(t *testing.T) {
	tier.CheckProperty(t, func(t *rapid.T) {
		r, want := NewRouter[int](), map[[2]string]map[*int]bool{}
		who := []*int{new(int), new(int), new(int)}
		levels := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "", "+"}), 1, 3)
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			filter := ""
			for i, l := range levels.Draw(t, "levels") {
				if i > 0 {
					filter += "/"
				}
				filter += l
			}
			if rapid.Bool().Draw(t, "all below") {
				filter += "/#"
			}
			if filter == "" {
				continue
			}
			s, group := rapid.SampledFrom(who).Draw(t, "who"), rapid.SampledFrom([]string{"", "g", "h"}).Draw(t, "group")
			key := [2]string{group, filter}
			if want[key] == nil {
				want[key] = map[*int]bool{}
			}
			switch comes := rapid.Bool().Draw(t, "comes"); {
			case comes && group == "":
				r.Subscribe(filter, s)
				want[key][s] = true
			case comes:
				r.SubscribeShared(group, filter, s)
				want[key][s] = true
			case group == "":
				r.Unsubscribe(filter, s)
				delete(want[key], s)
			default:
				r.UnsubscribeShared(group, filter, s)
				delete(want[key], s)
			}
		}
		there, expected := memberCounts{}, memberCounts{}
		r.Each(func(group, filter string, members int) {
			if _, twice := there[[2]string{group, filter}]; twice {
				t.Fatalf("%s %s was visited twice", group, filter)
			}
			there[[2]string{group, filter}] = members
		})
		for key, members := range want {
			n := len(members)
			if key[0] == "" {
				n = min(n, 1)
			}
			if n > 0 {
				expected[key] = n
			}
		}
		if !maps.Equal(there, expected) {
			t.Fatalf("Each: %v\nwant: %v", there, expected)
		}
	})
}
