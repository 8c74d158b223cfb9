package routing

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

func TestRebuildRemovesOnlyUnusedIdentifiers(t *testing.T) {
	c, now := new(localTakeovers), time.Now()
	for i := range 2 * filterRebuildFrom {
		c.record(fmt.Sprint(i))
	}
	c.rebuildIfDue(now, func(func(string)) {})
	c.record("connecting")
	if c.rebuildIfDue(now.Add(time.Second), func(func(string)) {}) {
		t.Error("the filter was rebuilt again after one second")
	}
	c.rebuildIfDue(now.Add(filterRebuildInterval), func(visit func(string)) {
		visit("1")
		c.record("concurrent")
	})
	received := (&frameReader{wire.Decoder{Rest: c.all.encodeBits()}}).readTakeoverFilter()
	for id, want := range map[string]bool{"1": true, "2": false, "connecting": true, "concurrent": true} {
		if got := received.hasBit(hashClientID(id)); got != want {
			t.Errorf("filter has %q: %t, want %t", id, got, want)
		}
	}
}
