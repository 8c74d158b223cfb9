package queues

import (
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replog"
)

// StoredMessage is a message as its partition keeps it, whoever has had it.
type StoredMessage struct {
	Offset  uint64
	Time    int64 // when it was stored, Unix milliseconds
	Settled bool  // every group has settled it, and it waits for one before it to go
	Message partition.Message
}

// Peek gives messages that are kept, from an offset on, without consuming them: most at most, and
// no more once they have maxBytes bytes, but one at least. next is where to go on. Messages that
// are dropped meanwhile are left out. It reads the disk and blocks. The leader is asked for them,
// if that is another node.
func (p *Partition) Peek(from uint64, most, maxBytes int) (list []StoredMessage, next uint64, err error) {
	var a peekResponse
	if far, err := p.query(&a, askPeek, from, uint64(most), uint64(maxBytes)); far {
		if err == nil && a.Error != "" {
			err = errors.New(a.Error)
		}
		return a.List, a.Next, err
	}
	return p.peekHere(from, most, maxBytes)
}

// From gives the offset of the first message that was stored at a time or later, or that of the
// next one to come, as this node has them.
func (p *Partition) From(time int64) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Resolve(partition.StartPosition{Kind: partition.AtTime, Value: uint64(max(0, time))})
}

// peekHere is Peek on this node.
func (p *Partition) peekHere(from uint64, most, maxBytes int) (list []StoredMessage, next uint64, err error) {
	var entries []replog.Entry
	for bytes := 0; len(list) < most && bytes < maxBytes; {
		k, pos, ok := p.locate(from)
		if !ok {
			return list, max(from, k.Offset), nil
		}
		i, found := slices.BinarySearchFunc(entries, pos.Index, func(e replog.Entry, index uint64) int { return int(int64(e.Index - index)) })
		if !found {
			if entries, err = p.log.Read(new(replog.Reader), pos.Index, p.peekPiece(most-len(list))); err != nil || len(entries) == 0 || entries[0].Index != pos.Index {
				if now, _, _ := p.locate(k.Offset); now.Offset != k.Offset {
					continue // it was dropped before it was read
				}
				return list, k.Offset, fmt.Errorf("queue: message %d of partition %d cannot be read: %w", k.Offset, p.Number, errOr(err))
			}
			i = 0
		}
		commands := entries[i].Commands
		if pos.Command >= len(commands) {
			return list, k.Offset, fmt.Errorf("queue: message %d of partition %d cannot be read: %w", k.Offset, p.Number, partition.ErrMalformed)
		}
		if err := partition.MessageAt(commands[pos.Command].Data, pos.Message, &k.Message); err != nil {
			return list, k.Offset, fmt.Errorf("queue: message %d of partition %d cannot be read: %w", k.Offset, p.Number, err)
		}
		list = append(list, k)
		bytes += k.Message.Size()
		from = k.Offset + 1
	}
	return list, from, nil
}

// peekPiece is how much of the log is read at a time for so many messages, in bytes: a little more
// than they take if they are like the others. What is read beyond them is read in vain.
func (p *Partition) peekPiece(messages int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	mean := p.mu.machine.Bytes() / max(1, p.mu.machine.Messages())
	return int(min(uint64(min(messages, mostPiece))*(mean+mean/8+64), mostPiece))
}

func errOr(err error) error {
	if err == nil {
		return partition.ErrMalformed
	}
	return err
}

// locate finds the message at an offset or, where that is not kept any more, the first one after
// it. Without any, ok is false and the offset is that of the next one to come.
func (p *Partition) locate(from uint64) (k StoredMessage, pos partition.LogPosition, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.mu.machine
	k.Offset = m.Next(from)
	if pos, ok = m.Locate(k.Offset); !ok {
		return k, pos, false
	}
	k.Time, k.Settled = pos.Time, m.Settled(k.Offset)
	return k, pos, ok
}
