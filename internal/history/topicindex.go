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

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// TopicTreeQuery requests the last message of each topic as of a point in time.
type TopicTreeQuery struct {
	Under    string   // topic prefix; either empty or whole levels ending in a slash
	Contains string   // case-insensitive substring that must appear after the prefix
	Names    []string // if not empty, match only these topics
	// Depth is the number of levels below Under to expand; 0 means all levels.
	Depth     int
	Until     int64   // exclusive time limit, in milliseconds on the nodes' clocks
	After     *string // last branch of the previous page; nil for the first page
	Limit     int     // maximum number of branches; must be at least 1
	Forgotten []DeletionMark
	// Retained lists the topics that have a retained message. Such a topic is part of the tree even
	// if the history has no message on it. It is left out if it matches a deletion mark or a filter
	// in Exclude.
	Retained []string `json:",omitempty"`
	Exclude  []string `json:"-"`
}

// TopicTreePage is a page of the topics in the history, sorted level by level. TopicTreeQuery.Until
// affects only the last message of each branch, not which branches are listed.
type TopicTreePage struct {
	Branches []TopicTreeNode
	More     bool
	Since    int64 // time of the oldest indexed message, in milliseconds; 0 if the index is empty
	// Unread is the fraction of the log, from 0 to 1, that is not yet indexed. If it is not 0, the
	// other fields are empty, and repeating the query continues the indexing.
	Unread float64
	// Truncated is true if the index omits the oldest blocks of the log to save memory.
	Truncated bool `json:",omitempty"`
}

// TopicTreeNode is a branch of the topic tree: a topic, a prefix of other topics, or both.
type TopicTreeNode struct {
	Topic string
	Known bool // the branch is a topic, and not only a prefix
	// OnlyRetained is true if the topic is known only from TopicTreeQuery.Retained.
	OnlyRetained bool `json:",omitempty"`
	Below        int  // number of topics under this branch that are deeper than the query's Depth
	// Last message before the query's Until; nil if the topic had no message by then.
	Last *PastMessage
	// Omitted is set if the payload and properties of Last were left out because the page is full.
	// It holds the size of that payload in bytes.
	Omitted int
}

// TopicIndex indexes the topics in a log. The log is divided into runs of runLength blocks, and the
// index records each topic's last message in every run. To find each topic's last message as of a
// given time, a query scans the one or two runs around that time. For a topic that has no message
// in those runs, the query reads the one block that the index points to.
//
// Each query first brings the index up to date, using the stored summaries of runs where they
// exist. The methods are safe for concurrent use, and queries execute one at a time.
type TopicIndex struct {
	log           BlockLog
	maxBytes      int
	updateTimeout time.Duration // maximum time that one query spends updating the index

	lock        chan struct{} // cancelable mutex that guards the following fields
	topics      map[string]*topicOccurrences
	bytes       int
	first, next uint64 // range of indexed block offsets; next is exclusive
	since       int64  // time of the oldest indexed message; 0 if not yet read
}

// topicOccurrence is the time and block offset of a message on a topic.
type topicOccurrence struct {
	time  int64
	block uint64
}

func (o topicOccurrence) before(other topicOccurrence) bool {
	return o.time < other.time || o.time == other.time && o.block < other.block
}

// topicOccurrences lists a topic's last message in each run of runLength blocks, oldest first. Runs
// without a message on the topic have no element.
type topicOccurrences []topicOccurrence

const (
	runLength = 1024 // number of consecutive blocks in a run, the unit of indexing
	// Estimated memory in bytes per topic and per occurrence, including the spare capacity of maps
	// and slices.
	topicBytes, occurrenceBytes = 96, 24
)

// NewTopicIndex returns an index of log. The index uses at most 32 MiB, which is enough for one day
// of history on 10,000 topics. If the index needs more, it stops covering the oldest blocks.
// TopicTreePage.Since shows where the index starts.
func NewTopicIndex(log BlockLog) *TopicIndex {
	return &TopicIndex{log: log, maxBytes: 32 << 20, updateTimeout: 3 * time.Second, lock: make(chan struct{}, 1), topics: map[string]*topicOccurrences{}}
}

// LimitMemory lowers the size limit of the index. Call it before the first query.
func (ti *TopicIndex) LimitMemory(bytes int) { ti.maxBytes = min(ti.maxBytes, bytes) }

// Tree returns a page of topics, each with its last message before q.Until.
func (ti *TopicIndex) Tree(ctx context.Context, q *TopicTreeQuery) (*TopicTreePage, error) {
	select {
	case ti.lock <- struct{}{}:
		defer func() { <-ti.lock }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	unread, err := ti.update(ctx)
	if unread > 0 || err != nil {
		return &TopicTreePage{Unread: unread}, err
	}
	t := ti.branches(q)
	last, err := ti.locate(ctx, t, q.Until)
	if err != nil {
		return nil, err
	}
	return t, ti.load(ctx, t, last, &Query{Forgotten: q.Forgotten})
}

// forEachMessage calls f for every published message in blocks. It skips internal messages, such as
// events and summaries.
func forEachMessage(blocks []StoredBlock, f func(at MessagePosition, e *blockEntry)) error {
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

// update removes deleted blocks from the index and adds new ones. If it runs out of time, it
// returns the fraction of the log that is still not indexed.
func (ti *TopicIndex) update(ctx context.Context) (unread float64, err error) {
	ti.trim(ti.log.From(0))
	begin, end, deadline := ti.first, ti.log.From(math.MaxInt64), time.Now().Add(ti.updateTimeout)
	for ti.next < end {
		to, err := ti.indexNext(ctx, end)
		if err != nil {
			return 0, err
		}
		for ti.next = to; ti.bytes > ti.maxBytes; {
			ti.trim(ti.first + (ti.next-ti.first)/4 + 1)
		}
		if to < end && (ctx.Err() != nil || !time.Now().Before(deadline)) {
			return float64(end-to) / float64(end-begin), context.Cause(ctx)
		}
	}
	return 0, ti.findBeginning(ctx)
}

// indexNext indexes the next blocks before end and returns the offset after them. If the next
// runLength blocks have a stored summary, it indexes them all from that summary. Otherwise it reads
// up to stride blocks.
func (ti *TopicIndex) indexNext(ctx context.Context, end uint64) (to uint64, err error) {
	if run := ti.next / runLength; (ti.next%runLength == 0 || ti.next == ti.first) && (run+1)*runLength < end {
		s, err := findSummary(ctx, ti.log, run)
		if err != nil {
			return 0, err
		}
		if s != nil {
			return (run + 1) * runLength, s.each(ti.addOccurrence)
		}
	}
	to = min(ti.next-ti.next%stride+stride, end)
	return to, ti.readMessages(ctx, ti.next, to, ti.addMessage)
}

// readMessages calls visit for every published message in the blocks at the offsets [from, to).
func (ti *TopicIndex) readMessages(ctx context.Context, from, to uint64, visit func(MessagePosition, *blockEntry)) error {
	return readBlocks(ctx, ti.log, from, to, func(blocks []StoredBlock) error { return forEachMessage(blocks, visit) })
}

// findBeginning sets ti.since to the time of the oldest indexed message. It may need several reads,
// because some blocks contain no messages.
func (ti *TopicIndex) findBeginning(ctx context.Context) error {
	for from := ti.first; ti.since == 0 && len(ti.topics) > 0 && from < ti.next; from += stride {
		err := ti.readMessages(ctx, from, min(from+stride, ti.next), func(at MessagePosition, _ *blockEntry) {
			ti.since = min(cmp.Or(ti.since, at.Time), at.Time)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// addMessage adds a message to the index.
func (ti *TopicIndex) addMessage(at MessagePosition, e *blockEntry) {
	ti.addOccurrence(e.topic, topicOccurrence{at.Time, at.Block})
}

func (ti *TopicIndex) addOccurrence(name []byte, seen topicOccurrence) {
	if seen.block < ti.first {
		return // a stored summary can refer to blocks that have since been deleted
	}
	list := ti.topics[string(name)]
	if list == nil {
		list = new(topicOccurrences)
		ti.topics[string(name)] = list
		ti.bytes += topicBytes + len(name)
	}
	if n := len(*list); n == 0 || (*list)[n-1].block/runLength != seen.block/runLength {
		*list = append(*list, seen)
		ti.bytes += occurrenceBytes
	} else if (*list)[n-1].before(seen) {
		(*list)[n-1] = seen
	}
}

// trim removes the blocks before the offset first from the index.
func (ti *TopicIndex) trim(first uint64) {
	if first <= ti.first {
		return
	}
	ti.first, ti.next, ti.since, ti.bytes = first, max(first, ti.next), 0, 0
	for name, list := range ti.topics {
		*list = slices.DeleteFunc(*list, func(s topicOccurrence) bool { return s.block < first })
		if len(*list) == 0 {
			delete(ti.topics, name)
			continue
		}
		ti.bytes += topicBytes + len(name) + occurrenceBytes*len(*list)
	}
}

// branches returns the page of branches that match q, without their messages.
func (ti *TopicIndex) branches(q *TopicTreeQuery) *TopicTreePage {
	names := maps.Keys(ti.topics)
	if len(q.Names) > 0 {
		names = slices.Values(q.Names)
	}
	all, part, hidden := map[string]TopicTreeNode{}, strings.ToLower(q.Contains), Query{Forgotten: q.Forgotten}
	add := func(name string, last int64, onlyRetained bool) {
		rest, under := strings.CutPrefix(name, q.Under)
		if !under || part != "" && !strings.Contains(strings.ToLower(rest), part) {
			return
		}
		path := name[:len(q.Under)+len(firstLevels(rest, q.Depth))]
		if q.After != nil && compareTopics(path, *q.After) <= 0 || hidden.isDeleted(last, []byte(name)) {
			return
		}
		b := all[path]
		b.Topic = path
		if path == name {
			b.Known, b.OnlyRetained = true, onlyRetained
		} else {
			b.Below++
		}
		all[path] = b
	}
	for name := range names {
		if list := ti.topics[name]; list != nil {
			add(name, list.last(math.MaxInt64).time, false)
		}
	}
	// Ignore the deletion marks that come from an age limit or from disabling the history. Such
	// marks hide a topic's messages, but the topic itself stays in the tree.
	hidden.Forgotten = slices.DeleteFunc(slices.Clone(q.Forgotten), func(m DeletionMark) bool { return m.All || m.FromAgeLimit })
	for _, name := range q.Retained {
		list := ti.topics[name]
		if listed := list != nil && !(&Query{Forgotten: q.Forgotten}).isDeleted(list.last(math.MaxInt64).time, []byte(name)); !listed && !matchesAny(q.Exclude, []byte(name)) {
			add(name, 0, true)
		}
	}
	list := slices.SortedFunc(maps.Values(all), func(a, b TopicTreeNode) int { return compareTopics(a.Topic, b.Topic) })
	n := 0
	for size := 0; n < min(len(list), q.Limit) && size < maxNames; n++ {
		size += len(list[n].Topic)
	}
	return &TopicTreePage{Branches: list[:n], More: len(list) > n, Since: ti.since, Truncated: ti.first > ti.log.From(0)}
}

// maxNames is the total size of topic names, in bytes, at which a page ends early.
const maxNames = 128 << 10

// firstLevels returns the first depth levels of a topic name, or the whole name if depth is 0.
func firstLevels(name string, depth int) string {
	for i := range len(name) {
		if name[i] != '/' {
			continue
		}
		depth--
		if depth == 0 {
			return name[:i]
		}
	}
	return name
}

// compareTopics orders topic names level by level, so that a/b sorts between a and a-b.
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

// last returns the latest occurrence before the given time, or the zero value if there is none.
func (o topicOccurrences) last(until int64) (last topicOccurrence) {
	for _, s := range o {
		if s.time < until && last.before(s) {
			last = s
		}
	}
	return last
}

// locate finds, for each topic in the page, the last message before the given time. The index
// records only a topic's last message in each run of runLength blocks. If that message is not
// before the given time, the same run may still contain one that is. locate then searches for it by
// scanning the blocks from newest to oldest.
func (ti *TopicIndex) locate(ctx context.Context, t *TopicTreePage, until int64) (map[string]topicOccurrence, error) {
	lo, hi := max(ti.first, ti.log.From(until)/runLength*runLength), min(ti.next, ti.log.From(until+maxStoreDelay))
	last, open := map[string]topicOccurrence{}, map[string]bool{}
	for _, b := range t.Branches {
		if !b.Known || b.OnlyRetained {
			continue
		}
		list := *ti.topics[b.Topic]
		last[b.Topic] = list.last(until)
		if slices.ContainsFunc(list, func(s topicOccurrence) bool { return s.time >= until && s.block/runLength <= hi/runLength }) {
			open[b.Topic] = true
		}
	}
	if len(open) == 0 {
		return last, nil
	}
	return last, eachRange(ctx, ti.log, lo, hi, true, func(from, to uint64) (bool, error) {
		blocks, err := ti.log.Read(from, to)
		if err == nil {
			err = forEachMessage(blocks, func(at MessagePosition, e *blockEntry) {
				if seen := (topicOccurrence{at.Time, at.Block}); at.Time < until && open[string(e.topic)] && last[string(e.topic)].before(seen) {
					last[string(e.topic)] = seen
				}
			})
		}
		if len(blocks) > 0 { // earlier blocks have no message newer than blocks[0].Time
			maps.DeleteFunc(open, func(name string, _ bool) bool { return last[name].time > blocks[0].Time })
		}
		return len(open) > 0, err
	})
}

// smallMessage is the maximum size in bytes of a small message, counting properties and payload. A
// small message is included even if the page is full.
const smallMessage = 256

// load reads the messages found by locate into the page. It reads each block once.
func (ti *TopicIndex) load(ctx context.Context, t *TopicTreePage, last map[string]topicOccurrence, hidden *Query) error {
	wanted := map[uint64]map[string]*TopicTreeNode{}
	for i := range t.Branches {
		b := &t.Branches[i]
		if s := last[b.Topic]; s != (topicOccurrence{}) && !hidden.isDeleted(s.time, []byte(b.Topic)) {
			if wanted[s.block] == nil {
				wanted[s.block] = map[string]*TopicTreeNode{}
			}
			wanted[s.block][b.Topic] = b
		}
	}
	room := maxPage
	for _, offset := range slices.Sorted(maps.Keys(wanted)) {
		err := ti.readMessages(ctx, offset, offset+1, func(at MessagePosition, e *blockEntry) {
			if b := wanted[offset][string(e.topic)]; b != nil && at.Time == last[b.Topic].time {
				room = b.setLast(at, e, room)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// setLast sets the branch's last message. It takes the number of bytes left in the page, and
// returns the number left after adding the message.
func (n *TopicTreeNode) setLast(at MessagePosition, e *blockEntry, room int) int {
	if n.Last != nil { // replace an earlier message from the same millisecond
		room += len(n.Last.Props) + len(n.Last.Payload)
	}
	m := e.toMessage(at)
	n.Last, n.Omitted = &m, 0
	size := len(m.Props) + len(m.Payload)
	if size > max(room, smallMessage) {
		n.Omitted, m.Props, m.Payload = len(m.Payload), nil, nil
		return room
	}
	m.Props, m.Payload = bytes.Clone(m.Props), bytes.Clone(m.Payload)
	return room - size
}
