package partition

import (
	"encoding/binary"
	"math"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// offsetRun is a range of consecutive offsets whose messages are adjacent in one command of the
// log.
type offsetRun struct {
	first   uint64 // offset of the first message
	count   uint32
	index   uint64 // log index of the entry
	command uint32 // position of the command in the entry
	pos     uint32 // position of the run's first message in the batch
	time    int64  // timestamp of the batch; never earlier than in the previous offsetRun
	bytes   uint64 // total size of the encoded messages
}

func (r *offsetRun) end() uint64 { return r.first + uint64(r.count) }

// position returns the location of one of the run's messages.
func (r *offsetRun) position(offset uint64) LogPosition {
	return LogPosition{r.index, int(r.command), int(r.pos + uint32(offset-r.first)), r.time}
}

// isBefore reports whether r's first message is stored in the log before the end of prev's
// messages, as can happen after a relocation.
func (r *offsetRun) isBefore(prev *offsetRun) bool {
	if r.index != prev.index {
		return r.index < prev.index
	}
	return r.command < prev.command || r.command == prev.command && r.pos < prev.pos+prev.count
}

// The offset index maps offsets to log positions. It is a sequence of runs (offsetRun). Random
// lookups are rare, so the index favors compactness: each run is delta-encoded against the previous
// run, typically in 4 to 6 bytes. Runs are stored in pages, and each page records the values needed
// to decode its first run. A lookup is a binary search over the pages, followed by a scan of one
// page.
//
// Runs are in the order of their offsets. After a relocation, there can be gaps between them, and
// they need not be in the order of the log.
//
// A run is encoded as the following uvarints. A field marked with "?" is present only if the
// corresponding flag is set.
//
//	flags  gap?  count?  index?  command?  pos?  time  bytes
const (
	pageSize = 480
	maxRun   = 1 + 10 + 5 + 10 + 5 + 5 + 10 + 10

	runMany = 1 << 0 // count is present; the default is 1
	// runApart means that the encoding includes the log index, as a delta, and the command number.
	// Without this flag, the log index is one more than that of the previous run, and the command
	// number is 0.
	runApart = 1 << 1
	runInner = 1 << 2 // pos is present; the default is 0
	runGap   = 1 << 3 // gap is present: the number of offsets skipped since the previous run
	// runBack means that the run comes before the previous one in the log, so the delta of the log
	// index is subtracted. It requires runApart.
	runBack = 1 << 4
	// runsEnd replaces the flags in a snapshot if the remaining offsets have no runs.
	runsEnd = 1 << 5
)

// indexPage holds encoded runs. It is 512 bytes long and has no pointers for the garbage collector
// to scan.
type indexPage struct {
	first uint64 // first, index and time are the base for decoding the page's first offsetRun
	index uint64
	time  int64
	used  uint16
	data  [pageSize]byte
}

// offsetIndex maps the offsets of all stored messages to log positions, as a sequence of offsetRun
// values, oldest first. Pages are numbered consecutively. The oldest page is pages[head], and its
// page number is in the field front.
type offsetIndex struct {
	pages []*indexPage
	head  int
	front uint64
	last  offsetRun    // newest offsetRun; the base for encoding the next one
	free  []*indexPage // spare pages for reuse
	// descents lists the runs whose log index is lower than that of the previous run.
	descents []descent
}

// descent is the first offset and the log index of a run.
type descent struct{ first, index uint64 }

// indexCursor is a position in the index. It stays valid until its page is dropped, even when runs
// are added.
type indexCursor struct {
	page uint64
	at   uint16    // byte offset of the next offsetRun in the page
	run  offsetRun // current run, decoded
}

// append appends the run to dst, delta-encoded against prev.
func (r *offsetRun) append(dst []byte, prev *offsetRun) []byte {
	var flags byte
	if r.count != 1 {
		flags |= runMany
	}
	if r.index != prev.index+1 || r.command != 0 {
		flags |= runApart
	}
	if r.pos != 0 {
		flags |= runInner
	}
	apart := r.index - prev.index
	if r.isBefore(prev) {
		flags, apart = flags|runBack, -apart
	}
	if r.first != prev.end() {
		flags |= runGap
	}
	dst = append(dst, flags)
	if flags&runGap != 0 {
		dst = binary.AppendUvarint(dst, r.first-prev.end())
	}
	if flags&runMany != 0 {
		dst = binary.AppendUvarint(dst, uint64(r.count))
	}
	if flags&runApart != 0 {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, apart), uint64(r.command))
	}
	if flags&runInner != 0 {
		dst = binary.AppendUvarint(dst, uint64(r.pos))
	}
	return binary.AppendUvarint(binary.AppendUvarint(dst, uint64(r.time-prev.time)), r.bytes)
}

// decode decodes the run that follows prev and returns its encoded length. It does not validate b,
// which must come from append or have been checked by readNext.
func (r *offsetRun) decode(b []byte, prev offsetRun) int {
	r.first, r.count, r.index, r.command, r.pos = prev.end(), 1, prev.index+1, 0, 0
	flags, at := b[0], 1
	next := func() uint64 {
		if v := b[at]; v < 0x80 {
			at++
			return uint64(v)
		}
		v, n := wire.Uvarint(b[at:])
		at += n
		return v
	}
	if flags&runGap != 0 {
		r.first += next()
	}
	if flags&runMany != 0 {
		r.count = uint32(next())
	}
	if flags&runApart != 0 {
		apart := next()
		if flags&runBack != 0 {
			apart = -apart
		}
		r.index = prev.index + apart
		r.command = uint32(next())
	}
	if flags&runInner != 0 {
		r.pos = uint32(next())
	}
	r.time = prev.time + int64(next())
	r.bytes = next()
	return at
}

// reset empties the index. The parameter first is the offset that the next added message must have.
func (o *offsetIndex) reset(first uint64) { *o = offsetIndex{last: offsetRun{first: first}} }

func (o *offsetIndex) tail() *indexPage {
	if o.head == len(o.pages) {
		return nil
	}
	return o.pages[len(o.pages)-1]
}

// add appends a run. Its offsets must follow those of the previous run, and its time must not be
// lower.
func (o *offsetIndex) add(r *offsetRun) {
	p := o.tail()
	if p == nil || int(p.used)+maxRun > pageSize {
		p = o.grow()
	}
	n := len(r.append(p.data[p.used:p.used], &o.last))
	p.used += uint16(n)
	if r.index < o.last.index {
		o.descents = append(o.descents, descent{r.first, r.index})
	}
	o.last = *r
}

func (o *offsetIndex) grow() *indexPage {
	var p *indexPage
	if n := len(o.free); n > 0 {
		p, o.free = o.free[n-1], o.free[:n-1]
	} else {
		p = new(indexPage)
	}
	p.first, p.index, p.time, p.used = o.last.end(), o.last.index, o.last.time, 0
	if o.head > 32 && o.head > len(o.pages)/2 {
		n := copy(o.pages, o.pages[o.head:])
		clear(o.pages[n:])
		o.pages, o.head = o.pages[:n], 0
	}
	o.pages = append(o.pages, p)
	return p
}

// clear empties the index, but keeps the base values for delta-encoding the next offsetRun.
func (o *offsetIndex) clear() {
	o.dropTo(o.front + uint64(len(o.pages)-o.head))
	o.descents = nil
}

// floor returns the lowest log index of the runs from head on, and the first offset of that run.
func (o *offsetIndex) floor(head *indexCursor) (index, first uint64) {
	index, first = head.run.index, head.run.first
	for _, d := range o.descents {
		if d.first > head.run.first && d.index < index {
			index, first = d.index, d.first
		}
	}
	return index, first
}

// replace replaces the entries for the offsets s with the given runs. head is the oldest run in
// use, which must be in the first page and must keep its first offset. replace updates it, and
// invalidates all other cursors.
func (o *offsetIndex) replace(head *indexCursor, s offsetRange, runs []offsetRun) {
	// Encode whole pages again, up to a run after s, so that the next page keeps its base.
	c := o.pageStart(o.find(s.lo).page)
	firstPage, fresh, hasMore := c.page, offsetIndex{last: c.run}, true
	if firstPage == head.page {
		c, fresh.last = *head, offsetRun{first: head.run.first}
	} else {
		o.next(&c)
		fresh.last = o.runBefore(firstPage)
	}
	from := fresh.last.end()
	for ; hasMore; hasMore = o.next(&c) {
		r := c.run
		if r.first < s.lo {
			fresh.add(new(r.slice(r.first, min(s.lo, r.end()))))
		}
		if r.end() <= s.hi {
			continue
		}
		for ; len(runs) > 0; runs = runs[1:] {
			fresh.add(&runs[0])
		}
		fresh.add(new(r.slice(max(s.hi, r.first), r.end())))
		if c.at == o.page(c.page).used {
			break
		}
	}
	for i := range runs {
		fresh.add(&runs[i])
	}
	to := fresh.last.end()
	if !hasMore {
		o.last, to = fresh.last, math.MaxUint64
	}
	o.descents = slices.DeleteFunc(o.descents, func(d descent) bool { return d.first <= head.run.first || from <= d.first && d.first < to })
	o.descents = append(o.descents, fresh.descents...)
	wasHeadPage, count := firstPage == head.page, uint64(len(o.pages)-o.head)
	o.pages = slices.Replace(o.pages, o.head+int(firstPage-o.front), o.head+int(c.page-o.front)+1, fresh.pages...)
	o.front += count // no page keeps its number
	if head.page = o.front; wasHeadPage {
		*head = o.find(head.run.first)
	}
}

// runBefore returns the last run before the page with the given number, which must not be the
// first.
func (o *offsetIndex) runBefore(number uint64) offsetRun {
	c := o.pageStart(number - 1)
	for c.at < o.page(c.page).used {
		o.next(&c)
	}
	return c.run
}

// slice returns the part of the run with the offsets [lo, hi).
func (r offsetRun) slice(lo, hi uint64) offsetRun {
	r.bytes = r.bytesBefore(hi) - r.bytesBefore(lo)
	r.trim(lo)
	r.count = uint32(hi - lo)
	return r
}

func (o *offsetIndex) page(number uint64) *indexPage { return o.pages[o.head+int(number-o.front)] }

// dropTo drops the pages with numbers below the given one.
func (o *offsetIndex) dropTo(number uint64) {
	for ; o.front < number; o.front++ {
		if len(o.free) < 4 {
			o.free = append(o.free, o.pages[o.head])
		}
		o.pages[o.head] = nil
		o.head++
	}
}

// pageStart returns a cursor positioned before the first run of the given page.
func (o *offsetIndex) pageStart(number uint64) indexCursor {
	p := o.page(number)
	return indexCursor{page: number, run: offsetRun{first: p.first, index: p.index, time: p.time}}
}

// isValid reports whether the page that c points to is still in the index.
func (o *offsetIndex) isValid(c *indexCursor) bool {
	return c.page >= o.front && c.page-o.front < uint64(len(o.pages)-o.head)
}

// next advances c to the next run and reports whether there was one. c must be valid.
func (o *offsetIndex) next(c *indexCursor) bool {
	p := o.page(c.page)
	if c.at == p.used {
		if c.page-o.front+1 == uint64(len(o.pages)-o.head) {
			return false
		}
		c.page, c.at = c.page+1, 0
		p = o.page(c.page)
	}
	c.at += uint16(c.run.decode(p.data[c.at:p.used], c.run))
	return true
}

// appendAfter appends the encoded runs after c to dst, for the offsets up to end. The bytes can be
// copied unchanged, because the delta encoding continues across page boundaries. c must be valid.
func (o *offsetIndex) appendAfter(dst []byte, c *indexCursor, end uint64) []byte {
	pages, at := o.pages[o.head+int(c.page-o.front):], c.at
	dst = slices.Grow(dst, len(pages)*pageSize)
	for _, p := range pages {
		dst, at = append(dst, p.data[at:p.used]...), 0
	}
	if o.last.end() < end {
		dst = append(dst, runsEnd)
	}
	return dst
}

// find returns a cursor at the offsetRun that contains offset. For an offset in a gap, it returns
// the next run, or the last one if there is none. The offset must not be before the first page.
func (o *offsetIndex) find(offset uint64) indexCursor {
	kept := o.pages[o.head:]
	n := sort.Search(len(kept), func(i int) bool { return kept[i].first > offset }) - 1
	c := o.pageStart(o.front + uint64(n))
	for o.next(&c) && c.run.end() <= offset {
	}
	return c
}

// findByTime returns the first offset, no lower than start, that was stored at or after time. It
// returns end if there is no such message.
func (o *offsetIndex) findByTime(time int64, start, end uint64) uint64 {
	kept := o.pages[o.head:]
	if len(kept) == 0 {
		return end
	}
	n := sort.Search(len(kept), func(i int) bool { return kept[i].time >= time }) - 1
	c := o.pageStart(o.front + uint64(max(0, n)))
	for o.next(&c) {
		if c.run.time >= time {
			return max(start, c.run.first)
		}
	}
	return end
}
