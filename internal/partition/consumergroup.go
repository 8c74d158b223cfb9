package partition

import "github.com/millrace-mq/millrace/topic"

// consumerGroup is the replicated state of a consumer group or of a stream's cursor.
type consumerGroup struct {
	// id is never used again; a seek gives a new one, so that nothing of before
	// can touch what is after it.
	id     uint64
	name   string
	filter []byte
	stream bool
	settledOffsets
	// active is when it was made or moved, or a member settled something, by the log's time.
	active int64
	// What the group was done with, by cause.
	done [causes]uint64
}

// GroupInfo describes a group.
type GroupInfo struct {
	ID     uint64
	Name   string
	Filter string
	Stream bool
	// Floor is the lowest offset that is not settled, Unsettled the number of
	// messages from there on that are not, whether the filter matches or not.
	Floor     uint64
	Unsettled uint64
	// Active is when the group was made or moved, or settled something, in milliseconds.
	Active int64
	// Settled counts the messages that members settled and those that the filter
	// left out, Expired those that expired before, DeadLetters those that became one.
	Settled, Expired, DeadLetters uint64
}

func (g *consumerGroup) info(end uint64) GroupInfo {
	return GroupInfo{
		ID: g.id, Name: g.name, Filter: string(g.filter), Stream: g.stream, Floor: g.floor, Unsettled: g.unsettled(end), Active: g.active,
		Settled: g.done[causeSettled], Expired: g.done[causeExpired], DeadLetters: g.done[causeDeadLetter],
	}
}

func (g *consumerGroup) unsettled(end uint64) uint64 { return end - g.floor - g.n }

// wants tells whether a message is for the group.
func (g *consumerGroup) wants(m *Message) bool {
	return (len(m.Group) == 0 || string(m.Group) == g.name) && g.matches(m.Topic)
}

// matches tells whether the group's filter matches a message. Its filter was made by
// normalFilter, so it is never empty.
func (g *consumerGroup) matches(name []byte) bool {
	return string(g.filter) == everything || len(name) > 0 && topic.Match(g.filter, name)
}

// sifts tells whether there are messages that the group holds back and does not want.
func (g *consumerGroup) sifts() bool { return !g.stream && string(g.filter) != everything }

// everything is the filter that matches every message, those published to the
// queue without key levels too.
const everything = "#"

func normalFilter(filter []byte) []byte {
	if len(filter) == 0 {
		return []byte(everything)
	}
	return filter
}

// Settled tells whether every group has settled a message, cursors of streams aside. Without a
// group none is.
func (m *Machine) Settled(offset uint64) bool {
	any := false
	for _, g := range m.groups {
		if g.stream {
			continue
		}
		if !g.has(offset) {
			return false
		}
		any = true
	}
	return any
}
