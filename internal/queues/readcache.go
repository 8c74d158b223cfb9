package queues

import (
	"bytes"
	"fmt"
	"math/bits"
	"slices"
	"sort"
	"sync"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// tailCache holds copies of the most recently stored batches of a partition. Consumers that keep up
// with publishers read from it instead of from disk. It reuses its memory, so that caching a batch
// creates no garbage.
type tailCache struct {
	list  []cachedBatch // list[head:] holds the batches in log order
	head  int
	bytes int
}

// cachedBatch is an encoded batch and its position in the log.
type cachedBatch struct {
	index   uint64
	command int
	data    []byte
	buffer  *[]byte // the pooled memory of data; nil in a logChunk
}

// cachedBatchOverhead is the bookkeeping memory for one cached batch, in bytes.
const cachedBatchOverhead = 48

// batchBuffers pools the memory of tail caches, by the result of bufferClass.
var batchBuffers [4 * 32]sync.Pool

// bufferClass returns the pool and the buffer size for n bytes. There are four sizes for each power
// of two, so at most a fifth of a buffer is unused.
func bufferClass(n int) (class, size int) {
	n = max(n, 64) - 1
	shift := bits.Len(uint(n)) - 3
	return 4*shift + n>>shift&3, (n>>shift + 1) << shift
}

// add caches a batch if the node's cache budget allows it. It evicts the oldest entries to keep the
// tail cache within half of the partition's share of the budget.
func (c *tailCache) add(m *cacheBudget, index uint64, command int, data []byte) {
	class, size := bufferClass(len(data))
	cost := size + cachedBatchOverhead
	for share := m.share() / 2; c.head < len(c.list) && (c.bytes+cost > share || !m.fits(cost)); {
		c.evictOldest(m)
	}
	if !m.fits(cost) {
		return
	}
	buffer, _ := batchBuffers[class].Get().(*[]byte)
	if buffer == nil {
		buffer = new(make([]byte, 0, size))
	}
	c.list = append(c.list, cachedBatch{index, command, append(*buffer, data...), buffer})
	c.bytes += cost
	m.charge(cost)
	if c.head > 64 && 2*c.head > len(c.list) {
		n := copy(c.list, c.list[c.head:])
		clear(c.list[n:])
		c.list, c.head = c.list[:n], 0
	}
}

func (c *tailCache) evictOldest(m *cacheBudget) {
	buffer := c.list[c.head].buffer
	class, size := bufferClass(cap(*buffer))
	batchBuffers[class].Put(buffer)
	c.bytes -= size + cachedBatchOverhead
	m.charge(-size - cachedBatchOverhead)
	c.list[c.head] = cachedBatch{}
	c.head++
}

// evictBefore removes the batches of the log entries before index. Their memory is then still in
// the processor's cache when the next batches need it.
func (c *tailCache) evictBefore(m *cacheBudget, index uint64) {
	for c.head < len(c.list) && c.list[c.head].index < index {
		c.evictOldest(m)
	}
}

func (c *tailCache) trim(m *cacheBudget, share int) {
	for c.head < len(c.list) && c.bytes > share {
		c.evictOldest(m)
	}
}

func (c *tailCache) clear(m *cacheBudget) {
	m.charge(-c.bytes)
	*c = tailCache{}
}

// reaches reports whether the cache goes back to the log entry at index.
func (c *tailCache) reaches(index uint64) bool {
	return c.head < len(c.list) && c.list[c.head].index <= index
}

func (c *tailCache) find(index uint64, command int) []byte {
	return findBatch(c.list[c.head:], index, command)
}

// findBatch returns the data of a batch from a list in log order, or nil if it is not in the list.
func findBatch(list []cachedBatch, index uint64, command int) []byte {
	i := sort.Search(len(list), func(i int) bool {
		return list[i].index > index || list[i].index == index && list[i].command >= command
	})
	if i < len(list) && list[i].index == index && list[i].command == command {
		return list[i].data
	}
	return nil
}

// readCache holds the chunks that were read from a partition's log, least recently used first.
type readCache struct {
	list    []*logChunk
	bytes   int
	wanted  []uint64 // log indexes at which to read chunks
	reading bool
	failed  error // error of the last read; cleared when find returns it
}

// logChunk holds a copy of the batches of consecutive log entries.
type logChunk struct {
	first, last uint64 // indexes of the first and last entry
	list        []cachedBatch
	bytes       int
}

func (c *logChunk) contains(index uint64) bool { return c.first <= index && index <= c.last }

// newLogChunk copies the batches out of entries, so that the chunk does not retain the read buffer.
func newLogChunk(entries []replog.Entry) *logChunk {
	p := &logChunk{first: entries[0].Index, last: entries[len(entries)-1].Index}
	p.list = make([]cachedBatch, 0, len(entries))
	batches := make([][]byte, 0, len(entries))
	for i := range entries {
		for k, c := range entries[i].Commands {
			if partition.IsBatch(c.Data) {
				p.list, batches = append(p.list, cachedBatch{index: entries[i].Index, command: k}), append(batches, c.Data)
			}
		}
	}
	held := bytes.Join(batches, nil) // unlike make, Join does not zero the memory first
	p.bytes = len(held) + cap(p.list)*cachedBatchOverhead
	for i, b := range batches {
		p.list[i].data, held = held[:len(b):len(b)], held[len(b):]
	}
	return p
}

// find returns a cached command. On a cache miss, it requests a read of the entry and returns
// partition.ErrLater.
func (c *readCache) find(index uint64, command int) ([]byte, error) {
	for i := len(c.list) - 1; i >= 0; i-- {
		p := c.list[i]
		if !p.contains(index) {
			continue
		}
		if i < len(c.list)-1 {
			copy(c.list[i:], c.list[i+1:])
			c.list[len(c.list)-1] = p
		}
		if data := findBatch(p.list, index, command); data != nil {
			return data, nil
		}
		return nil, fmt.Errorf("queue: command %d of log entry %d is not a message batch", command, index)
	}
	if err := c.failed; err != nil {
		c.failed = nil
		return nil, err
	}
	c.requestRead(index)
	return nil, partition.ErrLater
}

func (c *readCache) requestRead(index uint64) {
	if !slices.Contains(c.wanted, index) {
		c.wanted = append(c.wanted, index)
	}
}

// beginRead returns the requested log indexes and marks a read as in progress. It returns nil if
// there are none or a read is already in progress.
func (c *readCache) beginRead() []uint64 {
	if c.reading || len(c.wanted) == 0 {
		return nil
	}
	w := c.wanted
	c.wanted, c.reading = nil, true
	return w
}

// add caches a chunk. It evicts the least recently used chunks to keep the read cache within half
// of the partition's share of the budget. A chunk that exceeds this limit is still cached, after
// all others are evicted.
func (c *readCache) add(m *cacheBudget, p *logChunk) {
	c.trim(m, max(0, m.share()/2-p.bytes))
	c.list = append(c.list, p)
	c.bytes += p.bytes
	m.charge(p.bytes)
	// While the chunk was being read, a Pump may have requested its entries again. Remove those
	// requests, so that the chunk is not read twice.
	c.wanted = slices.DeleteFunc(c.wanted, p.contains)
}

func (c *readCache) trim(m *cacheBudget, share int) {
	n := 0
	for ; n < len(c.list) && c.bytes > share; n++ {
		c.bytes -= c.list[n].bytes
		m.charge(-c.list[n].bytes)
	}
	c.list = slices.Delete(c.list, 0, n)
}

func (c *readCache) clear(m *cacheBudget) {
	m.charge(-c.bytes)
	*c = readCache{reading: c.reading}
}

// partitionBatchSource adapts a Partition to partition.BatchSource. The dispatcher calls it during
// Pump, with the partition's lock held.
type partitionBatchSource Partition

// Command implements partition.BatchSource.
func (s *partitionBatchSource) Command(index uint64, n int) ([]byte, error) {
	if data := s.mu.tail.find(index, n); data != nil {
		return data, nil
	}
	return s.mu.read.find(index, n)
}

// logReaderPool is a pool of goroutines that read log chunks from disk on behalf of partitions.
type logReaderPool struct {
	done sync.WaitGroup
	mu   struct {
		sync.Mutex
		wake  sync.Cond
		jobs  []readJob
		ended bool
	}
}

type readJob struct {
	p      *Partition
	wanted []uint64
}

// start starts n reader goroutines, which run until stop is called.
func (r *logReaderPool) start(n int) {
	r.mu.wake.L = &r.mu
	for range n {
		r.done.Go(r.run)
	}
}

func (r *logReaderPool) stop() {
	r.mu.Lock()
	r.mu.ended = true
	r.mu.wake.Broadcast()
	r.mu.Unlock()
	r.done.Wait()
}

// read queues a job that reads a chunk at each wanted index and then wakes p. A partition has at
// most one job at a time.
func (r *logReaderPool) read(p *Partition, wanted []uint64) {
	r.mu.Lock()
	r.mu.jobs = append(r.mu.jobs, readJob{p, wanted})
	r.mu.wake.Signal()
	r.mu.Unlock()
}

func (r *logReaderPool) run() {
	// Use one replog.Reader for all jobs, so that its buffers are reused. Allocating them for each
	// read would account for most of the node's allocations.
	var from replog.Reader
	for {
		r.mu.Lock()
		for len(r.mu.jobs) == 0 && !r.mu.ended {
			r.mu.wake.Wait()
		}
		if r.mu.ended {
			r.mu.Unlock()
			return
		}
		j := r.mu.jobs[0]
		r.mu.jobs = r.mu.jobs[1:]
		r.mu.Unlock()
		j.do(&from)
	}
}

func (j *readJob) do(from *replog.Reader) {
	p := j.p
	m := p.set.caches
	for _, index := range j.wanted {
		p.mu.Lock()
		size := m.chunkSize(p.mu.machine.GroupCount())
		p.mu.Unlock()
		entries, err := p.log.Read(from, index, size)
		if err == nil && len(entries) == 0 {
			err = fmt.Errorf("queue: log entry %d not found", index)
		}
		var c *logChunk
		if err == nil {
			c = newLogChunk(entries)
			m.makeRoom(c.bytes)
		}
		if c == nil || c.bytes > 2*maxChunkSize {
			*from = replog.Reader{} // release the buffer after a large entry or an error
		}
		p.mu.Lock()
		switch {
		case err != nil && index < p.mu.machine.Floor(): // its messages were dropped or relocated
		case err != nil:
			p.mu.read.failed = err
		case !p.mu.closed:
			p.mu.read.add(m, c)
		}
		p.mu.Unlock()
	}
	p.mu.Lock()
	p.mu.read.reading = false
	p.mu.Unlock()
	p.Wake()
}
