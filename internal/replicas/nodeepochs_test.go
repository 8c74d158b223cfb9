package replicas

import (
	"testing"
	"time"
)

// A node that the leader of the catalog has no link to is not dead as long as others hear of it.
func TestNodeIsHeardOfByOthers(t *testing.T) {
	const leader, between, far = 1, 2, 3
	here := NewPeers(leader, nil, nil)
	there := NewPeers(between, func(_ uint64, message []byte) bool { here.Message(between, message); return true }, nil)
	later := func() time.Time { return time.Now().Add(time.Hour) }
	silent := func(what string, want bool) {
		t.Helper()
		if got := here.silence(far, later()) > deathTime; got != want {
			t.Errorf("%s: it counts as dead an hour later: %v, want %v", what, got, want)
		}
	}
	silent("never heard of", true)
	here.Linked(far)
	silent("linked", false)
	here.Lost(far)
	here.mu.heard[far] = here.mu.heard[far].Add(-time.Hour)
	if here.silence(far, time.Now()) <= deathTime {
		t.Error("lost an hour ago: it does not count as dead")
	}
	there.tellHeard(leader)
	if here.silence(far, time.Now()) <= deathTime {
		t.Error("another node has not heard of it, and says so: it does not count as dead")
	}
	there.Linked(far)
	there.tellHeard(leader)
	if s := here.silence(far, time.Now()); s > deathTime {
		t.Errorf("another node has a link to it, and it counts as dead after %v", s)
	}
	here.Linked(far)
	there.tellHeard(leader)
	silent("linked again, and others say so too", false)
}
