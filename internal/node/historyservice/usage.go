package historyservice

import (
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// usageEstimate tracks the size of the history on a node that has no up-to-date replica of it. The
// estimate is owned by the recorder's goroutine.
type usageEstimate struct {
	end   uint64 // offset after the last block that this node stored
	bytes int64  // size as last reported by the leader, plus the blocks stored since
	asked int64  // node time of that report
}

// add updates the estimate after an attempt to store blocks. The first argument is the log offset
// after those blocks.
func (u *usageEstimate) add(end uint64, blocks [][]byte) {
	u.end = max(u.end, end)
	for _, b := range blocks {
		u.bytes += int64(len(b))
	}
}

const (
	// maxReplicaLag is the number of blocks by which the local replica may lag and still be used to
	// measure the history.
	maxReplicaLag = 64
	// usageInterval is the minimum time between two requests to the leader, in milliseconds.
	usageInterval = 1000
)

// capacity returns how many bytes of blocks are guaranteed to fit within history.max_bytes. The
// result is less than that limit, because partly filled and spare log files also count against the
// limit.
func (h *History) capacity() int64 {
	limit := int64(h.partition.Queue().Settings().MaxBytes)
	return max(limit/2, min(limit, wal.MinQuota/2))
}

// measureUsage implements history.Options.Usage.
func (h *History) measureUsage() history.Usage {
	local, u := h.partition.LocalStatus(), &h.usage
	used := int64(local.Bytes)
	if local.End == 0 || local.End+maxReplicaLag < u.end {
		if now := h.queues.Clock().Now(); now >= u.asked+usageInterval {
			u.bytes, u.asked = int64(h.partition.Status().Bytes), now
		}
		used = u.bytes
	}
	return history.Usage{Used: used, Capacity: h.capacity(), Shared: h.member.Mesh() != nil || h.partition.From(h.began) > local.Start}
}

// completeSince returns a time from which the history is complete, meaning that retention has
// deleted no newer block. It returns 0 if no such time is known.
//
// If the log is far from full, no block has been deleted for lack of space since the node started.
// The result is then the node's start time or the current time minus history.max_age, whichever is
// later.
func (h *History) completeSince() int64 {
	if int64(h.partition.LocalStatus().Bytes) > h.capacity()/4 {
		return 0
	}
	return max(h.began, h.gaveWayAt.Load(), h.queues.Clock().Now()-h.partition.Queue().Settings().MaxAge.Milliseconds())
}
