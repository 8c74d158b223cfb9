package broker

import (
	"reflect"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/replay"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// A stored bookmark can be restored.
func TestStoredBookmarks(t *testing.T) {
	b := &Broker{clock: clock.New(clock.TimeSource{Wall: time.Now, Up: func() time.Duration { return 0 }})}
	b.history.fetcher = replay.NewFetcher(b.clock)
	restore := func(text string) *historyRewind {
		s := &subscription{Filter: "a/#", Owner: new(Client)}
		s.More = &session.RareSubOptions{Source: text}
		if !b.restoreRewind(s) {
			t.Fatalf("%s is not recognized", text)
		}
		return rewindOf(s)
	}
	const stored = `history/{"since":5,"after":{"Time":7,"Block":2,"Index":3},"boundary":{"times":{"1":9},"default":8}}`
	want := replay.Progress{
		Since: 5, After: history.MessagePosition{Time: 7, Block: 2, Index: 3},
		Boundary: &history.Boundary{Times: history.NodeTimes{1: 9}, Default: 8},
	}
	if r := restore(stored); !reflect.DeepEqual(r.Progress, want) || !r.defersLive() || r.bookmark() != stored {
		t.Errorf("got %s", r.bookmark())
	}
	if r := restore("history/{"); r.defersLive() || r.Missed == nil {
		t.Errorf("a damaged bookmark is not reported as a gap: %s", r.bookmark())
	}
}
