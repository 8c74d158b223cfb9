package queues

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// EnsureGroup creates the consumer group in every partition that lacks it, or gives it the filter
// of g. It passes the result to the callback done, either immediately or later on any goroutine.
// The error is partition.ErrFilter if the group has connected members with a different filter,
// partition.ErrTooManyGroups, or an error from the log. If several members request different
// filters concurrently, the first partition decides which filter the group gets.
//
// The group is created even if the disk is full, because consuming frees disk space.
//
// For a stream cursor, EnsureGroup proposes the creation even if the cursor exists, because a
// deletion that was proposed earlier may be about to remove it.
//
// If a leader fails and the outcome is unknown, EnsureGroup retries, which is safe because creating
// a group is idempotent.
//
// If some partitions have no leader, EnsureGroup still succeeds if all the other partitions already
// have the group. Creating a new group requires a leader for every partition, because the group
// could otherwise miss messages. The error is replog.ErrNotLeader if a partition still has no
// leader after five seconds.
func (q *Queue) EnsureGroup(g *partition.GroupSpec, done func(error)) {
	g.IsCasual = g.IsCasual && q.set.o.Replicas.Allows(feature.Keep)
	if missing, _ := q.partitionsWithoutGroup(g); !g.Stream && slices.ContainsFunc(missing, (*Partition).LacksLeader) {
		go q.ensureGroupWithoutLeaders(g, missing, done) // returns within creationTimeout
		return
	}
	q.createGroup(g, maxAttempts, done)
}

const (
	leaderPollInterval = 20 * time.Millisecond
	// electionTime is how long a partition can be without a leader before it is assumed to have no
	// quorum. creationTimeout is how long EnsureGroup waits for leaders before it fails to create a
	// new group.
	electionTime, creationTimeout = time.Second, 5 * time.Second
)

// ensureGroupWithoutLeaders implements EnsureGroup when a partition has no leader. The parameter
// missing lists the partitions that may lack the group, and at least one of those has no leader.
// The call blocks for at most about creationTimeout.
func (q *Queue) ensureGroupWithoutLeaders(g *partition.GroupSpec, missing []*Partition, done func(error)) {
	for waited := time.Duration(0); slices.ContainsFunc(missing, (*Partition).LacksLeader); waited += leaderPollInterval {
		if waited > 0 && waited%electionTime == 0 {
			if found, err := q.findGroupOnLeaders(g); found {
				done(err)
				return
			}
		}
		if waited == creationTimeout || !clock.Sleep(missing[0].set.stopping, leaderPollInterval) {
			done(fmt.Errorf("cannot create consumer group %s while a partition has no leader: %w", g.Name, replog.ErrNotLeader))
			return
		}
	}
	q.createGroup(g, maxAttempts, done)
}

// findGroupOnLeaders reports whether the group exists in every partition that has a leader. It
// returns false if no partition has a leader. The error is partition.ErrFilter if the existing
// group's filter differs from g. findGroupOnLeaders blocks while it queries the leaders.
func (q *Queue) findGroupOnLeaders(g *partition.GroupSpec) (found bool, err error) {
	for _, p := range q.Partitions() {
		if p.LacksLeader() {
			continue
		}
		groups := p.Status().Groups
		i := slices.IndexFunc(groups, func(s GroupStatus) bool { return s.Name == g.Name })
		found = i >= 0 && isDurableEnough(&groups[i].GroupInfo, g)
		if !found {
			return false, nil
		}
		if !hasFilter(&groups[i].GroupInfo, g.Filter) {
			return true, partition.ErrFilter
		}
	}
	return found, nil
}

// hasFilter reports whether an existing group has the given filter.
func hasFilter(info *partition.GroupInfo, filter string) bool {
	return info.Filter == cmp.Or(filter, "#")
}

// isDurableEnough reports whether an existing group keeps messages for as long as g asks.
func isDurableEnough(info *partition.GroupInfo, g *partition.GroupSpec) bool {
	return g.IsCasual || !info.IsCasual
}

// maxAttempts is the maximum number of times that an idempotent command is proposed. The command is
// proposed again only if the outcome of the last attempt is unknown.
const maxAttempts = 3

func (q *Queue) createGroup(g *partition.GroupSpec, tries int, report func(error)) {
	done := func(err error) {
		if errors.Is(err, replog.ErrUnknown) && tries > 1 {
			q.createGroup(g, tries-1, report)
			return
		}
		report(err)
	}
	missing, differs := q.partitionsWithoutGroup(g)
	if g.Stream || differs {
		missing = q.Partitions()
	}
	if len(missing) == 0 {
		done(nil)
		return
	}
	// Prefer the command that only creates the group. If two members create a group at the same
	// time, the second must not change the filter of the first.
	command := partition.AppendCreateGroup(nil, g)
	if differs || slices.ContainsFunc(missing, (*Partition).lacksReplica) {
		command = partition.AppendSetGroup(nil, g)
	}
	if q.Partitions()[0].hasOtherMembers(g) { // a remote leader checks this in Admit
		done(partition.ErrFilter)
		return
	}
	first, rest := missing[:1], missing[1:]
	if missing[0].Number != 0 {
		first, rest = missing, nil
	}
	proposeToAll(first, command, func(err error) {
		if errors.Is(err, partition.ErrTooManyGroups) {
			if names, _ := first[0].idleGroups(); len(names) > 0 {
				q.deleteUnusedGroup(names[0], "deleted an unused consumer group because the queue reached its limit of groups")
				// Propose the new group again. The log applies this command after the deletion that
				// was just proposed, so the new group no longer exceeds the limit on groups.
				proposeToAll(missing, command, done)
				return
			}
		}
		if err != nil || len(rest) == 0 {
			done(err)
			return
		}
		proposeToAll(rest, command, done)
	})
}

// partitionsWithoutGroup returns the partitions whose local replica lacks the group g. differs is
// true if one has the group with a different filter.
func (q *Queue) partitionsWithoutGroup(g *partition.GroupSpec) (missing []*Partition, differs bool) {
	for _, p := range q.Partitions() {
		p.mu.Lock()
		info, ok := p.mu.machine.Group(g.Name)
		p.mu.Unlock()
		if !ok || !isDurableEnough(&info, g) {
			missing = append(missing, p)
		}
		differs = differs || ok && !hasFilter(&info, g.Filter)
	}
	return missing, differs
}

// hasOtherMembers reports whether this replica is the leader, and the group g has a connected
// member with a different filter.
func (p *Partition) hasOtherMembers(g *partition.GroupSpec) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	info, ok := p.mu.machine.Group(g.Name)
	return ok && !hasFilter(&info, g.Filter) && slices.ContainsFunc(p.mu.slots, func(s consumerSlot) bool {
		return s.member != nil && !s.member.Removed() && !s.leaving && s.consumer.Group == g.Name && s.consumer.Window() > 0
	})
}

// lacksReplica reports whether the partition is stored only on other nodes.
func (p *Partition) lacksReplica() bool {
	l, ok := p.log.(*replicas.ClusterLog)
	return ok && !l.HasReplica()
}

// HasGroup reports whether the first partition has the named consumer group. A node without a
// replica of that partition cannot check and returns true; an operation on a missing group then
// fails at the leader.
func (q *Queue) HasGroup(name string) bool {
	p := q.Partitions()[0]
	if p.lacksReplica() {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	_, ok := p.mu.machine.Group(name)
	return ok
}

// Seek moves a consumer group to a new position in every partition. Like EnsureGroup, it retries if
// a leader fails and the outcome is unknown.
func (q *Queue) Seek(name string, to partition.StartPosition, done func(error)) {
	q.seek(name, to, maxAttempts, done)
}

func (q *Queue) seek(name string, to partition.StartPosition, tries int, done func(error)) {
	a := &allPartitionsProposal{}
	a.done = func(err error) {
		// A group that is being created exists only in some partitions. The seek has moved it
		// there, so it must not report that there is no such group.
		isPartial := errors.Is(err, partition.ErrNoGroup) && a.hasSucceeded.Load()
		if (isPartial || errors.Is(err, replog.ErrUnknown)) && tries > 1 {
			q.seek(name, to, tries-1, done)
			return
		}
		for _, p := range q.Partitions() {
			p.Wake()
		}
		if isPartial {
			err = replog.ErrUnknown
		}
		done(err)
	}
	a.start(q.Partitions(), partition.AppendSeek(nil, name, to))
}

// DeleteGroup deletes a consumer group from every partition. It fails with partition.ErrNoGroup if
// HasGroup, which checks only the first partition, reports false. It is not an error if another
// partition lacks the group.
//
// DeleteGroup fails with partition.ErrGroupInUse while the group has members, because the members
// would recreate the group and receive all messages again.
func (q *Queue) DeleteGroup(name string, done func(error)) {
	if q.IsDeleted() || !q.HasGroup(name) {
		done(partition.ErrNoGroup)
		return
	}
	for _, p := range q.Partitions() {
		if p.memberCount(name) > 0 {
			done(partition.ErrGroupInUse)
			return
		}
	}
	proposeToAll(q.Partitions(), partition.AppendDeleteGroup(nil, name), func(err error) {
		if errors.Is(err, partition.ErrNoGroup) {
			err = nil
		}
		done(err)
	})
}

// memberCount returns the number of members of a consumer group, or 0 if this replica is not the
// leader.
func (p *Partition) memberCount(group string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.dispatcher == nil {
		return 0
	}
	s, _ := p.mu.dispatcher.Status(group)
	return s.Members
}

// DeleteCursors deletes from every partition the stream cursors for which keep returns false. It
// passes the result to the callback done, either immediately or later on any goroutine.
func (q *Queue) DeleteCursors(keep func(name string) bool, done func(error)) {
	a := &allPartitionsProposal{done: done}
	a.left.Store(1)
	for _, p := range q.Partitions() {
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
	a.complete(nil)
}

// Purge drops all messages currently in the queue, for all consumer groups. It blocks while it
// queries the leaders. If one is unreachable, it drops nothing and reports replog.ErrNotLeader.
func (q *Queue) Purge(done func(dropped uint64, err error)) {
	// A command without an end could be delayed, and would then drop later messages.
	q.purge(done, func(s *PartitionStatus) []byte { return partition.AppendPurge(nil, s.End) })
}

// purge proposes to each partition the command that plan makes from the status of its leader.
func (q *Queue) purge(done func(dropped uint64, err error), plan func(*PartitionStatus) []byte) {
	commands := make([][]byte, len(q.Partitions()))
	for i, p := range q.Partitions() {
		s, err := p.statusOnLeader()
		if err != nil {
			done(0, err)
			return
		}
		commands[i] = plan(&s)
	}
	a := &allPartitionsProposal{}
	a.left.Store(int32(len(q.Partitions())))
	a.done = func(err error) { done(a.sum.Load(), err) }
	for i, p := range q.Partitions() {
		a.propose(p, commands[i])
	}
}

// statusOnLeader is like Status, but waits for an election, and fails without a leader.
func (p *Partition) statusOnLeader() (PartitionStatus, error) {
	deadline := time.Now().Add(electionTime)
	for {
		if s := p.Status(); s.Leads {
			return s, nil
		}
		if time.Now().After(deadline) || !clock.Sleep(p.set.stopping, leaderPollInterval) {
			return PartitionStatus{}, fmt.Errorf("the leader of partition %d is unreachable; try again: %w", p.Number, replog.ErrNotLeader)
		}
	}
}

// allPartitionsProposal proposes commands to several partitions, and calls its done callback once
// all proposals have completed. The commands are accepted even on a full disk, because they free
// disk space or allow consumers to free it.
type allPartitionsProposal struct {
	left atomic.Int32
	sum  atomic.Uint64 // sum of the command results
	done func(error)
	mu   sync.Mutex
	err  error // first error; guarded by mu

	hasSucceeded atomic.Bool // in at least one partition
}

func proposeToAll(parts []*Partition, command []byte, done func(error)) {
	(&allPartitionsProposal{done: done}).start(parts, command)
}

func (a *allPartitionsProposal) start(parts []*Partition, command []byte) {
	a.left.Store(int32(len(parts)))
	for _, p := range parts {
		a.propose(p, command)
	}
}

func (a *allPartitionsProposal) propose(p *Partition, command []byte) {
	if err := p.log.Propose(command, true, a); err != nil {
		a.complete(err)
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
	a.complete(err)
}

func (a *allPartitionsProposal) complete(err error) {
	if err != nil {
		a.mu.Lock()
		if a.err == nil {
			a.err = err
		}
		a.mu.Unlock()
	} else {
		a.hasSucceeded.Store(true)
	}
	if a.left.Add(-1) == 0 {
		a.done(a.err)
	}
}

// ParseStartPosition parses a queue position: "earliest", "latest", "offset:N" or "time:T", where T
// is an RFC 3339 timestamp or Unix milliseconds. Without a prefix, a number is an offset and an RFC
// 3339 timestamp is a time. It returns false if text is invalid.
func (qs *Set) ParseStartPosition(text string) (partition.StartPosition, bool) {
	switch text {
	case "earliest":
		return partition.StartPosition{Kind: partition.Earliest}, true
	case "latest":
		return partition.StartPosition{Kind: partition.Latest}, true
	}
	if value, ok := strings.CutPrefix(text, "offset:"); ok {
		return qs.parsePosition(value, false)
	}
	if value, ok := strings.CutPrefix(text, "time:"); ok {
		return qs.parsePosition(value, true)
	}
	if f, ok := qs.parsePosition(text, false); ok {
		return f, true
	}
	return qs.parsePosition(text, true)
}

// parsePosition parses text as a time if isTime is true, and as an offset otherwise.
func (qs *Set) parsePosition(text string, isTime bool) (partition.StartPosition, bool) {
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
	return partition.StartPosition{Kind: partition.AtTime, Value: uint64(max(0, qs.clock.FromDate(date)))}, true
}
