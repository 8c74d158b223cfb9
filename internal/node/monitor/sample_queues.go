package monitor

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/queues"
)

// Only the queues and consumer groups with the largest backlogs get their own metrics, which bounds
// the label cardinality.
const (
	maxSampledQueues = 100
	maxSampledGroups = 1000
)

// queueSample holds the statistics of a queue or consumer group, summed over all partitions.
type queueSample struct {
	queue, group                string
	messages, bytes, dead, left uint64
	members                     int
	oldest                      int64 // when the oldest message was stored; 0 if empty
}

// add adds one partition's message count and the timestamp of its oldest message.
func (s *queueSample) add(messages uint64, oldest int64) {
	s.messages += messages
	if oldest > 0 && (s.oldest == 0 || oldest < s.oldest) {
		s.oldest = oldest
	}
}

// age returns the age of the oldest message in seconds, or 0 if there is none.
func (s *queueSample) age(now int64) uint64 {
	if s.oldest == 0 {
		return 0
	}
	return uint64(max(0, now-s.oldest) / 1000)
}

// sampleQueues fills in the queue and consumer group metrics.
func (m *Monitor) sampleQueues(s *metrics.Sample) {
	m.sampleBacklogs(s)
	var perQueue, perGroup []queueSample
	letters := map[string]uint64{} // message count by dead-letter queue name
	status := map[string][]queues.PartitionStatus{}
	for _, q := range m.sources.Store.Queues.Queues() {
		s.Queues++
		x := queueSample{queue: q.Name}
		list := make([]queues.PartitionStatus, len(q.Partitions()))
		for i, p := range q.Partitions() {
			list[i] = p.LocalStatus()
		}
		for _, p := range list {
			s.QueuePartitions++
			s.QueueDepth += p.Depth
			s.QueueBytes += p.Bytes
			s.QueueDropped += p.Dropped
			x.add(p.Messages, p.Oldest)
			x.left += p.Depth
			x.bytes += p.Bytes
		}
		if catalog.IsDeadLetterQueue(q.Name) {
			letters[q.Name] = x.messages
		}
		perQueue, status[q.Name] = append(perQueue, x), list
	}
	now := m.sources.Store.Queues.Clock().Now()
	s.OneQueueDepth, s.OneQueueBytes = map[string]uint64{}, map[string]uint64{}
	s.OneQueueOldest, s.OneQueueDeadLetters = map[string]uint64{}, map[string]uint64{}
	for _, x := range largestBacklogs(perQueue, maxSampledQueues) {
		s.OneQueueDepth[x.queue], s.OneQueueBytes[x.queue], s.OneQueueOldest[x.queue] = x.left, x.bytes, x.age(now)
		if !catalog.IsDeadLetterQueue(x.queue) {
			s.OneQueueDeadLetters[x.queue] = letters[x.queue+catalog.DeadLetterSuffix]
		}
		perGroup = append(perGroup, groupSamples(x.queue, status[x.queue])...)
	}
	s.GroupLag, s.GroupOldest = map[[2]string]uint64{}, map[[2]string]uint64{}
	s.GroupMembers, s.GroupDeadLetters = map[[2]string]uint64{}, map[[2]string]uint64{}
	for _, x := range largestBacklogs(perGroup, maxSampledGroups) {
		key := [2]string{x.queue, x.group}
		s.GroupLag[key], s.GroupOldest[key], s.GroupMembers[key], s.GroupDeadLetters[key] = x.messages, x.age(now), uint64(x.members), x.dead
	}
}

// largestBacklogs sorts list by message count, largest first, and truncates it to the given length.
func largestBacklogs(list []queueSample, limit int) []queueSample {
	slices.SortFunc(list, func(a, b queueSample) int {
		return cmp.Or(cmp.Compare(b.messages, a.messages), cmp.Compare(a.queue, b.queue), cmp.Compare(a.group, b.group))
	})
	return list[:min(len(list), limit)]
}

// groupSamples sums each consumer group of a queue over its partitions. It skips stream cursors.
func groupSamples(name string, partitions []queues.PartitionStatus) (list []queueSample) {
	places := map[string]int{}
	for _, p := range partitions {
		for _, g := range p.Groups {
			if g.Stream {
				continue
			}
			i, known := places[g.Name]
			if !known {
				i = len(list)
				places[g.Name] = i
				list = append(list, queueSample{queue: name, group: g.Name})
			}
			x := &list[i]
			x.add(g.Unsettled, g.Oldest)
			x.dead += g.DeadLetters
			x.members = max(x.members, g.Members) // every member reads all partitions
		}
	}
	return list
}
