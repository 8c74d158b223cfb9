package partition

import (
	"bytes"
	"encoding/binary"

	"github.com/millrace-mq/millrace/topic"
)

// consumerGroup is the replicated state of a consumer group or of a stream's cursor.
type consumerGroup struct {
	// id is never reused. A seek assigns a new ID, so that settle commands from before the seek are
	// ignored.
	id     uint64
	name   string
	filter []byte
	// filterSince is the end offset at the last change of the filter, or 0 if there was none. It
	// has no effect once the floor has reached it.
	filterSince uint64
	// reopened holds the offsets that a change of the filter has made unsettled again. It may be
	// nil, and has no effect without filterSince.
	reopened *settledOffsets
	stream   bool
	isCasual bool
	settledOffsets
	failures failures // of unsettled messages
	// returned holds the unsettled messages that claimants have given back. Their offsets are below
	// returnedEnd, which is not part of a snapshot.
	returned    returnedMessages
	returnedEnd uint64
	// active is the Machine's time, in Unix milliseconds, when the group was last created, moved by
	// a seek, or named in a settle command.
	active int64
	// done holds the number of settled messages for each settleCause; see counted.
	done       [countedCauses]uint64
	checkpoint Checkpoint
	// acknowledged holds the sorted offsets that members have acknowledged while the checkpoint
	// retained messages. Unlike settledOffsets, it omits dead letters and dropped messages.
	acknowledged []offsetRange
}

// GroupInfo describes the replicated state of a consumer group.
type GroupInfo struct {
	ID     uint64
	Name   string
	Filter string
	Stream bool
	// Floor is the lowest unsettled offset. Unsettled is the number of unsettled messages from
	// Floor on, whether or not they match the filter.
	Floor     uint64
	Unsettled uint64
	// Active is the last time the group was created, was moved by a seek, or settled a message, in
	// Unix milliseconds.
	Active int64
	// Settled counts the messages that members acknowledged or the filter excluded. Expired counts
	// the messages that expired unacknowledged, and DeadLetters counts the dead-lettered messages.
	Settled, Expired, DeadLetters uint64
	Checkpoint                    Checkpoint
	// AcknowledgedEnd is one more than the highest offset that Checkpoint has retained, or 0.
	AcknowledgedEnd uint64
	// IsCasual says that only QoS 0 consumers have joined the group.
	IsCasual bool
}

func (g *consumerGroup) info(end uint64) GroupInfo {
	var acknowledgedEnd uint64
	if n := len(g.acknowledged); n > 0 {
		acknowledgedEnd = g.acknowledged[n-1].hi
	}
	return GroupInfo{
		AcknowledgedEnd: acknowledgedEnd, IsCasual: g.isCasual,
		ID: g.id, Name: g.name, Filter: string(g.filter), Stream: g.stream, Floor: g.floor, Unsettled: g.unsettled(end), Active: g.active,
		Settled: g.done[causeSettled], Expired: g.done[causeExpired], DeadLetters: g.done[causeDeadLetter], Checkpoint: g.checkpoint,
	}
}

// forget deletes what the group has recorded about the messages in s, which are being settled.
func (g *consumerGroup) forget(s offsetRange) {
	g.failures.forget(s)
	deleteRange(&g.returned, s)
}

func (g *consumerGroup) unsettled(end uint64) uint64 { return end - g.floor - g.n }

// accepts reports whether the group should receive m, based on the message's target group and the
// group's filter.
func (g *consumerGroup) accepts(m *Message) bool {
	return g.isAddressed(m) && g.matches(m.Topic)
}

// isAddressed reports whether m is for all groups or for g.
func (g *consumerGroup) isAddressed(m *Message) bool {
	return len(m.Group) == 0 || g.hasAddress(m.Group)
}

// AddressUntilSeek returns an argument for Batch.SetGroup that names a group only until its next
// seek. id is its GroupInfo.ID. The result needs feature.Keep.
func AddressUntilSeek(name string, id uint64) string {
	return string(binary.AppendUvarint(append([]byte(name), 0), id)) // no name contains a zero byte
}

// hasAddress reports whether an argument of Batch.SetGroup names g.
func (g *consumerGroup) hasAddress(address []byte) bool {
	name, encodedID, hasID := bytes.Cut(address, []byte{0})
	id, _ := binary.Uvarint(encodedID)
	return string(name) == g.name && (!hasID || id == g.id)
}

// isDisplaced reports whether the unsettled message at offset may have been kept for g under an
// earlier filter, and does not match the current one.
func (g *consumerGroup) isDisplaced(offset uint64, m *Message) bool {
	return offset < g.filterSince && g.isAddressed(m) && !g.matches(m.Topic) && (g.reopened == nil || !g.reopened.contains(offset))
}

// forgetFilterChange clears a filterSince that the floor has reached, as a snapshot does. Call it
// before the floor can move back, so that replicas agree whether or not they have restored one.
func (g *consumerGroup) forgetFilterChange() {
	if g.filterSince <= g.floor {
		g.filterSince, g.reopened = 0, nil
	}
}

// hasReopened reports whether reopened belongs in a snapshot.
func (g *consumerGroup) hasReopened() bool { return g.reopened != nil && g.filterSince > g.floor }

// Matches reports whether the group's filter matches the Message.Topic of a message.
func (g *GroupInfo) Matches(name []byte) bool { return matchesFilter([]byte(g.Filter), name) }

// matches reports whether the group's filter matches the topic name. The filter is never empty,
// because it comes from normalFilter.
func (g *consumerGroup) matches(name []byte) bool { return matchesFilter(g.filter, name) }

func matchesFilter(filter, name []byte) bool {
	return string(filter) == matchAllFilter || len(name) > 0 && topic.Match(filter, name)
}

// hasFilter reports whether the group has a filter that can exclude messages. It returns false for
// a stream cursor.
func (g *consumerGroup) hasFilter() bool { return !g.stream && string(g.filter) != matchAllFilter }

// matchAllFilter is the filter that matches every message, including messages with an empty
// Message.Topic.
const matchAllFilter = "#"

func normalFilter(filter []byte) []byte {
	if len(filter) == 0 {
		return []byte(matchAllFilter)
	}
	return filter
}

// Settled reports whether every consumer group has settled the message at offset. Stream cursors
// are ignored. It returns false if there is no consumer group.
func (m *Machine) Settled(offset uint64) bool {
	any := false
	for _, g := range m.groups {
		if g.stream {
			continue
		}
		if !g.contains(offset) {
			return false
		}
		any = true
	}
	return any
}
