package queues

import (
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/topic"
)

// lossEvents maps each cause of message loss to the reason and detail that are reported for it.
var lossEvents = [partition.LossCauses]drop.Event{
	partition.LostToOverflow:      {Reason: drop.QueueOverflow, Detail: "the oldest messages were removed"},
	partition.LostToMaxAge:        {Reason: drop.QueueExpired},
	partition.LostToExpiry:        {Reason: drop.QueueExpired},
	partition.LostToPurge:         {Reason: drop.QueuePurged, Detail: "the queue was purged"},
	partition.LostToGroupDeletion: {Reason: drop.QueuePurged, Detail: "a consumer group was deleted or expired"},
	partition.LostToSeek:          {Reason: drop.QueuePurged, Detail: "a consumer group's position was moved past the messages"},
	partition.LostUndeliverable:   {Reason: drop.Undeliverable},
	partition.LostToFilter:        {Reason: drop.QueueFiltered, IsLoss: true},
	partition.LostToShare:         {Reason: drop.QueueOverflow, Detail: "the oldest messages were removed, because their holder has reached its share of the disk"},
}

// reportLosses reports the pending messages that the state machine has discarded since the last
// call. The caller must hold p.mu.
func (p *Partition) reportLosses() {
	for cause, n := range p.mu.machine.TakeLosses() {
		p.reportDrop(lossEvents[cause], n)
	}
}

// reportDrop reports n discarded messages if this replica is the leader. A replica becomes the
// leader only after it has applied all entries of earlier terms. It therefore reports nothing while
// it replays its log, and no message is reported twice. The history queue is skipped because it has
// no pending messages. The caller must hold p.mu.
func (p *Partition) reportDrop(e drop.Event, n uint64) {
	if n == 0 || p.mu.dispatcher == nil || p.queue.Name == catalog.History {
		return
	}
	e.Count, e.To, e.Topic = int(n), drop.Queue(p.queue.Name), Prefix+p.queue.Name
	if e.Holder = p.queue.Name; p.queue.IsBacklog() {
		e = describeBacklogLoss(e, p.queue.Name)
	}
	p.set.o.Drops.Report(e)
}

// describeBacklogLoss converts the drop of a queue to that of a shared subscription group.
func describeBacklogLoss(e drop.Event, name string) drop.Event {
	group, filter, _, _ := topic.ParseShared(name)
	e.To, e.Topic = drop.SharedGroup(group), filter
	switch e.Reason {
	case drop.QueueOverflow:
		e.Reason, e.IsLoss = drop.GroupBacklogFull, true
	case drop.QueueExpired:
		e.Reason = drop.Expired
	case drop.QueueFiltered:
		e.Reason, e.Detail = drop.NoGroupMember, "no member is authorized to receive the message"
	case drop.QueuePurged:
		e.Detail = "the group's backlog was purged"
	}
	return e
}
