package routing

import (
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
)

// resendBuffer holds messages for another node's clients without a durable session while the link
// to it is down: all of QoS 1 and 2, in order, as nobody knows what is subscribed to there
// meanwhile. When there are too many their topics alone are noted, and the connections of who
// subscribes to these end when the link is back: so no client misses a message and goes on as if
// nothing was.
//
// Publishers do not wait for it, but outboxes do: what they forget counts as having been
// everywhere.
type resendBuffer struct {
	list  []outgoingMessage
	bytes int
	since time.Time // the first was held
	// of the first in list, which were sent by the last link and may have come
	maybe  int
	missed map[string]struct{} // topics of messages that are not kept; nil: there are none
	topics int                 // bytes of these
	over   []outgoingMessage   // that are not for the node, or not kept: see peerStream.unlock
	// what missed was when this link told it, and the peerStream.receipt for that
	told    map[string]struct{}
	receipt uint64
}

const (
	// maxBuffered is the number of bytes of messages, and maxMissed that of topics, that are kept
	// for a node.
	maxBuffered = 16 << 20
	maxMissed   = 1 << 20
	// bufferTime is how long messages are kept for a node.
	bufferTime = time.Minute
	// bufferOverhead is what a held message takes beside its own bytes, about.
	bufferOverhead = 256
)

func (h *resendBuffer) empty() bool { return len(h.list) == 0 }

// add keeps a message for the node.
func (h *resendBuffer) add(one outgoingMessage) {
	if len(h.list) == 0 && h.missed == nil {
		h.since = time.Now()
	}
	if h.missed == nil && h.bytes < maxBuffered && time.Since(h.since) < bufferTime {
		h.list, h.bytes = append(h.list, one), h.bytes+one.m.Size()+bufferOverhead
		return
	}
	for _, old := range append(h.list, one) {
		h.miss(old)
	}
	h.list, h.bytes, h.maybe = nil, 0, 0
}

// miss notes the topic of a message, and lets it go.
func (h *resendBuffer) miss(one outgoingMessage) {
	h.over = append(h.over, one)
	if h.missed == nil {
		h.missed, h.topics = map[string]struct{}{}, 0
	}
	if _, known := h.missed[string(one.m.Topic)]; known || h.topics >= maxMissed {
		return
	}
	if h.topics += len(one.m.Topic) + bufferOverhead; h.topics >= maxMissed {
		clear(h.missed)
		h.missed[broker.AllTopics] = struct{}{}
		return
	}
	h.missed[string(one.m.Topic)] = struct{}{}
}

// putBack holds messages that were on their way when a link ended, before all others.
func (h *resendBuffer) putBack(list []unackedForward) {
	rest, n := h.list, 0
	h.list, h.bytes = nil, 0
	for i := range list {
		if s := &list[i]; s.m != nil && s.clean {
			h.add(s.buffered())
			n++
		}
	}
	if n > 0 {
		h.maybe = min(n, len(h.list))
	}
	for _, one := range rest {
		h.add(one)
	}
}

// drop lets go the first messages that had come by the last link.
func (h *resendBuffer) drop(arrived uint64) {
	h.over = append(h.over, h.take(int(min(arrived, uint64(h.maybe))))...)
	h.maybe = 0
}

// take gives the first n, or all that there are.
func (h *resendBuffer) take(n int) []outgoingMessage {
	n = min(n, len(h.list))
	list := h.list[:n]
	for i := range list {
		h.bytes -= list[i].m.Size() + bufferOverhead
	}
	if h.list = h.list[n:]; len(h.list) == 0 {
		h.list = nil
	}
	return list
}

// forget lets all go: it is for nobody.
func (h *resendBuffer) forget() {
	*h = resendBuffer{over: append(h.over, h.list...)}
}

// untell hears how far the node had confirmed a link that has ended. Topics that it may not have
// heard of are told again by the next one.
func (h *resendBuffer) untell(known uint64) {
	if h.told != nil && known < h.receipt {
		h.missed = h.told
	}
	h.told = nil
}
