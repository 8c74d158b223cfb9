package queues

import (
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
)

// MaxMessage bounds topic, properties and payload of a message in any queue, in bytes. One command
// of a node's log takes 16 MiB: that leaves room for the messages of a batch before a long one, and
// for what makes it a dead letter.
const MaxMessage = 15 << 20

// besideMessage is that room. msgRoom is the part of it for the properties of a dead letter.
const (
	besideMessage = 4 << 10
	msgRoom       = 2 << 10
)

var (
	retentions = map[string]partition.Retention{"work": partition.RetainWork, "log": partition.RetainLog}
	overflows  = map[string]partition.OverflowPolicy{"reject": partition.Reject, "drop_oldest": partition.DropOldest}
	dispatches = map[string]partition.DispatchMode{"shared": partition.Shared, "key_ordered": partition.KeyOrdered}
	modes      = map[string]replog.AckMode{"quorum": replog.ModeQuorum, "all": replog.ModeAll, "leader": replog.ModeLeader}
)

// partitionSettings gives the settings of one partition of the queue with the name.
func partitionSettings(s *catalog.QueueSettings, name string) partition.Settings {
	p := partition.Settings{
		Retention: retentions[s.Retention], Overflow: overflows[s.Overflow], Dispatch: dispatches[s.Dispatch],
		MaxAge: s.MaxAge.Milliseconds(), MaxBytes: share(int64(s.MaxBytes), s.Partitions), MaxDepth: share(int64(s.MaxDepth), s.Partitions),
		MaxMessageSize: int64(s.MaxMessageSize), Lease: s.Lease.Milliseconds(), MaxDeliveries: int64(s.MaxDeliveries),
		Backoff: s.Backoff.Milliseconds(), BackoffMax: s.MaxBackoff.Milliseconds(),
		DeadLetters: true, DedupWindow: s.DedupWindow.Milliseconds(), Paused: s.Paused,
	}
	if p.MaxMessageSize == 0 {
		p.MaxMessageSize = MaxMessage
	}
	if catalog.IsDeadLetterQueue(name) {
		p.DeadLetters, p.MaxDeliveries = false, 0 // nothing is lost here for having been looked at
		p.MaxMessageSize += msgRoom
	}
	return p
}

// share is what each of n partitions may have of a limit.
func share(limit int64, n int) int64 { return (limit + int64(n) - 1) / int64(n) }

func replicationOf(s *catalog.QueueSettings) replicas.ReplicationSettings {
	return replicas.ReplicationSettings{MinInSync: s.MinISR, Mode: modes[s.ReplicaSync]}
}
