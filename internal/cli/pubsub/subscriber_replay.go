package pubsub

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/mqtt"
)

// withReplayStart returns a copy of s that requests a history replay from the time given by
// Since. It returns s itself if Since is not set. The start time is sent as a relative duration
// because the broker's clock may differ from the local one.
func (sub *Subscriber) withReplayStart(s *mqtt.Subscribe) *mqtt.Subscribe {
	if sub.Since.IsZero() {
		return s
	}
	with := *s
	with.Properties.User = slices.Clone(s.Properties.User)
	with.Properties.AddUser(history.SinceProperty, fmt.Sprint(max(0, time.Since(sub.Since).Milliseconds())+1, "ms"))
	return &with
}

// replayOverlap is the assumed maximum delivery latency. After a reconnect, replay starts this long
// before the last printed message.
const replayOverlap = 2 * time.Second

// advanceReplayStart records that p has been received. If Since is set, the replay after the next
// reconnect starts replayOverlap before the time of p. The start time never moves backward.
func (sub *Subscriber) advanceReplayStart(p *mqtt.Publish) {
	if sub.Since.IsZero() {
		return
	}
	at := time.Now()
	if text, old := p.Properties.User.Get(history.TimeProperty); old && p.Retain {
		if ms, err := strconv.ParseInt(string(text), 10, 64); err == nil {
			at = time.UnixMilli(ms)
		}
	}
	at = at.Add(-replayOverlap)
	if at.After(sub.Since) {
		sub.Since = at
	}
}

// handleGapNotice reports whether p is a notice of a gap in the history. If so, it calls
// ReportGap.
func (sub *Subscriber) handleGapNotice(p *mqtt.Publish) bool {
	var gap history.GapNotice
	if string(p.Topic) != history.GapTopic || json.Unmarshal(p.Payload, &gap) != nil {
		return false
	}
	sub.ReportGap(gap)
	return true
}
