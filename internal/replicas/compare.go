package replicas

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/wal"
)

// ReplicaComparison says whether the replicas of a log hold the same bytes, in the range that all
// of them keep and have applied.
type ReplicaComparison struct {
	Log     string `json:"log" doc:"A partition as QUEUE/NUMBER, \"sessions NUMBER\", or \"catalog\"."`
	Entries uint64 `json:"entries" doc:"How many were compared."`
	Bytes   int64  `json:"bytes"`
	// More: it goes on with the next page.
	More     bool              `json:"more,omitempty" doc:"The rest of the log is on the next page."`
	Replicas []ComparedReplica `json:"replicas"`
	Problem  string            `json:"problem,omitempty" doc:"Why not all replicas were compared."`
	Place    string            `json:"place,omitempty" doc:"Where it stopped. With this as since, what comes later is compared alone."`
}

// ComparedReplica is a replica as it was compared.
type ComparedReplica struct {
	Node  uint64 `json:"node"`
	Lacks uint64 `json:"lacks,omitempty" doc:"Entries that another replica has applied, and this one has not yet."`
	// Differs is the first entry that is not as the leader has it.
	Differs uint64 `json:"differs,omitempty" doc:"The first entry that is not what the leader has: data is damaged, and a bug."`
}

// Same tells whether no replica differs, and all were compared.
func (c *ReplicaComparison) Same() bool {
	return c.Problem == "" && !slices.ContainsFunc(c.Replicas, func(r ComparedReplica) bool { return r.Differs > 0 })
}

// ErrPlace: Compare did not give it.
var ErrPlace = errors.New("queue: no place in the logs")

// compareTime is how long one call of Compare goes on with further logs, and comparePiece how many
// bytes are read at a time.
const (
	compareTime  = 2 * time.Second
	comparePiece = 8 << 20
	wholePiece   = 1 << 62
)

// logPosition is an entry of a log, GROUP.ENTRY for those who ask.
type logPosition struct{ group, entry uint64 }

func (p logPosition) String() string { return fmt.Sprintf("%d.%d", p.group, p.entry) }

func parsePlace(s string) (p logPosition, err error) {
	if _, err = fmt.Sscanf(s, "%d.%d", &p.group, &p.entry); err != nil {
		return p, fmt.Errorf("%w: %s", ErrPlace, s)
	}
	return p, nil
}

// Compare compares the replicas of logs, one log after the other, from a place on: "" for the
// first, and then what it gave as next, until that is "". Since has places where earlier
// comparisons stopped: of those logs the entries from there on are compared alone.
func (d *Controller) Compare(ctx context.Context, after string, since []string) (list []ReplicaComparison, next string, err error) {
	x := d.o.Peers
	if x == nil {
		return nil, "", ErrNoCluster
	}
	from := map[uint64]uint64{} // entries by group
	for _, s := range since {
		p, err := parsePlace(s)
		if err != nil {
			return nil, "", err
		}
		from[p.group] = p.entry
	}
	var first logPosition
	if after != "" {
		if first, err = parsePlace(after); err != nil {
			return nil, "", err
		}
		from[first.group] = max(from[first.group], first.entry)
	}
	logs := x.all()
	slices.SortFunc(logs, func(a, b *ClusterLog) int { return cmp.Compare(a.group, b.group) })
	for began := time.Now(); len(logs) > 0; logs = logs[1:] {
		l := logs[0]
		if l.group < first.group {
			continue
		}
		if len(list) > 0 && time.Since(began) > compareTime {
			return list, logPosition{group: l.group}.String(), nil
		}
		c := l.compare(from[l.group], began.Add(compareTime))
		list = append(list, c)
		if c.More {
			return list, c.Place, nil
		}
		if ctx.Err() != nil {
			return nil, "", context.Cause(ctx)
		}
	}
	return list, "", nil
}

// name is what people call the log.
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

// replicaDigest is what a replica answers about a stretch of its log. Without a stretch it says
// which it has.
type replicaDigest struct {
	From  uint64 `json:"from"`
	End   uint64 `json:"end"`
	Bytes int64  `json:"bytes"`
	Sum   []byte `json:"sum"`
	Error string `json:"error,omitempty"`
	Gone  bool   `json:"gone,omitempty"` // what was asked for is not kept any more
}

// holds reads a stretch of the replica here, or with hi 0 says which there is.
func (l *ClusterLog) holds(lo, hi uint64, maxBytes int64) (h replicaDigest) {
	local := l.replica()
	if local == nil {
		return replicaDigest{Error: "it has no replica"}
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

// ask has a node say what its replica holds.
func (l *ClusterLog) ask(node, lo, hi uint64, maxBytes int64) (h replicaDigest) {
	if node == l.x.node {
		return l.holds(lo, hi, maxBytes)
	}
	about := binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(nil, lo), hi), uint64(maxBytes))
	if err := l.x.Query(node, l.group, &h, askHeld, about); err != nil {
		h.Error = "it does not answer"
	}
	return h
}

// errGone: the log was shortened while it was compared.
var errGone = errors.New("the log was shortened meanwhile")

// compare compares the replicas from an entry on, until a time.
func (l *ClusterLog) compare(from uint64, until time.Time) (c ReplicaComparison) {
	const attempts = 5
	for range attempts {
		var err error
		if c, err = l.compareOnce(from, until); err == nil {
			return c
		}
		if c.Problem = err.Error(); !errors.Is(err, errGone) {
			break
		}
	}
	return c
}

func (l *ClusterLog) compareOnce(lo uint64, until time.Time) (c ReplicaComparison, err error) {
	c = ReplicaComparison{Log: l.name(), Replicas: []ComparedReplica{}}
	s, err := l.x.logStatus(l.group)
	if err != nil {
		return c, errors.New("it has no leader, or changes its replicas just now")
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
		h := l.ask(node, 0, 0, 0)
		if h.Error != "" {
			return c, fmt.Errorf("node %d: %s", node, h.Error)
		}
		ends[i], lo, furthest = h.End, max(lo, h.From), max(furthest, h.End)
		if hi == 0 || h.End < hi {
			hi = h.End
		}
	}
	for i, node := range nodes {
		c.Replicas = append(c.Replicas, ComparedReplica{Node: node, Lacks: furthest - ends[i]})
	}
	for lo < hi {
		end, err := l.comparePiece(&c, lo, hi)
		if err != nil {
			return c, err
		}
		if lo = end; lo < hi && time.Now().After(until) {
			c.More = true
			break
		}
	}
	c.Place = logPosition{l.group, lo}.String()
	return c, nil
}

// comparePiece compares what the leader, the first replica, has in its next few megabytes, and
// gives where they end.
func (l *ClusterLog) comparePiece(c *ReplicaComparison, lo, hi uint64) (end uint64, err error) {
	led := l.ask(c.Replicas[0].Node, lo, hi, comparePiece)
	if err := led.err(c.Replicas[0].Node); err != nil {
		return 0, err
	}
	for i := range c.Replicas[1:] {
		r := &c.Replicas[1+i]
		if r.Differs > 0 {
			continue
		}
		h := l.ask(r.Node, lo, led.End, wholePiece)
		if err := h.err(r.Node); err != nil {
			return 0, err
		}
		if !slices.Equal(h.Sum, led.Sum) {
			if r.Differs, err = l.difference(c.Replicas[0].Node, r.Node, lo, led.End); err != nil {
				return 0, err
			}
		}
	}
	c.Entries += led.End - lo
	c.Bytes += led.Bytes
	return led.End, nil
}

func (h *replicaDigest) err(node uint64) error {
	switch {
	case h.Gone:
		return errGone
	case h.Error != "":
		return fmt.Errorf("node %d: %s", node, h.Error)
	case len(h.Sum) == 0:
		return fmt.Errorf("node %d: its program is too old to compare", node)
	}
	return nil
}

// difference finds the first entry that two nodes have otherwise, in a stretch where there is one.
func (l *ClusterLog) difference(a, b, lo, hi uint64) (uint64, error) {
	for hi-lo > 1 {
		middle := lo + (hi-lo)/2
		x, y := l.ask(a, lo, middle, wholePiece), l.ask(b, lo, middle, wholePiece)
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
