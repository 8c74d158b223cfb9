package queues

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// This file moves old pending messages to the end of their log, so that the log can drop the
// settled ones behind them. See docs/design/queues.md.

const (
	// relocationBytes is the size of one relocation, unless it has a single larger message.
	relocationBytes = 128 << 10
	// minDeadBytes is the amount of dead data (log data that no pending message needs) that a
	// partition may keep without a relocation. minDeadBytesIfFull applies instead on a full disk.
	minDeadBytes, minDeadBytesIfFull = 64 << 10, 4 << 10
	// urgentSettledBytes is the minimum size of newly settled messages at which a partition signals
	// Set.Wasteful.
	urgentSettledBytes = 4 << 20
)

// Wasteful returns a channel that is signaled when a partition has much to gain from Relocate. It
// supports only one receiver.
func (qs *Set) Wasteful() <-chan struct{} { return qs.wasteful }

func (qs *Set) signalWasteful() { wake.Signal(qs.wasteful) }

// LiveBytes estimates the disk space that this node's replica needs for its messages. It is 0 if
// the node has no replica.
func (p *Partition) LiveBytes() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.LiveBytes()
}

// RelocationBudget limits one call of Set.Relocate, in bytes of copies.
type RelocationBudget struct {
	// Bytes is the limit for all partitions together. A message that exceeds it is still copied if
	// the disk has space for it, unless the limit is 0.
	Bytes int64
	// FinalBytes is an additional limit, for partitions whose live messages all fit in it. Their
	// relocation is certain to free more than it takes.
	FinalBytes int64
	// LowBytes limits a partition whose quorum needs a node that is low on disk space.
	LowBytes int64
}

// Relocate copies the oldest pending messages of the partitions that this node leads, until at
// least half of each one's log is live. If a disk is full, it continues until four fifths are live.
// It blocks until the copies are committed, and reports whether it has made any, and whether work
// is left. log is the node's write-ahead log.
func (qs *Set) Relocate(ctx context.Context, log *wal.Log, budget RelocationBudget) (hasCopied, hasMore bool, err error) {
	var all []*Partition
	for _, q := range qs.all() {
		all = append(all, q.Partitions()...)
	}
	// Partitions with little live data free the most for each byte copied.
	live := map[*Partition]int64{}
	all = slices.DeleteFunc(all, func(p *Partition) bool {
		isWasteful := p.Leads() && p.isWasteful(log)
		if isWasteful {
			live[p] = p.LiveBytes()
		}
		return !isWasteful
	})
	slices.SortStableFunc(all, func(a, b *Partition) int { return cmp.Compare(live[a], live[b]) })
	for _, p := range all {
		left := &budget.Bytes
		if live[p] <= budget.FinalBytes {
			left = &budget.FinalBytes
		}
		limit := *left
		if errors.Is(p.log.CheckWritable(), replog.ErrFull) && !log.Full() {
			limit = min(limit, budget.LowBytes)
		}
		copied, isDone, e := p.relocate(ctx, log, limit, budget)
		*left -= copied
		hasCopied, hasMore = hasCopied || copied > 0, hasMore || !isDone
		if e != nil {
			err = fmt.Errorf("queue %s, partition %d: %w", p.queue.Name, p.Number, e)
		}
	}
	return hasCopied, hasMore, err
}

// isWasteful reports whether enough of the partition's log is dead to justify a relocation.
func (p *Partition) isWasteful(log *wal.Log) bool {
	p.mu.Lock()
	m, replicated := p.mu.machine, p.log
	live, floor, isWork := m.LiveBytes(), m.Floor(), m.Settings().Retention == partition.RetainWork
	p.mu.Unlock()
	if !isWork || live == 0 || replicated == nil {
		return false
	}
	dead := log.SizeBetween(p.group, floor, p.applied()+1) - live
	if errors.Is(replicated.CheckWritable(), replog.ErrFull) {
		return dead >= max(minDeadBytesIfFull, live/4)
	}
	return dead >= max(minDeadBytes, live)
}

func (p *Partition) applied() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Applied()
}

// relocate commits relocations while the partition is wasteful, up to about limit bytes.
func (p *Partition) relocate(ctx context.Context, log *wal.Log, limit int64, budget RelocationBudget) (copied int64, isDone bool, err error) {
	var reader replog.Reader
	for p.Leads() && p.isWasteful(log) {
		p.mu.Lock()
		r, ok := p.mu.machine.PlanRelocation(uint64(min(relocationBytes, p.MaxCommand()/2)), log.Full())
		p.mu.Unlock()
		if !ok {
			break
		} else if copied >= limit || !p.canRelocate(log, int64(r.Bytes), budget) {
			return copied, false, nil
		}
		command, err := r.Command(p.newCommandReader(&reader))
		if errors.Is(err, wal.ErrCompacted) {
			return copied, false, nil // the messages have been settled meanwhile
		} else if err != nil {
			return copied, false, err
		}
		outcome := make(replicas.OutcomeChannel, 1)
		if err = p.log.Propose(command, true, outcome); err == nil {
			err = outcome.Wait(ctx)
		}
		copied += int64(len(command))
		// This can happen after a seek, or without a quorum. The next call plans again.
		if err != nil {
			p.set.log.Debug("failed to relocate pending messages, retrying", "queue", p.queue.Name, "partition", p.Number, "error", err)
			return copied, false, nil
		}
	}
	return copied, true, nil
}

// canRelocate reports whether the replicas have space for a relocation of the given size in bytes.
// A relocation that had to wait for space would hold up the acknowledgements and purges behind it.
func (p *Partition) canRelocate(log *wal.Log, bytes int64, budget RelocationBudget) bool {
	if bytes <= relocationBytes {
		return true
	}
	if p.set.IsClustered() && errors.Is(p.log.CheckWritable(), replog.ErrFull) && bytes > budget.LowBytes {
		return false
	}
	return bytes+relocationBytes <= log.MaxEssentialBytes()
}

// newCommandReader returns a function that reads commands from the local log.
func (p *Partition) newCommandReader(r *replog.Reader) func(*partition.LogPosition) ([]byte, error) {
	const readBytes = 32 << 10
	var entries []replog.Entry
	return func(at *partition.LogPosition) (data []byte, err error) {
		i := slices.IndexFunc(entries, func(e replog.Entry) bool { return e.Index == at.Index })
		if i < 0 {
			if entries, err = p.log.Read(r, at.Index, readBytes); err != nil {
				return nil, err
			}
			i = 0
		}
		if e := &entries[i]; e.Index == at.Index && at.Command < len(e.Commands) {
			return e.Commands[at.Command].Data, nil
		}
		return nil, partition.ErrMalformed
	}
}
