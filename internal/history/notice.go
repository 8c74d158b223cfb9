package history

import "time"

// What clients say and see of the past; docs/history.md tells how.
const (
	// SinceProperty is the user property of a SUBSCRIBE whose subscriptions begin in the past.
	SinceProperty = "history-since"
	// TimeProperty is that of a message of the past: when it was published, in Unix milliseconds.
	TimeProperty = "history-time"
	// GapTopic is where a subscriber is told that something may be missing: see GapNotice.
	GapTopic = "$history/gap"
)

// GapNotice is the payload of a message on GapTopic, as JSON.
type GapNotice struct {
	Filter string    `json:"filter"` // of the subscription
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until"`
	Cause  Cause     `json:"cause"`
	Detail string    `json:"detail"`
}
