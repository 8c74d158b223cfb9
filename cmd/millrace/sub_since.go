package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/mqtt"
)

// rewound gives the SUBSCRIBE with where it is to begin. That is said as a time ago, since the
// clock of the broker may be another.
func (o *subOptions) rewound(s *mqtt.Subscribe) *mqtt.Subscribe {
	if o.since.IsZero() {
		return s
	}
	with := *s
	with.Properties.User = slices.Clone(s.Properties.User)
	with.Properties.AddUser(history.SinceProperty, fmt.Sprint(max(0, time.Since(o.since.Time).Milliseconds())+1, "ms"))
	return &with
}

// lateness is how long a message is taken to have been on its way, at most.
const lateness = 2 * time.Second

// advance notes where the next connection is to begin, after a message was printed.
func (o *subOptions) advance(p *mqtt.Publish) {
	if o.since.IsZero() {
		return
	}
	at := time.Now()
	if text, old := p.Properties.User.Get(history.TimeProperty); old && p.Retain {
		if ms, err := strconv.ParseInt(string(text), 10, 64); err == nil {
			at = time.UnixMilli(ms)
		}
	}
	if at = at.Add(-lateness); at.After(o.since.Time) {
		o.since.Time = at
	}
}

// tellsOfGap says so if a message is the broker's word that something of the past may be missing.
func (o *subOptions) tellsOfGap(p *mqtt.Publish) bool {
	var gap history.GapNotice
	if string(p.Topic) != history.GapTopic || json.Unmarshal(p.Payload, &gap) != nil {
		return false
	}
	_, _ = fmt.Fprintf(o.notes, "%s: messages from %s to %s may be missing: %s\n",
		visible(gap.Filter), gap.Since.Local().Format(time.DateTime), gap.Until.Local().Format(time.DateTime), visible(gap.Detail))
	return true
}
