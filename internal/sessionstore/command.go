package sessionstore

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/wire"
)

// commandVersion is the first byte of every proposal.
const commandVersion = 1

// The commands of a proposal. docs/format-state.md draws them.
const (
	// number, references, record: the message that each opKeep up to the next one is about
	opMessage     = 1 + iota
	opKeep        // session, item
	opAssign      // session, number, packet identifier
	opReceived    // session, number, packet identifier
	opDrop        // session, number
	opDropSent    // session, number: of QoS 2 that was in flight
	opFinish      // session, number: of QoS 2 that the client has
	opHead        // session, head
	opEnd         // session, numbers of its messages
	opSubscribe   // session, filter, options
	opUnsubscribe // session, filter
	opTake        // session, packet identifier: of QoS 2 from the client
	opFree        // session, packet identifier: released by the client
	opOutbox      // lane, place, session, packet identifier, record
	opSent        // lane, place
	opOrigin      // shard, lane, place
	opRetain      // record
	opClear       // topic: nothing is retained any more
	opBlob        // blob, part, piece of its record
	// shard, lane, place, floor: as opOrigin, of this place alone; those of the lane below floor do
	// not come again
	opPassed
	opRetainAs // version, record: as opRetain, in a cluster
	// version, topic: nothing is retained any more, and nothing older is to come back
	opCleared
	opCount // the number of codes
)

// refsSize is the length of the count of references in opMessage, which grows while the proposal is
// open.
const refsSize = 4

// appendMessage writes a message, or that it is a blob.
func appendMessage(dst []byte, number uint64, m *message.Message, blob *MessageBlob) (b []byte, refsAt int) {
	dst = append(dst, opMessage)
	dst = binary.AppendUvarint(dst, number)
	refsAt = len(dst)
	dst = append(dst, 0, 0, 0, 0)
	if blob != nil {
		return appendSized(dst, func(b []byte) []byte { return appendReference(b, blob.number) }), refsAt
	}
	return appendSizedRecord(dst, m, 0), refsAt
}

// appendSizedRecord writes a record behind its length.
func appendSizedRecord(dst []byte, m *message.Message, sender uint64) []byte {
	return appendSized(dst, func(b []byte) []byte { return appendRecord(b, m, sender) })
}

// appendSized writes what fill appends behind its length, which takes sizeRoom bytes at first.
func appendSized(dst []byte, fill func([]byte) []byte) []byte {
	at := len(dst)
	dst = append(dst, 0, 0, 0, 0)
	dst = fill(dst)
	binary.LittleEndian.PutUint32(dst[at:], uint32(len(dst)-at-sizeRoom))
	return dst
}

const sizeRoom = 4

func appendKeep(dst []byte, sid uint64, o *session.SnapshotMessage, source string) []byte {
	dst = binary.AppendUvarint(append(dst, opKeep), sid)
	return appendSized(dst, func(b []byte) []byte { return appendItem(b, o, source) })
}

// appendOp writes a command of numbers alone.
func appendOp(dst []byte, op byte, numbers ...uint64) []byte {
	dst = append(dst, op)
	for _, n := range numbers {
		dst = binary.AppendUvarint(dst, n)
	}
	return dst
}

// command is one decoded command. Its bytes lie in the proposal.
type command struct {
	op      byte
	session uint64
	number  uint64 // of a message; a place; a version
	id      uint16
	lane    uint16
	shard   byte
	refs    uint32
	floor   uint64 // of opPassed
	name    []byte // filter or topic
	body    []byte // record, item, head, options
	list    []byte // numbers of opEnd
}

// taking tells whether a command takes away, or lets a client come that does: it is proposed again
// when it was refused.
func (c *command) taking() bool {
	switch c.op {
	case opAssign, opReceived, opDrop, opDropSent, opFinish, opHead, opEnd, opSubscribe, opUnsubscribe, opFree, opSent, opClear, opCleared:
		return true
	}
	return false
}

// commandIterator reads the commands of a proposal one after the other.
type commandIterator struct {
	r recordDecoder
}

// parse begins to read a proposal.
func parse(data []byte) (*commandIterator, error) {
	if len(data) == 0 || data[0] != commandVersion {
		return nil, errMalformed
	}
	return &commandIterator{recordDecoder{wire.Decoder{Rest: data[1:]}}}, nil
}

// CheckProposal tells whether this program can apply a proposal.
func CheckProposal(data []byte) error {
	s, err := parse(data)
	var c command
	for ok := err == nil; ok; {
		_, ok, err = s.next(&c)
	}
	return err
}

// next gives the next command and its bytes; false at the end or, with an error, where something is
// wrong.
func (s *commandIterator) next(c *command) (raw []byte, ok bool, err error) {
	r := &s.r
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
	case opTake, opFree:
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
	case opRetain:
		c.body = r.sized()
	case opClear:
		c.name = r.filter()
	case opRetainAs:
		c.number, c.body = r.Uvarint(), r.sized()
	case opCleared:
		c.number, c.name = r.Uvarint(), r.filter()
	case opBlob:
		c.number, c.id, c.body = r.Uvarint(), uint16(r.Limited(1<<16-1)), r.sized()
	default:
		r.Fail()
	}
	if r.Bad {
		return nil, false, errMalformed
	}
	return from[:len(from)-len(r.Rest)], true, nil
}

// sized reads what appendSized wrote.
func (r *recordDecoder) sized() []byte {
	b := r.Take(sizeRoom)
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
