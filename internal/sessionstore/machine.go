package sessionstore

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/wire"
)

// Machine is the state of one shard: what its log, as far as it was applied, has led to. It gathers
// the commands that are applied, since nobody reads them before the node starts again, and the
// store writes those of all shards to tables now and then (flushtables.go). The log has them until
// then. One goroutine at a time calls its methods.
//
// It reads nothing while it writes: what it must know, which is how many sessions refer to a
// message, it has in memory.
type Machine struct {
	store *Store
	shard int

	// owned by whoever applies
	index  uint64            // of the last entry that was committed
	adding []appliedProposal // since the last Commit
	size   int64             // of adding

	// applied is what has been committed and not been taken for the tables.
	applied struct {
		sync.Mutex
		commands []appliedProposal
		size     int64
		index    uint64
	}

	// owned by whoever writes tables, under Store.flush
	batch   *pebble.Batch
	written uint64 // index up to which the tables, or those about to be written, have the state
	highest uint64 // number that any command had
	// refs counts the sessions that refer to a message with a record of its own, by its number; for
	// the machine of the blobs, the pieces that are in tables.
	refs  map[uint64]uint32
	blobs map[uint64]uint64   // those of these messages that are blobs
	gone  map[uint64]struct{} // of the machine of the blobs: those that nothing refers to any more
	// message is the last opMessage of the proposal that is being written.
	message struct {
		number uint64
		record []byte
		shared bool
	}
	cmd command
	key [128]byte // room for a key
}

// appliedProposal is a proposal of an entry that was applied.
type appliedProposal struct {
	index uint64
	data  []byte
}

// Index is that of the last entry that was applied. What comes again up to it is passed over.
func (m *Machine) Index() uint64 { return m.index }

// Add applies one command of the entry at index. data is kept and must not be changed any more.
// Nothing of the entry can become durable before Commit. An entry up to Index is passed over.
func (m *Machine) Add(index uint64, data []byte) {
	if index > m.index {
		m.adding = append(m.adding, appliedProposal{index, data})
		m.size += int64(len(data)) + commandOverhead
	}
}

// commandOverhead is roughly what a gathered command takes beside its bytes.
const commandOverhead = 64

// Commit ends the entries up to and with that at index. They are on disk when the store is synced.
// It waits while so much is gathered that the tables cannot keep up. The error is that of
// Store.Err: the store cannot go on.
func (m *Machine) Commit(index uint64) error {
	if index <= m.index {
		return nil
	}
	m.index = index
	a := &m.applied
	a.Lock()
	a.commands = append(a.commands, m.adding...)
	a.size += m.size
	a.index = index
	a.Unlock()
	size := m.size
	clear(m.adding)
	m.adding, m.size = m.adding[:0], 0
	return m.store.gathered(size)
}

// take gives what has been committed since it was last called.
func (m *Machine) take() (commands []appliedProposal, size int64, index uint64) {
	a := &m.applied
	a.Lock()
	defer a.Unlock()
	commands, size, index = a.commands, a.size, a.index
	a.commands, a.size = nil, 0
	return commands, size, index
}

// write puts commands into the batch, and that the state now reaches to the entry at index. An
// error is final: the log holds what no proposal has. What an import has brought already is passed
// over.
func (m *Machine) write(batch *pebble.Batch, commands []appliedProposal, index uint64) error {
	m.batch = batch
	defer func() { m.batch = nil }()
	for i := range commands {
		c := &commands[i]
		if c.index <= m.written {
			continue
		}
		if err := m.proposal(c.data); err != nil {
			return fmt.Errorf("state: shard %d, entry %d: %w", m.shard, c.index, err)
		}
	}
	m.removeBlobs()
	var v [16]byte
	binary.BigEndian.PutUint64(v[:8], index)
	binary.BigEndian.PutUint64(v[8:], m.highest)
	m.set(keyOf(m.shard, kindApplied), v[:])
	m.written = index
	return nil
}

// proposal does the commands of one proposal.
func (m *Machine) proposal(data []byte) error {
	s, err := parse(data)
	if err != nil {
		return err
	}
	m.message.record = nil
	for {
		_, ok, err := s.next(&m.cmd)
		if err != nil || !ok {
			return err
		}
		if err := m.apply(&m.cmd); err != nil {
			return err
		}
	}
}

func (m *Machine) set(key []byte, value ...[]byte) {
	n := 0
	for _, v := range value {
		n += len(v)
	}
	d := m.batch.SetDeferred(len(key), n)
	copy(d.Key, key)
	at := 0
	for _, v := range value {
		at += copy(d.Value[at:], v)
	}
	_ = d.Finish() // fails only for an indexed batch
}

func (m *Machine) remove(key []byte) { _ = m.batch.Delete(key, nil) }

// removeOnce removes a key that was set at most once: that leaves nothing behind where the two
// meet.
func (m *Machine) removeOnce(key []byte) { _ = m.batch.SingleDelete(key, nil) }

// sessionKey makes the key of a part of a session, with room for what follows.
func (m *Machine) sessionKey(buf []byte, part byte) []byte {
	return appendSessionKey(buf, m.shard, m.cmd.session, part)
}

// apply does one command.
func (m *Machine) apply(c *command) error {
	m.highest = max(m.highest, c.session)
	switch buf := m.key[:0]; c.op {
	case opMessage:
		m.begin(c, buf)
	case opKeep:
		return m.keep(c, buf)
	case opAssign:
		m.assign(c, buf, false)
	case opReceived:
		m.assign(c, buf, true)
		m.remove(appendNumber(m.sessionKey(buf, partItem), c.number))
		m.unref(c.number)
	case opDrop:
		m.removeOnce(appendNumber(m.sessionKey(buf, partItem), c.number))
		m.unref(c.number)
	case opDropSent:
		m.remove(appendNumber(m.sessionKey(buf, partItem), c.number))
		m.remove(appendNumber(m.sessionKey(buf, partAssigned), c.number))
		m.unref(c.number)
	case opFinish:
		m.remove(appendNumber(m.sessionKey(buf, partAssigned), c.number))
	case opHead:
		m.set(m.sessionKey(buf, partHead), c.body)
	case opEnd:
		return m.end(c)
	case opSubscribe:
		m.set(append(m.sessionKey(buf, partFilter), c.name...), c.body)
	case opUnsubscribe:
		m.remove(append(m.sessionKey(buf, partFilter), c.name...))
	case opTake:
		m.set(binary.BigEndian.AppendUint16(m.sessionKey(buf, partReceived), c.id))
	case opFree:
		m.remove(binary.BigEndian.AppendUint16(m.sessionKey(buf, partReceived), c.id))
	default:
		return m.applyRest(c, buf)
	}
	return nil
}

// applyRest does the commands that are not about one session.
func (m *Machine) applyRest(c *command, buf []byte) error {
	switch c.op {
	case opOutbox:
		var v [outboxHead]byte
		putOutboxHead(&v, c)
		m.set(appendPlace(append(buf, byte(m.shard), kindOutbox), c), v[:], c.body)
		m.set(binary.BigEndian.AppendUint16(append(buf, byte(m.shard), kindLane), c.lane), appendNumber(v[:0], c.number))
		m.cmd.op = opTake
		m.set(binary.BigEndian.AppendUint16(m.sessionKey(buf, partReceived), c.id))
	case opSent:
		m.removeOnce(appendPlace(append(buf, byte(m.shard), kindOutbox), c))
	case opOrigin:
		key := append(buf, byte(m.shard), kindOrigin, c.shard)
		var v [8]byte
		m.set(binary.BigEndian.AppendUint16(key, c.lane), appendNumber(v[:0], c.number))
	case opPassed:
		key := binary.BigEndian.AppendUint16(append(buf, byte(m.shard), kindOrigin, c.shard), c.lane)
		m.set(appendNumber(key, c.number))
		if c.floor > 0 {
			var v [8]byte
			m.set(key, appendNumber(v[:0], c.floor-1))
			return m.batch.DeleteRange(appendNumber(slices.Clone(key), 0), appendNumber(slices.Clone(key), c.floor), nil)
		}
	case opRetain, opRetainAs:
		var msg message.Message
		if err := decodeRecord(c.body, &msg); err != nil {
			return err
		}
		m.set(append(append(buf, byte(m.shard), kindRetained), msg.Topic...), versionHead(c.number), c.body)
	case opCleared:
		m.set(append(append(buf, byte(m.shard), kindRetained), c.name...), versionHead(c.number))
	case opClear:
		m.remove(append(append(buf, byte(m.shard), kindRetained), c.name...))
	case opBlob:
		m.piece(c, buf)
	}
	return nil
}

func appendPlace(dst []byte, c *command) []byte {
	return appendNumber(binary.BigEndian.AppendUint16(dst, c.lane), c.number)
}

// begin takes the message that the next items are about.
func (m *Machine) begin(c *command, buf []byte) {
	m.highest = max(m.highest, c.number)
	blob, ok := blobOf(c.body)
	m.message.number, m.message.record, m.message.shared = c.number, c.body, c.refs > 1 || ok
	if ok {
		m.blobs[c.number] = blob
	}
	if m.message.shared {
		m.refs[c.number] = c.refs
		m.set(appendNumber(append(buf, byte(m.shard), kindMessage), c.number), c.body)
	}
}

func (m *Machine) keep(c *command, buf []byte) error {
	if m.message.record == nil || len(c.body) == 0 {
		return errMalformed
	}
	key := appendNumber(m.sessionKey(buf, partItem), m.message.number)
	if !m.message.shared {
		m.set(key, c.body, m.message.record)
		return nil
	}
	head := [1]byte{c.body[0] | itemShared}
	m.set(key, head[:], c.body[1:])
	return nil
}

// Values of an assigned packet identifier: the identifier, and whether the client has the message.
func (m *Machine) assign(c *command, buf []byte, received bool) {
	var v [3]byte
	binary.BigEndian.PutUint16(v[:], c.id)
	if received {
		v[2] = 1
	}
	m.set(appendNumber(m.sessionKey(buf, partAssigned), c.number), v[:])
}

// unref takes one reference from a message that several sessions have.
func (m *Machine) unref(number uint64) {
	n, ok := m.refs[number]
	switch {
	case !ok:
	case n > 1:
		m.refs[number] = n - 1
	default:
		delete(m.refs, number)
		if blob, ok := m.blobs[number]; ok {
			delete(m.blobs, number)
			m.store.blobs.release(blob)
		}
		m.remove(appendNumber(append(m.key[:0], byte(m.shard), kindMessage), number))
	}
}

// end forgets a session.
func (m *Machine) end(c *command) error {
	for r := (recordDecoder{wire.Decoder{Rest: c.list}}); len(r.Rest) > 0; {
		n := r.Uvarint()
		if r.Bad {
			return errMalformed
		}
		m.unref(n)
	}
	from := m.sessionKey(nil, 0)
	c.session++
	to := m.sessionKey(nil, 0)
	c.session--
	return m.batch.DeleteRange(from, to, nil)
}
