package queues

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// InitialCommands implements replicas.PartitionMachine. It returns the commands that configure the
// state machine, or nil if it is already configured. Until then, the state machine enforces no
// limits. The settings come last, so that the next leader repeats the commands if only some of them
// were committed.
func (p *Partition) InitialCommands() [][]byte {
	commands, configured := p.inheritGroups()
	if configured {
		return nil
	}
	return append(commands, partition.AppendConfigure(nil, new(p.wantedSettings())))
}

// inheritGroups returns commands that create the consumer groups of the queue's other partitions
// and its initial groups, unless the state machine is already configured. Without them, the first
// group to join would consume the new messages alone, in a recreated queue or in a partition that
// restarts empty after it has lost all its replicas.
func (p *Partition) inheritGroups() (commands [][]byte, configured bool) {
	p.mu.Lock()
	configured = p.mu.machine.Settings() != partition.Settings{}
	inherited := p.mu.inherited
	p.mu.Unlock()
	if configured {
		return nil, true
	}
	for _, g := range addGroups(p.queue.collectGroups((*Partition).LocalStatus, inherited), p.queue.initialGroups) {
		commands = append(commands, partition.AppendCreateGroup(nil, &partition.GroupSpec{Name: g.Name, Filter: g.Filter}))
	}
	return commands, false
}

// PrepareEmptyRestart implements replicas.PartitionMachine. It asks the leaders of the other
// partitions for their consumer groups, because this node may have no replica of those partitions.
func (p *Partition) PrepareEmptyRestart() {
	groups := p.queue.collectGroups((*Partition).Status, nil)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.inherited = groups
}

// collectGroups returns each consumer group once that is in known or in the status of a partition.
func (q *Queue) collectGroups(status func(*Partition) PartitionStatus, known []catalog.ConsumerGroup) []catalog.ConsumerGroup {
	for _, p := range q.Partitions() {
		known = addGroups(known, status(p).consumerGroups())
	}
	return known
}

// addGroups returns list and those of more that have a new name. It modifies neither slice.
func addGroups(list, more []catalog.ConsumerGroup) []catalog.ConsumerGroup {
	seen := make(map[string]bool, len(list))
	for _, g := range list {
		seen[g.Name] = true
	}
	return slices.Concat(list, slices.DeleteFunc(slices.Clone(more), func(g catalog.ConsumerGroup) bool { return seen[g.Name] }))
}

// consumerGroups returns the groups that are not stream cursors.
func (s PartitionStatus) consumerGroups() (list []catalog.ConsumerGroup) {
	for _, g := range s.Groups {
		if !g.Stream {
			list = append(list, catalog.ConsumerGroup{Name: g.Name, Filter: g.Filter})
		}
	}
	return list
}
