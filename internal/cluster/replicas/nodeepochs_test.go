package replicas

import (
	"testing"
	"time"
)

// A node with no link to the catalog leader is not declared dead while another node can reach it.
func TestNodeReachableByPeersIsNotDead(t *testing.T) {
	const leader, between, far = 1, 2, 3
	here := NewPeers(leader, func(uint64, []byte) bool { return true }, nil)
	there := NewPeers(between, func(_ uint64, message []byte) bool { here.HandleMessage(between, message); return true }, nil)
	later := func() time.Time { return time.Now().Add(time.Hour) }
	silent := func(what string, want bool) {
		t.Helper()
		if got := here.timeSinceContact(far, later()) > nodeDeathTimeout; got != want {
			t.Errorf("%s: it counts as dead an hour later: %v, want %v", what, got, want)
		}
	}
	silent("never heard of", true)
	here.Linked(far)
	silent("linked", false)
	here.Lost(far)
	here.mu.heard[far] = here.mu.heard[far].Add(-time.Hour)
	if here.timeSinceContact(far, time.Now()) <= nodeDeathTimeout {
		t.Error("lost an hour ago: it does not count as dead")
	}
	there.reportReachable(leader)
	if here.timeSinceContact(far, time.Now()) <= nodeDeathTimeout {
		t.Error("another node has not heard of it, and says so: it does not count as dead")
	}
	there.Linked(far)
	there.reportReachable(leader)
	if s := here.timeSinceContact(far, time.Now()); s > nodeDeathTimeout {
		t.Errorf("another node has a link to it, and it counts as dead after %v", s)
	}
	here.Linked(far)
	there.reportReachable(leader)
	silent("linked again, and others say so too", false)
}
