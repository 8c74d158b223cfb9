package check

import (
	"fmt"
	"math"
	"sync"
)

// MessagePosition is the partition and offset of a message.
type MessagePosition struct {
	Partition int
	Offset    uint64
}

// UnknownOffset is the offset of a position that the broker did not report, as with MQTT 3.1.1
// clients. It matches any offset.
const UnknownOffset = math.MaxUint64

// differs reports whether two positions reported for the same message contradict each other.
func (p MessagePosition) differs(o MessagePosition) bool {
	return p.Partition != o.Partition || p.Offset != o.Offset && p.Offset != UnknownOffset && o.Offset != UnknownOffset
}

// LogChecker checks the stored messages against the responses that producers received. It is safe
// for concurrent use.
type LogChecker struct {
	mu struct {
		sync.Mutex
		violations
		sent    map[uint64]*sentMessage      // by message ID
		end     map[int]uint64               // next expected offset, by partition
		from    map[int]uint64               // first retained offset, by partition
		reached map[producerPartition]uint64 // highest stored sequence number of each producer
	}
}

type producerPartition struct {
	producer  uint64
	partition int
}

type sentMessage struct {
	producer, number uint64
	ackedAt          MessagePosition
	acknowledged     bool
	refused          bool
	stored           bool
	at               MessagePosition
}

// NewLog returns a LogChecker with an empty history.
func NewLog() *LogChecker {
	l := &LogChecker{}
	l.mu.sent, l.mu.end, l.mu.from, l.mu.reached = map[uint64]*sentMessage{}, map[int]uint64{}, map[int]uint64{}, map[producerPartition]uint64{}
	return l
}

// Sent records that a producer is sending message id. number is the producer's sequence number,
// ascending from 1. A message may be sent again after an unknown outcome if the queue is expected
// to deduplicate it.
func (l *LogChecker) Sent(id, producer, number uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.mu.sent[id]; s != nil {
		if s.producer != producer || s.number != number {
			l.mu.add("invalid history: message %d was sent with two different producers or sequence numbers", id)
		}
		return
	}
	l.mu.sent[id] = &sentMessage{producer: producer, number: number}
}

// Acknowledged records that the message was acknowledged as stored at a position.
func (l *LogChecker) Acknowledged(id uint64, at MessagePosition) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.mu.sent[id]
	switch {
	case s == nil:
		l.mu.add("message %d was acknowledged but was not sent", id)
	case s.acknowledged && s.ackedAt.differs(at):
		l.mu.add("message %d was acknowledged at both %v and %v", id, s.ackedAt, at)
	default:
		if s.acknowledged && at.Offset == UnknownOffset {
			at = s.ackedAt
		}
		s.acknowledged = true
		s.refused = false
		s.ackedAt = at
	}
}

// Refused records that the broker rejected the message. The message must not be stored unless it is
// sent again.
func (l *LogChecker) Refused(id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.mu.sent[id]; s != nil && !s.acknowledged {
		s.refused = true
	}
}

// Unknown records that a rejected message was sent again and that the outcome of the retry is
// unknown.
func (l *LogChecker) Unknown(id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.mu.sent[id]; s != nil {
		s.refused = false
	}
}

// KeptFrom records that retention dropped a partition's messages below offset.
func (l *LogChecker) KeptFrom(partition int, offset uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.from[partition] = max(offset, l.mu.from[partition])
}

// Stored records the message found at a position in the log. Call it in offset order for each
// partition, after all other events have been recorded.
func (l *LogChecker) Stored(id uint64, at MessagePosition) {
	l.mu.Lock()
	defer l.mu.Unlock()
	next := max(l.mu.end[at.Partition], l.mu.from[at.Partition])
	if at.Offset != next {
		l.mu.add("partition %d continues at offset %d, expected %d", at.Partition, at.Offset, next)
	}
	l.mu.end[at.Partition] = at.Offset + 1
	s := l.mu.sent[id]
	if s == nil {
		l.mu.add("message %d at %v was never sent", id, at)
		return
	}
	switch {
	case s.stored:
		l.mu.add("message %d is stored at both %v and %v", id, s.at, at)
	case s.refused:
		l.mu.add("message %d was rejected but is stored at %v", id, at)
	case s.acknowledged && s.ackedAt.differs(at):
		l.mu.add("message %d was acknowledged at %v but is stored at %v", id, s.ackedAt, at)
	}
	s.stored, s.at = true, at
	way := producerPartition{s.producer, at.Partition}
	if last := l.mu.reached[way]; s.number <= last {
		l.mu.add("producer %d: message %d is stored out of order at %v, after message %d", s.producer, s.number, at, last)
	}
	l.mu.reached[way] = max(s.number, l.mu.reached[way])
}

// Done returns the violations found, or nil if there are none.
func (l *LogChecker) Done() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, s := range l.mu.sent {
		if s.acknowledged && !s.stored && s.ackedAt.Offset >= l.mu.from[s.ackedAt.Partition] {
			l.mu.add("message %d was acknowledged at %v and is lost", id, s.ackedAt)
		}
	}
	return l.mu.done()
}

// ReplicaRecord is one message of a replica: its offset and the bytes that must be equal on all
// replicas.
type ReplicaRecord struct {
	Offset uint64
	Bytes  string
}

// CompareReplicas returns a violation for each offset at which two replicas of a partition hold
// different bytes. a and b must be sorted by offset. Offsets present in only one of them are
// ignored.
func CompareReplicas(a, b []ReplicaRecord) []string {
	var r violations
	for len(a) > 0 && len(b) > 0 {
		switch x, y := a[0], b[0]; {
		case x.Offset < y.Offset:
			a = a[1:]
		case x.Offset > y.Offset:
			b = b[1:]
		default:
			if x.Bytes != y.Bytes {
				r.add("replicas differ at offset %d: %.60q and %.60q", x.Offset, x.Bytes, y.Bytes)
			}
			a, b = a[1:], b[1:]
		}
	}
	return r.done()
}

// String formats the position as "partition/offset".
func (p MessagePosition) String() string {
	if p.Offset == UnknownOffset {
		return fmt.Sprintf("%d/?", p.Partition)
	}
	return fmt.Sprintf("%d/%d", p.Partition, p.Offset)
}
