package queues

import (
	"bytes"
	"fmt"
	"slices"
	"sort"
	"sync"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replog"
)

// tailCache is what a partition stored last: consumers that keep up read from here.
type tailCache struct {
	list  []cachedBatch // from head on, in the order of the log
	head  int
	bytes int
}

// cachedBatch is a batch and its position.
type cachedBatch struct {
	index   uint64
	command int
	data    []byte
	// cost is what it holds in memory, in bytes. Of the batches of one entry, which lie in the same
	// memory, the first bears all.
	cost int
}

// storedSize is what stands beside a batch in memory.
const storedSize = 48

// add keeps a batch, if there is room, and lets go of the oldest beyond the share. cost is that of
// its entry.
func (r *tailCache) add(m *cacheBudget, index uint64, command int, data []byte, cost int) {
	cost += storedSize
	if n := len(r.list); n > r.head && r.list[n-1].index == index {
		cost = storedSize // it is held already
	}
	for share := m.share() / 2; r.head < len(r.list) && (r.bytes+cost > share || !m.fits(cost)); {
		r.drop(m)
	}
	if !m.fits(cost) {
		return
	}
	r.list = append(r.list, cachedBatch{index, command, data, cost})
	r.bytes += cost
	m.take(cost)
	if r.head > 64 && 2*r.head > len(r.list) {
		n := copy(r.list, r.list[r.head:])
		clear(r.list[n:])
		r.list, r.head = r.list[:n], 0
	}
}

// drop lets go of the oldest entry.
func (r *tailCache) drop(m *cacheBudget) {
	for index := r.list[r.head].index; r.head < len(r.list) && r.list[r.head].index == index; r.head++ {
		r.bytes -= r.list[r.head].cost
		m.take(-r.list[r.head].cost)
		r.list[r.head] = cachedBatch{}
	}
}

func (r *tailCache) trim(m *cacheBudget, share int) {
	for r.head < len(r.list) && r.bytes > share {
		r.drop(m)
	}
}

func (r *tailCache) clear(m *cacheBudget) {
	m.take(-r.bytes)
	*r = tailCache{}
}

func (r *tailCache) find(index uint64, command int) []byte {
	return find(r.list[r.head:], index, command)
}

// find looks for a batch in a list that is in the order of the log.
func find(list []cachedBatch, index uint64, command int) []byte {
	i := sort.Search(len(list), func(i int) bool {
		return list[i].index > index || list[i].index == index && list[i].command >= command
	})
	if i < len(list) && list[i].index == index && list[i].command == command {
		return list[i].data
	}
	return nil
}

// readCache is what was read of a partition's log, the piece used last behind the others.
type readCache struct {
	list    []*logChunk
	bytes   int
	wanted  []uint64 // indexes to be read from
	reading bool
	failed  error // of the last read, until somebody was told
}

// logChunk is the batches of consecutive entries, in memory of their own.
type logChunk struct {
	first, last uint64 // indexes of the entries
	list        []cachedBatch
	bytes       int
}

func (p *logChunk) has(index uint64) bool { return p.first <= index && index <= p.last }

// newPiece copies the batches of entries, so that nothing else of what was read is held.
func newPiece(entries []replog.Entry) *logChunk {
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
	held := bytes.Join(batches, nil) // unlike make, it does not clear the memory first
	p.bytes = len(held) + cap(p.list)*storedSize
	for i, b := range batches {
		p.list[i].data, held = held[:len(b):len(b)], held[len(b):]
	}
	return p
}

// find gives a command that was read, and says what is to be read when it was not, or will soon be.
func (ps *readCache) find(index uint64, command int) ([]byte, error) {
	for i := len(ps.list) - 1; i >= 0; i-- {
		p := ps.list[i]
		if !p.has(index) {
			continue
		}
		if i < len(ps.list)-1 {
			copy(ps.list[i:], ps.list[i+1:])
			ps.list[len(ps.list)-1] = p
		}
		if data := find(p.list, index, command); data != nil {
			return data, nil
		}
		return nil, fmt.Errorf("queue: the log has no batch as command %d of entry %d", command, index)
	}
	if err := ps.failed; err != nil {
		ps.failed = nil
		return nil, err
	}
	ps.want(index)
	return nil, partition.ErrLater
}

func (ps *readCache) want(index uint64) {
	if !slices.Contains(ps.wanted, index) {
		ps.wanted = append(ps.wanted, index)
	}
}

// take gives what is to be read now, if nothing is being read.
func (ps *readCache) take() []uint64 {
	if ps.reading || len(ps.wanted) == 0 {
		return nil
	}
	w := ps.wanted
	ps.wanted, ps.reading = nil, true
	return w
}

// add takes a piece that was read, and lets go of those unused for longest beyond the share.
func (ps *readCache) add(m *cacheBudget, p *logChunk) {
	ps.trim(m, max(0, m.share()/2-p.bytes))
	ps.list = append(ps.list, p)
	ps.bytes += p.bytes
	m.take(p.bytes)
	ps.wanted = slices.DeleteFunc(ps.wanted, p.has) // by each Pump while it was being read
}

func (ps *readCache) trim(m *cacheBudget, share int) {
	n := 0
	for ; n < len(ps.list) && ps.bytes > share; n++ {
		ps.bytes -= ps.list[n].bytes
		m.take(-ps.list[n].bytes)
	}
	ps.list = slices.Delete(ps.list, 0, n)
}

func (ps *readCache) clear(m *cacheBudget) {
	m.take(-ps.bytes)
	*ps = readCache{reading: ps.reading}
}

// partitionBatchSource is the partition's log as its dispatcher reads it, under the lock, within
// Pump.
type partitionBatchSource Partition

// Command implements partition.BatchSource.
func (s *partitionBatchSource) Command(index uint64, n int) ([]byte, error) {
	if data := s.mu.tail.find(index, n); data != nil {
		return data, nil
	}
	return s.mu.read.find(index, n)
}

// logReaderPool is the goroutines that read chunks of logs for partitions that wait for them.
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

// start runs n goroutines; stop ends them.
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

// read has entries read for a partition, from each index on, and the partition woken. A partition
// has one job at a time.
func (r *logReaderPool) read(p *Partition, wanted []uint64) {
	r.mu.Lock()
	r.mu.jobs = append(r.mu.jobs, readJob{p, wanted})
	r.mu.wake.Signal()
	r.mu.Unlock()
}

func (r *logReaderPool) run() {
	// its buffers are used again: they would be most of what a node allocates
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
		size := m.pieceSize(p.mu.machine.GroupCount())
		p.mu.Unlock()
		entries, err := p.log.Read(from, index, size)
		if err == nil && len(entries) == 0 {
			err = fmt.Errorf("queue: the log has no entry %d", index)
		}
		var c *logChunk
		if err == nil {
			c = newPiece(entries)
			m.makeRoom(c.bytes)
		}
		if c == nil || c.bytes > 2*mostPiece {
			*from = replog.Reader{} // a large entry leaves no large buffer
		}
		p.mu.Lock()
		switch {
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
