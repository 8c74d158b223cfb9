package monitor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
)

// minWatchedAge is the shortest max_age that an alarm can precede.
const minWatchedAge = 30 * time.Second

// checkQueueLimits raises the alarms of the queues, backlogs and connectors that are near a limit.
// Only the leader of a backlog raises its alarm.
func (a *alarms) checkQueueLimits(p *Sources, now int64) {
	all, shares := p.Store.Queues, map[*queues.Queue]queues.ShareUse{}
	for _, u := range all.ListShares() {
		shares[u.Queue] = u
	}
	var uses []holderUse
	for _, q := range append(all.Queues(), all.Backlogs()...) {
		if q.IsBacklog() && !q.Partitions()[0].Leads() {
			continue
		}
		w := queueLimits{q: q, now: now}
		if u, ok := shares[q]; ok {
			w.considerShare(u)
		}
		if q.IsBacklog() {
			w.considerSettings(q.Total((*queues.Partition).RecentStatus))
		} else {
			for _, part := range q.Partitions() {
				w.considerSettings(part.LocalStatus())
			}
		}
		if w.unmatched > w.depth {
			w.considerUnmatched()
		}
		if q.IsBacklog() && w.depth > 0 {
			w.considerExpiry(all.BacklogExpiry(q.Name), all.BacklogLifetime(), "the time that it waits for a subscriber", "it is deleted with its messages")
		}
		if q.IsOverflowing() && w.depth > 0 {
			w.consider(holderUse{Used: 1, Limit: "its size limit", Consequence: w.describeOverflow()})
		}
		if w.nearest.Used > 0 {
			uses = append(uses, w.describe())
		}
		if w.unmatched > 0 {
			a.add("unmatched_messages", "warning", q.Name, `%s the filter of no consumer group; subscribe with a matching filter, or run "millrace queue purge --unmatched". At a limit, such messages are dropped first`,
				countOf(w.unmatched, "message matches", "messages match"))
		}
	}
	slices.SortStableFunc(uses, func(x, y holderUse) int { return cmp.Compare(y.Used, x.Used) })
	for _, h := range uses {
		a.watchLimit(h)
	}
}

// queueLimits finds the limit that a queue is closest to.
type queueLimits struct {
	q                *queues.Queue
	now              int64
	nearest          holderUse
	depth, unmatched uint64
	storedBytes      uint64 // of the pending and the unmatched messages
	hasConsumers     bool
	// idleGroup is the consumer group without members that has the longest backlog, idleDepth.
	idleGroup string
	idleDepth uint64
}

func (w *queueLimits) consider(h holderUse) {
	if h.Used > w.nearest.Used {
		w.nearest = h
	}
}

func (w *queueLimits) considerShare(u queues.ShareUse) {
	resource := "disk"
	if u.IsMemory {
		resource = "memory"
	}
	h := holderUse{Used: u.Used, Limit: fmt.Sprintf("its share of the %s (%s)", resource, config.Size(u.Share).Rounded())}
	if u.Owner != "" {
		if u.Owner == "user " {
			u.Owner = "the anonymous clients"
		}
		h.Holder = "the data of " + u.Owner + ", of which this is the largest part,"
	}
	switch h.Consequence = w.describeOverflow(); {
	case w.q.SharePolicy() == queues.DisplaceForOthers:
		h.Consequence = "new messages are rejected, or displace the oldest ones if they have another receiver"
	case w.q.SharePolicy() == queues.RejectAtShare && !w.holdsDeadLetters():
		h.Consequence = "new messages are rejected"
	case w.q.SharePolicy() == queues.RejectAtShare:
		h.Consequence = "new dead letters stay in their queue"
	}
	w.consider(h)
}

// considerUnmatched considers the limits at which unmatched messages are dropped.
func (w *queueLimits) considerUnmatched() {
	consider := func(used, limit int64, name string) {
		if limit > 0 {
			w.consider(holderUse{
				Used: float64(used) / float64(limit), Limit: name, Consequence: "the oldest unmatched messages are dropped",
				Advice: `subscribe with a matching filter, or run "millrace queue purge --unmatched"`,
			})
		}
	}
	s := w.q.Settings()
	consider(int64(w.depth+w.unmatched), int64(s.MaxDepth), fmt.Sprintf("max_depth (%d)", s.MaxDepth))
	consider(int64(w.storedBytes), int64(s.MaxBytes), fmt.Sprintf("max_bytes (%s)", s.MaxBytes))
	share := w.q.DiskShare()
	consider(w.q.HolderBytes(), share, fmt.Sprintf("its share of the disk (%s)", config.Size(share).Rounded()))
}

// considerSettings considers the explicit limits of one partition.
func (w *queueLimits) considerSettings(s queues.PartitionStatus) {
	settings := w.q.Settings()
	parts := float64(settings.Partitions)
	w.depth, w.unmatched = w.depth+s.Depth, w.unmatched+s.Unmatched
	w.storedBytes += s.PendingBytes + s.UnmatchedBytes
	// A log is always at its limits, so only the messages that a reader still needs count.
	depth, bytes, oldest, groups := s.Depth, float64(s.PendingBytes), int64(0), 0
	if settings.Retention == "log" {
		depth = 0
	} else if len(s.Groups) == 0 {
		oldest = s.Oldest
	}
	for _, g := range s.Groups {
		w.hasConsumers = w.hasConsumers || g.Members > g.Suspended
		if g.Stream && settings.Retention != "log" {
			continue
		}
		if s.Leads && !g.Stream && g.Members == 0 && g.Unsettled > w.idleDepth {
			w.idleGroup, w.idleDepth = g.Name, g.Unsettled
		}
		if depth, groups = max(depth, g.Unsettled), groups+1; g.Unsettled > 0 && (oldest == 0 || g.Oldest < oldest) {
			oldest = g.Oldest
		}
	}
	if settings.Retention == "log" {
		bytes *= float64(depth) / float64(max(1, s.Messages))
	}
	depthKey, bytesKey := "max_depth", "max_bytes"
	if w.q.IsBacklog() {
		depthKey, bytesKey = "limits.max_group_backlog_messages", "its size limit"
	}
	if limit := settings.MaxDepth; limit > 0 {
		w.consider(holderUse{Used: float64(depth) * parts / float64(limit), Limit: fmt.Sprintf("%s (%d)", depthKey, limit), Consequence: w.describeOverflow()})
	}
	if limit := settings.MaxBytes; limit > 0 {
		w.consider(holderUse{Used: bytes * parts / float64(limit), Limit: fmt.Sprintf("%s (%s)", bytesKey, limit), Consequence: w.describeOverflow()})
	}
	if limit := settings.MaxAge; limit >= minWatchedAge && oldest != 0 {
		w.considerExpiry(oldest+limit.Milliseconds(), limit, "max_age", "the oldest pending messages are dropped")
	}
	// The messages of the last group stay for the next one.
	for _, g := range s.Groups {
		if at, ok := w.q.MayExpire(&g.GroupInfo); ok && groups > 1 && s.Leads && g.Members == 0 && g.Unsettled > 0 {
			w.considerExpiry(at, w.q.GroupExpiry(&g.GroupInfo), "group_expiry", "consumer group "+g.Name+" is deleted with its backlog, unless it has a subscriber")
		}
	}
}

// considerExpiry considers a period that ends at the node time at. It does nothing if at is 0.
func (w *queueLimits) considerExpiry(at int64, period time.Duration, limit, consequence string) {
	if left := time.Duration(at-w.now) * time.Millisecond; at != 0 && period > 0 {
		w.consider(holderUse{
			Used: 1 - float64(left)/float64(period), Left: left, Limit: fmt.Sprintf("%s (%s)", limit, config.FormatDuration(period)), Consequence: consequence,
		})
	}
}

func (w *queueLimits) holdsDeadLetters() bool {
	return catalog.IsDeadLetterQueue(w.q.Name) || catalog.IsDeadLetterBacklog(w.q.Name)
}

// describeOverflow says what happens at an explicit size limit.
func (w *queueLimits) describeOverflow() string {
	switch s := w.q.Settings(); {
	case s.Overflow == "drop_oldest" || s.Retention == "log":
		return "new messages displace the oldest ones"
	case w.holdsDeadLetters():
		return "new dead letters are dropped or stay in their queue"
	}
	return "new messages are rejected"
}

// describe completes the nearest limit with the phrases for the kind of queue.
func (w *queueLimits) describe() holderUse {
	h, name := w.nearest, "the queue"
	h.Code, h.Subject, h.Advice = "queue_full", w.q.Name, "add consumers, or purge the queue"
	switch {
	case w.nearest.Advice != "":
		h.Advice = w.nearest.Advice
	case w.holdsDeadLetters():
		name, h.Code, h.Advice = "the dead-letter queue", "dead_letters_full", "redrive or purge the queue"
	case w.q.IsBacklog() && w.hasConsumers:
		name, h.Code, h.Advice = "the backlog", "group_backlog", "connect more members"
	case w.q.IsBacklog():
		name, h.Code, h.Advice = "the backlog", "group_backlog", `connect a member, or run "millrace group delete" if the group is no longer needed`
	case strings.HasPrefix(w.q.Name, queues.ConnectorGroup+"."):
		name, h.Advice = "the connector's backlog", `check the connector with "millrace connector list"`
	case w.q.Settings().Retention == "log" && w.q.HasShare():
		h.Advice = "set max_age or max_bytes, so that the log drops old messages"
	case !w.hasConsumers && w.q.Partitions()[0].Leads():
		h.Advice = "no consumers are connected"
	case w.idleGroup != "":
		h.Advice = fmt.Sprintf(`consumer group %s has no members; connect one, or delete the group with "millrace queue groups --delete"`, w.idleGroup)
	}
	h.Holder = cmp.Or(h.Holder, name)
	return h
}

// countOf returns n with the singular or the plural phrase.
func countOf(n uint64, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprint(n, " ", many)
}
