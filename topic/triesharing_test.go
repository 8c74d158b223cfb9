package topic

import (
	"fmt"
	"sync"
	"testing"
)

// Subscriptions below one first level do not exclude each other, and agree on the nodes that they
// create.
func TestWildcardSubscriptionsRunConcurrently(t *testing.T) {
	const devices = 2000
	r := NewRouter[int]()
	lock := r.trieLock("dev")
	lock.RLock() // a subscription in progress
	defer lock.RUnlock()
	var subscribers [4]int
	var wg sync.WaitGroup
	for i := range subscribers {
		wg.Go(func() {
			for d := range devices {
				r.Subscribe(fmt.Sprintf("dev/%d/+/cmd/#", d), &subscribers[i])
			}
		})
	}
	wg.Wait()
	if got, want := r.Counts(), (Counts{Filters: devices, Subscriptions: devices * len(subscribers)}); got != want {
		t.Errorf("counts are %+v, want %+v", got, want)
	}
	// A subscriber that loses the race to create a node gets the existing one.
	if dev, path := r.child(&r.root, 0, "dev"); r.addChild(&r.root, 0, path, "dev") != dev {
		t.Error("a trie node was created twice")
	}
}
