package history

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
)

// TopicTreeQuery asks what topics had said last at a moment.
type TopicTreeQuery struct {
	Under    string   // what their names begin with: nothing, or levels with a slash behind them
	Contains string   // what they have behind that, in whichever case
	Names    []string // these topics alone, unless there is none
	// Depth is the number of levels behind Under that are told apart; 0: all.
	Depth     int
	Until     int64   // in node time, not included
	After     *string // the last branch of the page before
	Limit     int     // branches at most, 1 or more
	Forgotten []DeletionMark
}

// TopicTreePage is a page of the topics that the history knows, level by level in the order of
// their names. It has the same branches whatever moment is asked for.
type TopicTreePage struct {
	Branches []TopicTreeNode
	More     bool
	Since    int64 // node time of the oldest that is known; 0: nothing is
	// Unread is the share of the log, 0 to 1, that is not in the index yet. Unless it is 0 there is
	// nothing else, and to ask again goes on from there.
	Unread float64
}

// TopicTreeNode is a topic, or the levels that topics begin with, or both.
type TopicTreeNode struct {
	Topic string
	Known bool         // it is a topic that has messages, at any time
	Below int          // topics that have more levels than are told apart
	Last  *PastMessage // nil: it had said nothing yet
	// Omitted is the size of a payload that is left out with its properties, as the page is full.
	Omitted int
}

// TopicIndex knows which topics a log has, and where each has its last message in every run of
// blocks. So what all of them said at a moment is found by reading one run or two, and a block for
// each topic that was silent there. It is brought up to date by whoever asks, from the summaries
// of runs where there are some. Its methods may be called by any goroutine; one is answered at a
// time.
type TopicIndex struct {
	log      BlockLog
	maxBytes int
	patience time.Duration // with bringing it up to date, for one query

	turn        chan struct{} // has a token while somebody owns what follows
	topics      map[string]*topicOccurrences
	bytes       int
	first, next uint64 // the offsets of the blocks that it knows
	since       int64  // when the first of them begins; 0: that is still to be read
}

// topicOccurrence is a message of a topic: when, and in which block.
type topicOccurrence struct {
	time  int64
	block uint64
}

func (s topicOccurrence) before(other topicOccurrence) bool {
	return s.time < other.time || s.time == other.time && s.block < other.block
}

// topicOccurrences are the last one of each run that has a topic, in the order of the runs.
type topicOccurrences []topicOccurrence

const (
	runLength = 1024 // blocks
	// What a topic and a sighting take of memory, with the room that maps and slices keep free.
	topicBytes, sightingBytes = 96, 24
)

// NewTopicIndex reads from a log. It takes 32 MiB at most, which a day of 10,000 topics fits into;
// beyond that it forgets the oldest, which TopicTreePage.Since tells.
func NewTopicIndex(log BlockLog) *TopicIndex {
	return &TopicIndex{log: log, maxBytes: 32 << 20, patience: 3 * time.Second, turn: make(chan struct{}, 1), topics: map[string]*topicOccurrences{}}
}

// Tree gives a page of topics with what each had said last.
func (x *TopicIndex) Tree(ctx context.Context, q *TopicTreeQuery) (*TopicTreePage, error) {
	select {
	case x.turn <- struct{}{}:
		defer func() { <-x.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	unread, err := x.update(ctx)
	if unread > 0 || err != nil {
		return &TopicTreePage{Unread: unread}, err
	}
	t := x.branches(q)
	last, err := x.locate(ctx, t, q.Until)
	if err != nil {
		return nil, err
	}
	return t, x.load(ctx, t, last, &Query{Forgotten: q.Forgotten})
}

// visit calls f with every message of some blocks that somebody has published.
func visit(blocks []StoredBlock, f func(at MessagePosition, e *blockEntry)) error {
	for _, b := range blocks {
		h, messages, err := decodeHead(b.Data)
		if err == nil {
			err = h.each(messages, func(i int, time int64, e *blockEntry) {
				if !message.Reserved(e.topic) {
					f(MessagePosition{time, b.Offset, i}, e)
				}
			})
		}
		if err != nil {
			return fmt.Errorf("%w: block %d", err, b.Offset)
		}
	}
	return nil
}

// update follows the log at both ends, and gives the share of it that there was no time for.
func (x *TopicIndex) update(ctx context.Context) (unread float64, err error) {
	x.trim(x.log.From(0))
	begin, end, deadline := x.first, x.log.From(math.MaxInt64), time.Now().Add(x.patience)
	for x.next < end {
		to, err := x.readOn(end)
		if err != nil {
			return 0, err
		}
		for x.next = to; x.bytes > x.maxBytes; {
			x.trim(x.first + (x.next-x.first)/4 + 1)
		}
		if to < end && (ctx.Err() != nil || !time.Now().Before(deadline)) {
			return float64(end-to) / float64(end-begin), context.Cause(ctx)
		}
	}
	return 0, x.findBeginning()
}

// readOn adds the next blocks, up to end at most, and gives the offset behind them: a run by its
// summary, or else a stride.
func (x *TopicIndex) readOn(end uint64) (to uint64, err error) {
	if run := x.next / runLength; (x.next%runLength == 0 || x.next == x.first) && (run+1)*runLength < end {
		s, err := findSummary(x.log, run)
		if err != nil {
			return 0, err
		}
		if s != nil {
			return (run + 1) * runLength, s.each(x.sight)
		}
	}
	to = min(x.next-x.next%stride+stride, end)
	blocks, err := x.log.Read(x.next, to)
	if err != nil {
		return 0, err
	}
	return to, visit(blocks, x.note)
}

// findBeginning reads how old the oldest is that it knows. Some blocks have no messages.
func (x *TopicIndex) findBeginning() error {
	for from := x.first; x.since == 0 && len(x.topics) > 0 && from < x.next; from += stride {
		blocks, err := x.log.Read(from, min(from+stride, x.next))
		if err == nil {
			err = visit(blocks, func(at MessagePosition, _ *blockEntry) { x.since = min(cmp.Or(x.since, at.Time), at.Time) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// note adds a message.
func (x *TopicIndex) note(at MessagePosition, e *blockEntry) {
	x.sight(e.topic, topicOccurrence{at.Time, at.Block})
}

func (x *TopicIndex) sight(name []byte, seen topicOccurrence) {
	if seen.block < x.first {
		return // of a summary, whose run is partly gone
	}
	list := x.topics[string(name)]
	if list == nil {
		list = new(topicOccurrences)
		x.topics[string(name)] = list
		x.bytes += topicBytes + len(name)
	}
	if n := len(*list); n == 0 || (*list)[n-1].block/runLength != seen.block/runLength {
		*list = append(*list, seen)
		x.bytes += sightingBytes
	} else if (*list)[n-1].before(seen) {
		(*list)[n-1] = seen
	}
}

// trim forgets the blocks before an offset.
func (x *TopicIndex) trim(first uint64) {
	if first <= x.first {
		return
	}
	x.first, x.next, x.since, x.bytes = first, max(first, x.next), 0, 0
	for name, list := range x.topics {
		if *list = slices.DeleteFunc(*list, func(s topicOccurrence) bool { return s.block < first }); len(*list) == 0 {
			delete(x.topics, name)
			continue
		}
		x.bytes += topicBytes + len(name) + sightingBytes*len(*list)
	}
}

// branches gives the page, without messages.
func (x *TopicIndex) branches(q *TopicTreeQuery) *TopicTreePage {
	names := maps.Keys(x.topics)
	if len(q.Names) > 0 {
		names = slices.Values(q.Names)
	}
	all, part, hidden := map[string]TopicTreeNode{}, strings.ToLower(q.Contains), Query{Forgotten: q.Forgotten}
	for name := range names {
		rest, under := strings.CutPrefix(name, q.Under)
		list := x.topics[name]
		if !under || list == nil || part != "" && !strings.Contains(strings.ToLower(rest), part) {
			continue
		}
		path := name[:len(q.Under)+len(firstLevels(rest, q.Depth))]
		if q.After != nil && compareTopics(path, *q.After) <= 0 || hidden.forgets(list.last(math.MaxInt64).time, []byte(name)) {
			continue
		}
		b := all[path]
		if b.Topic = path; path == name {
			b.Known = true
		} else {
			b.Below++
		}
		all[path] = b
	}
	list := slices.SortedFunc(maps.Values(all), func(a, b TopicTreeNode) int { return compareTopics(a.Topic, b.Topic) })
	n := 0
	for size := 0; n < min(len(list), q.Limit) && size < maxNames; n++ {
		size += len(list[n].Topic)
	}
	return &TopicTreePage{Branches: list[:n], More: len(list) > n, Since: x.since}
}

// maxNames is the size of topics, in bytes, beyond which a page ends early.
const maxNames = 128 << 10

// firstLevels gives so many levels of a name; 0: all.
func firstLevels(name string, depth int) string {
	for i := range len(name) {
		if name[i] != '/' {
			continue
		}
		if depth--; depth == 0 {
			return name[:i]
		}
	}
	return name
}

// compareTopics orders names level by level, so that a/b stands between a and a-b.
func compareTopics(a, b string) int {
	for i := range min(len(a), len(b)) {
		switch {
		case a[i] == b[i]:
		case a[i] == '/':
			return -1
		case b[i] == '/':
			return 1
		default:
			return int(a[i]) - int(b[i])
		}
	}
	return len(a) - len(b)
}

// last gives the last of them before a time, or zero.
func (list topicOccurrences) last(until int64) (last topicOccurrence) {
	for _, s := range list {
		if s.time < until && last.before(s) {
			last = s
		}
	}
	return last
}

// locate finds the last message before a time of each topic of a page. The index has it, unless
// the topic has a later one in the same run: for those the blocks are read, the newest first.
func (x *TopicIndex) locate(ctx context.Context, t *TopicTreePage, until int64) (map[string]topicOccurrence, error) {
	lo, hi := max(x.first, x.log.From(until)/runLength*runLength), min(x.next, x.log.From(until+late))
	last, open := map[string]topicOccurrence{}, map[string]bool{}
	for _, b := range t.Branches {
		if !b.Known {
			continue
		}
		list := *x.topics[b.Topic]
		last[b.Topic] = list.last(until)
		if slices.ContainsFunc(list, func(s topicOccurrence) bool { return s.time >= until && s.block/runLength <= hi/runLength }) {
			open[b.Topic] = true
		}
	}
	for lo < hi && len(open) > 0 && ctx.Err() == nil {
		from := hi - min(stride, hi-lo)
		blocks, err := x.log.Read(from, hi)
		if err == nil {
			err = visit(blocks, func(at MessagePosition, e *blockEntry) {
				if seen := (topicOccurrence{at.Time, at.Block}); at.Time < until && open[string(e.topic)] && last[string(e.topic)].before(seen) {
					last[string(e.topic)] = seen
				}
			})
		}
		if err != nil {
			return nil, err
		}
		if hi = from; len(blocks) > 0 { // those before it have nothing newer than it is
			maps.DeleteFunc(open, func(name string, _ bool) bool { return last[name].time > blocks[0].Time })
		}
	}
	return last, context.Cause(ctx)
}

// smallMessage is the size of properties and payload, in bytes, that a full page has room for.
const smallMessage = 256

// load reads the messages that were located, each block once.
func (x *TopicIndex) load(ctx context.Context, t *TopicTreePage, last map[string]topicOccurrence, hidden *Query) error {
	wanted := map[uint64]map[string]*TopicTreeNode{}
	for i := range t.Branches {
		b := &t.Branches[i]
		if s := last[b.Topic]; s != (topicOccurrence{}) && !hidden.forgets(s.time, []byte(b.Topic)) {
			if wanted[s.block] == nil {
				wanted[s.block] = map[string]*TopicTreeNode{}
			}
			wanted[s.block][b.Topic] = b
		}
	}
	room := maxPage
	for _, offset := range slices.Sorted(maps.Keys(wanted)) {
		blocks, err := x.log.Read(offset, offset+1)
		if err == nil {
			err = visit(blocks, func(at MessagePosition, e *blockEntry) {
				if b := wanted[offset][string(e.topic)]; b != nil && at.Time == last[b.Topic].time {
					room = b.take(at, e, room)
				}
			})
		}
		if err != nil || ctx.Err() != nil {
			return cmp.Or(err, context.Cause(ctx))
		}
	}
	return nil
}

// take makes a message the last one of a branch, and gives how many bytes the page has left.
func (b *TopicTreeNode) take(at MessagePosition, e *blockEntry, room int) int {
	if b.Last != nil { // one of the same millisecond
		room += len(b.Last.Props) + len(b.Last.Payload)
	}
	b.Last = &PastMessage{MessagePosition: at, Client: string(e.client), Topic: b.Topic, QoS: e.flags & 3, Retain: e.flags&flagRetain != 0, Receivers: e.receivers()}
	size := len(e.props) + len(e.payload)
	if b.Omitted = 0; size > max(room, smallMessage) {
		b.Omitted = len(e.payload)
		return room
	}
	b.Last.Props, b.Last.Payload = bytes.Clone(e.props), bytes.Clone(e.payload)
	return room - size
}
