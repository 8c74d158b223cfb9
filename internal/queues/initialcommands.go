package queues

import "github.com/millrace-mq/millrace/internal/store/partition"

// InitialCommands implements replicas.PartitionMachine. It returns the commands that configure the
// state machine, or nil if it is already configured. Until then, the state machine enforces no
// limits. The settings come last, so that the next leader repeats the commands if only some of them
// were committed.
func (p *Partition) InitialCommands() [][]byte {
	commands, configured := p.inheritGroups()
	if configured {
		return nil
	}
	return append(commands, partition.AppendConfigure(nil, p.queue.limits.Load()))
}

// inheritGroups returns commands that create the consumer groups of the queue's other partitions,
// unless the state machine is already configured. A partition that has lost all its replicas
// restarts empty. Without these commands, the first group to return would consume its new messages
// alone.
func (p *Partition) inheritGroups() (commands [][]byte, configured bool) {
	p.mu.Lock()
	configured = p.mu.machine.Settings() != partition.Settings{}
	inherited := p.mu.inherited
	p.mu.Unlock()
	if configured {
		return nil, true
	}
	for _, g := range p.queue.collectGroups((*Partition).LocalStatus, inherited) {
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
// It omits stream cursors.
func (q *Queue) collectGroups(status func(*Partition) PartitionStatus, known []GroupStatus) (groups []GroupStatus) {
	seen := map[string]bool{}
	add := func(list []GroupStatus) {
		for _, g := range list {
			if !g.Stream && !seen[g.Name] {
				seen[g.Name], groups = true, append(groups, g)
			}
		}
	}
	add(known)
	for _, p := range q.Partitions {
		add(status(p).Groups)
	}
	return groups
}
