package replay

import (
	"bytes"
	"encoding/json"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// ParseSince parses the start time of a replay and returns it as node time. The text is an RFC 3339
// timestamp, Unix milliseconds, or a duration that is subtracted from the current time. A time in
// the future is clamped to the current time.
func ParseSince(c *clock.Clock, now int64, text string) (since int64, ok bool) {
	if ms, err := strconv.ParseUint(text, 10, 47); err == nil {
		since = c.FromDate(time.UnixMilli(int64(ms)))
	} else if d, err := config.ParseDuration(text); err == nil {
		since = c.FromDate(c.Date(now).Add(-d)) // node time can omit an outage
	} else if date, err := time.Parse(time.RFC3339, text); err == nil {
		since = c.FromDate(date)
	} else {
		return 0, false
	}
	return max(0, min(since, now)), true
}

// NewMessage returns a message from the history, marked as replayed, with prefix before its topic.
func NewMessage(c *clock.Clock, prefix string, old *history.PastMessage) *message.Message {
	props := mqtt.UserProperties(nil).Append(history.TimeProperty, strconv.FormatInt(c.Date(old.Time).UnixMilli(), 10))
	return &message.Message{Topic: []byte(prefix + old.Topic), Props: append(props, old.Props...), Payload: old.Payload, Expires: old.Expires, QoS: old.QoS}
}

// replayedPrefix holds the bytes with which the encoded properties of every replayed message begin.
var replayedPrefix = func() []byte {
	props := mqtt.UserProperties(nil).Append(history.TimeProperty, "")
	return props[:len(props)-2] // without the length of the value
}()

// IsReplayed reports whether a message in a session came from the history.
func IsReplayed(m *message.Message, retain bool) bool {
	return retain && m != nil && bytes.HasPrefix(m.Props, replayedPrefix)
}

// NewGapNotice returns the message that reports a gap in the replay of a filter.
func NewGapNotice(c *clock.Clock, filter string, g history.Gap) *message.Message {
	date := func(t int64) time.Time { return c.Date(t).UTC() }
	notice := history.GapNotice{Filter: filter, Since: date(g.Since), Until: date(g.Until), Cause: g.Why, Detail: g.Why.Explain()}
	text, _ := json.Marshal(notice) // marshaling times and strings cannot fail
	return &message.Message{Topic: []byte(history.GapTopic), Payload: text}
}
