package history

//lint:file-ignore SA1019 Stored blocks use S2, so its successor would be a new format.

import (
	"encoding/binary"
	"slices"

	"github.com/klauspost/compress/s2"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/topic"
)

// DeletionMark hides from all readers the messages that match Filter and were published before
// Until. RedactBlock erases them.
type DeletionMark struct {
	Filter string `json:"filter"`
	Until  int64  `json:"until"`
	// Tenant, if not empty, replaces Filter. It selects a tenant's topics and its clients' events.
	Tenant tenant.ID `json:"tenant,omitempty"`
	// All is true if the history was disabled. The mark then applies to all topics and events.
	All bool `json:"all,omitempty"`
	// End is set only if All is true. It is the offset after the log's last block at the time the
	// history was disabled.
	End uint64 `json:"end,omitempty"`
	// FromAgeLimit is true if the mark enforces a topic's maximum age, and false if a user
	// requested the deletion. Messages hidden by an age limit are reported to readers as a gap.
	FromAgeLimit bool `json:"-"`
}

// covers reports whether the mark applies to a message with the given time and topic.
func (m *DeletionMark) covers(time int64, name []byte) bool {
	if m.Tenant != "" {
		return time < m.Until && m.Tenant.OwnsBytes(name)
	}
	return time < m.Until && (m.All || topic.Match([]byte(m.Filter), name))
}

// IsObsolete reports whether the mark is no longer needed at the given time. That is the case if
// the log has no message older than the mark, and no such message can still arrive.
func (m *DeletionMark) IsObsolete(log BlockLog, now int64) bool {
	return m.Until+maxStoreDelay < now && log.From(m.Until+maxStoreDelay) == log.From(0)
}

// isDeleted reports whether one of the query's deletion marks hides a message with the given time
// and topic.
func (q *Query) isDeleted(time int64, name []byte) bool {
	for i := range q.Forgotten {
		if q.Forgotten[i].covers(time, name) {
			return true
		}
	}
	return false
}

// isEntryDeleted is like isDeleted, and also covers the events of a deleted tenant's clients.
func (q *Query) isEntryDeleted(time int64, e *blockEntry) bool {
	isOfTenant := func(m DeletionMark) bool { return time < m.Until && m.Tenant.OwnsBytes(e.client) }
	return q.isDeleted(time, e.topic) || string(e.topic) == EventTopic && slices.ContainsFunc(q.Forgotten, isOfTenant)
}

// erasedTopic is the topic of the placeholder for an erased message. No wildcard matches this
// topic.
var erasedTopic = []byte("$")

// RedactBlock returns a copy of block without the messages that the deletion marks cover. It also
// removes the drop events that refer to those messages. The copy is never longer than the original.
// RedactBlock returns nil if there is nothing to erase or the block is invalid.
func RedactBlock(block []byte, marks []DeletionMark) []byte {
	h, messages, err := decodeHead(block)
	if err != nil {
		return nil
	}
	var q Query
	for _, m := range marks {
		if h.first < m.Until && (m.All || m.Tenant != "" || h.keys.mayMatch(m.Filter) || h.keys.mayMatch(EventTopic)) {
			q.Forgotten = append(q.Forgotten, m)
		}
	}
	if len(q.Forgotten) == 0 {
		return nil
	}
	// Placeholders keep the positions of the remaining messages unchanged. This matters because a
	// replay resumes from a position.
	padded, dense, erased := entryWriter{last: h.first}, entryWriter{last: h.first}, false
	err = h.eachEntry(messages, func(_ int, time int64, e *blockEntry) {
		if placeholder := e.flags&qosBits == qosBits; placeholder || q.mustErase(time, e) {
			erased = erased || !placeholder
			padded.add(padded.last, &blockEntry{flags: qosBits, topic: erasedTopic})
			return
		}
		padded.add(time, e)
		dense.add(time, e)
	})
	if err != nil || !erased {
		return nil
	}
	head := slices.Clip(block[:len(block)-len(messages)])
	if b := s2.Encode(nil, padded.data); len(b) <= len(messages) {
		return append(head, b...)
	}
	if b := s2.EncodeBest(nil, dense.data); len(b) <= len(messages) {
		return append(head, b...)
	}
	// The rewritten block is larger than the original, because it compresses less well. A block
	// must not grow, so erase the remaining messages too.
	lost := blockDraft{first: h.first, last: h.last, flags: h.flags, losses: append(h.losses, lossRecord{since: h.first, until: h.last + 1, flags: lossOfLog})}
	if b := lost.encode(h.node); len(b) <= len(block) {
		return b
	}
	return append(head, s2.Encode(nil, nil)...)
}

// mustErase reports whether e is a deleted message, or a drop event that contains the checksum of a
// deleted message.
func (q *Query) mustErase(time int64, e *blockEntry) bool {
	if string(e.topic) == EventTopic {
		if x, ok := DecodeEvent(e.payload); ok && x.Kind == Dropped && q.isDeleted(time, []byte(x.Topic)) {
			return true
		}
	}
	return q.isEntryDeleted(time, e)
}

// entryWriter encodes decoded entries again.
type entryWriter struct {
	data          []byte
	last          int64 // time of the last entry
	client, topic string
}

func (w *entryWriter) add(time int64, e *blockEntry) {
	flags := e.flags &^ flagNew
	if len(w.data) == 0 || string(e.client) != w.client || string(e.topic) != w.topic {
		flags |= flagNew
		w.client, w.topic = string(e.client), string(e.topic)
	}
	b := binary.AppendUvarint(append(w.data, flags), uint64(time-w.last))
	if flags&flagNew != 0 {
		b = wire.AppendBytes(wire.AppendBytes(b, e.client), e.topic)
	}
	w.data, w.last = wire.AppendBytes(wire.AppendBytes(b, e.props), e.payload), time
}
