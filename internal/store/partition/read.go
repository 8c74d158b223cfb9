package partition

import (
	"errors"
	"fmt"
)

// BatchSource reads commands from the partition's log for a Dispatcher.
type BatchSource interface {
	// Command returns command number n of the log entry at index, exactly as it was applied. The
	// bytes must stay unchanged until the next call or until Pump returns. If the entry is not in
	// memory, Command starts loading it and returns ErrLater; the Dispatcher's owner calls Pump
	// again once it is loaded. Pump returns any other error to its caller.
	Command(index uint64, n int) ([]byte, error)
}

// ErrLater is returned by a BatchSource for a log entry that is still being loaded.
var ErrLater = errors.New("queue: log entry is not loaded yet")

// messageLocation caches a reader's position in the index and in a batch, which makes sequential
// reads fast.
type messageLocation struct {
	cursor indexCursor
	known  bool // cursor has been set
	index  uint64
	run    uint32 // position of the command in the log entry
	pos    uint32 // position of the next message in the batch
	at     int    // byte offset of that message in the command
}

// lastReadBatch caches the most recently read batch.
type lastReadBatch struct {
	data  []byte // nil if no batch is cached
	index uint64
	run   uint32
	info  decodedBatchHeader
	pos   uint32
	at    int
	last  int // byte offset of the message that decode has returned last
}

// A Reference locates a message in the log.
type Reference struct {
	Index   uint64 // of the entry
	Command uint32 // position of the batch in the entry
	At      int    // byte offset in the batch
}

// Decode reads the message from its batch, into which m then points. It returns false if the batch
// has no message there.
func (r *Reference) Decode(batch []byte, m *Message) bool {
	info, ok := parseBatch(batch)
	if ok = ok && r.At >= info.begin && r.At < len(batch); ok {
		_, ok = m.decode(batch[r.At:], info.time)
	}
	return ok
}

// locate returns the offsetRun that contains a stored offset. It tries the position cached in p
// first, and updates p.
func (m *Machine) locate(p *messageLocation, offset uint64) *offsetRun {
	c := &p.cursor
	if p.known && m.index.isValid(c) && offset >= c.run.first {
		for steps := 0; offset >= c.run.end() && steps < 8; steps++ {
			if !m.index.next(c) {
				break
			}
		}
		if offset < c.run.end() {
			return &c.run
		}
	}
	*c, p.known = m.index.find(offset), true
	return &c.run
}

// read decodes the stored message at offset into msg and returns the time at which it was stored. p
// is the reader's cached position, which read updates.
func (d *Dispatcher) read(p *messageLocation, offset uint64, msg *Message) (time int64, err error) {
	r := d.m.locate(p, offset)
	b := &d.batch
	if b.data == nil || b.index != r.index || b.run != r.command {
		data, err := d.log.Command(r.index, int(r.command))
		b.data = nil
		if err != nil {
			return 0, err
		}
		info, ok := parseBatch(data)
		if !ok {
			return 0, errUnreadableMessage(offset, r)
		}
		*b = lastReadBatch{data: data, index: r.index, run: r.command, info: info, at: info.begin}
	}
	pos := r.pos + uint32(offset-r.first)
	if b.pos > pos {
		b.pos, b.at = 0, b.info.begin
	}
	if p.index == b.index && p.run == b.run && p.pos > b.pos && p.pos <= pos {
		b.pos, b.at = p.pos, p.at
	}
	if !b.decode(pos, msg) {
		return 0, errUnreadableMessage(offset, r)
	}
	p.index = b.index
	p.run = b.run
	p.pos = b.pos
	p.at = b.at
	return r.time, nil
}

// decode decodes the message at a position that is not before b.pos, and advances past it. It
// returns false if the batch is malformed.
func (b *lastReadBatch) decode(pos uint32, msg *Message) bool {
	for ; b.pos < pos; b.pos++ {
		_, _, n, ok := frame(b.data[b.at:])
		if !ok {
			return false
		}
		b.at += n
	}
	n, ok := msg.decode(b.data[b.at:], b.info.time)
	if ok {
		msg.Group = b.info.group
		b.pos, b.last, b.at = b.pos+1, b.at, b.at+n
	}
	return ok
}

func errUnreadableMessage(offset uint64, r *offsetRun) error {
	return fmt.Errorf("queue: cannot decode the message at offset %d (command %d of log entry %d)", offset, r.command, r.index)
}
