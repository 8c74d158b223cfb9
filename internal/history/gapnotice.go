package history

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// Names that MQTT clients use to replay messages from history. See docs/messaging/history.md.
const (
	// FilterPrefix is the prefix of a replay filter, $history/<since>/<filter>.
	FilterPrefix = message.HistoryPrefix
	// SinceProperty is the SUBSCRIBE user property that requests a replay from a given time.
	SinceProperty = "history-since"
	// TimeProperty is the user property of a replayed message that holds its publish time, in Unix
	// milliseconds.
	TimeProperty = "history-time"
	// GapTopic is the topic on which a subscriber receives a GapNotice when a replay may be missing
	// messages.
	GapTopic = "$history/gap"
)

// GapNotice is the JSON payload of a message on GapTopic.
type GapNotice struct {
	Filter string    `json:"filter"` // filter of the affected subscription
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until"`
	Cause  GapCause  `json:"cause"`
	Detail string    `json:"detail"`
}

// CutSince splits a filter of the form $history/<since>/<filter>. For any other filter it returns
// "", filter, false.
func CutSince(filter string) (since, rest string, ok bool) {
	if after, ok := strings.CutPrefix(filter, FilterPrefix); ok {
		since, rest, _ = strings.Cut(after, "/")
		if rest != "" {
			return since, rest, true
		}
	}
	return "", filter, false
}

// SubscriptionMatches reports whether a subscription matches the topic name. filter is in the form
// sent by the client, and may have a shared subscription prefix or a $history prefix.
func SubscriptionMatches(filter, name string) bool {
	_, filter, _ = CutSince(filter)
	_, filter, _, err := topic.ParseShared(filter)
	return err == nil && topic.Match([]byte(filter), []byte(name))
}
