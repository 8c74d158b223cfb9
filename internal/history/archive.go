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

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// BlockLog provides read access to blocks in the order in which they were stored.
type BlockLog interface {
	// From returns the offset of the first block stored at or after the given time. If all blocks
	// are older, it returns the offset at which the next block will be stored.
	From(time int64) uint64
	// Read returns the blocks at offsets [from, to). Blocks that no longer exist are omitted.
	Read(from, to uint64) ([]StoredBlock, error)
	// BytesBetween returns about how much memory Read needs for the offsets [from, to).
	BytesBetween(from, to uint64) uint64
}

// StoredBlock is an encoded block together with its position in the log.
type StoredBlock struct {
	Offset uint64
	Time   int64 // time at which it was stored; no message in it is newer
	Data   []byte
}

// Query selects messages from the history.
type Query struct {
	Filter       string
	Since, Until int64 // time range in milliseconds on the nodes' clocks; Until is exclusive
	Retained     bool  // match only messages published with the retain flag
	// Fleeting restricts the search to blocks that clear a retained message or contain a retained
	// message with an expiry time.
	Fleeting  bool
	Names     []string        // if not empty, match only these topics
	Client    string          // if not empty, match only the messages that this client ID published
	Contains  []byte          // match only payloads that contain these bytes
	Newest    bool            // return the newest messages first
	Limit     int             // maximum number of messages; 0 returns only gaps
	MaxBytes  int             // maximum size of the page, up to maxPage; 0 means maxPage
	After     MessagePosition // last position of the previous page; zero for the first page
	Forgotten []DeletionMark
	Exclude   []string // same as Options.Exclude; used to report gaps
	// If set, return client events instead of messages; Filter must be EventTopic.
	Events *ClientEventQuery
	// Cut is the point at which the reader switches to live messages, or nil. If Cut is set, the
	// query also reports gaps. The query then fails if the queried replica does not have all the
	// blocks that were stored before that point.
	Cut *LiveCutover
	// Spans lists time ranges of individual topics to check for gaps. The results are in
	// Page.Causes. The spans must lie within the query's time range. If Spans is not empty, the
	// query reports gaps even if Cut is nil.
	Spans []TopicSpan `json:",omitempty"`
	// CompleteSince, if not 0, is a time. Retention is known not to have deleted any message from
	// that time on.
	CompleteSince int64 `json:"-"`
}

// Page is one page of results for a Query.
type Page struct {
	List []PastMessage
	More bool // more results may follow
	Gaps []Gap
	// Causes has, for each of Query.Spans, the cause of a gap in that span, or "" if there is none.
	// TooOld is reported only if there is no other cause.
	Causes []GapCause `json:",omitempty"`
}

// maxPage is the maximum total size of the messages in a page, in bytes. A single larger message is
// still returned.
const maxPage = 1 << 20

// maxStoreDelay is the maximum time, in milliseconds, from a block's first message until the block
// is stored in the log.
const maxStoreDelay = 60_000

// stride is the number of blocks that a scan reads at a time. An aligned range of that many blocks
// is also called a stride.
const stride = 32

// Archive searches a BlockLog for messages. It caches the headers of the blocks that it has read.
// Its methods are safe for concurrent use.
type Archive struct {
	log BlockLog
	// maxBytes is the size limit of the header cache. The cache is cleared when it is exceeded.
	maxBytes int

	mu struct {
		sync.Mutex
		// Cached headers by offset; nil if there is no block at that offset.
		heads map[uint64]*indexedBlock
		bytes int
		start uint64 // the log's first offset when evictDeleted last scanned heads
		// removalFree has one entry per stride (an aligned range of blocks), keyed by its first
		// offset. The value is true if no block in the stride has the headRetainedRemoval flag.
		removalFree map[uint64]bool
		// strideFlags caches topicSummary.strideFlags by run number. A run is an aligned range of
		// runLength blocks. The value is 0 if no summary is stored for the run.
		strideFlags map[uint64]uint64
	}
}

// maxHeaderCache is the default size limit of the header cache, in bytes.
const maxHeaderCache = 32 << 20

// indexedBlock is a cached block header with the block's offset and storage time.
type indexedBlock struct {
	blockHeader
	offset uint64
	stored int64
}

// size returns the approximate memory use of x in bytes, which is 0 if x is nil.
func (x *indexedBlock) size() int {
	if x == nil {
		return 0
	}
	return len(x.keys) + 128*(1+len(x.losses))
}

// NewArchive returns an Archive that reads from log.
func NewArchive(log BlockLog) *Archive {
	a := &Archive{log: log, maxBytes: maxHeaderCache}
	a.mu.heads, a.mu.removalFree, a.mu.strideFlags = map[uint64]*indexedBlock{}, map[uint64]bool{}, map[uint64]uint64{}
	return a
}

// LimitMemory lowers the size limit of the header cache. Call it before the first query.
func (a *Archive) LimitMemory(bytes int) { a.maxBytes = min(a.maxBytes, bytes) }

// errBehind means that the queried replica lacks the newest blocks, because it is no longer the
// leader or not yet the leader.
var errBehind = errors.New("history: this replica does not have the latest messages yet")

// Find returns one page of the messages that match q.
func (a *Archive) Find(ctx context.Context, q *Query) (*Page, error) {
	if q.Cut != nil && a.log.From(math.MaxInt64) < q.Cut.End {
		return nil, errBehind
	}
	a.evictDeleted()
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
		if p.canStopAt(b.indexedBlock) {
			return false, nil
		}
		return true, a.search(&p, b)
	}
	var err error
	switch lo, hi := a.log.From(p.since), a.log.From(p.until+maxStoreDelay); {
	case q.Limit == 0:
	case q.Fleeting && !q.Newest:
		err = a.scanRetainedRemovals(ctx, lo, hi, visit)
	default:
		err = a.scan(ctx, lo, hi, q.Newest, visit)
	}
	found := &Page{List: p.list, More: p.full}
	if err == nil && (q.Cut != nil || len(q.Spans) > 0) {
		// Look for gaps only after the search, so that blocks deleted during the search are
		// reported as a gap.
		found.Gaps, found.Causes, err = a.gaps(ctx, q, p.since)
	}
	return found, err
}

// scan calls visit for each block at offsets [lo, hi), until visit returns false or an error.
func (a *Archive) scan(ctx context.Context, lo, hi uint64, backwards bool, visit func(*block) (more bool, err error)) error {
	return eachRange(ctx, a.log, lo, hi, backwards, func(from, to uint64) (bool, error) {
		blocks, err := a.blocks(from, to)
		if err != nil {
			return false, err
		}
		if backwards {
			slices.Reverse(blocks)
		}
		for i := 1; i < len(blocks); i++ {
			blocks[i-1].next = &blocks[i]
		}
		for i := range blocks {
			if more, err := visit(&blocks[i]); !more || err != nil {
				return false, err
			}
		}
		return true, nil
	})
}

// scanRetainedRemovals is like scan, but skips the strides in which no block has the
// headRetainedRemoval flag. It looks those strides up in the removalFree cache. It cannot rely on
// the header cache instead, because it scans the whole log, and the header cache may be too small
// for that.
func (a *Archive) scanRetainedRemovals(ctx context.Context, lo, hi uint64, visit func(*block) (bool, error)) (err error) {
	for at, more := lo-lo%stride, true; at < hi && more && err == nil; at += stride {
		if at%runLength == 0 || at <= lo {
			if err := a.loadStrideFlags(ctx, at); err != nil {
				return err
			}
		}
		a.mu.Lock()
		known := a.mu.removalFree[at]
		a.mu.Unlock()
		if known {
			continue
		}
		isRemovalFree := true
		err = a.scan(ctx, at, min(at+stride, hi), false, func(b *block) (_ bool, err error) {
			isRemovalFree = isRemovalFree && b.flags&headRetainedRemoval == 0
			more, err = visit(b)
			return more, err
		})
		a.mu.Lock()
		a.setRemovalFree(at, isRemovalFree && more && err == nil && at+stride <= hi)
		a.mu.Unlock()
	}
	return err
}

// loadStrideFlags fills the removalFree cache from the stored summary that covers the given block
// offset; see summaryTopic. It does nothing if the cache already has an entry for that offset.
func (a *Archive) loadStrideFlags(ctx context.Context, at uint64) error {
	a.mu.Lock()
	_, seen := a.mu.removalFree[at]
	a.mu.Unlock()
	if seen {
		return nil
	}
	s, err := findSummary(ctx, a.log, at/runLength)
	if s != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		for i := range uint64(runLength / stride) {
			a.setRemovalFree(s.run*runLength+i*stride, s.strideFlags>>i&1 == 0)
		}
	}
	return err
}

// setRemovalFree updates the removalFree cache for the stride at the given offset. The argument
// lasting is true if no block in the stride has the headRetainedRemoval flag. The caller must hold
// mu.
func (a *Archive) setRemovalFree(at uint64, isRemovalFree bool) {
	if len(a.mu.removalFree) > maxHeaderCache>>9 {
		clear(a.mu.removalFree)
	}
	a.mu.removalFree[at] = isRemovalFree
}

// block is a block being scanned. data is nil if only the cached header is available.
type block struct {
	*indexedBlock
	data []byte
	next *block // next block in scan order; nil for the last block of a batch
}

// cachedBlocks returns the cached headers for offsets [from, to). ok is false if any offset is not
// cached.
func (a *Archive) cachedBlocks(from, to uint64) (list []block, ok bool) {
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

// evictDeleted evicts the cached headers of blocks that retention has deleted. To amortize the scan
// of the cache, it waits until they can make up a quarter of it.
func (a *Archive) evictDeleted() {
	start := a.log.From(0)
	a.mu.Lock()
	defer a.mu.Unlock()
	if start <= a.mu.start+uint64(len(a.mu.heads)/4) {
		return
	}
	for at, x := range a.mu.heads {
		if at < start {
			a.mu.bytes -= x.size()
			delete(a.mu.heads, at)
		}
	}
	a.mu.start = start
}

// blocks returns the blocks at offsets [from, to). It reads them from the log unless all their
// headers are cached.
func (a *Archive) blocks(from, to uint64) ([]block, error) {
	list, ok := a.cachedBlocks(from, to)
	if ok {
		return list, nil
	}
	read, err := a.log.Read(from, to)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.bytes > a.maxBytes {
		clear(a.mu.heads)
		a.mu.bytes = 0
	}
	for at := from; at < to; at++ {
		a.mu.bytes -= a.mu.heads[at].size()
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
		a.mu.bytes += x.size()
		list = append(list, block{indexedBlock: x, data: s.Data})
	}
	return list, nil
}

// load reads the data of b. It also reads the blocks that directly follow b, as long as they may
// match the query. Adjacent blocks may have been stored in one batch, and reading one block of a
// batch costs as much as reading all of them.
func (a *Archive) load(p *pageBuilder, b *block) error {
	if b.data != nil {
		return nil
	}
	last := b
	for last.next != nil && p.mayMatchBlock(last.next.indexedBlock) {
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

// search adds the matching messages in b to the page.
func (a *Archive) search(p *pageBuilder, b *block) error {
	if !p.mayMatchBlock(b.indexedBlock) {
		return nil
	}
	// If the block has no data after loading, it has been deleted from the log.
	if err := a.load(p, b); err != nil || b.data == nil {
		return err
	}
	_, messages, err := decodeHead(b.data)
	if err != nil {
		return fmt.Errorf("%w: block %d", err, b.offset)
	}
	filter, had := []byte(p.q.Filter), len(p.list)
	err = b.each(messages, func(i int, time int64, e *blockEntry) {
		at := MessagePosition{time, b.offset, i}
		if p.inRange(at) && p.matches(filter, e) && !p.q.isEntryDeleted(time, e) {
			m := e.toMessage(at)
			m.Node, m.Props, m.Payload = b.node, bytes.Clone(m.Props), bytes.Clone(m.Payload)
			p.list = append(p.list, m)
		}
	})
	if len(p.list) > had {
		p.sortAndTrim()
	}
	return err
}

// pageBuilder accumulates the results of a search. It sorts the matching messages in the requested
// order, and keeps only as many as fit in one page.
type pageBuilder struct {
	q            *Query
	since, until int64           // the query's time range, minus the part covered by earlier pages
	names        map[string]bool // Query.Names as a set; nil matches all topics
	list         []PastMessage
	full         bool            // more messages matched than fit in the page
	edge         MessagePosition // position of the last message in the page, if full is set
}

// Compare orders two positions chronologically, like cmp.Compare.
func (p MessagePosition) Compare(q MessagePosition) int {
	return cmp.Or(cmp.Compare(p.Time, q.Time), cmp.Compare(p.Block, q.Block), cmp.Compare(p.Index, q.Index))
}

// order compares two positions in the query's sort order.
func (p *pageBuilder) order(x, y MessagePosition) int {
	c := x.Compare(y)
	if p.q.Newest {
		return -c
	}
	return c
}

// inRange reports whether a position can belong to the page. The position must be within the
// query's time range and after the previous page. If the page is already full, the position must
// also come before the page's last message.
func (p *pageBuilder) inRange(at MessagePosition) bool {
	return at.Time >= p.q.Since && at.Time < p.q.Until && (p.q.After == MessagePosition{} || p.order(at, p.q.After) > 0) &&
		(!p.full || p.order(at, p.edge) < 0)
}

// matches reports whether a message meets all criteria of the query other than its time range.
func (p *pageBuilder) matches(filter []byte, e *blockEntry) bool {
	if p.q.Events != nil {
		return p.q.matchesEvent(e)
	}
	return !message.Reserved(e.topic) && (!p.q.Retained || e.flags&flagRetain != 0) && (p.names == nil || p.names[string(e.topic)]) &&
		(p.q.Client == "" || p.q.Client == string(e.client)) && topic.Match(filter, e.topic) && bytes.Contains(e.payload, p.q.Contains)
}

// mayMatchBlock reports, based on the header alone, whether a block may contain a message for the
// page.
func (p *pageBuilder) mayMatchBlock(b *indexedBlock) bool {
	if b.first >= p.until || b.last < p.since || p.q.Retained && b.flags&headRetained == 0 || !b.keys.mayMatch(p.q.Filter) {
		return false
	}
	if p.q.Fleeting && b.flags&headRetainedRemoval == 0 || p.names != nil && !slices.ContainsFunc(p.q.Names, b.keys.mayMatch) {
		return false
	}
	if p.q.Newest {
		return !p.full || b.last >= p.edge.Time
	}
	return !p.full || b.first <= p.edge.Time
}

// canStopAt reports whether a scan can stop at b. It can if neither b nor any block that would be
// scanned after b can contain a message for the page.
func (p *pageBuilder) canStopAt(b *indexedBlock) bool {
	if p.q.Newest {
		return p.full && b.stored < p.edge.Time
	}
	return p.full && b.stored > p.edge.Time+maxStoreDelay
}

// sortAndTrim sorts the results and drops the messages that exceed the page's count or size limit.
func (p *pageBuilder) sortAndTrim() {
	slices.SortFunc(p.list, func(x, y PastMessage) int { return p.order(x.MessagePosition, y.MessagePosition) })
	for i, size := 0, 0; i < len(p.list); i++ {
		m := &p.list[i]
		size += len(m.Topic) + len(m.Props) + len(m.Payload)
		if i == p.q.Limit || i > 0 && size > min(cmp.Or(p.q.MaxBytes, maxPage), maxPage) {
			clear(p.list[i:])
			p.list, p.full, p.edge = p.list[:i], true, p.list[i-1].MessagePosition
			return
		}
	}
}
