package monitor

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/node/metrics"
)

// backlogWarningRatio is the part of its limit at which the backlog of a group or a session raises
// an alarm. It leaves an operator time to act before messages are dropped.
const backlogWarningRatio = 0.75

// sampleBacklogs fills in the metrics of shared subscription groups. Only the leader of a backlog
// reports it, so that a sum over the nodes is right.
func (m *Monitor) sampleBacklogs(s *metrics.Sample) {
	var all []queueSample
	for _, q := range m.sources.Store.Queues.Backlogs() {
		if p := q.Partitions[0]; p.Leads() {
			status := p.LocalStatus()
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

// checkBacklogs raises an alarm for the groups and sessions that will soon drop messages.
func (a *alarms) checkBacklogs(p *Sources) {
	count := 0
	for _, q := range p.Store.Queues.Backlogs() {
		if !q.Partitions[0].Leads() || count == maxClientsPerCode {
			continue
		}
		s, limits := q.Partitions[0].LocalStatus(), q.Settings()
		used := 0.0
		if limits.MaxDepth > 0 {
			used = float64(s.Depth) / float64(limits.MaxDepth)
		}
		if limits.MaxBytes > 0 {
			used = max(used, float64(s.PendingBytes)/float64(limits.MaxBytes))
		}
		if used >= backlogWarningRatio {
			count++
			a.add("group_backlog", "warning", q.Name, "the backlog of %d messages is at %.0f%% of its limit, at which the oldest ones are dropped; connect more members, or raise limits.max_group_backlog_bytes or max_group_backlog_messages", s.Depth, 100*used)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(a.filling)) {
		a.add("client_backlog", "warning", id, "the session's queue is at %.0f%% of its limit, at which messages are dropped; connect the client, or raise limits.max_queued_messages or max_queued_bytes", 100*a.filling[id])
	}
}
