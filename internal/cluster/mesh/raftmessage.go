package mesh

import (
	"encoding/binary"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Raft messages are sent as raftpb.Message in protobuf encoding. Integer fields and log entries
// make up nearly all of this traffic, so this file encodes and decodes them by hand. That lets the
// sender share entry data between followers without copying it, and saves the receiver one
// allocation per integer field.

// Protobuf field numbers of raftpb.Message and raftpb.Entry.
const (
	numberFields = 14 // all integer fields of a message have lower field numbers
	fieldEntries = 7
	fieldReject  = 10
	fieldType    = 1
	fieldTerm    = 2
	fieldIndex   = 3
	fieldData    = 4
)

// sendMessage encodes and queues a Raft message. It returns false if the send queue is full.
func (l *link) sendMessage(group uint64, m *raftpb.Message) bool {
	var room [192]byte
	head := appendNumbers(binary.AppendUvarint(room[:0], group), m)
	if m.Snapshot != nil || m.Context != nil || m.Responses != nil {
		rest, err := proto.Marshal(&raftpb.Message{Snapshot: m.Snapshot, Context: m.Context, Responses: m.Responses})
		if err != nil { // not expected: Raft produces only encodable messages
			return false
		}
		head = append(head, rest...)
	}
	size := len(head)
	for _, e := range m.GetEntries() {
		n := sizeOfEntry(e)
		size += protowire.SizeTag(fieldEntries) + protowire.SizeBytes(n)
	}
	o := l.frames
	o.mu.Lock()
	defer o.mu.Unlock()
	if !l.fits(size) {
		return false
	}
	o.begin(frameMessage, size)
	o.waiting.copy(head)
	for _, e := range m.GetEntries() {
		b := protowire.AppendTag(room[:0], fieldEntries, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(sizeOfEntry(e)))
		o.waiting.copy(appendEntry(b, e))
		o.waiting.appendShared(e.GetData())
	}
	o.flush()
	return true
}

// uintFields returns pointers to the uint64 fields of a message, indexed by protobuf field number.
func uintFields(m *raftpb.Message) [numberFields]**uint64 {
	return [...]**uint64{2: &m.To, 3: &m.From, 4: &m.Term, 5: &m.LogTerm, 6: &m.Index, 8: &m.Commit, 11: &m.RejectHint, 13: &m.Vote}
}

// appendNumbers appends the varint fields of a message to b.
func appendNumbers(b []byte, m *raftpb.Message) []byte {
	if m.Type != nil {
		b = appendVarint(b, fieldType, uint64(*m.Type))
	}
	for field, p := range uintFields(m) {
		if p != nil && *p != nil {
			b = appendVarint(b, protowire.Number(field), **p)
		}
	}
	if m.Reject != nil {
		b = appendVarint(b, fieldReject, protowire.EncodeBool(*m.Reject))
	}
	return b
}

func appendVarint(b []byte, field protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), v)
}

// appendEntry appends the encoding of an entry to b, except for the bytes of its data, which must
// follow.
func appendEntry(b []byte, e *raftpb.Entry) []byte {
	b = appendVarint(b, fieldType, uint64(e.GetType()))
	b = appendVarint(b, fieldTerm, e.GetTerm())
	b = appendVarint(b, fieldIndex, e.GetIndex())
	if e.Data != nil {
		b = protowire.AppendVarint(protowire.AppendTag(b, fieldData, protowire.BytesType), uint64(len(e.Data)))
	}
	return b
}

func sizeOfEntry(e *raftpb.Entry) int {
	const tags = 3
	n := tags + protowire.SizeVarint(uint64(e.GetType())) + protowire.SizeVarint(e.GetTerm()) + protowire.SizeVarint(e.GetIndex())
	if e.Data != nil {
		n += 1 + protowire.SizeBytes(len(e.Data))
	}
	return n
}

var errMessage = errors.New("malformed Raft message")

// entryAllocation holds an entry together with the values that it points to, so that decoding needs
// only one allocation.
type entryAllocation struct {
	raftpb.Entry
	term, index uint64
	typ         raftpb.EntryType
}

// messageAllocation holds a message together with storage for its commonly set fields, so that
// decoding needs only one allocation.
type messageAllocation struct {
	raftpb.Message
	numbers [6]uint64
	used    int
	typ     raftpb.MessageType
	first   [1]*raftpb.Entry
}

// parseMessage decodes a Raft group number and a Raft message from body. If the message has
// entries, parseMessage calls keep(body) and decodes from the slice that this call returns. The
// entries' data points into that slice, so the function must return memory that is not reused.
func parseMessage(body []byte, keep func([]byte) []byte) (group uint64, _ *raftpb.Message, err error) {
	group, at := binary.Uvarint(body)
	if at <= 0 {
		return 0, nil, errMessage
	}
	m := new(messageAllocation)
	for at < len(body) {
		field, kind, tag := protowire.ConsumeTag(body[at:])
		if tag < 0 {
			return 0, nil, errMessage
		}
		n := protowire.ConsumeFieldValue(field, kind, body[at+tag:])
		switch {
		case n < 0:
			err = errMessage
		case field == fieldEntries && kind == protowire.BytesType:
			if m.Entries == nil {
				body, m.Entries = keep(body), m.first[:0]
			}
			data, _ := protowire.ConsumeBytes(body[at+tag:])
			e := new(entryAllocation)
			m.Entries, err = append(m.Entries, &e.Entry), e.parse(data)
		case kind == protowire.VarintType && m.decodeVarintField(field, body[at+tag:]):
		default:
			if err = (proto.UnmarshalOptions{Merge: true}).Unmarshal(body[at:at+tag+n], &m.Message); err != nil {
				err = fmt.Errorf("%w: %w", errMessage, err)
			}
		}
		if err != nil {
			return 0, nil, err
		}
		at += tag + n
	}
	return group, &m.Message, nil
}

// decodeVarintField stores a varint field in the message without allocating. It returns false if
// the field must be decoded by the protobuf library instead.
func (m *messageAllocation) decodeVarintField(field protowire.Number, varint []byte) bool {
	v, _ := protowire.ConsumeVarint(varint)
	if field == fieldType {
		m.typ, m.Type = raftpb.MessageType(v), &m.typ
		return true
	}
	if field >= numberFields || m.used == len(m.numbers) {
		return false
	}
	p := uintFields(&m.Message)[field]
	if p != nil {
		m.numbers[m.used], *p = v, &m.numbers[m.used]
		m.used++
	}
	return p != nil
}

// parse decodes an entry. The entry's data points into b.
func (e *entryAllocation) parse(b []byte) error {
	for len(b) > 0 {
		field, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return errMessage
		}
		b = b[n:]
		var v uint64
		switch kind {
		case protowire.VarintType:
			v, n = protowire.ConsumeVarint(b)
		case protowire.BytesType:
			var data []byte
			data, n = protowire.ConsumeBytes(b)
			if field == fieldData {
				e.Data = data[:len(data):len(data)]
			}
		default:
			n = protowire.ConsumeFieldValue(field, kind, b)
		}
		if n < 0 {
			return errMessage
		}
		b = b[n:]
		switch {
		case kind != protowire.VarintType:
		case field == fieldType:
			e.typ = raftpb.EntryType(v)
			e.Type = &e.typ
		case field == fieldTerm:
			e.term = v
			e.Term = &e.term
		case field == fieldIndex:
			e.index = v
			e.Index = &e.index
		}
	}
	return nil
}
