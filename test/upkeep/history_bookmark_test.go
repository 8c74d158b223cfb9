package upkeep

import (
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
)

// A replay that an earlier version left unfinished continues after an upgrade.
//
// In the fixture, messages 0 to 2 were published to a/x. The persistent session "late" then
// subscribed to a/# with history-since 0, received message 0 and disconnected without acknowledging
// it. Messages 3 and 4 were published afterwards, and that version stored them only in the history.
func TestUnfinishedReplayOfEarlierVersion(t *testing.T) {
	cfg := config(unpack(t, "e9a2aaba_replay"))
	cfg.History.MaxAge = 876000 * time.Hour
	node, _ := start(t, cfg)
	publish(t, connect(t, node, "sensor", true), "a/x", "5", 1, false)
	late := connect(t, node, "late", false)
	var got []string
	for i := 0; i < 20 && !slices.Contains(got, "5"); i++ {
		if m := receive(t, late); string(m.Topic) != history.GapTopic {
			got = append(got, string(m.Payload))
		}
	}
	// The older version stored its position once per page, so the two messages that it had already
	// delivered to the session are repeated.
	if want := []string{"0", "1", "0", "1", "2", "3", "4", "5"}; !slices.Equal(got, want) {
		t.Errorf("received %q, want %q", got, want)
	}
}
