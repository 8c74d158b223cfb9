package standby

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// copyProgress decides the recovery point, and how far each group may be applied. All its times are
// the standby's own. It is not safe for concurrent use.
type copyProgress struct {
	groups map[uint64]*groupProgress // those of the catalog, and those with retained messages
	table  *catalog.Table            // from which groups was made
}

type groupProgress struct {
	// completeAt is the time before which the standby has all that the group has acknowledged.
	completeAt time.Time
	// discontinuedAt is since when the group has needed a snapshot, or zero.
	discontinuedAt time.Time
	marks          []logMark // oldest first
	rank           resetRank
}

// logMark says that the entries up to index are synced, and were committed before a time.
type logMark struct {
	index uint64
	at    time.Time
}

// resetRank orders the groups so that messages usually move from a higher rank to a lower one.
type resetRank int

const (
	rankOfDeadLetters resetRank = iota + 1 // the catalog has 0
	rankOfQueue
	rankOfStore
)

const (
	// maxMarks limits the memory of a group while the recovery point does not advance.
	maxMarks = 16
	// maxResetDelay limits the time for which a snapshot waits for other groups.
	maxResetDelay = time.Minute
)

func newProgress(point time.Time, table *catalog.Table) *copyProgress {
	p := &copyProgress{groups: map[uint64]*groupProgress{catalog.Group: {completeAt: point}}}
	for _, id := range ListStores() {
		p.groups[id] = &groupProgress{completeAt: point, rank: rankOfStore}
	}
	p.follow(table)
	return p
}

// follow adopts the partitions of a table, and returns the groups that have ended. A new group had
// nothing when the catalog was last complete, so call follow before noteRound.
func (p *copyProgress) follow(table *catalog.Table) (ended []uint64) {
	if table == p.table {
		return nil
	}
	old := p.groups
	p.table, p.groups = table, maps.Clone(old)
	maps.DeleteFunc(p.groups, func(id uint64, _ *groupProgress) bool { return id >= catalog.FirstGroup })
	for _, r := range table.Queues {
		rank := rankOfQueue
		if strings.HasSuffix(r.Name, catalog.DeadLetterSuffix) {
			rank = rankOfDeadLetters
		}
		for _, id := range r.Groups {
			if p.groups[id] = old[id]; old[id] == nil {
				p.groups[id] = &groupProgress{completeAt: old[catalog.Group].completeAt, rank: rank}
			}
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(old)), func(id uint64) bool { return p.groups[id] != nil })
}

// noteSynced records log positions that were read at a time, and have been synced since.
func (p *copyProgress) noteSynced(positions map[uint64]replog.MirrorPosition, at time.Time) {
	for id, position := range positions {
		g := p.groups[id]
		if g == nil || len(g.marks) > 0 && g.marks[len(g.marks)-1].index >= position.Last {
			continue
		}
		g.marks = append(g.marks[:min(len(g.marks), maxMarks-1)], logMark{position.Last, at})
	}
}

// noteReset records that a group has got a new log.
func (p *copyProgress) noteReset(group uint64) {
	p.groups[group].marks, p.groups[group].discontinuedAt = nil, time.Time{}
}

// noteRound records the summary of a round whose request was sent at a time.
func (p *copyProgress) noteRound(s *summary, sent time.Time) {
	for _, id := range s.Complete {
		if g := p.groups[id]; g != nil && sent.After(g.completeAt) {
			g.completeAt, g.discontinuedAt = sent, time.Time{}
		}
	}
	for _, id := range s.Discontinued {
		if g := p.groups[id]; g != nil && g.discontinuedAt.IsZero() {
			g.discontinuedAt = time.Now()
		}
	}
}

// findPoint returns the recovery point, which is zero until all groups have been complete once.
func (p *copyProgress) findPoint() time.Time {
	point := p.groups[catalog.Group].completeAt
	for _, g := range p.groups {
		if g.completeAt.Before(point) {
			point = g.completeAt
		}
	}
	return point
}

// takeMarks returns, for each group, the last entry that was committed before a time. If that time
// is the recovery point, a message that such an entry removes is in the log of its destination.
func (p *copyProgress) takeMarks(before time.Time) map[uint64]uint64 {
	upTo := map[uint64]uint64{}
	for id, g := range p.groups {
		for len(g.marks) > 0 && !g.marks[0].at.After(before) {
			upTo[id], g.marks = g.marks[0].index, g.marks[1:]
		}
	}
	return upTo
}

// listResettable returns the groups that may get a snapshot now. A snapshot includes removals, so
// it waits for the groups that may have those messages, unless they wait for it.
func (p *copyProgress) listResettable() (groups []uint64) {
	for id, g := range p.groups {
		if g.discontinuedAt.IsZero() {
			continue
		}
		if id == catalog.Group || isRetained(id) || time.Since(g.discontinuedAt) > maxResetDelay || !p.awaitsOther(g) {
			groups = append(groups, id)
		}
	}
	slices.Sort(groups)
	return groups
}

func (p *copyProgress) awaitsOther(g *groupProgress) bool {
	for id, other := range p.groups {
		isAwaited := !isRetained(id) && (other.discontinuedAt.IsZero() || other.rank < g.rank)
		if isAwaited && other.completeAt.Before(g.discontinuedAt) {
			return true
		}
	}
	return false
}
