package broker

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/replay"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// bookmark returns the replay's progress as text to store with the subscription. It returns "" for
// a nil receiver.
func (r *historyRewind) bookmark() string {
	if r == nil {
		return ""
	}
	return r.Bookmark(r.phase >= draining)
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
	progress, marked := replay.ParseBookmark(name, b.clock.Now())
	// A queue subscription stores its consumer group in the same field as a bookmark. Do not
	// mistake a group whose name looks like a bookmark for one.
	marked = marked && !message.Reserved([]byte(routingFilter(s.Filter)))
	if !marked && routingFilter(s.Filter) == s.Filter {
		return false
	}
	if !marked {
		progress = replay.Progress{Done: true}
	}
	r := newHistoryRewind(b, s)
	r.Progress = progress
	if r.Boundary != nil {
		r.Boundary = r.Boundary.Clone()
		b.clock.NotBefore(max(r.Boundary.Default, r.Boundary.At(b.history.node)))
		now := b.clock.Now()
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
		if o.Released || replay.IsReplayed(o.Message, o.Retain) {
			return 0
		}
		return 1
	}
	for _, list := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		slices.SortStableFunc(list, func(x, y session.SnapshotMessage) int { return rank(&x) - rank(&y) })
	}
	c.sess.Restore(now, n)
	c.sess.RestoreDeferred(func(m *message.Message, retain bool) bool {
		return !replay.IsReplayed(m, retain) && slices.ContainsFunc(c.readRare().rewinding, func(r *historyRewind) bool {
			name, ok := bytes.CutPrefix(m.Topic, []byte(r.prefix))
			return ok && r.defersLive() && topic.Match([]byte(routingFilter(r.s.Filter)), name)
		})
	})
}
