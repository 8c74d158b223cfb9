package history

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/topic"
)

// What clients say and see of the past; docs/history.md tells how.
const (
	// FilterPrefix begins the filter $history/<since>/<filter>.
	FilterPrefix = "$history/"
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
	Cause  GapCause  `json:"cause"`
	Detail string    `json:"detail"`
}

// CutSince takes $history/<since>/<filter> apart. Any other filter is the rest as a whole.
func CutSince(filter string) (since, rest string, ok bool) {
	if after, ok := strings.CutPrefix(filter, FilterPrefix); ok {
		if since, rest, _ = strings.Cut(after, "/"); rest != "" {
			return since, rest, true
		}
	}
	return "", filter, false
}

// Reaches tells whether a subscription is for messages of a topic. Its filter is as the client has
// sent it: it may be shared, or begin in the past.
func Reaches(filter, name string) bool {
	_, filter, _ = CutSince(filter)
	_, filter, _, err := topic.ParseShared(filter)
	return err == nil && topic.Match([]byte(filter), []byte(name))
}
