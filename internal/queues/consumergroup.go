package queues

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Group sees to it that a group is there in every partition, and calls done, at once or later, on
// any goroutine. The error is partition.ErrFilter when it has another filter,
// partition.ErrTooManyGroups, or that of a log. The first partition decides between members that
// make a group with different filters at the same time.
//
// It is made on a full disk too: whoever joins it makes room.
//
// The cursor of a stream is always made: one that is there may be about to go, by a command that
// was proposed before.
//
// When a leader dies on the way nobody knows whether the group is there, and it is made again,
// which does no harm.
func (q *Queue) Group(g *partition.GroupSpec, done func(error)) { q.makeGroup(g, patient, done) }

// patient is how often is tried what does no harm when it is done again.
const patient = 3

func (q *Queue) makeGroup(g *partition.GroupSpec, tries int, told func(error)) {
	done := func(err error) {
		if errors.Is(err, replog.ErrUnknown) && tries > 1 {
			q.makeGroup(g, tries-1, told)
			return
		}
		told(err)
	}
	missing, err := q.missing(g)
	if g.Stream && err == nil {
		missing = q.Partitions
	}
	if err != nil || len(missing) == 0 {
		done(err)
		return
	}
	first, rest := missing[:1], missing[1:]
	if missing[0].Number != 0 {
		first, rest = missing, nil
	}
	onAll(first, partition.AppendCreateGroup(nil, g), func(err error) {
		if errors.Is(err, partition.ErrTooManyGroups) {
			if names, _ := first[0].idle(); len(names) > 0 {
				q.end(names[0], "a consumer group without members that never settled anything makes room for another group")
				// behind it in the log
				onAll(missing, partition.AppendCreateGroup(nil, g), done)
				return
			}
		}
		if err != nil || len(rest) == 0 {
			done(err)
			return
		}
		onAll(rest, partition.AppendCreateGroup(nil, g), done)
	})
}

// missing gives the partitions that do not have a group.
func (q *Queue) missing(g *partition.GroupSpec) (missing []*Partition, err error) {
	filter := g.Filter
	if filter == "" {
		filter = "#"
	}
	for _, p := range q.Partitions {
		p.mu.Lock()
		info, ok := p.mu.machine.Group(g.Name)
		p.mu.Unlock()
		switch {
		case !ok:
			missing = append(missing, p)
		case info.Filter != filter || info.Stream != g.Stream:
			return nil, partition.ErrFilter
		}
	}
	return missing, nil
}

// HasGroup tells whether the first partition has a group. A node that keeps no copy of it does not
// know, and says that it has: whoever does something to the group then hears it from the leader.
func (q *Queue) HasGroup(name string) bool {
	p := q.Partitions[0]
	if l, ok := p.log.(*replicas.ClusterLog); ok && !l.HasReplica() {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	_, ok := p.mu.machine.Group(name)
	return ok
}

// Seek moves a group in every partition. When a leader dies on the way it is done again, as with
// Group.
func (q *Queue) Seek(name string, to partition.StartPosition, done func(error)) {
	q.seek(name, to, patient, done)
}

func (q *Queue) seek(name string, to partition.StartPosition, tries int, done func(error)) {
	onAll(q.Partitions, partition.AppendSeek(nil, name, to), func(err error) {
		if errors.Is(err, replog.ErrUnknown) && tries > 1 {
			q.seek(name, to, tries-1, done)
			return
		}
		for _, p := range q.Partitions {
			p.Wake()
		}
		done(err)
	})
}

// DeleteGroup forgets a group in every partition. That a partition does not have it is no error,
// unless none has. The error is partition.ErrGroupInUse while it has members: they would make it
// again, and get everything once more.
func (q *Queue) DeleteGroup(name string, done func(error)) {
	if q.Gone() || !q.HasGroup(name) {
		done(partition.ErrNoGroup)
		return
	}
	for _, p := range q.Partitions {
		if p.members(name) > 0 {
			done(partition.ErrGroupInUse)
			return
		}
	}
	onAll(q.Partitions, partition.AppendDeleteGroup(nil, name), func(err error) {
		if errors.Is(err, partition.ErrNoGroup) {
			err = nil
		}
		done(err)
	})
}

// members is the number of members that a group has here.
func (p *Partition) members(group string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.dispatcher == nil {
		return 0
	}
	s, _ := p.mu.dispatcher.Status(group)
	return s.Members
}

// ForgetCursors deletes the cursors of streams that keep does not want, in every partition, and
// calls done, at once or later, on any goroutine.
func (q *Queue) ForgetCursors(keep func(name string) bool, done func(error)) {
	a := &allPartitionsProposal{done: done}
	a.left.Store(1)
	for _, p := range q.Partitions {
		p.mu.Lock()
		groups := p.mu.machine.Groups(nil)
		p.mu.Unlock()
		for _, g := range groups {
			if g.Stream && !keep(g.Name) {
				a.left.Add(1)
				a.propose(p, partition.AppendDeleteGroup(nil, g.Name))
			}
		}
	}
	a.ended(nil)
}

// Purge drops every message that is there now, for all groups.
func (q *Queue) Purge(done func(dropped uint64, err error)) {
	a := &allPartitionsProposal{}
	a.left.Store(int32(len(q.Partitions)))
	a.done = func(err error) { done(a.sum.Load(), err) }
	for _, p := range q.Partitions {
		a.propose(p, partition.AppendPurge(nil, p.Status().End))
	}
}

// allPartitionsProposal proposes a command to several partitions and calls done once. All
// such commands make room, or let somebody make it: they are essential.
type allPartitionsProposal struct {
	left atomic.Int32
	sum  atomic.Uint64 // of the results
	done func(error)
	mu   sync.Mutex
	err  error // guarded by mu; the first one
}

func onAll(parts []*Partition, command []byte, done func(error)) {
	a := &allPartitionsProposal{done: done}
	a.left.Store(int32(len(parts)))
	for _, p := range parts {
		a.propose(p, command)
	}
}

func (a *allPartitionsProposal) propose(p *Partition, command []byte) {
	if err := p.log.Propose(command, true, a); err != nil {
		a.ended(err)
	}
}

// Proposed implements replog.Proposer.
func (a *allPartitionsProposal) Proposed(o replog.Outcome) {
	err := o.Err
	if err == nil {
		r := replicas.ResultOf(&o)
		err = r.Err
		a.sum.Add(r.Value)
	}
	a.ended(err)
}

func (a *allPartitionsProposal) ended(err error) {
	if err != nil {
		a.mu.Lock()
		if a.err == nil {
			a.err = err
		}
		a.mu.Unlock()
	}
	if a.left.Add(-1) == 0 {
		a.done(a.err)
	}
}

// ParsePlace reads a place in a queue, as users write it everywhere: earliest, latest, offset:N or
// time:T, with T a date of RFC 3339 or Unix milliseconds. A number alone is an offset, a date alone
// a time.
func (d *Set) ParsePlace(text string) (partition.StartPosition, bool) {
	switch text {
	case "earliest":
		return partition.StartPosition{Kind: partition.Earliest}, true
	case "latest":
		return partition.StartPosition{Kind: partition.Latest}, true
	}
	if value, ok := strings.CutPrefix(text, "offset:"); ok {
		return d.parsePosition(value, false)
	}
	if value, ok := strings.CutPrefix(text, "time:"); ok {
		return d.parsePosition(value, true)
	}
	if f, ok := d.parsePosition(text, false); ok {
		return f, true
	}
	return d.parsePosition(text, true)
}

// parsePosition reads an offset, or a time.
func (d *Set) parsePosition(text string, isTime bool) (partition.StartPosition, bool) {
	n, err := strconv.ParseUint(text, 10, 64)
	valid := err == nil && n <= math.MaxInt64
	if !isTime {
		return partition.StartPosition{Kind: partition.AtOffset, Value: n}, valid
	}
	date := time.UnixMilli(int64(n))
	if !valid {
		if date, err = time.Parse(time.RFC3339Nano, text); err != nil {
			return partition.StartPosition{}, false
		}
	}
	return partition.StartPosition{Kind: partition.AtTime, Value: uint64(max(0, d.clock.FromDate(date)))}, true
}
