package routing

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

func TestRebuildRemovesOnlyUnusedClaims(t *testing.T) {
	c, now := new(localClaims), time.Now()
	for i := range 2 * claimRebuildFrom {
		c.recordClaim(fmt.Sprint(i))
	}
	c.rebuildIfDue(now, func(func(string)) {})
	c.recordClaim("connecting")
	if c.rebuildIfDue(now.Add(time.Second), func(func(string)) {}) {
		t.Error("the filter was rebuilt again after one second")
	}
	c.rebuildIfDue(now.Add(claimRebuildInterval), func(visit func(string)) {
		visit("1")
		c.recordClaim("concurrent")
	})
	received := (&frameReader{wire.Decoder{Rest: c.all.encodeBits()}}).readClaimFilter()
	for id, want := range map[string]bool{"1": true, "2": false, "connecting": true, "concurrent": true} {
		if got := received.hasBit(hashClientID(id)); got != want {
			t.Errorf("filter has %q: %t, want %t", id, got, want)
		}
	}
}
