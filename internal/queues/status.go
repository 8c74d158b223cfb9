package queues

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// PartitionStatus is a snapshot of the state of a partition.
type PartitionStatus struct {
	Partition    int
	Leads        bool
	Start, End   uint64 // offset of the oldest stored message, and the next offset to assign
	Messages     uint64 // number of stored messages; less than End-Start if there are gaps
	Depth        uint64 // message count that max_depth limits
	Bytes        uint64
	PendingBytes uint64 // byte count that max_bytes limits
	Dropped      uint64
	Oldest       int64 // node time of the oldest stored message; 0 if the partition is empty
	Groups       []GroupStatus

	// Keys is set only by the leader of a sealed partition; see Dispatcher.DescribeKeys.
	Keys *partition.OlderKeys `json:",omitempty"`

	// Unmatched counts the messages that no consumer group matches.
	Unmatched, UnmatchedBytes uint64

	// Leader is the leader's node number, and Replicas is the leader's view of the replicas. Both
	// are zero without a cluster.
	Leader   uint64
	Replicas []replicas.ReplicaStatus
}

// GroupStatus describes a consumer group in a partition.
type GroupStatus struct {
	partition.GroupInfo
	partition.GroupStatus // zero if this replica is not the leader
	// Oldest is the node time at which the consumer group's oldest unsettled message was stored, or
	// 0 if the group has no unsettled message.
	Oldest int64
}

// Status returns the status of every partition of the queue.
func (q *Queue) Status() []PartitionStatus {
	list := make([]PartitionStatus, len(q.Partitions()))
	for i, p := range q.Partitions() {
		list[i] = p.Status()
	}
	return list
}

// Status returns the leader's view of the partition. If the leader is another node, Status queries
// it and blocks for up to two seconds. If that fails, it falls back to the local replica.
func (p *Partition) Status() PartitionStatus {
	var s PartitionStatus
	if far, err := p.query(&s, queryKindStatus); far && err == nil {
		return s
	}
	return p.statusAsLeader()
}

// recentStatus holds the last status from the leader of a partition that has no local replica.
type recentStatus struct {
	last       atomic.Pointer[PartitionStatus]
	isQuerying atomic.Bool
}

// RecentStatus is like Status, but does not block. It uses the local replica, or else the leader's
// response to the previous call.
func (p *Partition) RecentStatus() PartitionStatus {
	r := &p.recentStatus
	if !p.lacksReplica() {
		return p.LocalStatus()
	}
	if !r.isQuerying.Swap(true) {
		go func() { // exits when the query returns
			defer r.isQuerying.Store(false)
			var s PartitionStatus
			if far, err := p.query(&s, queryKindStatus); far && err == nil {
				r.last.Store(&s)
			}
		}()
	}
	return *cmp.Or(r.last.Load(), new(PartitionStatus))
}

// Total returns the status of a backlog's first partition, with the messages of all partitions.
// status is a method such as Partition.Status.
func (q *Queue) Total(status func(*Partition) PartitionStatus) PartitionStatus {
	all := q.Partitions()
	sum := status(all[0])
	sum.Groups = slices.Clone(sum.Groups)
	older := func(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }
	for _, p := range all[1:] {
		s := status(p)
		sum.Messages, sum.Depth, sum.Dropped = sum.Messages+s.Messages, sum.Depth+s.Depth, sum.Dropped+s.Dropped
		sum.Bytes, sum.PendingBytes, sum.Oldest = sum.Bytes+s.Bytes, sum.PendingBytes+s.PendingBytes, older(sum.Oldest, s.Oldest)
		if len(sum.Groups) > 0 && len(s.Groups) > 0 {
			g, more := &sum.Groups[0], &s.Groups[0]
			g.Unsettled, g.Leased, g.Oldest = g.Unsettled+more.Unsettled, g.Leased+more.Leased, older(g.Oldest, more.Oldest)
		}
	}
	return sum
}

// statusAsLeader returns the result of LocalStatus, and adds the status of the replicas if this
// node is the leader. It blocks until the log has returned that status.
func (p *Partition) statusAsLeader() PartitionStatus {
	s := p.LocalStatus()
	if l, ok := p.log.(*replicas.ClusterLog); ok && s.Leads {
		log := l.StatusAsLeader()
		s.Leader, s.Replicas = log.Leader, log.Replicas
	}
	return s
}

// LocalStatus returns the status of this node's replica of the partition.
func (p *Partition) LocalStatus() PartitionStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.mu.machine
	s := PartitionStatus{
		Partition: p.Number, Leads: p.mu.dispatcher != nil, Messages: m.Messages(), Depth: m.Depth(), Bytes: m.Bytes(),
		PendingBytes: m.PendingBytes(), Dropped: m.Dropped() + p.mu.droppedLetters,
	}
	s.Start, s.End = m.Offsets()
	if m.Settings().Sealed != 0 && s.Leads {
		s.Keys = p.mu.dispatcher.DescribeKeys()
	}
	s.Unmatched, s.UnmatchedBytes = m.Unmatched()
	stored := func(offset uint64) int64 {
		at, _ := m.Locate(offset)
		return at.Time
	}
	s.Oldest = stored(s.Start)
	for _, info := range m.Groups(nil) {
		g := GroupStatus{GroupInfo: info, Oldest: stored(info.Floor)}
		if p.mu.dispatcher != nil {
			g.GroupStatus, _ = p.mu.dispatcher.Status(info.Name)
		}
		s.Groups = append(s.Groups, g)
	}
	return s
}

// MemoryByTenant estimates the bytes that the queues of each tenant use on this node, apart from
// the read cache. It omits the queues that belong to no tenant.
func (qs *Set) MemoryByTenant() map[tenant.ID]int64 {
	all := map[tenant.ID]int64{}
	for _, q := range qs.all() {
		t, _ := tenant.SplitQueue(q.Name)
		if q.IsBacklog() {
			t = catalog.TenantOfBacklog(q.Name)
		}
		if t == "" {
			continue
		}
		for _, p := range q.Partitions() {
			all[t] += p.memory()
		}
	}
	return all
}

func (p *Partition) memory() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	bytes := p.mu.machine.Memory() + p.letterBytes.Load()
	if d := p.mu.dispatcher; d != nil {
		bytes += d.Memory()
	}
	return bytes
}

// Leader returns the node number of the last known leader of the partition. It returns 0 if there
// is no leader or no cluster.
func (p *Partition) Leader() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.leads.Node
}

// LacksLeader reports whether the partition is part of a cluster and has no known leader.
func (p *Partition) LacksLeader() bool { return p.set.IsClustered() && p.Leader() == 0 }

// Leads reports whether this node is the leader of the partition.
func (p *Partition) Leads() bool { return p.Tenure() != 0 }

// Tenure returns a number that identifies this node's current period as leader of the partition, or
// 0 if it is not the leader. Messages delivered in an earlier tenure may since have been settled by
// another leader. Tenure takes no lock, so a DeliveryHandler may call it.
func (p *Partition) Tenure() uint64 { return p.tenure.Load() }

// ConfirmLeadership blocks until this replica has learned of every decision that a quorum made
// before the call, including any election of another leader. It returns an error if catching up
// takes more than a few seconds.
func (p *Partition) ConfirmLeadership() error {
	if l, ok := p.log.(*replicas.ClusterLog); ok {
		return l.ConfirmLeader(0)
	}
	return nil
}

// FindOffset returns the offset from which the local replica's messages were stored at or after a
// node time.
func (p *Partition) FindOffset(since int64) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.machine.Resolve(partition.StartPosition{Kind: partition.AtTime, Value: uint64(since)})
}
