package replicas

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"time"
)

// healthFlags describes the conditions that limit a running node. Each node sends its flags to all
// peers. A peer that sends none counts as healthy.
type healthFlags byte

const (
	flagDiskLow    healthFlags = 1 << iota // the node is below storage.min_free; see lowdisk.go
	flagLagging                            // a local voter has been catching up for lagChecks
	flagDiskSlow                           // see slowDiskDetector
	flagNotServing                         // starting or stopping; see Controller.SetServing
	flagMoving                             // handOverPaced is moving a session shard
	flagBusy                               // see SessionShard.IsNodeBusy
	flagRecovering                         // see SessionShard.IsNodeRecovering
	flagOverloaded                         // see overloadDetector

	// sessionFlags are the flags that setOwnFlag changes.
	sessionFlags = flagNotServing | flagMoving | flagBusy | flagRecovering | flagOverloaded
)

const (
	// healthInterval is the time between two health checks.
	healthInterval = 500 * time.Millisecond
	// A log is reported as lagging after it has lagged for lagChecks consecutive health checks. It
	// is reported as unavailable after it has been unavailable for unavailableChecks consecutive
	// checks. These delays keep short bursts of writes and normal elections from being reported.
	lagChecks         = 3
	unavailableChecks = 6
	// leaderlessChecks is the number of consecutive health checks after which LogsWithoutQuorum
	// reports a log that has no reachable leader although most of its replicas are up. It is higher
	// than unavailableChecks because a leader that stalls repeatedly can delay an election.
	leaderlessChecks = 30
	// shedChecks is the number of health checks for which the disk must stay slow or low on space
	// before this node gives up its leaderships. The delay gives the peers time to report whether
	// their own disks are low on space too. That is likely, because disks of equal size fill up at
	// about the same time. If most nodes are low on space, a new leader cannot take over.
	shedChecks = 3
	// slowStartChecks is the number of health checks for which another node must have served
	// sessions before a starting node gives up its shards. Nodes that start together keep theirs.
	slowStartChecks = 6
)

// monitorHealth checks this node's disk and logs every healthInterval, until Stop is called.
func (con *Controller) monitorHealth() {
	tick := time.NewTicker(healthInterval)
	defer tick.Stop()
	var lagging, unavailable, short logStreaks
	var disk slowDiskDetector
	var start slowStartDetector
	var load overloadDetector
	var links map[uint64]linkProbe
	isBehind := func(l *ClusterLog) bool { return l.isCatchingUp() || links[l.leaderNode()].isCongested && l.isVoter() }
	for x, lowChecks := con.o.Peers, 0; ; {
		logs, flags := x.allLogs(), healthFlags(0)
		host := con.catalog.log.(*ClusterLog).host
		links = x.probeLinks(host, links)
		disk.recordTransfers(host.CountStuckTransfers())
		if behind := lagging.update(logs, isBehind, lagChecks); con.isDiskLow() {
			flags = flagDiskLow
		} else if len(behind) > 0 {
			flags = flagLagging
		}
		if con.o.Disk != nil && disk.recordLatency(con.o.Disk.WriteLatency(), host.StarvedTime()) {
			flags |= flagDiskSlow
		}
		hasChanged := x.setHealth(x.node, flags)
		if hasChanged {
			con.log.Info("node health changed", "disk_low", flags&flagDiskLow != 0, "disk_slow", flags&flagDiskSlow != 0, "lagging", flags&flagLagging != 0)
		}
		hasChanged = con.updateRetainedBudget() || hasChanged
		if x.setOwnRoom(con.ownRoom()) || hasChanged {
			for _, n := range x.Nodes() {
				x.sendHealth(n.Number)
			}
		}
		x.setOwnFlag(flagBusy, len(con.o.Sessions) > 0 && con.o.Sessions[0].IsNodeBusy())
		x.setOwnFlag(flagRecovering, len(con.o.Sessions) > 0 && con.o.Sessions[0].IsNodeRecovering())
		x.setOwnFlag(flagOverloaded, con.o.Lag != nil && load.record(con.o.Lag()))
		lowChecks++
		if flags&(flagDiskLow|flagDiskSlow) == 0 {
			lowChecks = 0
		}
		x.shedding.Store(lowChecks >= shedChecks)
		if lowChecks == shedChecks {
			x.reconcileAll()
		}
		x.shedsSessions.Store(start.check(x))
		if x.shedsSessions.Load() {
			x.reconcileAll()
		}
		con.unavailable.Store(new(unavailable.update(logs, (*ClusterLog).isUnavailable, unavailableChecks)))
		short.update(logs, func(l *ClusterLog) bool { return unavailable[l] > 0 && !l.canReachQuorum() }, unavailableChecks)
		con.withoutQuorum.Store(new(namesWithoutQuorum(unavailable, short)))
		select {
		case <-con.stopping.Done():
			return
		case <-tick.C:
		}
	}
}

// slowStartDetector detects that this node is still starting while its peers serve sessions.
type slowStartDetector struct {
	started bool
	checks  int
}

func (d *slowStartDetector) check(peers *Peers) (slow bool) {
	d.started = d.started || !peers.hasFlag(peers.node, flagNotServing)
	if d.started {
		return false
	}
	for _, n := range peers.Nodes() {
		if peers.isUp(n.Number) && !peers.hasFlag(n.Number, flagNotServing) {
			d.checks++
			break
		}
	}
	return d.checks >= slowStartChecks
}

func (con *Controller) isDiskLow() bool { return con.o.Disk != nil && con.o.Disk.Full() }

// logStreaks counts, for each log, the consecutive checks in which a condition was true.
type logStreaks map[*ClusterLog]int

// update checks the condition for all logs, and returns the sorted names of the logs whose count
// has reached the threshold.
func (s *logStreaks) update(logs []*ClusterLog, condition func(*ClusterLog) bool, threshold int) (names []string) {
	next := logStreaks{}
	for _, l := range logs {
		if !condition(l) {
			continue
		}
		next[l] = (*s)[l] + 1
		if next[l] >= threshold {
			names = append(names, l.name())
		}
	}
	*s = next
	slices.Sort(names)
	return names
}

// namesWithoutQuorum computes the result of LogsWithoutQuorum. The first argument holds, for each
// log, the number of consecutive health checks in which the log was unavailable. The second
// argument counts only the checks in which the log also had too few usable voters for a quorum.
func namesWithoutQuorum(unavailable, short logStreaks) (names []string) {
	for l, checks := range unavailable {
		if checks >= leaderlessChecks || short[l] >= unavailableChecks {
			names = append(names, l.name())
		}
	}
	slices.Sort(names)
	return names
}

// setHealth records the health of a node, which may be this node, and reports whether it changed.
// If the state of that node's disk has changed, this node checks again whether it should hand over
// the logs that it leads.
func (peers *Peers) setHealth(node uint64, flags healthFlags) (changed bool) {
	peers.mu.Lock()
	if node == peers.node {
		flags |= peers.mu.health[node] & sessionFlags
	}
	difference := peers.mu.health[node] ^ flags
	peers.storeHealth(node, flags)
	peers.mu.Unlock()
	if difference&(flagDiskLow|flagDiskSlow|flagNotServing) != 0 {
		peers.reconcileAll()
	}
	return difference != 0
}

// setOwnFlag sets or clears one of this node's sessionFlags, and tells the peers of a change.
func (peers *Peers) setOwnFlag(flag healthFlags, on bool) {
	peers.mu.Lock()
	flags := peers.mu.health[peers.node]
	changed := (flags&flag != 0) != on
	if changed {
		peers.storeHealth(peers.node, flags^flag)
	}
	peers.mu.Unlock()
	if !changed {
		return
	}
	for _, n := range peers.Nodes() {
		peers.sendHealth(n.Number)
	}
}

// storeHealth stores a node's flags and updates anyDiskLow. It must be called with mu held.
func (peers *Peers) storeHealth(node uint64, flags healthFlags) {
	peers.mu.health[node] = flags
	for _, other := range peers.mu.health {
		flags |= other
	}
	peers.anyDiskLow.Store(flags&flagDiskLow != 0)
}

func (peers *Peers) reconcileAll() {
	for _, l := range peers.allLogs() {
		peers.scheduleReconcile(l)
	}
}

// sendHealth sends this node's health to a peer. It holds mu while sending, so that an older value
// cannot overtake a newer one.
func (peers *Peers) sendHealth(node uint64) {
	peers.mu.Lock()
	defer peers.mu.Unlock()
	if _, linked := peers.mu.links[node]; !linked {
		return
	}
	b := []byte{msgHealth, byte(peers.mu.health[peers.node])}
	if room, ok := peers.mu.rooms[peers.node]; ok {
		b = appendRoom(b, room)
		if budget, ok := peers.mu.retainedBudgets[peers.node]; ok {
			b = binary.AppendUvarint(b, uint64(budget))
		}
	}
	peers.post(node, b)
}

func (peers *Peers) hasFlag(node uint64, flag healthFlags) bool {
	peers.mu.Lock()
	defer peers.mu.Unlock()
	return peers.mu.health[node]&flag != 0
}

// isUp reports whether a node is this node or has a link to it.
func (peers *Peers) isUp(node uint64) bool {
	_, linked := peers.linkedSince(node)
	return linked || node == peers.node
}

// canStore reports whether a node is up and has disk space for log entries.
func (peers *Peers) canStore(node uint64) bool {
	return peers.isUp(node) && !peers.hasFlag(node, flagDiskLow)
}

// canReachQuorum reports whether a majority of the log's voters can store entries. If this node has
// no replica, it uses the voters from the catalog's placement. Those differ from the actual voters
// while replicas move.
func (l *ClusterLog) canReachQuorum() bool {
	l.mu.Lock()
	local, place := l.local, l.placement
	l.mu.Unlock()
	var voters []uint64
	if local != nil {
		voters = local.VoterNodes()
	}
	if voters == nil {
		for _, r := range place.Replicas() {
			if !r.Learner {
				voters = append(voters, r.Node)
			}
		}
	}
	return l.peers.assessVoters(voters).countSpareNodes() >= 0
}

// isUnavailable reports whether the log has no reachable leader or no quorum.
func (l *ClusterLog) isUnavailable() bool {
	return !l.peers.isUp(l.leaderNode()) || !l.canReachQuorum()
}

func (l *ClusterLog) isCatchingUp() bool {
	local := l.replica()
	return local != nil && local.IsCatchingUp()
}

func (l *ClusterLog) isVoter() bool {
	local := l.replica()
	return local != nil && slices.Contains(local.VoterNodes(), l.peers.node)
}

// HasSlowDisk reports whether a running node avoids leaderships because its disk is very slow.
func (con *Controller) HasSlowDisk(node uint64) bool {
	return con.o.Peers != nil && con.o.Peers.hasFlag(node, flagDiskSlow)
}

// HasStopped reports whether a peer has announced an orderly stop to this process, and has not
// linked again since. The node must be part of a cluster.
func (con *Controller) HasStopped(node uint64) bool {
	x := con.o.Peers
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.mu.stopped[node]
}

// UnavailableLogs returns the sorted names of the logs that have had no leader or no quorum for
// about three seconds, as seen by this node. The caller must not modify the slice.
func (con *Controller) UnavailableLogs() []string {
	if names := con.unavailable.Load(); names != nil {
		return *names
	}
	return nil
}

// LogsWithoutQuorum is like UnavailableLogs, but allows more time for elections. If a majority of a
// log's voters is available, the log is listed only after about 15 seconds without a leader.
func (con *Controller) LogsWithoutQuorum() []string {
	if names := con.withoutQuorum.Load(); names != nil {
		return *names
	}
	return nil
}

// NodeHealth reports whether a node is below storage.min_free, and whether its replicas have fallen
// behind their leaders. Both results are false if the node is down.
func (con *Controller) NodeHealth(node uint64) (diskLow, lagging bool) {
	x := con.o.Peers
	return x != nil && x.hasFlag(node, flagDiskLow), x != nil && x.hasFlag(node, flagLagging)
}

// CountStaleReplicas waits until this node's replicas have all entries that were committed before
// the call, or until ctx is done. It returns the number of replicas that are still behind.
//
// Replicas that cannot catch up are not counted: those of logs without a quorum, and all replicas
// while this node is low on disk space. The node must be part of a cluster.
func (con *Controller) CountStaleReplicas(ctx context.Context) int {
	if con.isDiskLow() {
		return 0
	}
	logs := con.o.Peers.allLogs()
	stale := make(chan struct{}, len(logs))
	var waits sync.WaitGroup
	for _, l := range logs {
		local := l.replica()
		if _, assigned := l.assignedReplica(); local == nil || !assigned || !l.canReachQuorum() {
			continue
		}
		waits.Go(func() {
			if local.WaitCaughtUp(ctx) != nil && !l.isUnavailable() {
				stale <- struct{}{}
			}
		})
	}
	waits.Wait()
	return len(stale)
}
