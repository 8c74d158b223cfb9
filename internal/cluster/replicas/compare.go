package replicas

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// ReplicaComparison is the result of checking that the replicas of a log hold identical bytes. It
// covers the range of entries that all replicas have applied and still store.
type ReplicaComparison struct {
	Log     string `json:"log" doc:"Name of the Raft log: QUEUE/PARTITION for a queue partition, \"sessions NUMBER\" for a session shard, or \"catalog\"."`
	Entries uint64 `json:"entries" doc:"Number of log entries compared."`
	Bytes   int64  `json:"bytes"`
	// More is true if the comparison of this log continues on the next page.
	More     bool              `json:"more,omitempty" doc:"True if the comparison of this log continues on the next page."`
	Replicas []ComparedReplica `json:"replicas"`
	Problem  string            `json:"problem,omitempty" doc:"Reason why one or more replicas could not be compared."`
	Position string            `json:"place,omitempty" doc:"Log position at which the comparison stopped. Pass it as the 'since' parameter to compare only newer entries."`
}

// ComparedReplica is the comparison result for one replica.
type ComparedReplica struct {
	Node uint64 `json:"node"`
	Lag  uint64 `json:"lacks,omitempty" doc:"Replication lag: how many log entries this replica is behind the most up-to-date replica."`
	// Differs is the index of the first entry that differs from the leader's, or 0 if none does.
	Differs uint64 `json:"differs,omitempty" doc:"Index of the first log entry that differs between this replica and the leader. A difference means that data is corrupt, and indicates a bug."`
}

// Same reports whether all replicas were compared and found identical.
func (c *ReplicaComparison) Same() bool {
	return c.Problem == "" && !slices.ContainsFunc(c.Replicas, func(r ComparedReplica) bool { return r.Differs > 0 })
}

// ErrInvalidPosition means that a log position passed to Compare is malformed.
var ErrInvalidPosition = errors.New("queue: invalid log position")

// compareTimeBudget is the time after which one call of Compare returns a partial result.
// compareChunkSize is the number of bytes hashed per request, and noSizeLimit disables that limit.
const (
	compareTimeBudget = 2 * time.Second
	compareChunkSize  = 8 << 20
	noSizeLimit       = 1 << 62
)

// logPosition identifies an entry of a log. Its text form in the admin API is GROUP.ENTRY.
type logPosition struct{ group, entry uint64 }

func (p logPosition) String() string { return fmt.Sprintf("%d.%d", p.group, p.entry) }

func parseLogPosition(s string) (p logPosition, err error) {
	if _, err = fmt.Sscanf(s, "%d.%d", &p.group, &p.entry); err != nil {
		return p, fmt.Errorf("%w: %s", ErrInvalidPosition, s)
	}
	return p, nil
}

// Compare checks that the replicas of each log are identical, and returns one page of results. The
// parameter named "after" is a page cursor, which is empty for the first page. The result named
// "next" is the cursor for the following page, or is empty on the last page.
//
// resumeFrom lists positions at which earlier comparisons stopped. A log that has such a position
// is compared only from that position on.
func (con *Controller) Compare(ctx context.Context, after string, resumeFrom []string) (list []ReplicaComparison, next string, err error) {
	x := con.o.Peers
	if x == nil {
		return nil, "", ErrNoCluster
	}
	from := map[uint64]uint64{} // first entry to compare, by Raft group
	for _, s := range resumeFrom {
		p, err := parseLogPosition(s)
		if err != nil {
			return nil, "", err
		}
		from[p.group] = p.entry
	}
	var first logPosition
	if after != "" {
		if first, err = parseLogPosition(after); err != nil {
			return nil, "", err
		}
		from[first.group] = max(from[first.group], first.entry)
	}
	logs := x.allLogs()
	slices.SortFunc(logs, func(a, b *ClusterLog) int { return cmp.Compare(a.group, b.group) })
	for began := time.Now(); len(logs) > 0; logs = logs[1:] {
		l := logs[0]
		if l.group < first.group {
			continue
		}
		if len(list) > 0 && time.Since(began) > compareTimeBudget {
			return list, logPosition{group: l.group}.String(), nil
		}
		c := l.compare(from[l.group], began.Add(compareTimeBudget))
		list = append(list, c)
		if c.More {
			return list, c.Position, nil
		}
		if ctx.Err() != nil {
			return nil, "", context.Cause(ctx)
		}
	}
	return list, "", nil
}

// name returns the display name of the log; see ReplicaComparison.Log.
func (l *ClusterLog) name() string {
	switch p, ok := l.machine.(PartitionMachine); {
	case ok:
		queue, number := p.Name()
		return fmt.Sprint(queue, "/", number)
	case l.group == catalog.Group:
		return "catalog"
	}
	return fmt.Sprint("sessions ", l.group-catalog.FirstShard)
}

// replicaDigest is a replica's response to a digest query: the checksum of a range of its log. If
// the query names no range, the response has no checksum. Only the From and End fields are then
// set, and they give the range of entries that the replica stores.
type replicaDigest struct {
	From  uint64 `json:"from"`
	End   uint64 `json:"end"`
	Bytes int64  `json:"bytes"`
	Sum   []byte `json:"sum"`
	Error string `json:"error,omitempty"`
	Gone  bool   `json:"gone,omitempty"` // true if the requested range has been compacted
}

// localDigest returns the digest of the local replica's entries from lo up to, but not including,
// hi. It stops early after about maxBytes. If hi is 0, it returns only the range that the replica
// stores.
func (l *ClusterLog) localDigest(lo, hi uint64, maxBytes int64) (h replicaDigest) {
	local := l.replica()
	if local == nil {
		return replicaDigest{Error: "the node has no replica of this Raft log"}
	}
	var err error
	if hi == 0 {
		h.From, h.End, err = local.Span()
	} else {
		var d replog.LogDigest
		d, err = local.Digest(lo, hi, maxBytes)
		h = replicaDigest{From: d.From, End: d.End, Bytes: d.Bytes, Sum: d.Sum[:]}
	}
	if err != nil {
		h.Error, h.Gone = err.Error(), errors.Is(err, wal.ErrCompacted)
	}
	return h
}

// fetchDigest returns the result of localDigest on the given node.
func (l *ClusterLog) fetchDigest(node, lo, hi uint64, maxBytes int64) (h replicaDigest) {
	if node == l.peers.node {
		return l.localDigest(lo, hi, maxBytes)
	}
	about := binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(nil, lo), hi), uint64(maxBytes))
	if err := l.peers.Query(node, l.group, &h, queryDigest, about); err != nil {
		h.Error = "the node did not respond"
	}
	return h
}

// errCompacted means that entries were compacted while they were being compared.
var errCompacted = errors.New("the log was compacted during the comparison")

// compare compares the replicas, starting at the given entry index, until it reaches the end of the
// log or the deadline. It retries if compaction interferes.
func (l *ClusterLog) compare(from uint64, until time.Time) (c ReplicaComparison) {
	const attempts = 5
	for range attempts {
		var err error
		c, err = l.compareOnce(from, until)
		if err == nil {
			return c
		}
		c.Problem = err.Error()
		if !errors.Is(err, errCompacted) {
			break
		}
	}
	return c
}

func (l *ClusterLog) compareOnce(lo uint64, until time.Time) (c ReplicaComparison, err error) {
	c = ReplicaComparison{Log: l.name(), Replicas: []ComparedReplica{}}
	s, err := l.peers.logStatus(l.group)
	if err != nil {
		return c, errors.New("the Raft log has no leader, or its replicas are being changed")
	}
	hi, furthest := uint64(0), uint64(0)
	nodes := []uint64{s.Leader}
	for _, r := range s.Replicas {
		if r.Node != s.Leader {
			nodes = append(nodes, r.Node)
		}
	}
	ends := make([]uint64, len(nodes))
	for i, node := range nodes {
		h := l.fetchDigest(node, 0, 0, 0)
		if h.Error != "" {
			return c, fmt.Errorf("node %d: %s", node, h.Error)
		}
		ends[i], lo, furthest = h.End, max(lo, h.From), max(furthest, h.End)
		if hi == 0 || h.End < hi {
			hi = h.End
		}
	}
	for i, node := range nodes {
		c.Replicas = append(c.Replicas, ComparedReplica{Node: node, Lag: furthest - ends[i]})
	}
	for lo < hi {
		end, err := l.compareChunk(&c, lo, hi)
		if err != nil {
			return c, err
		}
		lo = end
		if lo < hi && time.Now().After(until) {
			c.More = true
			break
		}
	}
	c.Position = logPosition{l.group, lo}.String()
	return c, nil
}

// compareChunk compares up to compareChunkSize bytes of the leader's log, starting at lo, with each
// follower. It returns the index after the last entry compared. The leader must be the first
// element of c.Replicas.
func (l *ClusterLog) compareChunk(c *ReplicaComparison, lo, hi uint64) (end uint64, err error) {
	led := l.fetchDigest(c.Replicas[0].Node, lo, hi, compareChunkSize)
	if err := led.err(c.Replicas[0].Node); err != nil {
		return 0, err
	}
	for i := range c.Replicas[1:] {
		r := &c.Replicas[1+i]
		if r.Differs > 0 {
			continue
		}
		h := l.fetchDigest(r.Node, lo, led.End, noSizeLimit)
		if err := h.err(r.Node); err != nil {
			return 0, err
		}
		if !slices.Equal(h.Sum, led.Sum) {
			if r.Differs, err = l.findFirstDifference(c.Replicas[0].Node, r.Node, lo, led.End); err != nil {
				return 0, err
			}
		}
	}
	c.Entries += led.End - lo
	c.Bytes += led.Bytes
	return led.End, nil
}

func (d *replicaDigest) err(node uint64) error {
	switch {
	case d.Gone:
		return errCompacted
	case d.Error != "":
		return fmt.Errorf("node %d: %s", node, d.Error)
	case len(d.Sum) == 0:
		return fmt.Errorf("node %d returned no checksum", node)
	}
	return nil
}

// findFirstDifference uses binary search to find the first entry that differs between nodes a and
// b. The range from lo to hi must contain a difference.
func (l *ClusterLog) findFirstDifference(a, b, lo, hi uint64) (uint64, error) {
	for hi-lo > 1 {
		middle := lo + (hi-lo)/2
		x, y := l.fetchDigest(a, lo, middle, noSizeLimit), l.fetchDigest(b, lo, middle, noSizeLimit)
		if err := errors.Join(x.err(a), y.err(b)); err != nil {
			return 0, err
		}
		if slices.Equal(x.Sum, y.Sum) {
			lo = middle
		} else {
			hi = middle
		}
	}
	return lo, nil
}
