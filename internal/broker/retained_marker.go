package broker

import (
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// endMarker is the state of a subscription that waits for its end marker (see
// message.EndMarkerTopic). The marker is the last walk of the client's retainedReplay, so it
// survives a reconnect, a restart and a failover like any other walk.
//
// The marker is sent only when the client has acknowledged the retained messages. It could
// otherwise overtake those with a higher QoS, in the session's queue or in the client's library.
type endMarker struct {
	reached bool // all earlier walks have finished
	// last is the result of Session.LastRetained at that time. It covers the live messages that
	// made a walk skip their topics, and the messages of a restored session.
	last session.MessageRef
}

// isEndMarker reports whether a global filter of the client requests an end marker.
func (c *Client) isEndMarker(filter string) bool {
	return len(filter) > 0 && filter[0] == '$' && message.IsEndMarker(c.tenant().LocalFilter(filter))
}

// sendEndMarker passes the walk's marker to the session, or returns false if it must wait for an
// acknowledgement.
func (r *retainedWalk) sendEndMarker(w *Worker, c *Client) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !r.marker.reached {
		w.deliverBroadcasts(c)
		*r.marker = endMarker{reached: true, last: c.sess.LastRetained()}
	}
	if c.sess.AwaitsRetainedAck(r.marker.last) {
		return false
	}
	m := &message.Message{Topic: []byte(r.filter), QoS: 1}
	defer m.Return()
	d := c.sess.Deliver(w.turn.Now(), m, &r.opts, true)
	if d.Reason == session.NoRoom {
		return false
	}
	w.Send(c, m, &d)
	return true
}
