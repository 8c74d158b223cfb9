package history

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/topic"
)

// BlockLog is where blocks are, in the order in which they were stored.
type BlockLog interface {
	// From gives the offset of the first block that was stored at a time or later, or that of the
	// next one to come.
	From(time int64) uint64
	// Read gives the blocks of these offsets, those before to. What is gone is left out.
	Read(from, to uint64) ([]StoredBlock, error)
}

// StoredBlock is a block in its log.
type StoredBlock struct {
	Offset uint64
	Time   int64 // when it was stored; none of its messages is newer
	Data   []byte
}

// Query says which messages are wanted.
type Query struct {
	Filter       string
	Since, Until int64           // in node time, the second one not included
	Retained     bool            // only those that were to be retained
	Fleeting     bool            // look only where some have cleared what was retained, or expire
	Names        []string        // only these topics, unless there is none
	Contains     []byte          // only those whose payload has it
	Newest       bool            // these first
	Limit        int             // messages at most; 0: none, but the gaps
	After        MessagePosition // the last one of the page before; zero: this is the first page
	Forgotten    []DeletionMark
	Exclude      []string          // as Options have it
	Events       *ClientEventQuery // in place of messages; Filter is EventTopic then
	// Cut asks for the gaps too, and that the log has all that the nodes had then.
	Cut *LiveCutover
}

// Page is the answer to a Query.
type Page struct {
	List []PastMessage
	More bool // there may be more
	Gaps []Gap
}

// DeletionMark hides messages from all readers: those of topics that match, from before a time.
// They leave the disk with their blocks.
type DeletionMark struct {
	Filter string `json:"filter"`
	Until  int64  `json:"until"`
	Aged   bool   `json:"-"` // nobody has asked for that: they are too old, which readers are told
}

// forgets tells whether a message is one of them.
func (q *Query) forgets(time int64, name []byte) bool {
	return slices.ContainsFunc(q.Forgotten, func(f DeletionMark) bool { return time < f.Until && topic.Match([]byte(f.Filter), name) })
}

// maxPage is the size of messages, in bytes, beyond which a page is full.
const maxPage = 1 << 20

// late bounds, in milliseconds, how long after its first message a block is in the log.
const late = 60_000

// stride is how many blocks are looked at together.
const stride = 32

// Archive finds messages in a log. It remembers the heads of the blocks that it has read. Its
// methods may be called by any goroutine.
type Archive struct {
	log BlockLog
	mu  struct {
		sync.Mutex
		heads map[uint64]*indexedBlock // by offset; nil: there is none
		bytes int
		// strides, by their first offset, in which no block is headFleeting
		lasting map[uint64]bool
	}
}

// maxIndex bounds the heads in memory, in bytes. Beyond, they are read again.
const maxIndex = 32 << 20

// indexedBlock is a block that is known.
type indexedBlock struct {
	blockHeader
	offset uint64
	stored int64
}

// NewArchive reads from a log.
func NewArchive(log BlockLog) *Archive {
	a := &Archive{log: log}
	a.mu.heads, a.mu.lasting = map[uint64]*indexedBlock{}, map[uint64]bool{}
	return a
}

// errBehind: the replica that was asked does not lead any more, or not yet.
var errBehind = errors.New("history: the log here lacks what was stored last")

// Find gives a page of messages.
func (a *Archive) Find(ctx context.Context, q *Query) (*Page, error) {
	if q.Cut != nil && a.log.From(math.MaxInt64) < q.Cut.End {
		return nil, errBehind
	}
	p := pageBuilder{q: q, since: q.Since, until: q.Until}
	if len(q.Names) > 0 {
		p.names = map[string]bool{}
		for _, name := range q.Names {
			p.names[name] = true
		}
	}
	if q.After != (MessagePosition{}) && q.Newest {
		p.until = min(p.until, q.After.Time+1)
	} else if q.After != (MessagePosition{}) {
		p.since = max(p.since, q.After.Time)
	}
	visit := func(b *block) (bool, error) {
		if q.Limit == 0 || p.ends(b.indexedBlock) {
			return false, nil
		}
		return true, a.search(&p, b)
	}
	var err error
	if lo, hi := a.log.From(p.since), a.log.From(p.until+late); q.Fleeting && !q.Newest {
		err = a.scanFleeting(ctx, lo, hi, visit)
	} else {
		err = a.scan(ctx, lo, hi, q.Newest, visit)
	}
	found := &Page{List: p.list, More: p.full}
	if err == nil && q.Cut != nil {
		found.Gaps, err = a.gaps(ctx, q, p.since) // afterwards: blocks may have gone meanwhile
	}
	return found, err
}

// scan visits the blocks of the offsets from lo to before hi, for as long as visit wants more.
func (a *Archive) scan(ctx context.Context, lo, hi uint64, backwards bool, visit func(*block) (more bool, err error)) error {
	for lo < hi {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		from, to := lo, min(lo+stride, hi)
		if backwards {
			from, to = max(lo, hi-min(stride, hi)), hi
			hi = from
		} else {
			lo = to
		}
		blocks, err := a.blocks(from, to)
		if err != nil {
			return err
		}
		if backwards {
			slices.Reverse(blocks)
		}
		for i := 1; i < len(blocks); i++ {
			blocks[i-1].next = &blocks[i]
		}
		for i := range blocks {
			if more, err := visit(&blocks[i]); !more || err != nil {
				return err
			}
		}
	}
	return nil
}

// scanFleeting is scan without the strides that are known to have no block with headFleeting. That
// is remembered apart: it is asked of the whole log, whose heads may be more than are kept.
func (a *Archive) scanFleeting(ctx context.Context, lo, hi uint64, visit func(*block) (bool, error)) (err error) {
	for at, more := lo-lo%stride, true; at < hi && more && err == nil; at += stride {
		if at%runLength == 0 || at <= lo {
			if err := a.learnLasting(at); err != nil {
				return err
			}
		}
		a.mu.Lock()
		known := a.mu.lasting[at]
		a.mu.Unlock()
		if known {
			continue
		}
		lasting := true
		err = a.scan(ctx, at, min(at+stride, hi), false, func(b *block) (_ bool, err error) {
			lasting = lasting && b.flags&headFleeting == 0
			more, err = visit(b)
			return more, err
		})
		a.mu.Lock()
		a.setLasting(at, lasting && more && err == nil && at+stride <= hi)
		a.mu.Unlock()
	}
	return err
}

// learnLasting takes from the summary of a run which of its strides have no block with
// headFleeting, unless the stride at an offset was looked at before.
func (a *Archive) learnLasting(at uint64) error {
	a.mu.Lock()
	_, seen := a.mu.lasting[at]
	a.mu.Unlock()
	if seen {
		return nil
	}
	s, err := findSummary(a.log, at/runLength)
	if s != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		for i := range uint64(runLength / stride) {
			a.setLasting(s.run*runLength+i*stride, s.fleeting>>i&1 == 0)
		}
	}
	return err
}

// setLasting is for who holds mu.
func (a *Archive) setLasting(at uint64, lasting bool) {
	if len(a.mu.lasting) > maxIndex>>9 {
		clear(a.mu.lasting)
	}
	a.mu.lasting[at] = lasting
}

// block is one with its bytes, if they were read just now.
type block struct {
	*indexedBlock
	data []byte
	next *block // in the stride that it is visited with
}

// known gives those of a range of offsets, if all of them are known.
func (a *Archive) known(from, to uint64) (list []block, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for at := from; at < to; at++ {
		x, ok := a.mu.heads[at]
		if !ok {
			return nil, false
		}
		if x != nil {
			list = append(list, block{indexedBlock: x})
		}
	}
	return list, true
}

// blocks gives those of a range of offsets, read if one of them is not known.
func (a *Archive) blocks(from, to uint64) ([]block, error) {
	list, ok := a.known(from, to)
	if ok {
		return list, nil
	}
	read, err := a.log.Read(from, to)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.bytes > maxIndex {
		clear(a.mu.heads)
		a.mu.bytes = 0
	}
	for at := from; at < to; at++ {
		a.mu.heads[at] = nil
	}
	for i := range read {
		s := &read[i]
		h, _, err := decodeHead(s.Data)
		if err != nil {
			return nil, fmt.Errorf("%w: block %d", err, s.Offset)
		}
		x := &indexedBlock{h, s.Offset, s.Time}
		a.mu.heads[s.Offset] = x
		a.mu.bytes += len(h.keys) + 128*(1+len(h.losses))
		list = append(list, block{indexedBlock: x, data: s.Data})
	}
	return list, nil
}

// load reads a block, with those right behind it that are wanted too: they may have been stored
// together, and then each of them costs as much as all.
func (a *Archive) load(p *pageBuilder, b *block) error {
	if b.data != nil {
		return nil
	}
	last := b
	for last.next != nil && p.wants(last.next.indexedBlock) {
		last = last.next
	}
	read, err := a.log.Read(min(b.offset, last.offset), max(b.offset, last.offset)+1)
	for x := b; x != last.next; x = x.next {
		if i := slices.IndexFunc(read, func(s StoredBlock) bool { return s.Offset == x.offset }); i >= 0 {
			x.data = read[i].Data
		}
	}
	return err
}

// search adds what a page wants of a block.
func (a *Archive) search(p *pageBuilder, b *block) error {
	if !p.wants(b.indexedBlock) {
		return nil
	}
	if err := a.load(p, b); err != nil || b.data == nil { // it is gone
		return err
	}
	_, messages, err := decodeHead(b.data)
	if err != nil {
		return fmt.Errorf("%w: block %d", err, b.offset)
	}
	filter, had := []byte(p.q.Filter), len(p.list)
	err = b.each(messages, func(i int, time int64, e *blockEntry) {
		at := MessagePosition{time, b.offset, i}
		if p.takes(at) && p.fits(filter, e) && !p.q.forgets(time, e.topic) {
			p.list = append(p.list, PastMessage{
				MessagePosition: at, Client: string(e.client), Topic: string(e.topic), Props: bytes.Clone(e.props), Payload: bytes.Clone(e.payload),
				QoS: e.flags & 3, Retain: e.flags&flagRetain != 0, Node: b.node, Receivers: e.receivers(),
			})
		}
	})
	if len(p.list) > had {
		p.cut()
	}
	return err
}

// pageBuilder holds what a search has found so far: the first messages in the order that is asked
// for.
type pageBuilder struct {
	q            *Query
	since, until int64           // what is left of its times behind the pages before
	names        map[string]bool // of the query; nil: all
	list         []PastMessage
	full         bool            // there are more than fit
	edge         MessagePosition // of the last one then
}

// order compares places as the page has them.
func (p *pageBuilder) order(x, y MessagePosition) int {
	c := cmp.Or(cmp.Compare(x.Time, y.Time), cmp.Compare(x.Block, y.Block), cmp.Compare(x.Index, y.Index))
	if p.q.Newest {
		return -c
	}
	return c
}

// takes tells whether a message of a place belongs on the page, as far as is known.
func (p *pageBuilder) takes(at MessagePosition) bool {
	return at.Time >= p.q.Since && at.Time < p.q.Until && (p.q.After == MessagePosition{} || p.order(at, p.q.After) > 0) &&
		(!p.full || p.order(at, p.edge) < 0)
}

// fits tells whether a message is one of those that are asked for, its time apart.
func (p *pageBuilder) fits(filter []byte, e *blockEntry) bool {
	if p.q.Events != nil {
		return p.q.wantsEvent(e)
	}
	return !message.Reserved(e.topic) && (!p.q.Retained || e.flags&flagRetain != 0) && (p.names == nil || p.names[string(e.topic)]) &&
		topic.Match(filter, e.topic) && bytes.Contains(e.payload, p.q.Contains)
}

// wants tells whether a block may have such a message.
func (p *pageBuilder) wants(b *indexedBlock) bool {
	if b.first >= p.until || b.last < p.since || p.q.Retained && b.flags&headRetained == 0 || !b.keys.mayMatch(p.q.Filter) {
		return false
	}
	if p.q.Fleeting && b.flags&headFleeting == 0 || p.names != nil && !slices.ContainsFunc(p.q.Names, b.keys.mayMatch) {
		return false
	}
	if p.q.Newest {
		return !p.full || b.last >= p.edge.Time
	}
	return !p.full || b.first <= p.edge.Time
}

// ends tells whether neither a block nor those behind it have anything for the page.
func (p *pageBuilder) ends(b *indexedBlock) bool {
	if p.q.Newest {
		return p.full && b.stored < p.edge.Time
	}
	return p.full && b.stored > p.edge.Time+late
}

// cut puts the list in order, and leaves out what goes beyond the page.
func (p *pageBuilder) cut() {
	slices.SortFunc(p.list, func(x, y PastMessage) int { return p.order(x.MessagePosition, y.MessagePosition) })
	for i, size := 0, 0; i < len(p.list); i++ {
		m := &p.list[i]
		if size += len(m.Topic) + len(m.Props) + len(m.Payload); i == p.q.Limit || i > 0 && size > maxPage {
			clear(p.list[i:])
			p.list, p.full, p.edge = p.list[:i], true, p.list[i-1].MessagePosition
			return
		}
	}
}
