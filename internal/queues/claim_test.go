package queues

import (
	"fmt"
	"slices"
	"testing"
)

// The claim of offset 5 is lost with a leader, and the next leader offers that message again.
func TestClaimResultsAreReportedInOrder(t *testing.T) {
	var order claimOrder
	var reported []string
	add := func(offset uint64, wantsDeferral bool) *pendingClaim {
		c := &pendingClaim{position: offset, done: func(isWon bool) { reported = append(reported, fmt.Sprint(offset, " ", isWon)) }}
		if isDeferred := order.add(c); isDeferred != wantsDeferral {
			t.Fatalf("offset %d: deferred is %v", offset, isDeferred)
		}
		return c
	}
	lost, committed, repeated := add(5, false), add(6, false), add(5, true)
	if next := order.decide(committed, true); next != nil || len(reported) > 0 {
		t.Fatalf("reported %v before the first result", reported)
	}
	if order.decide(lost, true) != repeated {
		t.Fatal("the second claim of offset 5 is not proposed after the first")
	}
	order.decide(repeated, false)
	if want := []string{"5 true", "6 true", "5 false"}; !slices.Equal(reported, want) || len(order.byBacklog) > 0 {
		t.Errorf("reported %v, want %v; %d backlogs remain", reported, want, len(order.byBacklog))
	}
}
