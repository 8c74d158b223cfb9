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
//	head, behind its length: first time, time to the last, flags, node, losses, topicKeys
//	  losses, behind their number, each: time, how long, flags, what the topics begin with
//	messages, compressed by S2, each
//	  flags (two bits of QoS, retain, new, four bits of receivers), time since the one before
//	  client and topic, if they are new, else as in the message before; properties, payload
//
// with numbers as uvarints, times in milliseconds, and bytes behind their length. Version 1 has
// neither node nor losses.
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
	Place
	Client  string // who published it; "" for the broker itself
	Topic   string
	Props   []byte // as message.Message has them
	Payload []byte
	QoS     uint8
	Retain  bool
	Node    uint16 // where it was published, as message.Stamp has it
	// Receivers counts the subscriptions and groups on that node that it matched, and the other
	// nodes that it went to, up to ManyReceivers; -1: that is not known.
	Receivers int
}

// Place is where a message stands: by time, and among those of one moment by the block and the
// place within.
type Place struct {
	Time  int64 // in node time
	Block uint64
	Index int
}

// draft is a block to be.
type draft struct {
	first, last int64
	count, left int // messages that it has, and that were left out
	flags       byte
	losses      []loss
	data        []byte
	client      string
	topic       []byte // of the last message, in data
	topics      []span // of all that are new, there
}

type span struct{ from, to uint32 }

// size is what it counts for while it waits, in bytes: a short one has its memory too.
func (d *draft) size() int { return max(cap(d.data), 1<<10) }

// add appends a message, which is not older than the one before.
func (d *draft) add(now int64, client string, m *message.Message, receivers int) {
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
	old := d.count > 0 && client == d.client && bytes.Equal(m.Topic, d.topic)
	if !old {
		flags |= flagNew
	}
	b := binary.AppendUvarint(append(d.data, flags), uint64(now-d.last))
	if !old {
		b = wire.AppendBytes(wire.AppendBytes(b, client), m.Topic)
		d.client, d.topic = client, b[len(b)-len(m.Topic):]
		d.topics = append(d.topics, span{uint32(len(b) - len(m.Topic)), uint32(len(b))})
	}
	d.data = wire.AppendBytes(wire.AppendBytes(b, m.Props), m.Payload)
	d.last = now
	d.count++
}

// entry is a message of a block, whose bytes lie there.
type entry struct {
	flags                         byte
	time                          uint64 // since the one before
	client, topic, props, payload []byte
}

func (e *entry) receivers() int { return int(e.flags>>receiversShift) - 1 }

// decode reads the message behind the one that e is.
func (e *entry) decode(d *wire.Decoder) {
	e.flags, e.time = d.Byte(), d.Uvarint()
	if e.flags&flagNew != 0 {
		e.client, e.topic = d.Bytes(), d.Bytes()
	}
	e.props, e.payload = d.Bytes(), d.Bytes()
}

// head is what is known of a block without reading its messages.
type head struct {
	first, last int64
	flags       byte
	node        uint16
	losses      []loss
	keys        topicKeys
}

// encoder makes blocks of drafts, in memory that it uses again.
type encoder struct {
	blocks, head []byte
	seen         map[uint32]bool // keys of the topics, and of what they begin with
}

// encodeAll gives the blocks of a node's drafts, which are good until the next ones.
func (x *encoder) encodeAll(node uint16, drafts []*draft) [][]byte {
	list := make([][]byte, len(drafts))
	x.blocks = x.blocks[:0]
	for i, d := range drafts {
		from := len(x.blocks)
		x.blocks = x.append(x.blocks, node, d)
		list[i] = x.blocks[from:]
	}
	return list
}

// append appends the block of a draft.
func (x *encoder) append(b []byte, node uint16, d *draft) []byte {
	if x.seen == nil {
		x.seen = map[uint32]bool{}
	}
	clear(x.seen)
	for _, t := range d.topics {
		x.note(d.data[t.from:t.to])
	}
	h := binary.AppendUvarint(x.head[:0], uint64(d.first))
	h = append(binary.AppendUvarint(h, uint64(d.last-d.first)), d.flags)
	h = appendLosses(binary.AppendUvarint(h, uint64(node)), d.losses)
	x.head = append(h, makeKeys(x.seen)...)
	b = wire.AppendBytes(append(b, blockVersion), x.head)
	b = slices.Grow(b, s2.MaxEncodedLen(len(d.data)))
	return b[:len(b)+len(s2.Encode(b[len(b):], d.data))]
}

// note adds the keys of a topic: of itself, and of the levels that it begins with.
func (x *encoder) note(topic []byte) {
	key := keyOf(topic)
	if x.seen[key] {
		return
	}
	x.seen[key] = true
	for i, c := range topic {
		if c == '/' {
			x.seen[keyOf(topic[:i])] = true
		}
	}
}

// errBlock: a block is damaged, or of a later build.
var errBlock = errors.New("history: a block cannot be read")

// decodeHead reads the head, whose keys are its own, and gives the messages as they are stored.
func decodeHead(block []byte) (h head, messages []byte, err error) {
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
	h.keys = topicKeys(strings.Clone(string(r.Rest)))
	if d.Bad || r.Bad {
		return h, nil, errBlock
	}
	return h, d.Rest, nil
}

// each calls visit with every message of a block, as decodeHead gives them.
func (h *head) each(messages []byte, visit func(index int, time int64, e *entry)) error {
	b, err := s2.Decode(nil, messages)
	if err != nil {
		return errBlock
	}
	now := h.first
	d := wire.Decoder{Rest: b}
	var e entry
	for i := 0; len(d.Rest) > 0; i++ {
		e.decode(&d)
		if now += int64(e.time); d.Bad {
			return errBlock
		}
		visit(i, now, &e)
	}
	return nil
}

// topicKeys is a Bloom filter of the topics of a block and of the levels that they begin with, a
// byte for each: three of a hundred blocks are read in vain.
type topicKeys string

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
func (k topicKeys) mayMatch(filter string) bool {
	if i := strings.IndexAny(filter, "+#"); i == 0 {
		return true
	} else if i > 0 {
		filter = filter[:i-1]
	}
	return len(k) > 0 && eachProbe(keyOf([]byte(filter)), len(k), func(at int, bit byte) bool { return k[at]&bit != 0 })
}
