// Package history remembers what was published: Recorder gathers it into blocks for the log of an
// internal queue, and Archive finds it there again. It keeps no store of its own.
//
//	loop --copy--> lane --64 KiB, or a second--> block --> log --> Archive.Find --> Cursor
//
// A publisher waits for nothing of this. What is left out, or what the log does not take in time,
// is counted, and noted in a block for whoever reads: see Gap.
//
// A block is
//
//	version (2)
//	head, behind its length: first time, time to the last, flags, node, losses, topicBloomFilter
//	  losses, behind their number, each: time, how long, flags, what the topics begin with
//	messages, compressed by S2, each
//	  flags (two bits of QoS, retain, new, four bits of receivers), time since the one before
//	  client and topic, if they are new, else as in the message before; properties, payload
//
// with numbers as uvarints, times in milliseconds, and bytes behind their length. Version 1 has
// neither node nor losses. Messages below $history/ are the package's own: see ClientEvent and
// summaryTopic.
package history

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/klauspost/compress/s2"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/wire"
)

const (
	blockVersion = 2
	flagRetain   = 1 << 2 // of a message
	flagNew      = 1 << 3 // it has another client or topic than the one before
	// The bits from here on are one more than the number of receivers; 0: that is not known.
	receiversShift = 4
	// ManyReceivers stands for so many or more.
	ManyReceivers = 14
)

// Flags of a head.
const (
	headRetained = 1 << iota // a message of it was to be retained
	headOpens                // it is the first of a run of its node
	headCloses               // it is the last: the node has stopped, and nothing is missing
	// a message of it has cleared what was retained, or was retained for some time only
	headFleeting
)

// PastMessage is a message as it was published.
type PastMessage struct {
	MessagePosition
	Client  string // who published it; "" for the broker itself
	Topic   string
	Props   []byte // as message.Message has them
	Payload []byte
	QoS     uint8
	Retain  bool
	Node    uint16 // where it was published, as message.NodeTimestamp has it
	// Receivers counts the subscriptions and groups on that node that it matched, and the other
	// nodes that it went to, up to ManyReceivers; -1: that is not known.
	Receivers int
}

// MessagePosition is where a message stands: by time, and among those of one moment by the block
// and the place within.
type MessagePosition struct {
	Time  int64 // in node time
	Block uint64
	Index int
}

// blockDraft is a block that is still being filled.
type blockDraft struct {
	first, last int64
	count, left int // messages that it has, and that were left out
	own         int // of those that it has, events and summaries
	flags       byte
	losses      []lossRecord
	data        []byte
	topic       []byte          // of the last message, in data
	keys        map[uint32]bool // of the topics, and of what they begin with
	head, block []byte          // memory for encode
	authors     []blockAuthor   // in the order of their messages
}

// blockAuthor is a client that has one or more messages in a row, with the time of the last.
type blockAuthor struct {
	client string
	last   int64
}

// hasSince tells whether it has something of a client from a time on.
func (d *blockDraft) hasSince(client string, since int64) bool {
	for _, a := range slices.Backward(d.authors) {
		if a.last < since || a.client == client {
			return a.last >= since
		}
	}
	return false
}

// reset makes it empty, and keeps its memory unless a long message has made that large.
func (d *blockDraft) reset() {
	if cap(d.data) > 2*blockSize {
		d.data, d.block = nil, nil
	}
	clear(d.keys)
	clear(d.authors)
	*d = blockDraft{data: d.data[:0], keys: d.keys, head: d.head, block: d.block, authors: d.authors[:0]}
}

// add appends a message, which is not older than the one before.
func (d *blockDraft) add(now int64, client string, m *message.Message, receivers int) {
	if d.count == 0 {
		d.first, d.last = now, now
	}
	flags := m.QoS | byte(min(max(receivers, -1), ManyReceivers)+1)<<receiversShift
	if m.Retain {
		flags |= flagRetain
		if d.flags |= headRetained; len(m.Payload) == 0 || m.Expires != 0 {
			d.flags |= headFleeting
		}
	}
	sameTopic := d.count > 0 && bytes.Equal(m.Topic, d.topic)
	if !sameTopic {
		d.note(m.Topic)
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
	d.data = wire.AppendBytes(wire.AppendBytes(b, m.Props), m.Payload)
	d.last = now
	d.count++
}

// blockEntry is a message of a block, whose bytes lie there.
type blockEntry struct {
	flags                         byte
	time                          uint64 // since the one before
	client, topic, props, payload []byte
}

func (e *blockEntry) receivers() int { return int(e.flags>>receiversShift) - 1 }

// decode reads the message behind the one that e is.
func (e *blockEntry) decode(d *wire.Decoder) {
	e.flags, e.time = d.Byte(), d.Uvarint()
	if e.flags&flagNew != 0 {
		e.client, e.topic = d.Bytes(), d.Bytes()
	}
	e.props, e.payload = d.Bytes(), d.Bytes()
}

// blockHeader is what is known of a block without reading its messages.
type blockHeader struct {
	first, last int64
	flags       byte
	node        uint16
	losses      []lossRecord
	keys        topicBloomFilter
}

// encode gives the block of a node's draft.
func (d *blockDraft) encode(node uint16) []byte {
	h := binary.AppendUvarint(d.head[:0], uint64(d.first))
	h = append(binary.AppendUvarint(h, uint64(d.last-d.first)), d.flags)
	h = appendLosses(binary.AppendUvarint(h, uint64(node)), d.losses)
	d.head = append(h, makeKeys(d.keys)...)
	b := wire.AppendBytes(append(d.block[:0], blockVersion), d.head)
	d.block = slices.Grow(b, s2.MaxEncodedLen(len(d.data)))
	return bytes.Clone(d.block[:len(b)+len(s2.Encode(d.block[len(b):], d.data))])
}

// note adds the keys of a topic: of itself, and of the levels that it begins with.
func (d *blockDraft) note(topic []byte) {
	key := keyOf(topic)
	if d.keys[key] {
		return
	}
	if d.keys == nil {
		d.keys = map[uint32]bool{}
	}
	d.keys[key] = true
	for i, c := range topic {
		if c == '/' {
			d.keys[keyOf(topic[:i])] = true
		}
	}
}

// errBlock: a block is damaged, or of a later build.
var errBlock = errors.New("history: a block cannot be read")

// decodeHead reads the head, whose keys are its own, and gives the messages as they are stored.
func decodeHead(block []byte) (h blockHeader, messages []byte, err error) {
	d := wire.Decoder{Rest: block}
	version := d.Byte()
	d.Check(version == 1 || version == blockVersion)
	r := wire.Decoder{Rest: d.Bytes()}
	h.first = r.Number()
	h.last = h.first + r.Number()
	if h.flags = r.Byte(); version > 1 {
		h.node, h.losses = uint16(r.Uvarint()), decodeLosses(&r)
	} else if h.flags&headRetained != 0 {
		h.flags |= headFleeting // it does not say
	}
	h.keys = topicBloomFilter(strings.Clone(string(r.Rest)))
	if d.Bad || r.Bad {
		return h, nil, errBlock
	}
	return h, d.Rest, nil
}

// each calls visit with every message of a block, as decodeHead gives them.
func (h *blockHeader) each(messages []byte, visit func(index int, time int64, e *blockEntry)) error {
	b, err := s2.Decode(nil, messages)
	if err != nil {
		return errBlock
	}
	now := h.first
	d := wire.Decoder{Rest: b}
	var e blockEntry
	for i := 0; len(d.Rest) > 0; i++ {
		e.decode(&d)
		if now += int64(e.time); d.Bad {
			return errBlock
		}
		visit(i, now, &e)
	}
	return nil
}

// topicBloomFilter is a Bloom filter of the topics of a block and of the levels that they begin
// with, a byte for each: three of a hundred blocks are read in vain.
type topicBloomFilter string

const probes = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func keyOf(levels []byte) uint32 { return crc32.Update(0, castagnoli, levels) }

func makeKeys(keys map[uint32]bool) []byte {
	bits := make([]byte, len(keys))
	for key := range keys {
		eachProbe(key, len(bits), func(at int, bit byte) bool { bits[at] |= bit; return true })
	}
	return bits
}

// eachProbe gives the bits of a key until visit says false, and whether it never did.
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

// mayMatch tells whether a topic of the block may match a filter.
func (k topicBloomFilter) mayMatch(filter string) bool {
	if i := strings.IndexAny(filter, "+#"); i == 0 {
		return true
	} else if i > 0 {
		filter = filter[:i-1]
	}
	return len(k) > 0 && eachProbe(keyOf([]byte(filter)), len(k), func(at int, bit byte) bool { return k[at]&bit != 0 })
}
