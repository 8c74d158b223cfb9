package queues

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/topic"
)

// This file creates and ends the backlogs of shared subscription groups. See
// docs/design/shared-subscriptions.md.

// backlogSet is the part of a Set that is about backlogs.
type backlogSet struct {
	router *topic.Router[Queue] // the open backlogs, by their topic filters
	byID   sync.Map             // the same, as *Queue
	// ended counts the backlogs that this node has closed. confirmed is the value of ended when
	// JoinBacklog last waited for all nodes to apply the catalog. While the two differ, other nodes
	// may still write to a backlog that has ended.
	ended, confirmed atomic.Uint64
	wake             chan struct{}                        // signals endBacklogs; capacity 1
	reportDeletion   atomic.Pointer[func(string, uint64)] // see OnBacklogDeleted
	claims           claimOrder

	mu        sync.Mutex
	abandoned []string // backlogs whose last subscriber on this node has just left
}

// IsBacklog reports whether q is the backlog of a shared subscription group.
func (q *Queue) IsBacklog() bool { return catalog.IsBacklog(q.Name) }

// FindBacklog returns the backlog of the group with the given global filter, or nil.
func (qs *Set) FindBacklog(name string) *Queue {
	if !catalog.IsBacklog(name) {
		return nil
	}
	return qs.find(name)
}

// Backlogs returns all backlogs, sorted by name.
func (qs *Set) Backlogs() []*Queue {
	return slices.DeleteFunc(qs.all(), func(q *Queue) bool { return !q.IsBacklog() })
}

// MatchBacklogs appends to dst the backlogs whose filter matches a topic name. into is scratch
// space that the caller can reuse.
func (qs *Set) MatchBacklogs(name []byte, into *topic.Matches[Queue], dst []*Queue) []*Queue {
	if !qs.hasBacklogs.Load() {
		return dst
	}
	qs.backlogs.router.Match(name, into)
	for _, set := range into.Sets {
		for q := range set.Each {
			dst = append(dst, q)
		}
	}
	return dst
}

// routeBacklogs updates the router after the open queues have changed.
func (qs *Set) routeBacklogs(old, now map[string]*Queue) {
	for name, q := range now {
		if q.IsBacklog() && old[name] != q {
			if _, filter, _, _ := topic.ParseShared(name); !holdsDeadLetters(name) {
				qs.backlogs.router.Subscribe(filter, q)
			}
			qs.backlogs.byID.Store(q.ID, q)
			qs.hasBacklogs.Store(true)
		}
	}
	for name, q := range old {
		if q.IsBacklog() && now[name] != q {
			_, filter, _, _ := topic.ParseShared(name)
			qs.backlogs.ended.Add(1)
			qs.backlogs.byID.Delete(q.ID)
			qs.backlogs.router.Unsubscribe(filter, q)
		}
	}
}

// NewMember returns a consumer for a member of a shared subscription group. Its queue is a
// placeholder that counts as deleted. The consumer does not count as a subscriber until Subscribe,
// JoinAtOnce or JoinBacklog has made it one.
func (qs *Set) NewMember(name string, owner any) *Consumer {
	return &Consumer{Queue: qs.DeletedQueue(name), Group: catalog.BacklogGroup, Owner: owner}
}

// JoinAtOnce does the work of JoinBacklog if that needs no wait, and reports whether it has. It
// takes only leaf locks.
func (qs *Set) JoinAtOnce(c *Consumer, needsBacklog bool) bool {
	name := c.Queue.Name
	if qs.o.Replicas.Table().FindQueue(name) != nil {
		// Joining needs no catalog change if another subscriber on this node has finished joining,
		// because that subscriber keeps the backlog from being deleted.
		return qs.find(name) != nil && c.subscribeIf(func(s *subscriberCount) bool { return s.n > s.joining })
	}
	b := &qs.backlogs
	return !needsBacklog && qs.find(name) == nil && b.ended.Load() == b.confirmed.Load() && c.subscribeIf(nil)
}

// JoinBacklog makes c, from NewMember, a subscriber of its group, and waits until all later
// messages of the group can reach it. If needsBacklog is set, the group gets a backlog within the
// limits of by.
//
// The error is catalog.ErrTooManyBacklogs, catalog.ErrName, or an error from the catalog's log. c
// is a subscriber even then.
func (qs *Set) JoinBacklog(c *Consumer, needsBacklog bool, by AutoCreator) error {
	ctx, cancel := context.WithTimeout(qs.stopping, joinTimeout)
	defer cancel()
	name := c.Queue.Name
	if qs.o.Replicas.Table().Configuration.Backlogs.Expiry == 0 {
		// Delete an abandoned backlog first. With an expiry of 0, a new group must not inherit the
		// messages of an earlier group with the same name.
		qs.reviewBacklogs(ctx, []string{name})
	}
	qs.subscribers.update(name, c.Group, func(s *subscriberCount) { s.joining++ })
	defer qs.subscribers.update(name, c.Group, func(s *subscriberCount) { s.joining-- })
	c.Subscribe()
	known, ended := qs.find(name), qs.backlogs.ended.Load()
	if needsBacklog || known != nil || qs.o.Replicas.Table().FindQueue(name) != nil {
		q, err := qs.commitJoin(ctx, &catalog.JoinBacklog{Name: name, Create: needsBacklog, MaxBytes: config.Size(by.MaxBytes), Creator: by.Name, MaxOfCreator: by.Max})
		if err != nil && (needsBacklog || !errors.Is(err, catalog.ErrNotFound)) {
			return err
		}
		if q != nil && q == known && ended == qs.backlogs.confirmed.Load() {
			return nil
		}
		for q == nil && known != nil && qs.find(name) == known && clock.Sleep(ctx, time.Millisecond) {
			// The backlog was deleted from the catalog, but takes the group's messages until this
			// node has closed it. Wait for that.
		}
	}
	qs.o.Replicas.AwaitNodes(ctx)
	qs.backlogs.confirmed.Store(ended)
	return nil
}

// joinTimeout limits JoinBacklog. It is shorter than the time that clients wait for a SUBACK.
const joinTimeout = 8 * time.Second

// commitJoin commits the change, and returns the backlog once it is open on this node.
func (qs *Set) commitJoin(ctx context.Context, c *catalog.JoinBacklog) (*Queue, error) {
	for attempt := 1; ; attempt++ {
		q, err := qs.await(ctx, func(done func(*Queue, error)) { qs.proposeJoin(c, done) })
		if !errors.Is(err, replog.ErrUnknown) || attempt == maxAttempts {
			return q, err
		}
	}
}

// proposeJoin is like commitJoin, but makes one attempt, and calls done on any goroutine.
func (qs *Set) proposeJoin(c *catalog.JoinBacklog, done func(*Queue, error)) {
	c.Unreachable = qs.o.Replicas.UnreachableNodes()
	qs.o.Replicas.Propose(&catalog.Change{JoinBacklog: c}, func(id, _ uint64, err error) {
		if err != nil {
			done(nil, err)
			return
		}
		qs.whenOpen(c.Name, id, done)
	})
}

// noteAbandoned has endBacklogs review a backlog whose last subscriber on this node has left.
func (qs *Set) noteAbandoned(name string) {
	b := &qs.backlogs
	b.mu.Lock()
	b.abandoned = append(b.abandoned, name)
	b.mu.Unlock()
	wake.Signal(b.wake)
}

// reviewInterval is how often a leader reviews its backlogs. That finds a group whose last
// subscriber was lost with its node, or has left while a node was unreachable.
const reviewInterval = 5 * time.Second

// endBacklogs deletes the backlogs that have long had no subscriber, until Stop is called.
func (qs *Set) endBacklogs() {
	tick := time.NewTicker(reviewInterval)
	defer tick.Stop()
	for b := &qs.backlogs; ; {
		var names []string
		select {
		case <-qs.stopping.Done():
			return
		case <-b.wake:
			b.mu.Lock()
			names, b.abandoned = b.abandoned, nil
			b.mu.Unlock()
		case <-tick.C:
			for _, r := range qs.o.Replicas.Table().Backlogs() {
				if q := qs.find(r.Name); q != nil && q.needsReview(r) {
					names = append(names, r.Name)
				}
			}
		}
		const namesPerQuery = 256
		for chunk := range slices.Chunk(names, namesPerQuery) {
			ctx, cancel := context.WithTimeout(qs.stopping, joinTimeout)
			qs.reviewBacklogs(ctx, chunk)
			cancel()
		}
	}
}

// needsReview reports whether this node must review the backlog of r. The leader of the first
// partition does if the backlog is abandoned or has no connected member, and any leader if it has
// messages that no connected member may receive.
func (q *Queue) needsReview(r *catalog.QueueRecord) (needs bool) {
	for _, p := range q.Partitions() {
		needs = p.needsReview(r) || needs
	}
	return needs
}

func (p *Partition) needsReview(r *catalog.QueueRecord) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.dispatcher == nil {
		p.mu.unwantedSince = 0
		return false
	}
	s, _ := p.mu.dispatcher.Status(catalog.BacklogGroup)
	if s.Unwanted == 0 {
		p.mu.unwantedSince = 0
	}
	return p.Number == 0 && (r.AbandonedAt != 0 || s.Members == 0) || s.Unwanted > 0
}

// reviewBacklogs ends those of the named backlogs that have had no subscriber for their expiry, and
// drops the messages that no subscriber may receive. It does nothing unless it can count all
// subscribers.
func (qs *Set) reviewBacklogs(ctx context.Context, names []string) {
	// Read the catalog before counting. If a subscriber joins after this point, the record's Joins
	// is outdated, and the catalog rejects the deletion.
	table := qs.o.Replicas.Table()
	names = slices.DeleteFunc(names, func(name string) bool { return table.FindQueue(name) == nil })
	if len(names) == 0 {
		return
	}
	counts, isComplete := qs.CountMembers(names)
	if !isComplete {
		return
	}
	var changing sync.WaitGroup
	defer changing.Wait()
	expiry := table.Configuration.Backlogs.Expiry
	hasGivenWay := false
	for i, name := range names {
		if change := qs.planBacklogChange(table.FindQueue(name), counts[i], expiry); change != nil {
			if end := change.EndBacklog; end != nil && end.AbandonedAt == 0 && expiry == config.Auto {
				if hasGivenWay { // the previous one may free enough space
					continue
				}
				hasGivenWay = true
			}
			changing.Go(func() { qs.commitReview(ctx, name, change, expiry) })
		} else if q := qs.find(name); q != nil && counts[i] > 0 && !holdsDeadLetters(name) {
			for _, p := range q.Partitions() {
				p.dropUnwanted(counts[i], expiry)
			}
		}
	}
}

// commitReview commits a change from planBacklogChange. After a failure, the backlog is in use
// again or the next review repeats the change.
func (qs *Set) commitReview(ctx context.Context, name string, change *catalog.Change, expiry int64) {
	var depth uint64
	// An expiry of 0 asks for the messages to end with the last subscription.
	if q, end := qs.find(name), change.EndBacklog; q != nil && end != nil && end.AbandonedAt == 0 && expiry != 0 {
		depth = q.Total((*Partition).Status).Depth
	}
	if qs.o.Replicas.ChangeAndAwait(ctx, change) == nil && depth > 0 {
		qs.o.Drops.RecordLoss(drop.Loss{Holder: name, Count: depth, Cause: "the backlog was deleted, because the group had no subscriber; see limits.group_backlog_expiry"})
	}
}

// planBacklogChange returns the change that begins, cancels or completes the expiry of a backlog,
// or nil. expiry is catalog.BacklogPolicy.Expiry.
func (qs *Set) planBacklogChange(r *catalog.QueueRecord, subscribers int, expiry int64) *catalog.Change {
	end, now := &catalog.EndBacklog{Name: r.Name, ID: r.ID, Joins: r.Joins}, qs.clock.Now()
	switch {
	// A subscriber has joined while the catalog was unavailable. Cancel the expiry.
	case subscribers > 0 && r.AbandonedAt != 0:
		return &catalog.Change{JoinBacklog: &catalog.JoinBacklog{Name: r.Name}}
	case subscribers > 0 || holdsDeadLetters(r.Name) && !qs.isSpentDeadLetterQueue(r.Name):
		return nil
	case holdsDeadLetters(r.Name):
	case expiry == 0:
	case r.AbandonedAt == 0:
		end.AbandonedAt = now
	default:
		if at := qs.BacklogExpiry(r.Name); at == 0 || now < at {
			return nil
		}
	}
	return &catalog.Change{EndBacklog: end}
}

// isSpentDeadLetterQueue reports whether this node leads the named backlog, and knows that it has
// no dead letters and will get none.
func (qs *Set) isSpentDeadLetterQueue(name string) bool {
	q := qs.find(name)
	return qs.o.Replicas.Table().FindQueue(catalog.SourceOf(name)) == nil && q != nil && q.Partitions()[0].Leads() && q.Partitions()[0].LocalStatus().Depth == 0
}

// DeleteBacklog deletes the backlog q without waiting for its expiry. The error is
// catalog.ErrOutdated if a subscriber joins meanwhile, or an error from the catalog's log.
func (qs *Set) DeleteBacklog(ctx context.Context, q *Queue) error {
	r := qs.o.Replicas.Table().FindQueue(q.Name)
	if r == nil || r.ID != q.ID {
		return nil
	}
	return qs.endBacklog(ctx, r)
}

func (qs *Set) endBacklog(ctx context.Context, r *catalog.QueueRecord) error {
	return qs.o.Replicas.ChangeAndAwait(ctx, &catalog.Change{EndBacklog: &catalog.EndBacklog{Name: r.Name, ID: r.ID, Joins: r.Joins}})
}

// ErrHasSubscribers means that a backlog cannot be deleted, because its group may still use it.
var ErrHasSubscribers = errors.New("the group has subscribers, or a node that may have some is unreachable; " +
	"unsubscribe them or delete their sessions first, also those that are offline")

// DeleteUnusedBacklog is like DeleteBacklog, but fails with ErrHasSubscribers if the group has any.
func (qs *Set) DeleteUnusedBacklog(ctx context.Context, q *Queue) error {
	r := qs.o.Replicas.Table().FindQueue(q.Name) // before the count; see reviewBacklogs
	if r == nil || r.ID != q.ID {
		return nil
	}
	if counts, isComplete := qs.CountMembers([]string{q.Name}); counts[0] > 0 || !isComplete {
		return ErrHasSubscribers
	}
	return qs.endBacklog(ctx, r)
}

// BacklogExpiry returns the node time at which the named backlog will be deleted unless a client
// subscribes, or 0. No member could reconnect during an outage, so a node first waits for them.
func (qs *Set) BacklogExpiry(name string) int64 {
	table, q := qs.o.Replicas.Table(), qs.find(name)
	switch r, expiry := table.FindQueue(name), table.Configuration.Backlogs.Expiry; {
	case r == nil || r.AbandonedAt == 0:
	case expiry != config.Auto:
		return max(r.AbandonedAt, qs.startedAt) + expiry
	case q != nil && q.expiresUnattended(qs.clock.Now()):
		return max(r.AbandonedAt+unattendedPeriod.Milliseconds(), qs.startedAt+resubscribeGrace.Milliseconds())
	}
	return 0
}

// BacklogLifetime returns the period that ends at BacklogExpiry.
func (qs *Set) BacklogLifetime() time.Duration {
	return time.Duration(config.Or(qs.o.Replicas.Table().Configuration.Backlogs.Expiry, unattendedPeriod.Milliseconds())) * time.Millisecond
}

// IsAbandoned reports whether the named backlog is known to have no subscriber.
func (qs *Set) IsAbandoned(name string) bool {
	r := qs.o.Replicas.Table().FindQueue(name)
	return r != nil && r.AbandonedAt != 0
}

// OnBacklogDeleted has report called when a backlog that this node leads is deleted with messages.
// report must not block or use the Set.
func (qs *Set) OnBacklogDeleted(report func(name string, messages uint64)) {
	qs.backlogs.reportDeletion.Store(&report)
}

// reportDeletedBacklog reports the messages that the backlog still holds. The caller must hold p.mu
// and be the leader.
func (p *Partition) reportDeletedBacklog() {
	n := p.mu.dispatcher.CountUnsettled(catalog.BacklogGroup)
	if n == 0 {
		return
	}
	p.reportDrop(drop.Event{Reason: drop.NoGroupMember, Detail: "the group's backlog was deleted after its last subscription had ended"}, n)
	p.set.log.Warn("deleted the backlog of a shared subscription group that has no subscriber", "group", p.queue.Name, "messages", n)
	if report := p.set.backlogs.reportDeletion.Load(); report != nil {
		(*report)(p.queue.Name, n)
	}
}

// maxUnwanted limits the messages that wait for a member who may receive them, if the backlog's
// expiry is auto. The leader tracks each of them in memory.
const maxUnwanted = 1 << 20

// dropUnwanted drops the messages that no subscriber may receive, once that has been so for expiry
// milliseconds. They thus wait for a suitable member as long as they would without any member. If
// expiry is auto, they give way when the backlog nears its share instead.
func (p *Partition) dropUnwanted(subscribers int, expiry int64) {
	share, _ := p.queue.ShareUse()
	isCrowded := share.Used >= 0.9 && p.measureRoom(p.set.clock.Now()).Taken == 0
	p.mu.Lock()
	defer p.mu.Unlock()
	d, now := p.mu.dispatcher, p.set.clock.Now()
	if d == nil || !d.HasUnwanted(catalog.BacklogGroup, subscribers) {
		p.mu.unwantedSince = 0
		return
	}
	p.mu.unwantedSince = cmp.Or(p.mu.unwantedSince, now)
	isDue := now >= p.mu.unwantedSince+expiry
	if expiry == config.Auto {
		s, _ := d.Status(catalog.BacklogGroup)
		isDue = s.Unwanted >= maxUnwanted || isCrowded
	}
	if isDue {
		p.mu.unwantedSince = 0
		d.DropUnwanted(catalog.BacklogGroup)
		p.Wake()
	}
}

// CountMembers returns the number of subscribers of each named backlog, connected or not, on all
// nodes. isComplete is false if a node or a session shard is missing from the counts. It blocks for
// up to two seconds for each node that does not respond.
func (qs *Set) CountMembers(names []string) (counts []int, isComplete bool) {
	counts = make([]int, len(names))
	shards, isAnswered := qs.queryAll(strings.Join(names, "\x00"), func(r *subscriberReport) {
		for i := range min(len(counts), len(r.Members)) {
			counts[i] += r.Members[i]
		}
	})
	return counts, isAnswered && shards == math.MaxUint64
}

// findBacklogByID returns nil if the backlog has ended, or is not open on this node yet.
func (qs *Set) findBacklogByID(id uint64) (q *Queue, hasEnded bool) {
	if open, isOpen := qs.backlogs.byID.Load(id); isOpen {
		return open.(*Queue), false
	}
	table := qs.o.Replicas.Table()
	return nil, id < table.NextID && !slices.ContainsFunc(table.Backlogs(), func(r *catalog.QueueRecord) bool { return r.ID == id })
}

// Unclaim appends the message m of a claim that was won to its partition again. It calls done on
// any goroutine. isKept is true if m stays with the claimant instead, because the backlog has
// ended, the claim is final, or the backlog has no record of the claim any more. Unclaim retries
// like Claim. It works on a low disk too, because the claimant cannot consume until then.
func (qs *Set) Unclaim(id, position, claimant uint64, m *message.Message, done func(isKept bool)) {
	retry := func() {
		if qs.stopping.Err() == nil {
			time.AfterFunc(retryPause*time.Millisecond, func() { qs.Unclaim(id, position, claimant, m, done) })
		}
	}
	switch p, offset, hasEnded := qs.findPosition(id, position); {
	case hasEnded:
		done(true)
	case p == nil:
		retry()
	default:
		stored, _ := p.queue.AppendBacklogMessage(nil, m)
		var b partition.Batch
		p.Begin(&b, nil, qs.clock.Now())
		if b.AddReturned(&stored, offset, claimant) != nil {
			done(true)
			return
		}
		proposeOne(p.ProposeAdmitted, &b, func(o partition.AppendOutcome, err error) {
			if err != nil || o.Status == partition.Full {
				retry()
			} else {
				done(o.Offset == offset)
			}
		})
	}
}

// MoveToBacklog stores a message that no publisher would resend, once, in the backlog q. It retries
// until q ends or the Set stops, and calls done, on any goroutine, with whether it has stored m.
// m need not stay valid.
func (qs *Set) MoveToBacklog(q *Queue, m *message.Message, done func(isStored bool)) {
	stored, _ := q.AppendBacklogMessage(nil, m)
	stored = stored.Clone()
	stored.Dedup = partition.DedupOf([]byte(rand.Text()))
	var conclude func(int, partition.AppendOutcome, error)
	conclude = func(layout int, o partition.AppendOutcome, err error) {
		if isStored := err == nil && o.Status != partition.Full; isStored || q.IsDeleted() || qs.stopping.Err() != nil {
			done(isStored)
		} else {
			time.AfterFunc(retryPause*time.Millisecond, func() { q.storeFollowing(layout, &stored, conclude) })
		}
	}
	q.storeFollowing(q.NewestLayout(), &stored, conclude)
}

// StoreOnce is like MoveToBacklog for a message that its publisher would resend, and does not
// retry.
func (q *Queue) StoreOnce(m *message.Message, done func(isStored bool)) {
	stored, _ := q.AppendBacklogMessage(nil, m)
	q.storeFollowing(q.NewestLayout(), new(stored.Clone()), func(_ int, _ partition.AppendOutcome, err error) { done(err == nil) })
}

// AppendBacklogMessage converts m to the form that a backlog stores, and returns that form and the
// extended dst. The stored properties are appended to dst. They begin with the values that the
// queue format has no field for: the retain flag (u8), the sender (u64) and the length-prefixed
// author.
func (q *Queue) AppendBacklogMessage(dst []byte, m *message.Message) (partition.Message, []byte) {
	at, flag := len(dst), byte(0)
	if m.Retain {
		flag = 1
	}
	dst = binary.LittleEndian.AppendUint64(append(dst, flag), m.Sender)
	dst = append(wire.AppendBytes(dst, m.Author), m.Props...)
	stored := partition.Message{Topic: m.Topic, Props: dst[at:], Payload: m.Payload, Expires: m.Expires, QoS: m.QoS, Captured: true}
	if q.Settings().Dispatch == string(config.HashClient) {
		stored.Key = partition.KeyOf(dst[at+1 : at+9])
	} else {
		stored.Key = partition.KeyOf(m.Topic)
	}
	return stored, dst
}

// cutBacklogHeader splits stored properties into the fields that AppendBacklogMessage has added,
// and the message's own.
func cutBacklogHeader(props []byte) (header, rest []byte) {
	d := wire.Decoder{Rest: props}
	d.Take(1 + 8)
	d.Bytes()
	return props[:len(props)-len(d.Rest)], d.Rest
}

// ReadBacklogMessage reverses AppendBacklogMessage. m borrows the bytes of stored. m.Author is
// assigned only if it differs, which avoids an allocation.
func ReadBacklogMessage(m *message.Message, stored *partition.Message) {
	d := wire.Decoder{Rest: stored.Props}
	m.Retain, m.Sender = d.Byte() != 0, 0
	if b := d.Take(8); b != nil {
		m.Sender = binary.LittleEndian.Uint64(b)
	}
	if author := d.Bytes(); string(author) != m.Author {
		m.Author = string(author)
	}
	m.Topic, m.Props, m.Payload, m.QoS, m.Expires = stored.Topic, d.Rest, stored.Payload, stored.QoS, stored.Expires
}
