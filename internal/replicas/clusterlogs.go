package replicas

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// OnCluster gives logs whose replicas are on several nodes, and which can be used on all.
// arrangeAll sees to it that the replicas are where they are to be.
func OnCluster(h *replog.Host, x *Peers) ReplicatedLogs {
	return &clusterLogs{standaloneLogs{h, x.node}, x}
}

type clusterLogs struct {
	standaloneLogs
	x *Peers
}

// Open implements ReplicatedLogs.
func (s *clusterLogs) Open(group uint64, m replog.StateMachine, r ReplicationSettings, at *catalog.Placement) (ReplicatedLog, error) {
	l := &ClusterLog{x: s.x, host: s.host, group: group, machine: m.(replicatedMachine), most: s.host.MaxCommand(), place: at}
	s.x.mu.Lock()
	s.x.mu.logs[group] = l
	s.x.mu.Unlock()
	return l, l.Set(r, at)
}

// Begin implements ReplicatedLogs.
func (s *clusterLogs) Begin(groups ...uint64) error {
	err := s.host.Begin(groups...)
	for _, l := range s.x.all() {
		l.mu.Lock()
		if l.local == nil && l.leader == 0 {
			l.arm()
		}
		l.mu.Unlock()
	}
	return err
}

// Nodes implements ReplicatedLogs.
func (s *clusterLogs) Nodes() int { return len(*s.x.nodes.Load()) }

// Remove implements ReplicatedLogs.
func (s *clusterLogs) Remove(group uint64) error {
	s.x.mu.Lock()
	delete(s.x.mu.logs, group)
	s.x.mu.Unlock()
	if !slices.Contains(s.Kept(), group) {
		return nil
	}
	return s.host.Remove(group)
}

// leaderAwareMachine wraps a state machine so that its log also learns who leads.
type leaderAwareMachine struct {
	replicatedMachine
	log *ClusterLog
}

// Lead implements replog.StateMachine.
func (m leaderAwareMachine) Lead(l replog.Leadership) {
	m.replicatedMachine.Lead(l)
	m.log.led(l)
}

// Set implements ReplicatedLog. A replica that is to be here, and is not, is made; it gets what the
// others have from them.
func (l *ClusterLog) Set(r ReplicationSettings, at *catalog.Placement) error {
	l.setting.Lock()
	defer l.setting.Unlock()
	l.mu.Lock()
	moved := !l.place.Equal(at)
	l.place, l.how = at, r
	local := l.local
	if l.isOrphan() {
		l.checkMembership(firstCheck)
	}
	l.mu.Unlock()
	if moved {
		l.x.arrangeSoon(l)
	}
	if local != nil {
		local.SetSettings(r.settings())
		return nil
	}
	return l.join()
}

func (r *ReplicationSettings) settings() replog.GroupSettings {
	return replog.GroupSettings{Mode: r.Mode, MinInSync: r.MinInSync}
}

// join opens the replica that is to be here, or the one that was and may still count. The caller
// holds setting.
func (l *ClusterLog) join() error {
	l.mu.Lock()
	at, how := l.place, l.how
	l.mu.Unlock()
	mine, wanted := at.On(l.x.node)
	if l.group != catalog.Group {
		kept, known, err := l.host.KeptReplica(l.group)
		switch {
		case err != nil:
			return err
		case known:
			mine.ID, wanted = kept, true
		}
	}
	if !wanted {
		return nil
	}
	c := replog.GroupConfig{ID: l.group, Replica: mine.ID, Machine: leaderAwareMachine{l.machine, l}, Settings: how.settings()}
	c.Prompt = l.group == catalog.Group // each node acts on what it has applied of it
	_, c.Borrows = l.machine.(PartitionMachine)
	if m, ok := l.machine.(sessionMachine); ok {
		c.Machine = leaderAwareDurableMachine{m, l}
	}
	if founders := at.Founders(); mine.ID <= uint64(len(founders)) {
		for i, node := range founders {
			c.Members = append(c.Members, replog.Member{Replica: uint64(i + 1), Node: node})
		}
	}
	local, err := l.host.Open(c)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.local = local; l.isOrphan() {
		l.checkMembership(firstCheck)
	}
	return nil
}

// remove gives up the replica of this node, which uses the log through others from now on.
func (l *ClusterLog) remove() error {
	l.mu.Lock()
	l.local, l.leader, l.term = nil, 0, 0
	l.arm()
	l.mu.Unlock()
	if err := l.host.Remove(l.group); err != nil {
		return err
	}
	return l.machine.Restore(0, nil) // nobody keeps it up to date
}

func (l *ClusterLog) replica() *replog.Group {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.local
}

func (x *Peers) all() []*ClusterLog {
	x.mu.Lock()
	defer x.mu.Unlock()
	list := make([]*ClusterLog, 0, len(x.mu.logs))
	for _, l := range x.mu.logs {
		list = append(list, l)
	}
	return list
}

// arrangeSoon has arrangeAll look after the replicas of a log.
func (x *Peers) arrangeSoon(l *ClusterLog) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mu.arrange[l] = true
	select {
	case x.some <- struct{}{}:
	default:
	}
}

const (
	// arrangePause is the time between two steps of changing the replicas of logs.
	arrangePause = 50 * time.Millisecond
	// arrangeTime is how long others wait for a step. It takes longer where a majority is missing,
	// or consumers have much to settle.
	arrangeTime = 500 * time.Millisecond
)

// arrangeAll sees to it that the logs which this node leads have the replicas and the leader that
// they are to have, until stop is closed: one log after the other, but for those that take long.
func (x *Peers) arrangeAll(stop <-chan struct{}) { x.run(stop, (*ClusterLog).arrange) }

func (x *Peers) run(stop <-chan struct{}, arrange func(*ClusterLog) (done bool)) {
	for {
		select {
		case <-stop:
			return
		case <-x.some:
		}
		x.mu.Lock()
		work := slices.Collect(maps.Keys(x.mu.arrange))
		x.mu.arrange = map[*ClusterLog]bool{}
		x.mu.Unlock()
		// The catalog comes first: without it nothing can be arranged when its only replica is
		// lost.
		slices.SortFunc(work, func(a, b *ClusterLog) int { return cmp.Compare(min(a.group, 1), min(b.group, 1)) })
		for _, l := range work {
			if l.arranging.Swap(true) { // since the last time
				x.arrangeSoon(l)
				continue
			}
			stepped := make(chan struct{})
			go func() { // ends with the step, at the latest when the log is closed
				done := arrange(l)
				if l.arranging.Store(false); !done {
					x.arrangeSoon(l)
				}
				close(stepped)
			}()
			select {
			case <-stop:
				return
			case <-stepped:
			case <-time.After(arrangeTime):
			}
		}
		select {
		case <-stop:
			return
		case <-time.After(arrangePause):
		}
	}
}

// arrange does the next step towards the replicas and the leader that the log is to have. It gives
// true when there is none.
func (l *ClusterLog) arrange() (done bool) {
	l.mu.Lock()
	local, want := l.local, l.place.Replicas()
	leads := l.leader == l.x.node
	l.mu.Unlock()
	if !leads {
		return true // whoever does sees to it
	}
	have := local.Status().Replicas
	changes, done := nextChange(have, want, l.x.node)
	if len(changes) > 0 {
		answers := make(OutcomeChannel, 1)
		if err := local.ChangeMembers(changes, answers); err == nil && <-answers == nil {
			for _, c := range changes {
				if c.Remove {
					l.x.dismiss(c.Node, l.group, c.Replica)
				}
			}
		}
	}
	if !done {
		if _, stays := l.placed(); !stays && len(changes) == 0 {
			if successor := l.nearest(); successor != 0 {
				l.handOver(successor) // who removes this replica, when it leads
			}
		}
		return false
	}
	successor, wait := l.successor(have)
	if successor != 0 && !l.handOver(successor) {
		time.AfterFunc(againTime, func() { l.x.arrangeSoon(l) }) // ends by itself
	}
	return !wait
}

// caughtUp is how many entries a replica may lack to get a vote: what is written within moments.
const caughtUp = 1000

// placed gives the replica that the catalog has on this node.
func (l *ClusterLog) placed() (r catalog.Replica, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.place.On(l.x.node)
}

// nextChange says how a group comes closer to the replicas that it is to have: one on each of their
// nodes. New ones learn before they vote, and all votes change at once, so that their number stays
// odd. But the leader, on the node self, does not remove itself: it hands over when the others have
// their votes. done says that nothing is left to be done.
func nextChange(have []replog.ReplicaProgress, want []catalog.Replica, self uint64) (changes []replog.MemberChange, done bool) {
	find := func(node uint64) *replog.ReplicaProgress {
		for i := range have {
			if have[i].Node == node {
				return &have[i]
			}
		}
		return nil
	}
	for _, w := range want {
		if find(w.Node) == nil {
			changes = append(changes, replog.MemberChange{Member: replog.Member{Replica: w.ID, Node: w.Node, Learner: true}})
		}
	}
	if len(changes) > 0 {
		return changes, false
	}
	for _, w := range want {
		h := find(w.Node)
		if h.Learner == w.Learner {
			continue
		}
		if !w.Learner && (h.Match == 0 || h.Lag > caughtUp) {
			return nil, false
		}
		changes = append(changes, replog.MemberChange{Member: replog.Member{Replica: h.Replica, Node: w.Node, Learner: w.Learner}})
	}
	done = true
	for _, h := range have {
		switch {
		case slices.ContainsFunc(want, func(w catalog.Replica) bool { return w.Node == h.Node }):
		case h.Node == self:
			done = false
		default:
			changes = append(changes, replog.MemberChange{Member: h.Member, Remove: true})
		}
	}
	return changes, done && len(changes) == 0
}
