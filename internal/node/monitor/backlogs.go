package monitor

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/queues"
)

// sampleBacklogs fills in the metrics of shared subscription groups. Only the leader of a backlog's
// first partition reports it by name, so that a sum over the nodes is right.
func (m *Monitor) sampleBacklogs(s *metrics.Sample) {
	var all []queueSample
	for _, q := range m.sources.Store.Queues.Backlogs() {
		for _, p := range q.Partitions() {
			status := p.LocalStatus()
			s.QueueDepth, s.QueueBytes = s.QueueDepth+status.Depth, s.QueueBytes+status.PendingBytes
		}
		if q.Partitions()[0].Leads() {
			status := q.Total((*queues.Partition).RecentStatus)
			s.SharedMessages, s.SharedMessageBytes = s.SharedMessages+status.Depth, s.SharedMessageBytes+status.PendingBytes
			x := queueSample{queue: q.Name, messages: status.Depth, bytes: status.PendingBytes, oldest: status.Oldest}
			for _, g := range status.Groups {
				x.members = g.Members - g.Suspended
			}
			all = append(all, x)
		}
	}
	s.SharedBacklogs = uint64(len(all))
	s.SharedDepth, s.SharedBytes, s.SharedOldest, s.SharedMembers = map[string]uint64{}, map[string]uint64{}, map[string]uint64{}, map[string]uint64{}
	now := m.sources.Store.Queues.Clock().Now()
	for _, x := range largestBacklogs(all, maxSampledQueues) {
		s.SharedDepth[x.queue], s.SharedBytes[x.queue], s.SharedMembers[x.queue] = x.messages, x.bytes, uint64(x.members)
		s.SharedOldest[x.queue] = x.age(now)
	}
}

// checkBacklogs raises the alarms of the groups whose backlogs this node leads, and of the sessions
// that will soon drop messages.
func (a *alarms) checkBacklogs(p *Sources) {
	counts := map[string]int{}
	add := func(code, subject, format string, args ...any) {
		if counts[code]++; counts[code] <= maxClientsPerCode {
			a.add(code, "warning", subject, format, args...)
		}
	}
	for _, q := range p.Store.Queues.Backlogs() {
		if !q.Partitions()[0].Leads() {
			continue
		}
		s := q.Total((*queues.Partition).RecentStatus)
		isServed := slices.ContainsFunc(s.Groups, func(g queues.GroupStatus) bool { return g.Members > g.Suspended })
		switch expiry := p.Store.Queues.BacklogExpiry(q.Name); {
		case s.Depth == 0:
		case catalog.IsDeadLetterBacklog(q.Name):
			add("dead_letters", catalog.SourceOf(q.Name), "dead letters: %d; read them from %s, or run `millrace group redrive`", s.Depth, q.Name)
		case !isServed && expiry != 0:
			add("no_members", q.Name, "the group has no subscriber; its backlog, with a depth of %d, is deleted at %s", s.Depth, p.Poller.Clock().Date(expiry).UTC().Format(time.RFC3339))
		case !isServed && p.Store.Queues.IsAbandoned(q.Name):
			add("no_members", q.Name, `the group has no subscriber, and its backlog has a depth of %d; if the group is no longer needed, run "millrace group delete"`, s.Depth)
		case !isServed:
			add("no_members", q.Name, "the group has no connected member, and its backlog has a depth of %d", s.Depth)
		case len(a.depths[q.Name]) > growthMinutes:
			add("queue_grows", q.Name, "%s; %s", describeGrowth(s.Depth, a.depths[q.Name]), adviseOnGrowth(q, p.Poller.Clock().Now()))
		}
	}
	a.checkSessions(p.Broker.Share.Status())
}
