package sessionstore

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Machine is the state machine of one shard. It only buffers the applied commands, and the Store
// periodically writes the commands of all shards to tables; see flushtables.go. Until then, the
// commands are durable only in the log. The methods of a Machine must not be called concurrently.
//
// While it writes, a Machine reads from Pebble only to find the index entries of a deleted session.
type Machine struct {
	store *Store
	shard int

	usage         shardUsage
	highestStored atomic.Uint64 // the field highest, as of the last batch
	sharedCount   atomic.Int64  // the length of refs, as of the last batch

	// The following fields are owned by the goroutine that applies log entries.
	index  uint64            // log index of the last committed entry
	adding []appliedProposal // proposals added since the last Commit
	size   int64             // memory used by the proposals in adding, in bytes

	// applied buffers the committed proposals until they are written to tables.
	applied struct {
		sync.Mutex
		commands []appliedProposal
		size     int64
		index    uint64
	}

	// The following fields are used to write tables, and are guarded by Store.write.
	batch          *pebble.Batch
	deleted        []uint64 // sessions in tables that batch deletes
	ahead          lookahead
	highestWritten uint64 // value of highest before batch
	written        uint64 // last log index that is in tables or in a batch being written
	highest        uint64 // highest session or message number in any command
	// refs maps the number of each shared message to the count of sessions that refer to it. In the
	// state machine for blobs, refs instead maps each blob number to the count of the blob's chunks
	// in tables.
	refs         map[uint64]uint32
	blobs        map[uint64]uint64   // maps a shared message's number to its blob, if it has one
	unreferenced map[uint64]struct{} // blob machine only: unreferenced blobs to delete
	copies       storedCopies
	// message is the most recent opMessage of the proposal being written.
	message struct {
		number uint64
		record []byte
		shared bool
	}
	cmd command
	key [128]byte // scratch buffer for building keys
}

// appliedProposal is an applied proposal with the index of its log entry.
type appliedProposal struct {
	index uint64
	data  []byte
}

// Index returns the log index of the last applied entry. Add and Commit ignore entries up to this
// index.
func (m *Machine) Index() uint64 { return m.index }

// Add buffers one proposal of the log entry at index. It retains data, which the caller must not
// modify. The proposal is not written to tables until Commit has been called. Add does nothing if
// the entry has already been applied; see Index.
func (m *Machine) Add(index uint64, data []byte) {
	if index > m.index {
		m.adding = append(m.adding, appliedProposal{index, data})
		m.size += int64(len(data)) + commandOverhead
	}
}

// commandOverhead is the approximate memory overhead of a buffered proposal, in bytes.
const commandOverhead = 64

// Commit marks the entries up to and including index as complete, so that the next Store.Sync
// writes them to tables. It blocks while the store's buffer is full. It returns Store.Err, which is
// fatal if not nil.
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
	var changes recordChanges
	for _, p := range m.adding {
		changes.count(p.data, m.highestStored.Load())
	}
	m.usage.update(func() { m.usage.since.add(&changes) })
	size := m.size
	clear(m.adding)
	m.adding, m.size = m.adding[:0], 0
	return m.store.addBuffered(size)
}

// drainApplied removes and returns the buffered proposals, along with their size and the last
// committed log index.
func (m *Machine) drainApplied() (commands []appliedProposal, size int64, index uint64) {
	a := &m.applied
	a.Lock()
	defer a.Unlock()
	commands = a.commands
	size = a.size
	index = a.index
	a.commands, a.size = nil, 0
	return commands, size, index
}

// write adds the effects of commands to batch, together with the new applied index. It skips
// commands that an imported snapshot already covers. An error means that the log contains an
// invalid proposal, and is fatal.
func (m *Machine) write(batch *pebble.Batch, commands []appliedProposal, index uint64) error {
	m.batch, m.highestWritten = batch, m.highest
	m.ahead = lookAhead(commands, m.written)
	before := batch.Len()
	defer func() {
		m.usage.update(func() { m.usage.written += int64(batch.Len() - before) })
		m.highestStored.Store(m.highest)
		m.sharedCount.Store(int64(len(m.refs)))
		m.batch = nil
		m.deleted = nil
		m.ahead = lookahead{}
	}()
	for i := range commands {
		c := &commands[i]
		if c.index <= m.written {
			continue
		}
		if err := m.applyProposal(c.data); err != nil {
			return fmt.Errorf("session store: shard %d: failed to apply log entry %d: %w", m.shard, c.index, err)
		}
	}
	if err := m.unindexDeleted(); err != nil {
		return fmt.Errorf("session store: shard %d: failed to read deleted sessions: %w", m.shard, err)
	}
	m.removeBlobs()
	var v [16]byte
	binary.BigEndian.PutUint64(v[:8], index)
	binary.BigEndian.PutUint64(v[8:], m.highest)
	m.set(keyOf(m.shard, kindApplied), v[:])
	m.written = index
	return nil
}

// applyProposal adds the effects of one proposal to the current batch.
func (m *Machine) applyProposal(data []byte) error {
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

// removeOnce deletes a key that was set at most once. It uses SingleDelete, whose tombstone
// disappears as soon as a compaction merges it with the value.
func (m *Machine) removeOnce(key []byte) { _ = m.batch.SingleDelete(key, nil) }

// sessionKey appends to buf the key prefix for one part of the current command's session.
func (m *Machine) sessionKey(buf []byte, part byte) []byte {
	return appendSessionKey(buf, m.shard, m.cmd.session, part)
}

// apply adds the effect of one command to the current batch.
func (m *Machine) apply(c *command) error {
	m.highest = max(m.highest, c.session)
	switch buf := m.key[:0]; c.op {
	case opMessage:
		m.applyMessage(c, buf)
	case opKeep:
		return m.applyKeep(c, buf)
	case opAssign:
		m.assign(c, buf, false)
	case opReceived:
		m.assign(c, buf, true)
		m.remove(appendNumber(m.sessionKey(buf, partItem), c.number))
		m.unref(c.number)
	case opDrop:
		if !m.ahead.takeCanceled() {
			m.removeOnce(appendNumber(m.sessionKey(buf, partItem), c.number))
		}
		m.unref(c.number)
	case opDropSent:
		m.remove(appendNumber(m.sessionKey(buf, partItem), c.number))
		m.remove(appendNumber(m.sessionKey(buf, partAssigned), c.number))
		m.unref(c.number)
	case opFinish:
		m.remove(appendNumber(m.sessionKey(buf, partAssigned), c.number))
	case opHead:
		m.set(m.sessionKey(buf, partHead), c.body)
		if !m.ahead.ending[c.session] {
			m.set(m.clientKey(c.body))
		}
	case opEnd:
		return m.deleteSession(c)
	case opSubscribe:
		m.set(append(m.sessionKey(buf, partFilter), c.name...), c.body)
		m.indexSubscription(c)
	case opUnsubscribe:
		m.remove(append(m.sessionKey(buf, partFilter), c.name...))
		m.remove(m.filterKey(c.name))
	case opStorePacketID:
		m.set(binary.BigEndian.AppendUint16(m.sessionKey(buf, partReceived), c.id))
	case opReleasePacketID:
		m.remove(binary.BigEndian.AppendUint16(m.sessionKey(buf, partReceived), c.id))
	default:
		return m.applyShardCommand(c, buf)
	}
	return nil
}

// applyShardCommand applies the outbox, retained message and blob commands, which do not belong to
// a single session.
func (m *Machine) applyShardCommand(c *command, buf []byte) error {
	switch c.op {
	case opOutbox:
		var v [outboxHead]byte
		putOutboxHead(&v, c)
		m.set(appendOutboxPosition(append(buf, byte(m.shard), kindOutbox), c), v[:], c.body)
		m.set(binary.BigEndian.AppendUint16(append(buf, byte(m.shard), kindLane), c.lane), appendNumber(v[:0], c.number))
		m.cmd.op = opStorePacketID
		m.set(binary.BigEndian.AppendUint16(m.sessionKey(buf, partReceived), c.id))
	case opSent:
		m.removeOnce(appendOutboxPosition(append(buf, byte(m.shard), kindOutbox), c))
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
	case opWillSeen:
		var v [16]byte
		key := binary.BigEndian.AppendUint16(append(buf, byte(m.shard), kindWill), uint16(c.position%recentCapacity))
		m.set(key, appendNumber(appendNumber(v[:0], c.position), c.number))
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
		m.storeChunk(c, buf)
	case opCopyChunk:
		m.storeCopyChunk(c)
	case opReleaseCopy:
		m.releaseCopy(c.number)
	}
	return nil
}

func appendOutboxPosition(dst []byte, c *command) []byte {
	return appendNumber(binary.BigEndian.AppendUint16(dst, c.lane), c.number)
}

// applyMessage applies opMessage, which sets the message for the opKeep commands that follow. If
// several sessions share the message, or if it is a blob reference, applyMessage stores it under
// its own key.
func (m *Machine) applyMessage(c *command, buf []byte) {
	m.highest = max(m.highest, c.number)
	blob, ok := blobOf(c.body)
	isCopy := m.copies.addMessage(c.number, c.body)
	m.message.number = c.number
	m.message.record = c.body
	m.message.shared = c.refs > 1 || ok || isCopy
	if ok {
		m.blobs[c.number] = blob
	}
	if m.message.shared {
		m.refs[c.number] = c.refs
		m.set(appendNumber(append(buf, byte(m.shard), kindMessage), c.number), c.body)
	}
}

func (m *Machine) applyKeep(c *command, buf []byte) error {
	if m.message.record == nil || len(c.body) == 0 {
		return errMalformed
	}
	if m.ahead.takeCanceled() {
		return nil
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

// assign stores the packet identifier of an outbound QoS 2 message, and whether the client has
// received the message.
func (m *Machine) assign(c *command, buf []byte, received bool) {
	var v [3]byte
	binary.BigEndian.PutUint16(v[:], c.id)
	if received {
		v[2] = 1
	}
	m.set(appendNumber(m.sessionKey(buf, partAssigned), c.number), v[:])
}

// unref drops one reference to a shared message, and deletes the message with its last reference.
// It does nothing if the message is not shared.
func (m *Machine) unref(number uint64) {
	n, ok := m.refs[number]
	switch {
	case !ok:
	case n > 1:
		m.refs[number] = n - 1
	default:
		delete(m.refs, number)
		m.unrefCopy(number)
		if blob, ok := m.blobs[number]; ok {
			delete(m.blobs, number)
			m.store.blobs.release(blob)
		}
		m.remove(appendNumber(append(m.key[:0], byte(m.shard), kindMessage), number))
	}
}

// deleteSession applies opEnd: it releases the session's shared messages and deletes all of its
// keys.
func (m *Machine) deleteSession(c *command) error {
	for r := (recordDecoder{wire.Decoder{Rest: c.list}}); len(r.Rest) > 0; {
		n := r.Uvarint()
		if r.Bad {
			return errMalformed
		}
		m.unref(n)
	}
	if c.session <= m.highestWritten {
		m.deleted = append(m.deleted, c.session)
	}
	from := m.sessionKey(nil, 0)
	c.session++
	to := m.sessionKey(nil, 0)
	c.session--
	return m.batch.DeleteRange(from, to, nil)
}
