package replay

import (
	"encoding/json"
	"strings"

	"github.com/millrace-mq/millrace/internal/history"
)

// bookmarkPrefix begins a bookmark, which is the stored progress of a replay from history. A
// durable session stores the bookmark in the subscription's consumer group field. The prefix is
// followed by a Progress as JSON.
const bookmarkPrefix = "history/"

// Progress is the part of a replay that survives a restart or a change of the session's
// owner. Times are node times.
type Progress struct {
	// Done is true if the replay has no more history to read. In that case the only other fields
	// that are stored are Boundary, Sent and Missed.
	Done bool `json:"done,omitzero"`
	// Since is the start time of the current round (one pass over the history). After is the
	// position of the last message that the round has processed.
	Since int64                   `json:"since,omitzero"`
	After history.MessagePosition `json:"after,omitzero"`
	// Boundary separates replayed messages from live ones. It is nil until the nodes have reported
	// their times.
	Boundary *history.Boundary `json:"boundary,omitzero"`
	// Sent holds, for each node, the time just after that node's last replayed message.
	Sent history.NodeTimes `json:"sent,omitzero"`
	// OnlyQoS0 is true once the history before the boundary has been sent. Later passes over the
	// history only fetch live QoS 0 messages that were dropped.
	OnlyQoS0 bool `json:"only_qos0,omitzero"`
	// Overflowed is true if the session's queue has dropped a message during the replay.
	Overflowed bool `json:"overflowed,omitzero"`
	// Missed is the time range that an interrupted replay skipped. The client is sent a gap notice
	// for this range at the interruption, and once more on a later connection. Missed is cleared
	// after the second notice.
	Missed *history.Gap `json:"missed,omitzero"`
}

// Bookmark encodes the progress. If done is true, it omits the position.
func (p Progress) Bookmark(done bool) string {
	if done {
		// Keep the boundary, because it is needed to discard live copies of replayed messages that
		// arrive after the replay has ended.
		p = Progress{Done: true, Boundary: p.Boundary, Sent: p.Sent, Missed: p.Missed}
	}
	text, _ := json.Marshal(p) // marshaling numbers and strings cannot fail
	return bookmarkPrefix + string(text)
}

// ParseBookmark decodes a bookmark. It returns false if text is not one. A damaged bookmark gives a
// finished replay that has missed everything until now.
func ParseBookmark(text string, now int64) (p Progress, ok bool) {
	text, ok = strings.CutPrefix(text, bookmarkPrefix)
	if !ok {
		return p, false
	}
	if json.Unmarshal([]byte(text), &p) != nil {
		p = Progress{Done: true, Missed: &history.Gap{Until: now, Why: history.Unreadable}}
	}
	// If no boundary was stored, the session holds no live messages for this subscription. The
	// replay must then cover everything up to the current time.
	if !p.Done && p.Boundary == nil {
		p.Boundary = &history.Boundary{Default: now}
	}
	return p, true
}
