package queues

import (
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
)

// PartitionStatus describes a partition at a moment.
type PartitionStatus struct {
	Partition  int
	Leads      bool
	Start, End uint64 // offsets of the oldest message that is kept and of the next to come
	Messages   uint64 // that are kept: those between that were not dropped one by one
	Depth      uint64 // what max_depth bounds
	Bytes      uint64
	Dropped    uint64
	Oldest     int64 // when the oldest message was stored that is kept, in node time; 0 without one
	Groups     []GroupStatus
	// Leader is the node that leads, and Replicas are as it sees them. Without a cluster there are
	// none.
	Leader   uint64
	Replicas []replicas.ReplicaStatus
}

// GroupStatus describes a group in a partition.
type GroupStatus struct {
	partition.GroupInfo
	partition.GroupStatus // zero where the partition does not lead
	// Oldest is when the oldest message was stored that the group has not settled, in node time; 0
	// without one.
	Oldest int64
}

// Status describes every partition of the queue.
func (q *Queue) Status() []PartitionStatus {
	list := make([]PartitionStatus, len(q.Partitions))
	for i, p := range q.Partitions {
		list[i] = p.Status()
	}
	return list
}

// Status describes the partition as its leader sees it, which may be asked on another node, for two
// seconds at most; else as StatusHere.
func (p *Partition) Status() PartitionStatus {
	var s PartitionStatus
	if far, err := p.query(&s, askStatus); far && err == nil {
		return s
	}
	return p.statusAsLeader()
}

// statusAsLeader is StatusHere with the replicas, if this node leads. It waits for the log.
func (p *Partition) statusAsLeader() PartitionStatus {
	s := p.StatusHere()
	if l, ok := p.log.(*replicas.ClusterLog); ok && s.Leads {
		log := l.StatusAsLeader()
		s.Leader, s.Replicas = log.Leader, log.Replicas
	}
	return s
}

// StatusHere describes the partition as this node has it.
func (p *Partition) StatusHere() PartitionStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.mu.machine
	s := PartitionStatus{
		Partition: p.Number, Leads: p.mu.dispatcher != nil, Messages: m.Messages(), Depth: m.Depth(), Bytes: m.Bytes(), Dropped: m.Dropped(),
	}
	s.Start, s.End = m.Offsets()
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

// Defaults gives the settings of queues that are made by use. They are the caller's.
func (d *Set) Defaults() catalog.QueueSettings {
	return catalog.QueueSettings{Queue: d.o.Defaults.Clone()}
}

// Leader gives the number of the node that leads the partition, as far as this one knows; 0: nobody
// does, or there is no cluster.
func (p *Partition) Leader() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.leads.Node
}

// Leads tells whether this node leads the partition.
func (p *Partition) Leads() bool { return p.Tenure() != 0 }

// Tenure numbers the times that this node leads the partition, from 1; 0: it does not. What was
// delivered in an earlier one may have been settled by another leader since. It takes no lock, so
// that a DeliveryHandler may call it.
func (p *Partition) Tenure() uint64 { return p.tenure.Load() }

// Confirm returns when this replica knows all that a majority had decided when the call began, such
// as that another one leads. It waits for a few seconds at most.
func (p *Partition) Confirm() error {
	if l, ok := p.log.(*replicas.ClusterLog); ok {
		return l.ConfirmLeader(0)
	}
	return nil
}
