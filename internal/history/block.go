// Package history records published messages and searches them. Recorder batches messages into
// blocks for the log of an internal queue, and Archive searches that log. The package has no
// storage of its own.
//
//	event loop --copy--> buffer --64 KiB or 1 s--> block --> log --> Archive.Find --> Cursor
//
// Recording never blocks a publisher. Messages that are omitted, or that the log does not accept in
// time, are counted and listed in a block header so that readers can report them; see Gap.
//
// A block has this format:
//
//	version (2)
//	header, length-prefixed: first time, duration, flags, node, losses, topicBloomFilter
//	  losses, count-prefixed, each: time, duration, flags, topic prefix (or recordOfMembers)
//	messages, compressed with S2, each:
//	  flags (QoS: 2 bits, retain, new, receivers: 4 bits), time since previous message
//	  client and topic (only if the new flag is set), properties, payload
//
// Numbers are uvarints, times are in milliseconds, and byte strings are length-prefixed. A message
// without the new flag has the client and topic of the previous message. Topics under $history/ are
// internal to this package; see ClientEvent and summaryTopic. The properties of a message that
// expires start with its MQTT Message Expiry Interval. A message with QoS 3 is a placeholder for an
// erased one; see RedactBlock.
package history

//lint:file-ignore SA1019 Stored blocks use S2, so its successor would be a new format.

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/klauspost/compress/s2"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

const (
	blockVersion = 2
	qosBits      = 3      // the QoS, or all set in the placeholder of an erased message
	flagRetain   = 1 << 2 // the message has the retain flag
	flagNew      = 1 << 3 // the client or topic differs from the previous message
	// The bits of a message's flags from bit receiversShift upward hold the number of receivers
	// plus one. They are 0 if the number is unknown.
	receiversShift = 4
	// ManyReceivers is the highest receiver count that can be stored. It means this many or more.
	ManyReceivers = 14
)

// Block header flags.
const (
	headRetained = 1 << iota // the block contains a message with the retain flag
	headOpens                // first block since its node started
	headCloses               // last block before a clean shutdown of its node
	// headRetainedRemoval marks a block that clears a retained message or contains a retained
	// message that expires.
	headRetainedRemoval
	// headRetainedBefore marks a node's first block after a start (see headOpens) if the node
	// already had retained messages when it started.
	headRetainedBefore
)

// PastMessage is a published message read from the history.
type PastMessage struct {
	MessagePosition
	Client  string // client ID of the publisher; empty if the broker published it
	Topic   string
	Props   []byte // encoded as in message.Message
	Payload []byte
	Expires int64 `json:",omitempty"` // time at which the message expires, or 0 for never
	QoS     uint8
	Retain  bool
	Node    uint16 // node on which it was published, numbered as in message.NodeTimestamp
	// Receivers is the number of subscriptions and shared subscription groups that the message
	// matched on its node, plus the number of nodes that it was forwarded to. It is capped at
	// ManyReceivers, and is -1 if unknown.
	Receivers int
}

// Expired reports whether the message has expired at the time now.
func (m *PastMessage) Expired(now int64) bool { return m.Expires != 0 && now >= m.Expires }

// MessagePosition identifies a message in the history. Positions are ordered by time, then by block
// offset, then by index within the block.
type MessagePosition struct {
	Time  int64 // publish time in milliseconds, on the clock of the publisher's node
	Block uint64
	Index int
}

// blockDraft is a block that is still being filled.
type blockDraft struct {
	first, last    int64
	count, omitted int // numbers of messages recorded and omitted
	internal       int // number of recorded messages that are client events or topic summaries
	flags          byte
	losses         []lossRecord
	data           []byte
	topic          []byte          // topic of the last message; aliases data
	keys           map[uint32]bool // Bloom filter keys of the topics and their prefixes
	head, block    []byte          // reusable buffers for encode
	authors        []blockAuthor   // publishers in message order
}

// blockAuthor describes one or more consecutive messages from the same publisher in a blockDraft.
// It holds the publisher and the time of the last message.
type blockAuthor struct {
	client string
	last   int64
}

// hasMessageSince reports whether the draft contains a message from client at or after the time
// since.
func (d *blockDraft) hasMessageSince(client string, since int64) bool {
	for _, a := range slices.Backward(d.authors) {
		if a.last < since || a.client == client {
			return a.last >= since
		}
	}
	return false
}

// reset empties the draft. It keeps the buffers for reuse unless a large message has inflated them.
func (d *blockDraft) reset() {
	if cap(d.data) > 2*blockSize {
		d.data, d.block = nil, nil
	}
	clear(d.keys)
	clear(d.authors)
	*d = blockDraft{data: d.data[:0], keys: d.keys, head: d.head, block: d.block, authors: d.authors[:0]}
}

// add appends a message. now must not be earlier than the time of the previous message.
func (d *blockDraft) add(now int64, client string, m *message.Message, receivers int) {
	if d.count == 0 {
		d.first, d.last = now, now
	}
	flags := m.QoS | byte(min(max(receivers, -1), ManyReceivers)+1)<<receiversShift
	if m.Retain {
		flags |= flagRetain
		d.flags |= headRetained
		if len(m.Payload) == 0 || m.Expires != 0 {
			d.flags |= headRetainedRemoval
		}
	}
	sameTopic := d.count > 0 && bytes.Equal(m.Topic, d.topic)
	if !sameTopic {
		d.addTopicKeys(m.Topic)
	}
	sameClient := d.count > 0 && client == d.authors[len(d.authors)-1].client
	if !sameClient {
		d.authors = append(d.authors, blockAuthor{client: client})
	}
	d.authors[len(d.authors)-1].last = now
	old := sameTopic && sameClient
	if !old {
		flags |= flagNew
	}
	b := binary.AppendUvarint(append(d.data, flags), uint64(now-d.last))
	if !old {
		b = wire.AppendBytes(wire.AppendBytes(b, client), m.Topic)
		d.topic = b[len(b)-len(m.Topic):]
	}
	if m.Expires == 0 {
		b = wire.AppendBytes(b, m.Props)
	} else {
		b = append(binary.AppendUvarint(b, uint64(expirySize+len(m.Props))), expiryProperty)
		b = append(binary.BigEndian.AppendUint32(b, uint32(m.Remaining(now))), m.Props...)
	}
	d.data = wire.AppendBytes(b, m.Payload)
	d.last = now
	d.count++
}

// blockEntry is a decoded message. Its slices alias the decompressed block.
type blockEntry struct {
	flags                         byte
	time                          uint64 // milliseconds since the previous message
	client, topic, props, payload []byte
}

// The identifier and the encoded size of the MQTT property Message Expiry Interval.
const expiryProperty, expirySize = 0x02, 5

// toMessage returns e as the message at the given position. Props and Payload alias the block.
func (e *blockEntry) toMessage(at MessagePosition) PastMessage {
	m := PastMessage{
		MessagePosition: at, Client: string(e.client), Topic: string(e.topic), Props: e.props, Payload: e.payload,
		QoS: e.flags & qosBits, Retain: e.flags&flagRetain != 0, Receivers: int(e.flags>>receiversShift) - 1,
	}
	if len(m.Props) >= expirySize && m.Props[0] == expiryProperty {
		m.Props, m.Expires = m.Props[expirySize:], at.Time+1000*int64(binary.BigEndian.Uint32(m.Props[1:]))
	}
	return m
}

// decode reads the next message into e. It keeps the previous client and topic unless flagNew is
// set.
func (e *blockEntry) decode(d *wire.Decoder) {
	e.flags, e.time = d.Byte(), d.Uvarint()
	if e.flags&flagNew != 0 {
		e.client, e.topic = d.Bytes(), d.Bytes()
	}
	e.props, e.payload = d.Bytes(), d.Bytes()
}

// blockHeader is the metadata of a block, which can be read without decompressing the messages.
type blockHeader struct {
	first, last int64
	flags       byte
	node        uint16
	losses      []lossRecord
	keys        topicBloomFilter
}

// encode returns the draft as a newly allocated block, marked with the given node.
func (d *blockDraft) encode(node uint16) []byte {
	h := binary.AppendUvarint(d.head[:0], uint64(d.first))
	h = append(binary.AppendUvarint(h, uint64(d.last-d.first)), d.flags)
	h = appendLosses(binary.AppendUvarint(h, uint64(node)), d.losses)
	d.head = append(h, buildBloomFilter(d.keys)...)
	b := wire.AppendBytes(append(d.block[:0], blockVersion), d.head)
	d.block = slices.Grow(b, s2.MaxEncodedLen(len(d.data)))
	return bytes.Clone(d.block[:len(b)+len(s2.Encode(d.block[len(b):], d.data))])
}

// addTopicKeys adds the Bloom filter keys for a topic and for each of its level prefixes.
func (d *blockDraft) addTopicKeys(topic []byte) {
	key := bloomKey(topic)
	if d.keys[key] {
		return
	}
	if d.keys == nil {
		d.keys = map[uint32]bool{}
	}
	d.keys[key] = true
	for i, c := range topic {
		if c == '/' {
			d.keys[bloomKey(topic[:i])] = true
		}
	}
}

// errBlock means that a block is corrupt or was written by a newer version.
var errBlock = errors.New("history: block is corrupt or was written by a newer version")

// decodeHead decodes a block's header and returns it with the still compressed messages. The header
// does not alias block.
func decodeHead(block []byte) (h blockHeader, messages []byte, err error) {
	d := wire.Decoder{Rest: block}
	d.Check(d.Byte() == blockVersion)
	r := wire.Decoder{Rest: d.Bytes()}
	h.first = r.Number()
	h.last = h.first + r.Number()
	h.flags = r.Byte()
	h.node, h.losses = uint16(r.Uvarint()), decodeLosses(&r)
	h.keys = topicBloomFilter(strings.Clone(string(r.Rest)))
	if d.Bad || r.Bad {
		return h, nil, errBlock
	}
	return h, d.Rest, nil
}

// each decompresses the messages returned by decodeHead and calls visit for each one that has not
// been erased. The entry's slices are valid only during the call.
func (h *blockHeader) each(messages []byte, visit func(index int, time int64, e *blockEntry)) error {
	return h.eachEntry(messages, func(i int, time int64, e *blockEntry) {
		if e.flags&qosBits != qosBits {
			visit(i, time, e)
		}
	})
}

// decodeBuffers holds reusable buffers for decompressed blocks, to reduce garbage collection during
// a search.
var decodeBuffers = sync.Pool{New: func() any { return new([2 * blockSize]byte) }}

// eachEntry is like each, but also visits the placeholders of erased messages.
func (h *blockHeader) eachEntry(messages []byte, visit func(index int, time int64, e *blockEntry)) error {
	runtime.Gosched() // let event loops run between blocks, even on a single CPU
	buf := decodeBuffers.Get().(*[2 * blockSize]byte)
	defer decodeBuffers.Put(buf)
	b, err := s2.Decode(buf[:], messages)
	if err != nil {
		return errBlock
	}
	now := h.first
	d := wire.Decoder{Rest: b}
	var e blockEntry
	for i := 0; len(d.Rest) > 0; i++ {
		e.decode(&d)
		now += int64(e.time)
		if d.Bad {
			return errBlock
		}
		visit(i, now, &e)
	}
	return nil
}

// topicBloomFilter is a Bloom filter of a block's topics and their level prefixes. It uses one byte
// per key, which gives a false positive rate of about 3%.
type topicBloomFilter string

const probes = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func bloomKey(levels []byte) uint32 { return crc32.Update(0, castagnoli, levels) }

func buildBloomFilter(keys map[uint32]bool) []byte {
	bits := make([]byte, len(keys))
	for key := range keys {
		eachProbe(key, len(bits), func(at int, bit byte) bool { bits[at] |= bit; return true })
	}
	return bits
}

// eachProbe calls visit for each bit that represents key in a Bloom filter of the given size in
// bytes. It stops and returns false as soon as visit returns false.
func eachProbe(key uint32, size int, visit func(at int, bit byte) bool) bool {
	x := uint64(key) * 0x9E3779B97F4A7C15
	step := x>>32 | 1
	for range probes {
		n := x % uint64(8*size)
		if !visit(int(n/8), 1<<(n%8)) {
			return false
		}
		x += step
	}
	return true
}

// mayMatch reports whether the block may contain a topic that matches filter.
func (f topicBloomFilter) mayMatch(filter string) bool {
	if i := strings.IndexAny(filter, "+#"); i == 0 {
		return true
	} else if i > 0 {
		filter = filter[:i-1]
	}
	return len(f) > 0 && eachProbe(bloomKey([]byte(filter)), len(f), func(at int, bit byte) bool { return f[at]&bit != 0 })
}

// HasPublishedMessages reports whether a block has any message outside of $history/. A node also
// writes blocks when it starts and stops. It returns true for an invalid block.
func HasPublishedMessages(block []byte) (found bool) {
	h, messages, err := decodeHead(block)
	if err == nil {
		err = h.each(messages, func(_ int, _ int64, e *blockEntry) { found = found || !bytes.HasPrefix(e.topic, []byte("$history/")) })
	}
	return found || err != nil
}
