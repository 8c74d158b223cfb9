package sessionstore

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// commandVersion is the first byte of every proposal.
const commandVersion = 1

// These are the opcodes of the commands in a proposal, each with its operands. The encoding is
// described in docs/internals/format-state.md.
const (
	// opMessage defines the message for the opKeep commands that follow it. Operands: message
	// number, reference count, record.
	opMessage         = 1 + iota
	opKeep            // queue a message: session, delivery options
	opAssign          // assign a QoS 2 packet ID: session, message number, packet ID
	opReceived        // PUBREC received: session, message number, packet ID
	opDrop            // delete a message: session, message number
	opDropSent        // delete an in-flight QoS 2 message: session, message number
	opFinish          // complete a QoS 2 delivery: session, message number
	opHead            // store the session header: session, header
	opEnd             // delete a session: session, its message numbers
	opSubscribe       // store a subscription: session, filter, options
	opUnsubscribe     // delete a subscription: session, filter
	opStorePacketID   // store an inbound QoS 2 packet ID: session, packet ID
	opReleasePacketID // release an inbound QoS 2 packet ID: session, packet ID
	opOutbox          // add to the QoS 2 outbox: lane, sequence number, session, packet ID, record
	opSent            // remove from the QoS 2 outbox: lane, sequence number
	// opOrigin marks the outbox messages of one lane as seen, up to and including a sequence
	// number. Operands: source shard, outbox lane, sequence number.
	opOrigin
	opRetain // store a retained message: record
	opClear  // delete a retained message: topic
	opBlob   // store a chunk of a blob: blob number, chunk number, data
	// opPassed is like opOrigin, but marks only one outbox message as seen. Operands: source shard,
	// outbox lane, sequence number, floor. Messages of that lane with a sequence number below floor
	// will not be sent again.
	opPassed
	opRetainAs // store a retained message in a cluster: version, record
	// opCleared stores a tombstone for a retained message, so that older versions of the message
	// cannot reappear. Operands: version, topic.
	opCleared
	opWillSeen    // mark a will as seen: position in RecentNumbers, number of the will
	opCopyChunk   // store a chunk of the shard's copy of a blob: copy number, chunk number, data
	opReleaseCopy // no further message refers to a copy: copy number
	opCount       // one more than the highest opcode
)

// refsSize is the size in bytes of the reference count in opMessage. The size is fixed because the
// count is updated in place while the proposal is open.
const refsSize = 4

// appendMessage appends an opMessage command that contains m or, if it is not nil, the reference to
// a blob. It also returns the byte offset of the reference count.
func appendMessage(dst []byte, number uint64, m *message.Message, reference []byte) (b []byte, refsAt int) {
	dst = append(dst, opMessage)
	dst = binary.AppendUvarint(dst, number)
	refsAt = len(dst)
	dst = append(dst, 0, 0, 0, 0)
	if reference != nil {
		return appendSized(dst, func(b []byte) []byte { return append(b, reference...) }), refsAt
	}
	return appendSizedRecord(dst, m, 0), refsAt
}

// appendSizedRecord appends a message record with a length prefix.
func appendSizedRecord(dst []byte, m *message.Message, sender uint64) []byte {
	return appendSized(dst, func(b []byte) []byte { return appendRecord(b, m, sender) })
}

// appendSized appends the output of fill with a length prefix of lengthPrefixSize bytes.
func appendSized(dst []byte, fill func([]byte) []byte) []byte {
	at := len(dst)
	dst = append(dst, 0, 0, 0, 0)
	dst = fill(dst)
	binary.LittleEndian.PutUint32(dst[at:], uint32(len(dst)-at-lengthPrefixSize))
	return dst
}

const lengthPrefixSize = 4

func appendKeep(dst []byte, sid uint64, o *session.SnapshotMessage) []byte {
	dst = binary.AppendUvarint(append(dst, opKeep), sid)
	return appendSized(dst, func(b []byte) []byte { return appendItem(b, o) })
}

// appendOp appends a command whose operands are all uvarints.
func appendOp(dst []byte, op byte, numbers ...uint64) []byte {
	dst = append(dst, op)
	for _, n := range numbers {
		dst = binary.AppendUvarint(dst, n)
	}
	return dst
}

// command is one decoded command. Its slices point into the proposal.
type command struct {
	op       byte
	session  uint64
	number   uint64 // message number, blob number, outbox sequence number or version
	id       uint16
	lane     uint16
	shard    byte
	refs     uint32
	floor    uint64 // opPassed only: lowest sequence number that may be sent again
	position uint64 // opWillSeen only
	name     []byte // filter or topic
	body     []byte // message record, delivery options, session header or subscription options
	list     []byte // message numbers of opEnd
}

// isEssential reports whether the command must be proposed again after the log rejects its
// proposal. That applies to commands that free space, and to commands that a client needs in order
// to connect and consume.
func (c *command) isEssential() bool {
	switch c.op {
	case opAssign, opReceived, opDrop, opDropSent, opFinish, opHead, opEnd, opSubscribe, opUnsubscribe, opReleasePacketID, opSent, opClear, opCleared, opReleaseCopy:
		return true
	}
	return false
}

// commandIterator iterates over the commands of a proposal.
type commandIterator struct {
	r recordDecoder
}

// parse checks the version of a proposal and returns an iterator over its commands.
func parse(data []byte) (commandIterator, error) {
	if len(data) == 0 {
		return commandIterator{}, errMalformed
	}
	if data[0] != commandVersion {
		return commandIterator{}, feature.Unsupported(feature.Base, fmt.Errorf("%w: unsupported proposal version %d", errMalformed, data[0]))
	}
	return commandIterator{recordDecoder{wire.Decoder{Rest: data[1:]}}}, nil
}

// CheckProposal returns an error if the proposal is malformed or this version cannot apply it.
func CheckProposal(data []byte) error {
	s, err := parse(data)
	var c command
	for ok := err == nil; ok; {
		_, ok, err = s.next(&c)
	}
	return err
}

// next decodes the next command into c and returns its encoded bytes. ok is false at the end of the
// proposal or on an error.
func (i *commandIterator) next(c *command) (raw []byte, ok bool, err error) {
	r := &i.r
	if len(r.Rest) == 0 {
		return nil, false, nil
	}
	from := r.Rest
	*c = command{op: r.Byte()}
	switch c.op {
	case opMessage:
		c.number = r.Uvarint()
		if b := r.Take(refsSize); b != nil {
			c.refs = binary.LittleEndian.Uint32(b)
		}
		c.body = r.sized()
		r.Check(c.refs > 0)
	case opKeep:
		c.session, c.body = r.Uvarint(), r.sized()
	case opAssign, opReceived:
		c.session, c.number, c.id = r.Uvarint(), r.Uvarint(), r.packetID()
	case opDrop, opDropSent, opFinish:
		c.session, c.number = r.Uvarint(), r.Uvarint()
	case opHead:
		c.session, c.body = r.Uvarint(), r.sized()
	case opEnd:
		c.session, c.list = r.Uvarint(), r.sized()
	case opSubscribe:
		c.session, c.name, c.body = r.Uvarint(), r.filter(), r.sized()
	case opUnsubscribe:
		c.session, c.name = r.Uvarint(), r.filter()
	case opStorePacketID, opReleasePacketID:
		c.session, c.id = r.Uvarint(), r.packetID()
	case opOutbox:
		c.lane, c.number, c.session, c.id = uint16(r.Limited(1<<16-1)), r.Uvarint(), r.Uvarint(), r.packetID()
		c.body = r.sized()
	case opSent:
		c.lane, c.number = uint16(r.Limited(1<<16-1)), r.Uvarint()
	case opOrigin:
		c.shard, c.lane, c.number = byte(r.Limited(Shards-1)), uint16(r.Limited(1<<16-1)), r.Uvarint()
	case opPassed:
		c.shard, c.lane, c.number, c.floor = byte(r.Limited(Shards-1)), uint16(r.Limited(1<<16-1)), r.Uvarint(), r.Uvarint()
	case opWillSeen:
		c.position, c.number = r.Uvarint(), r.Uvarint()
	case opRetain:
		c.body = r.sized()
	case opClear:
		c.name = r.filter()
	case opRetainAs:
		c.number, c.body = r.Uvarint(), r.sized()
	case opCleared:
		c.number, c.name = r.Uvarint(), r.filter()
	case opReleaseCopy:
		c.number = r.Uvarint()
	case opBlob, opCopyChunk:
		c.number, c.id, c.body = r.Uvarint(), uint16(r.Limited(1<<16-1)), r.sized()
	default:
		return nil, false, feature.Unsupported(feature.Base, fmt.Errorf("%w: unknown command %d", errMalformed, c.op))
	}
	if r.Bad {
		return nil, false, errMalformed
	}
	return from[:len(from)-len(r.Rest)], true, nil
}

// sized reads a length-prefixed value written by appendSized.
func (r *recordDecoder) sized() []byte {
	b := r.Take(lengthPrefixSize)
	if b == nil {
		return nil
	}
	return r.Take(uint64(binary.LittleEndian.Uint32(b)))
}

// filter reads a topic filter or topic.
func (r *recordDecoder) filter() []byte {
	b := r.Bytes()
	r.Check(len(b) > 0 && len(b) <= filterLimit)
	return b
}

func (r *recordDecoder) packetID() uint16 {
	n := r.Limited(1<<16 - 1)
	r.Check(n > 0)
	return uint16(n)
}

// KeepOutbox returns a copy of a proposal that removes no message from the outbox.
func KeepOutbox(proposal []byte) ([]byte, error) {
	commands, err := parse(proposal)
	kept := []byte{commandVersion}
	var c command
	for ok := err == nil; ok; {
		var raw []byte
		if raw, ok, err = commands.next(&c); ok && c.op != opSent {
			kept = append(kept, raw...)
		}
	}
	return kept, err
}
