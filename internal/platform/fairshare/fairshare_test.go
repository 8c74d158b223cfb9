package fairshare

import (
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// EvictionOrder returns the same order as evicting one entry at a time.
func TestLargestOwnerIsEvictedFirst(t *testing.T) {
	rng := tier.NewRand(t)
	for range 200 {
		list := make([]int, rng.IntN(60))
		for i := range list {
			list[i] = min(rng.IntN(9), rng.IntN(9))
		}
		left := make([]int, len(list)) // indexes of the entries not yet evicted
		for i := range left {
			left[i] = i
		}
		for n, got := range EvictionOrder(list, func(who int) int { return who }) {
			held := map[int]int{}
			limit := 0
			for _, i := range left {
				held[list[i]]++
				limit = max(limit, held[list[i]])
			}
			at := slices.IndexFunc(left, func(i int) bool { return held[list[i]] == limit })
			if got != left[at] {
				t.Fatalf("%v: place %d makes way as number %d, want %d", list, got, n, left[at])
			}
			left = slices.Delete(left, at, at+1)
		}
	}
}
