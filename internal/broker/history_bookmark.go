package broker

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// bookmarkPrefix begins a bookmark, which is the stored progress of a replay from history. A
// durable session stores the bookmark in the subscription's consumer group field. The prefix is
// followed by a replayProgress as JSON.
const bookmarkPrefix = "history/"

// replayProgress is the part of a replay that survives a restart or a change of the session's
// owner. Times are node times.
type replayProgress struct {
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

// bookmark returns the replay's progress as text to store with the subscription. It returns "" for
// a nil receiver.
func (r *historyRewind) bookmark() string {
	if r == nil {
		return ""
	}
	progress := r.replayProgress
	if r.phase >= draining {
		// Keep the boundary, because it is needed to discard live copies of replayed messages that
		// arrive after the replay has ended.
		progress = replayProgress{Done: true, Boundary: r.Boundary, Sent: r.Sent, Missed: r.Missed}
	}
	text, _ := json.Marshal(progress) // marshaling numbers and strings cannot fail
	return bookmarkPrefix + string(text)
}

// storeBookmark stores the replay's progress if the session is durable. The write is ordered after
// the messages delivered to the session so far.
func (r *historyRewind) storeBookmark() {
	if d := owner(r.s).durable; d != nil && !d.ending {
		d.shard.Subscribe(sessionstore.CommitWaiters{}, d.sid, r.s.Filter, &r.s.SubOptions, r.bookmark())
	}
}

// restoreRewind recreates the replay of a stored subscription from its bookmark. It returns false
// if the subscription did not request a replay.
func (b *Broker) restoreRewind(s *subscription) bool {
	name, _ := sourceName(s.More)
	text, marked := strings.CutPrefix(name, bookmarkPrefix)
	// A queue subscription stores its consumer group in the same field as a bookmark. Do not
	// mistake a group whose name starts with bookmarkPrefix for a bookmark.
	marked = marked && !message.Reserved([]byte(routingFilter(s.Filter)))
	if !marked && routingFilter(s.Filter) == s.Filter {
		return false
	}
	r, now := newHistoryRewind(b, s), b.clock.Now()
	if !marked {
		r.Done = true
	} else if json.Unmarshal([]byte(text), &r.replayProgress) != nil {
		r.replayProgress = replayProgress{Done: true, Missed: &history.Gap{Until: now, Why: history.Unreadable}}
	}
	// If no boundary was stored, the session holds no live messages for this subscription. The
	// replay must then cover everything up to the current time.
	if !r.Done && r.Boundary == nil {
		r.Boundary = &history.Boundary{Default: now}
	}
	if r.Boundary != nil {
		r.Boundary = r.Boundary.Clone()
		b.clock.NotBefore(max(r.Boundary.Default, r.Boundary.At(b.history.node)))
		now = b.clock.Now()
		// Until r.boundaryUntil, live messages from before the boundary are discarded as duplicates
		// of replayed ones. Set that deadline only if the clock is past the boundary. Otherwise new
		// messages would get timestamps before the boundary and be mistaken for duplicates.
		if age := now - r.Boundary.Default; age >= 0 && now >= r.Boundary.At(b.history.node) {
			r.boundaryUntil = b.awake() + lateCopyWindow - age
		}
	}
	if !r.Done {
		r.openCursor()
	}
	r.attach(s)
	return true
}

// replayedPrefix holds the bytes with which the encoded properties of every replayed message begin.
var replayedPrefix = func() []byte {
	props := mqtt.UserProperties(nil).Append(history.TimeProperty, "")
	return props[:len(props)-2] // without the length of the value
}()

// isReplayed reports whether a message in a session came from the history.
func isReplayed(m *message.Message, retain bool) bool {
	return retain && m != nil && bytes.HasPrefix(m.Props, replayedPrefix)
}

// restoreSession restores the client's session from n. restoreRewind must already have been called
// for its subscriptions.
//
// The journal lists messages in the order in which the session accepted them, so a replayed message
// can be listed after live messages that must be sent after the replay. To restore the sending
// order, restoreSession moves the replayed messages to the front. It also marks the live messages
// of unfinished replays as deferred again.
func (c *Client) restoreSession(now int64, n *session.Snapshot) {
	if !slices.ContainsFunc(n.Subscriptions, func(s *subscription) bool { return rewindOf(s) != nil }) {
		c.sess.Restore(now, n)
		return
	}
	rank := func(o *session.SnapshotMessage) int {
		if o.Released || isReplayed(o.Message, o.Retain) {
			return 0
		}
		return 1
	}
	for _, list := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		slices.SortStableFunc(list, func(x, y session.SnapshotMessage) int { return rank(&x) - rank(&y) })
	}
	c.sess.Restore(now, n)
	c.sess.RestoreDeferred(func(m *message.Message, retain bool) bool {
		return !isReplayed(m, retain) && slices.ContainsFunc(c.readRare().rewinding, func(r *historyRewind) bool {
			name, ok := bytes.CutPrefix(m.Topic, []byte(r.prefix))
			return ok && r.defersLive() && topic.Match([]byte(routingFilter(r.s.Filter)), name)
		})
	})
}
