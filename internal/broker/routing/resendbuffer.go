package routing

import (
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
)

// resendBuffer holds messages for a peer's non-durable sessions while the link to the peer is down.
// The buffer holds all QoS 1 and 2 messages, in order, because the peer's subscriptions are unknown
// during that time. On overflow it keeps only the topics. When the link is restored, the peer
// disconnects the subscribers of those topics, so no client misses a message without noticing.
//
// Publishers are acknowledged without waiting for the buffer. An outbox message, however, stays in
// its outbox until it has left the buffer, because removal from the outbox means that the message
// has reached all destinations.
type resendBuffer struct {
	list  []outgoingMessage
	bytes int
	// senders includes the message.Message.Sender of each message in list that is not handed over.
	senders map[uint64]struct{}
	since   time.Time // when the first message was buffered
	// unconfirmed is the number of messages at the front of the list field that were already sent
	// on the previous link. The peer may have received them.
	unconfirmed int
	missed      map[string]struct{} // topics of dropped messages; nil if there are none
	missedBytes int                 // approximate size of missed, in bytes
	discarded   []outgoingMessage   // removed messages, which peerStream.unlock completes
	// The reported field holds the missed topics that were reported to the peer on the current
	// link. The receipt field is the receipt number of that report (see peerStream.requestReceipt).
	reported map[string]struct{}
	receipt  uint64
}

const (
	// maxBuffered limits the total size of the messages buffered for one peer. maxMissed limits the
	// total size of the topic names that are recorded for dropped messages. Both are in bytes.
	maxBuffered = 16 << 20
	maxMissed   = 1 << 20
	// bufferTime is the maximum time for which messages are buffered for a peer.
	bufferTime = time.Minute
	// bufferOverhead is the approximate bookkeeping cost of a buffered message, in bytes.
	bufferOverhead = 256
)

func (b *resendBuffer) empty() bool { return len(b.list) == 0 }

// add buffers a message. Once the size or time limit is exceeded, it drops all messages and records
// only their topics.
func (b *resendBuffer) add(one outgoingMessage) {
	if len(b.list) == 0 && b.missed == nil {
		b.since = time.Now()
	}
	if b.missed == nil && b.bytes < maxBuffered && time.Since(b.since) < bufferTime {
		b.list, b.bytes = append(b.list, one), b.bytes+one.m.Size()+bufferOverhead
		if b.senders == nil {
			b.senders = map[uint64]struct{}{}
		}
		if !one.isHandedOver {
			b.senders[one.m.Sender] = struct{}{}
		}
		return
	}
	b.dropMessages()
	b.recordMissed(one)
}

// dropMessages discards the buffered messages and records their topics as missed. For messages that
// are added later, the buffer also records only the topic.
func (b *resendBuffer) dropMessages() {
	if b.missed == nil {
		b.missed, b.missedBytes = map[string]struct{}{}, 0
	}
	for _, old := range b.list {
		b.recordMissed(old)
	}
	b.list, b.senders = nil, nil
	b.bytes = 0
	b.unconfirmed = 0
}

// recordMissed records the topic of a message and discards the message.
func (b *resendBuffer) recordMissed(one outgoingMessage) {
	b.discarded = append(b.discarded, one)
	if _, known := b.missed[string(one.m.Topic)]; known || b.missedBytes >= maxMissed {
		return
	}
	b.missedBytes += len(one.m.Topic) + bufferOverhead
	if b.missedBytes >= maxMissed {
		clear(b.missed)
		b.missed[broker.AllTopics] = struct{}{}
		return
	}
	b.missed[string(one.m.Topic)] = struct{}{}
}

// putBack is called with the messages that were in flight when the link closed. It inserts those
// that are for non-durable sessions at the front of the buffer.
func (b *resendBuffer) putBack(list []unackedForward) {
	rest, n := b.list, 0
	b.list, b.bytes = nil, 0
	for i := range list {
		if s := &list[i]; s.m != nil && s.clean {
			b.add(s.buffered())
			n++
		}
	}
	if n > 0 {
		b.unconfirmed = min(n, len(b.list))
	}
	for _, one := range rest {
		b.add(one)
	}
}

// dropArrived discards messages that the peer had already received on the previous link.
// arrivedCount is the number of such messages, which are at the front of the buffer.
func (b *resendBuffer) dropArrived(arrivedCount uint64) {
	b.discarded = append(b.discarded, b.popFront(int(min(arrivedCount, uint64(b.unconfirmed))))...)
	b.unconfirmed = 0
}

// popFront removes and returns up to n of the oldest messages.
func (b *resendBuffer) popFront(n int) []outgoingMessage {
	n = min(n, len(b.list))
	list := b.list[:n]
	for i := range list {
		b.bytes -= list[i].m.Size() + bufferOverhead
	}
	b.list = b.list[n:]
	if len(b.list) == 0 {
		b.list, b.senders = nil, nil
	}
	return list
}

// discardAll discards all messages and missed topics. It is called when the peer has restarted,
// because the recipients of the messages then no longer exist.
func (b *resendBuffer) discardAll() {
	*b = resendBuffer{discarded: append(b.discarded, b.list...)}
}

// restoreMissed is called when a link closes. If the peer has not acknowledged the report of missed
// topics, restoreMissed arranges for the report to be sent again on the next link. The known
// parameter is the last receipt number that the peer acknowledged.
func (b *resendBuffer) restoreMissed(known uint64) {
	if b.reported != nil && known < b.receipt {
		b.missed = b.reported
	}
	b.reported = nil
}
