package replicas

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// This file rebuilds the Raft groups that have lost their quorum permanently. See "Quorum repair"
// in docs/design/replication.md.

// ErrCannotRepair means that a quorum repair was refused or did not finish.
var ErrCannotRepair = errors.New("queue: cannot repair the cluster")

// Values of GroupRepair.Loss.
const (
	LossRecent = "recent_writes"
	LossAll    = "all_data"
)

// GroupRepair describes how one Raft group without a quorum is rebuilt.
type GroupRepair struct {
	Log       string `json:"log" doc:"Name of the Raft group: 'sessions N' for a session shard, or QUEUE/PARTITION for a queue partition."`
	Survivors int    `json:"survivors" doc:"Number of surviving replicas that have data."`
	Source    string `json:"source,omitempty" doc:"Name of the node with the newest surviving replica."`
	LastIndex uint64 `json:"last_index" doc:"Index of the last Raft log entry that the repair keeps."`
	Loss      string `json:"loss" doc:"Extent of the data loss. 'recent_writes': if the lost nodes had log entries after 'last_index', those entries are lost. 'all_data': no replica survives, so the Raft group restarts empty."`
}

// survivorState is one node's response to querySurvivor. Replica is 0 if it has no replica.
type survivorState struct {
	replog.ReplicaState
	Node uint64 `json:"node"`
	// Members lists the nodes that the responding node accepts as cluster members, and Linked lists
	// the nodes to which it has a link.
	Members []uint64 `json:"members"`
	Linked  []uint64 `json:"linked"`
}

// inspectSurvivor returns this node's response to querySurvivor for the log. It returns false while
// the node is starting, because a replica may then be on disk but not open.
func (l *ClusterLog) inspectSurvivor() (s survivorState, ok bool) {
	x := l.peers
	if !x.started.Load() {
		return s, false
	}
	// Read the lists of members and links before the replica's state. If neither list contains a
	// lost node, no lost node can change this replica's log any more. The state that is read
	// afterwards is then final.
	for _, n := range x.Nodes() {
		s.Members = append(s.Members, n.Number)
	}
	x.mu.Lock()
	for node, lastContact := range x.mu.heard {
		if lastContact.IsZero() {
			s.Linked = append(s.Linked, node)
		}
	}
	x.mu.Unlock()
	l.replicaMu.Lock()
	local := l.replica()
	l.replicaMu.Unlock()
	var err error
	if local != nil {
		s.ReplicaState, err = local.InspectReplica()
	}
	if m, ok := l.machine.(sessionMachine); ok { // its tables outlive a deleted replica
		s.Commit = max(s.Commit, m.Durable())
	}
	s.Node, s.Term = x.node, max(s.Term, l.leadership().Term)
	return s, err == nil
}

// forceQuorum handles queryForceQuorum. It returns the text of the error, or "" on success.
func (l *ClusterLog) forceQuorum(request []byte) string {
	var r replog.QuorumRepair
	local, err := l.replica(), json.Unmarshal(request, &r)
	if local == nil {
		err = replog.ErrReplicaChanged
	} else if err == nil {
		if p, ok := l.machine.(PartitionMachine); ok && r.Source.LastIndex == 0 {
			p.PrepareEmptyRestart()
		}
		err = local.ForceQuorum(&r)
	}
	if err != nil {
		return err.Error()
	}
	l.peers.logger.Warn("rebuilding a Raft group from this node's replica; any newer entries that the lost nodes had are discarded", "log", l.name(), "last_index", r.Source.LastIndex)
	return ""
}

// groupSurvey holds the state of one log on all surviving nodes.
type groupSurvey struct {
	log    *ClusterLog
	nodes  []uint64        // the surviving nodes
	states []survivorState // in the order of nodes
}

// surveyGroups asks every surviving node for the state of its replica of each log, except the
// catalog. It fails unless all survivors respond, because any of them may have the newest replica.
func (con *Controller) surveyGroups(ctx context.Context, lost []uint64) ([]groupSurvey, error) {
	x := con.o.Peers
	var nodes []uint64
	for _, n := range con.Nodes() {
		if !slices.Contains(lost, n.Number) {
			nodes = append(nodes, n.Number)
		}
	}
	logs := slices.DeleteFunc(x.allLogs(), func(l *ClusterLog) bool { return l.group == catalog.Group })
	slices.SortFunc(logs, func(a, b *ClusterLog) int { return cmp.Compare(a.group, b.group) })
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	surveys, slots := make([]groupSurvey, len(logs)), make(chan struct{}, maxConcurrentQueries)
	var queries sync.WaitGroup
	for i, l := range logs {
		surveys[i] = groupSurvey{l, nodes, make([]survivorState, len(nodes))}
		slots <- struct{}{}
		queries.Go(func() {
			defer func() { <-slots }()
			for j := 0; j < len(nodes) && ctx.Err() == nil; j++ {
				s := &surveys[i].states[j]
				if l.queryNode(nodes[j], s, querySurvivor, nil) != nil {
					fail(fmt.Errorf("node %s did not respond; wait until it has started, or include it in the list of lost nodes", x.findName(nodes[j])))
				} else if at := slices.IndexFunc(s.Linked, func(n uint64) bool { return !slices.Contains(nodes, n) }); at >= 0 {
					fail(fmt.Errorf("node %s is running; specify only nodes that are lost permanently", x.findName(s.Linked[at])))
				}
			}
		})
	}
	queries.Wait()
	return surveys, context.Cause(ctx)
}

// findSource returns the survivor whose log is most up to date, as defined by Raft's rule for
// elections. If several logs are equally up to date, it prefers a running replica, and then the
// lowest node number.
func (s *groupSurvey) findSource() survivorState {
	rank := func(r survivorState) int {
		if r.Replica == 0 || r.Failed {
			return 0
		}
		return 1
	}
	return slices.MaxFunc(s.states, func(a, b survivorState) int {
		return cmp.Or(cmp.Compare(a.LastTerm, b.LastTerm), cmp.Compare(a.LastIndex, b.LastIndex), cmp.Compare(rank(a), rank(b)))
	})
}

func (s *groupSurvey) hasLeader() bool {
	return slices.ContainsFunc(s.states, func(r survivorState) bool { return r.Leads })
}

func (s *groupSurvey) isEmpty() bool { return s.findSource().LastIndex == 0 }

// needsRepair reports whether the survivors cannot elect a leader on their own.
func (s *groupSurvey) needsRepair() bool {
	source := s.findSource()
	for _, voters := range source.Voters {
		alive := 0
		for _, m := range voters {
			if i := slices.Index(s.nodes, m.Node); i >= 0 && s.states[i].Replica == m.Replica {
				alive++
			}
		}
		if 2*alive <= len(voters) {
			return !s.hasLeader()
		}
	}
	return source.LastIndex == 0
}

// checkSource verifies the replica from which the log would be rebuilt; see findSource. It returns
// an error unless that replica is complete and has every entry that any survivor has applied.
// Otherwise the state machines would diverge.
func (s *groupSurvey) checkSource() error {
	source := s.findSource()
	if source.Failed {
		return errors.New("its most up-to-date replica has stopped after an error")
	}
	for _, r := range s.states {
		if r.Commit > source.LastIndex || r.Commit > r.LastIndex && r.Commit > source.Commit {
			return errors.New("the replica that has the newest data is incomplete")
		}
	}
	return nil
}

// planRepair describes the repair of the log, or returns the reason why it is impossible.
func (s *groupSurvey) planRepair() (GroupRepair, error) {
	source := s.findSource()
	plan := GroupRepair{Log: s.log.name(), LastIndex: source.LastIndex, Loss: LossAll}
	if err := s.checkSource(); err != nil {
		return plan, fmt.Errorf("%s cannot be rebuilt: %w; if this Raft group belongs to a queue, delete the queue; otherwise, run millrace cluster recover", plan.Log, err)
	}
	for _, r := range s.states {
		if r.LastIndex > 0 {
			plan.Survivors, plan.Source, plan.Loss = plan.Survivors+1, s.log.peers.findName(source.Node), LossRecent
		}
	}
	return plan, nil
}

// rebuildGroup makes the replica chosen by findSource the only voter of the Raft group. That
// replica then becomes the leader and restores the other replicas; see ClusterLog.reconcile.
// rebuildGroup fails unless every survivor has applied the removal of the lost nodes.
func (s *groupSurvey) rebuildGroup() error {
	source, x := s.findSource(), s.log.peers
	repair := replog.QuorumRepair{Source: source.ReplicaState, Survivors: s.nodes}
	s.log.mu.Lock()
	place := s.log.placement
	s.log.mu.Unlock()
	for _, r := range s.states {
		if _, assigned := place.ReplicaOn(r.Node); !slices.Equal(r.Members, s.nodes) || assigned && r.Replica == 0 {
			return fmt.Errorf("node %s has not applied the removal of the lost nodes", x.findName(r.Node))
		}
		repair.Term = max(repair.Term, r.Term)
	}
	var failure string
	request, err := json.Marshal(&repair)
	if err == nil {
		err = s.log.queryNode(source.Node, &failure, queryForceQuorum, request)
	}
	if failure != "" {
		return errors.New(failure)
	}
	return err
}

// PlanRepair returns the Raft groups that Repair would rebuild, and changes nothing.
//
// It returns ErrCannotRepair if the catalog has no quorum, a node listed as lost is running, a node
// not listed as lost is down, or a group cannot be rebuilt. Other errors are ErrNoCluster and
// catalog.ErrNoNode.
func (con *Controller) PlanRepair(ctx context.Context, lost []uint64) ([]GroupRepair, error) {
	if err := con.checkRepairable(lost); err != nil {
		return nil, err
	}
	surveys, err := con.surveyGroups(ctx, lost)
	plans := []GroupRepair{}
	for i := 0; i < len(surveys) && err == nil; i++ {
		if s := &surveys[i]; s.needsRepair() {
			var plan GroupRepair
			plan, err = s.planRepair()
			plans = append(plans, plan)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCannotRepair, err)
	}
	return plans, nil
}

func (con *Controller) checkRepairable(lost []uint64) error {
	if con.o.Peers == nil {
		return ErrNoCluster
	}
	for _, node := range lost {
		if node == 0 || node >= con.Table().NextNode {
			return catalog.ErrNoNode
		}
		if con.o.Peers.isUp(node) {
			return fmt.Errorf("%w: node %s is running; specify only nodes that are lost permanently", ErrCannotRepair, con.o.Peers.findName(node))
		}
	}
	if con.catalog.log.(*ClusterLog).leaderNode() == 0 {
		return fmt.Errorf("%w: the catalog has no leader; if half of the nodes or more are lost, use millrace cluster recover", ErrCannotRepair)
	}
	return nil
}

// Repair permanently removes the lost nodes from the cluster, and rebuilds each Raft group without
// a quorum from its newest surviving replica. Writes that only the lost nodes had are lost. It
// returns the rebuilt groups once every group has a leader; Moves reports the remaining work.
//
// It fails without effect if PlanRepair fails. If ctx is done first, it returns ErrCannotRepair
// with the reason, and a later call completes the repair.
func (con *Controller) Repair(ctx context.Context, lost []uint64) ([]GroupRepair, error) {
	if _, err := con.PlanRepair(ctx, lost); err != nil {
		return nil, err
	}
	for _, node := range lost {
		err := con.Change(ctx, &catalog.Change{Leave: &catalog.LeaveNode{Node: node, Done: true}})
		if err != nil && !errors.Is(err, catalog.ErrNoNode) {
			return nil, err
		}
	}
	rebuilt := []GroupRepair{}
	for {
		surveys, unfinished := con.surveyGroups(ctx, lost)
		if unfinished == nil {
			rebuilt, unfinished = rebuildGroups(surveys, rebuilt)
		}
		if unfinished == nil {
			return rebuilt, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: the lost nodes were removed from the cluster, but %w; to continue, run millrace cluster repair with no node arguments", ErrCannotRepair, unfinished)
		case <-time.After(removePollInterval):
		}
	}
}

// rebuildGroups rebuilds the Raft groups that cannot elect a leader on their own. It appends their
// repairs to the slice in its second argument and returns the result. The error is nil only if
// every group already had a leader when it was surveyed, which means that the repair is finished.
func rebuildGroups(surveys []groupSurvey, rebuilt []GroupRepair) (_ []GroupRepair, unfinished error) {
	// Empty groups come last, because PrepareEmptyRestart queries the leaders of the others.
	dataUnavailable := slices.ContainsFunc(surveys, func(s groupSurvey) bool { return !s.isEmpty() && !s.hasLeader() })
	for _, s := range surveys {
		if !s.hasLeader() && unfinished == nil {
			unfinished = fmt.Errorf("%s has no leader", s.log.name())
		}
		if !s.needsRepair() || s.isEmpty() && dataUnavailable {
			continue
		}
		plan, err := s.planRepair()
		if err == nil {
			err = s.rebuildGroup()
		}
		if err != nil {
			unfinished = err
		} else if !slices.ContainsFunc(rebuilt, func(r GroupRepair) bool { return r.Log == plan.Log }) {
			rebuilt = append(rebuilt, plan)
		}
	}
	return rebuilt, unfinished
}
