package queues

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// StoredMessage is a message as stored in a partition, independent of its deliveries.
type StoredMessage struct {
	Offset  uint64
	Time    int64 // when it was stored, Unix milliseconds
	Settled bool  // settled by every consumer group, but still stored
	Message partition.Message
}

// Peek returns stored messages without consuming them. The parameter from is the offset at which to
// start. The parameter limit limits the number of messages. Peek also stops once their total size
// reaches maxBytes, so the last message may take the total above that limit. The second result is
// the offset at which a later call can continue. Messages that are dropped during the call are
// skipped.
//
// Peek blocks while it reads from disk, or while it queries the leader on another node.
func (p *Partition) Peek(from uint64, limit, maxBytes int) (list []StoredMessage, next uint64, err error) {
	var a peekResponse
	if far, err := p.query(&a, queryKindPeek, from, uint64(limit), uint64(maxBytes)); far {
		if err == nil && a.Error != "" {
			err = errors.New(a.Error)
		}
		return a.List, a.Next, err
	}
	return p.peekLocal(from, limit, maxBytes)
}

// From returns the offset of the first message stored at or after the given node time, or the next
// offset to be assigned if there is none. It uses the local replica.
func (p *Partition) From(time int64) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Resolve(partition.StartPosition{Kind: partition.AtTime, Value: uint64(max(0, time))})
}

// BytesBetween returns the approximate number of bytes that Peek would read for the offsets [from,
// to). It uses the local replica.
func (p *Partition) BytesBetween(from, to uint64) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.BytesBetween(from, to)
}

// peekLocal implements Peek using the local replica.
func (p *Partition) peekLocal(from uint64, limit, maxBytes int) (list []StoredMessage, next uint64, err error) {
	return p.readMessages(p.locate, from, limit, maxBytes)
}

// PeekAcknowledged is like Peek for the messages that the named group has acknowledged and that its
// partition.Checkpoint retains. It uses the local replica. An empty list means that there are no
// more.
func (p *Partition) PeekAcknowledged(group string, from uint64, limit, maxBytes int) (list []StoredMessage, next uint64, err error) {
	return p.readMessages(func(from uint64) (k StoredMessage, pos partition.LogPosition, ok bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		k.Offset, pos, ok = p.mu.machine.LocateAcknowledged(group, from)
		k.Time, k.Settled = pos.Time, true
		return k, pos, ok
	}, from, limit, maxBytes)
}

// readMessages reads messages from the local log. locate selects them, like Partition.locate.
func (p *Partition) readMessages(locate func(uint64) (StoredMessage, partition.LogPosition, bool), from uint64, limit, maxBytes int) (list []StoredMessage, next uint64, err error) {
	var entries []replog.Entry
	for bytes := 0; len(list) < limit && bytes < maxBytes; {
		k, pos, ok := locate(from)
		if !ok {
			return list, max(from, k.Offset), nil
		}
		i, found := slices.BinarySearchFunc(entries, pos.Index, func(e replog.Entry, index uint64) int { return int(int64(e.Index - index)) })
		if !found {
			entries, err = p.log.Read(new(replog.Reader), pos.Index, p.peekReadSize(limit-len(list)))
			if err != nil || len(entries) == 0 || entries[0].Index != pos.Index {
				if _, now, ok := locate(k.Offset); !ok || now != pos {
					continue // the message was dropped or relocated before it could be read
				}
				return list, k.Offset, fmt.Errorf("queue: failed to read message %d of partition %d: %w", k.Offset, p.Number, cmp.Or(err, partition.ErrMalformed))
			}
			i = 0
		}
		commands := entries[i].Commands
		if pos.Command >= len(commands) {
			return list, k.Offset, fmt.Errorf("queue: failed to read message %d of partition %d: %w", k.Offset, p.Number, partition.ErrMalformed)
		}
		if err := partition.MessageAt(commands[pos.Command].Data, pos.Message, &k.Message); err != nil {
			return list, k.Offset, fmt.Errorf("queue: failed to read message %d of partition %d: %w", k.Offset, p.Number, err)
		}
		list = append(list, k)
		bytes += k.Message.Size()
		from = k.Offset + 1
	}
	return list, from, nil
}

// peekReadSize returns the number of log bytes to read for the given number of messages. It adds
// only a small margin to the average message size, because any excess is discarded.
func (p *Partition) peekReadSize(messages int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	mean := p.mu.machine.Bytes() / max(1, p.mu.machine.Messages())
	return int(min(uint64(min(messages, maxChunkSize))*(mean+mean/8+64), maxChunkSize))
}

// locate finds the first stored message at or after offset from. If there is none, ok is false and
// k.Offset is the next offset to be assigned.
func (p *Partition) locate(from uint64) (k StoredMessage, pos partition.LogPosition, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.mu.machine
	k.Offset = m.Next(from)
	pos, ok = m.Locate(k.Offset)
	if !ok {
		return k, pos, false
	}
	k.Time, k.Settled = pos.Time, m.Settled(k.Offset)
	return k, pos, ok
}
