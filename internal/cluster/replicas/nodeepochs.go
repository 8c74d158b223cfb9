package replicas

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

// NodeEpoch is one period during which a node is alive, as recorded in the catalog. An epoch ends
// when the node restarts, or when no node has had contact with it for nodeDeathTimeout. One node is
// then chosen as the successor. It publishes the will messages of the clients whose connections
// were lost, which is called settling the epoch. A node's next epoch may begin only after its
// previous epoch is settled.
//
// This ensures that only one node publishes these will messages. It also ensures that no client
// stays connected after its will message was published: a node that learns that its epoch has ended
// disconnects its clients before it starts a new epoch.
type NodeEpoch struct {
	Number  uint64 `json:"number"`
	Process uint64 `json:"process"` // identifies the node's process; differs for each start
	Up      bool   `json:"up"`
	// Successor is the node that publishes the will messages after this epoch has ended, and
	// SuccessorProcess identifies that node's process. Both are 0 until a node takes the task.
	Successor        uint64 `json:"heir,omitempty"`
	SuccessorProcess uint64 `json:"heir_process,omitempty"`
	// Settled is true once the will messages of the ended epoch have been published.
	//
	// Last is the highest number that any client connection on the node had, as returned by
	// DeadNodeHandler.SettleNode. Its value is carried over to later epochs.
	Settled bool   `json:"settled,omitempty"`
	Last    uint64 `json:"last,omitempty"`
}

// DeadNodeHandler handles the clients of nodes whose epoch has ended. Its methods are called from a
// single goroutine.
type DeadNodeHandler interface {
	// Process returns a number that uniquely identifies this node's process.
	Process() uint64
	// EpochEnded is called when the epoch of another node has ended.
	EpochEnded(node uint64)
	// SetEpochs is called before each SetLiveNodes. own is the number of this node's latest epoch.
	// ended maps each node that has no active epoch to the number of its last one.
	SetEpochs(own uint64, ended map[uint64]uint64)
	// SetLiveNodes is called whenever the epoch of any node changes. The first argument lists the
	// nodes whose epoch is active. The second is the highest NodeEpoch.Last of all nodes. New
	// client connections must get numbers above that value.
	SetLiveNodes(nodes []uint64, last uint64)
	// HasClientState reports whether this node has a copy of the client state of another node's
	// process. That state is needed to publish the will messages of the process's clients. The
	// first result is true if the copy is complete and current. The second is true if the copy was
	// complete at the last contact with that process.
	HasClientState(node, process uint64) (now, once bool)
	// ProcessReplaced reports whether this node has seen the given process of another node, and has
	// since seen a newer process of that node.
	ProcessReplaced(node, process uint64) bool
	// SettleNode publishes the will messages of a dead node's clients, and returns the highest
	// connection number known for that node. It may postpone the work by returning false, and is
	// then called again later. process identifies the process that was declared dead.
	SettleNode(node, process uint64) (last uint64, done bool)
	// NodeSettled is called when the catalog records that the will messages of another node's
	// clients have been published. The second argument is the highest connection number that those
	// will messages cover.
	NodeSettled(node, last uint64)
	// ConfirmAlive is called periodically while this node's epoch is known to be active.
	ConfirmAlive()
	// FlushForShutdown is called after this node's clients have disconnected. It waits until the
	// other nodes have received all messages published for these clients. It returns a number that
	// is higher than all of this node's connection numbers, and whether the messages were received.
	FlushForShutdown() (last uint64, done bool)
	// DisconnectClients closes the connections of this node's clients and waits until they are
	// closed. It is called after the cluster has declared this node dead and has published the will
	// messages. The argument is the highest connection number that those will messages cover.
	DisconnectClients(last uint64)
}

const (
	// epochsDocument is the name of the catalog document that holds the epochs, as JSON keyed by
	// node number.
	epochsDocument = "epochs"
	// nodeDeathTimeout is how long a node must be out of contact with all nodes before it is
	// declared dead.
	nodeDeathTimeout = 3 * time.Second
	// These delays decide which node becomes the successor of a dead node. A node that has current
	// state for the dead node's clients takes the role at once. A node with stale state waits
	// staleStateSuccessionDelay, and a node with no state waits noStateSuccessionDelay. The node
	// with the most recent state therefore takes the role first, and a successor is found even if
	// no node has the state.
	noStateSuccessionDelay    = 3 * time.Second
	staleStateSuccessionDelay = 300 * time.Millisecond
	// candidateTimeout is how long a node may be out of contact and still count as a possible
	// successor of a dead node.
	candidateTimeout = 2 * time.Second
	// confirmDelay is how long a node waits after a process pause or a network partition before it
	// can be sure that it was not declared dead.
	confirmDelay = time.Second
	// epochEndTimeout limits how long a stopping node tries to record the end of its epoch. There
	// may be no quorum if other nodes are stopping too.
	epochEndTimeout = 500 * time.Millisecond
	// linkGracePeriod is how long a link may be down, for example on a busy machine, before
	// confirmAlive counts the peer as unreachable. It must be well below nodeDeathTimeout, so that
	// a node stops confirming that it is alive before it can be declared dead.
	linkGracePeriod = 500 * time.Millisecond
	// epochCheckInterval is how often the liveness of nodes is checked.
	epochCheckInterval = 250 * time.Millisecond
)

// nodeEpochTracker tracks and updates the epochs of all nodes. It is owned by a single goroutine.
type nodeEpochTracker struct {
	controller *Controller
	self       uint64
	process    uint64
	version    uint64 // version of the epochs document last loaded
	all        map[uint64]NodeEpoch
	since      map[uint64]time.Time // when each node's epoch record was last seen to change
	lastCheck  time.Time            // when confirmAlive last ran
	lastDoubt  time.Time            // when this node was last unsure that its epoch is active
	// active is true from the start of this process's epoch until DisconnectClients is called.
	active bool
	begin  func()        // signals that this process's first epoch has started
	leave  chan struct{} // closed when this node stops
	// left is closed during shutdown, once this node has ended its epoch or has given up trying.
	left chan struct{}
	// leaderSince is when this node became the catalog leader or, if later, last resumed from a
	// process pause. It is zero if this node is not the leader.
	leaderSince time.Time
	pauses      uint64
}

// beginEpoch starts the epoch tracker, which runs until shutdown, and waits until the catalog has
// committed a new epoch for this node.
func (con *Controller) beginEpoch(ctx context.Context) error {
	if con.o.Successor == nil {
		return nil
	}
	e := &nodeEpochTracker{
		controller: con, self: con.o.Self.Number, process: con.o.Successor.Process(), since: map[uint64]time.Time{},
		leave: make(chan struct{}), left: make(chan struct{}),
	}
	con.epochs = e
	begun := make(chan struct{})
	e.begin = sync.OnceFunc(func() { close(begun) })
	con.running.Go(e.run)
	select {
	case <-begun:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (e *nodeEpochTracker) run() {
	tick := time.NewTicker(epochCheckInterval)
	defer tick.Stop()
	changed := e.controller.catalog.watch()
	for {
		e.refresh()
		e.detectDeadNodes()
		e.advanceOwnEpoch()
		e.confirmAlive()
		for node, is := range e.all {
			switch {
			case is.Up && e.controller.o.Successor.ProcessReplaced(node, is.Process):
				// The other node has restarted, so end its old epoch now. Its new process would
				// also end that epoch, but only after it has replayed its log.
				e.end(node, is)
			case !is.Up && !is.Settled:
				e.succeedOrSettle(node, is)
			}
		}
		select {
		case <-e.controller.stopping.Done():
			return
		case <-e.leave:
			e.finish()
			return
		case <-changed:
		case <-tick.C:
			e.controller.o.Peers.reportReachable(e.controller.catalog.log.(*ClusterLog).leaderNode())
		}
	}
}

// finish ends this node's epoch at shutdown and marks it settled. Other nodes then neither publish
// its clients' will messages a second time nor wait for nodeDeathTimeout.
func (e *nodeEpochTracker) finish() {
	defer close(e.left)
	is := e.all[e.self]
	if !is.Up || is.Process != e.process {
		return
	}
	if last, done := e.controller.o.Successor.FlushForShutdown(); done {
		e.setWithin(epochEndTimeout, e.self, is, NodeEpoch{Number: is.Number, Process: is.Process, Settled: true, Last: last})
	}
}

// confirmAlive calls DeadNodeHandler.ConfirmAlive if this node's epoch is certainly active. That
// requires two conditions to have held for the last confirmDelay: the process was not paused, and
// it had links to a majority of the nodes. Link outages shorter than linkGracePeriod are ignored.
// If this node had been declared dead, it would have received that catalog change during this time.
func (e *nodeEpochTracker) confirmAlive() {
	now, reachable := time.Now(), 1
	for node, is := range e.all {
		if node != e.self && is.Up && e.controller.o.Peers.timeSinceContact(node, now) < linkGracePeriod {
			reachable++
		}
	}
	if now.Sub(e.lastCheck) > confirmDelay || 2*reachable <= len(e.all) {
		e.lastDoubt = now
	}
	e.lastCheck = now
	if e.active && now.Sub(e.lastDoubt) > confirmDelay {
		e.controller.o.Successor.ConfirmAlive()
	}
}

// refresh reloads the epochs from the catalog and reports any changes to the DeadNodeHandler.
func (e *nodeEpochTracker) refresh() {
	doc := e.controller.Document(epochsDocument)
	if doc.Version == e.version && e.all != nil {
		return
	}
	was := e.all
	e.version, e.all = doc.Version, parseEpochs(&doc)
	var living []uint64
	ended := map[uint64]uint64{}
	last := uint64(0)
	for node, is := range e.all {
		last = max(last, is.Last)
		if is.Up {
			living = append(living, node)
		} else {
			ended[node] = is.Number
		}
	}
	e.controller.o.Successor.SetEpochs(e.all[e.self].Number, ended)
	e.controller.o.Successor.SetLiveNodes(living, last)
	for node, is := range e.all {
		old, known := was[node]
		if old != is {
			e.since[node] = time.Now()
		}
		if !known || node == e.self {
			continue
		}
		if old.Up && (!is.Up || is.Number != old.Number) {
			e.controller.o.Successor.EpochEnded(node)
		}
		if !old.Settled && is.Settled || is.Number != old.Number {
			e.controller.o.Successor.NodeSettled(node, is.Last)
		}
	}
}

// IsAlive reports whether the catalog records an active epoch for the node; see NodeEpoch.
func (con *Controller) IsAlive(node uint64) bool {
	doc := con.Document(epochsDocument)
	return parseEpochs(&doc)[node].Up
}

// IsSettled reports whether the node's last epoch has ended, and the wills of its clients have been
// published. That is also true of a node that has never had an epoch.
func (con *Controller) IsSettled(node uint64) bool {
	doc := con.Document(epochsDocument)
	epoch := parseEpochs(&doc)[node]
	return epoch.Settled || epoch.Number == 0
}

func parseEpochs(doc *catalog.ConfigDocument) map[uint64]NodeEpoch {
	all := map[uint64]NodeEpoch{}
	_ = json.Unmarshal([]byte(doc.Text), &all) // the document is empty before the first epoch
	return all
}

// set is a compare-and-swap on a node's epoch. It stores the new value (next) only if the catalog
// still holds the old value (was), and reports whether it did. If the outcome is unknown it returns
// false, and a later refresh shows the result.
func (e *nodeEpochTracker) set(node uint64, was, next NodeEpoch) bool {
	return e.setWithin(nodeDeathTimeout, node, was, next)
}

func (e *nodeEpochTracker) setWithin(limit time.Duration, node uint64, was, next NodeEpoch) bool {
	ctx, cancel := context.WithTimeout(e.controller.stopping, limit)
	defer cancel()
	done := false
	_, err := e.controller.UpdateDocument(ctx, epochsDocument, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		all := parseEpochs(&now)
		done = all[node] == was
		if !done {
			return now, nil
		}
		all[node] = next
		if next == (NodeEpoch{}) {
			delete(all, node)
		}
		b, err := json.Marshal(all)
		now.Text = string(b)
		return now, err
	})
	return done && err == nil
}

// end marks a node's epoch as ended.
func (e *nodeEpochTracker) end(node uint64, is NodeEpoch) {
	down := is
	down.Up = false
	e.set(node, is, down)
}

// advanceOwnEpoch performs the next step towards an active epoch for this process. It ends an epoch
// left by the previous process, and starts a new one once the old one is settled.
func (e *nodeEpochTracker) advanceOwnEpoch() {
	switch is := e.all[e.self]; {
	case is.Up && is.Process == e.process:
		if !e.active { // a quorum has just committed this epoch
			e.active = true
			e.controller.o.Successor.ConfirmAlive()
		}
		e.begin()
	case is.Up:
		e.end(e.self, is) // the epoch belongs to this node's previous process
	case is.Settled || is.Number == 0:
		if e.active {
			e.controller.log.Warn("the cluster declared this node dead; disconnecting its clients", "epoch", is.Number)
			e.controller.o.Successor.DisconnectClients(is.Last)
			e.active = false
		}
		e.set(e.self, is, NodeEpoch{Number: is.Number + 1, Process: e.process, Up: true, Last: is.Last})
	}
}

// succeedOrSettle handles an epoch that has ended. If this node is the epoch's successor, it
// publishes the will messages and marks the epoch settled. If the epoch has no live successor, this
// node takes that role. It may wait first, so that a node with more recent client state
// can take it; see noStateSuccessionDelay.
func (e *nodeEpochTracker) succeedOrSettle(node uint64, is NodeEpoch) {
	if is.Successor == e.self && is.SuccessorProcess == e.process {
		settled := is
		settled.Last, settled.Settled = e.controller.o.Successor.SettleNode(node, is.Process)
		settled.Last = max(settled.Last, is.Last)
		for settled.Settled && !e.set(node, is, settled) && e.controller.stopping.Err() == nil {
			e.refresh()
			if e.all[node] != is {
				return
			}
		}
		return
	}
	if successor := e.all[is.Successor]; successor.Up && successor.Process == is.SuccessorProcess {
		return
	}
	timeout := noStateSuccessionDelay
	switch now, once := e.controller.o.Successor.HasClientState(node, is.Process); {
	case now, !e.hasOtherCandidates(node):
		timeout = 0
	case once:
		timeout = staleStateSuccessionDelay
	}
	// The delay starts again when a successor's own epoch ends.
	if time.Since(e.since[node]) < timeout || time.Since(e.since[is.Successor]) < timeout {
		return
	}
	taken := is
	taken.Successor, taken.SuccessorProcess = e.self, e.process
	e.set(node, is, taken)
}

// hasOtherCandidates reports whether another live node could become the successor of the dead node.
func (e *nodeEpochTracker) hasOtherCandidates(dead uint64) bool {
	now := time.Now()
	for node, is := range e.all {
		if is.Up && node != dead && node != e.self && e.controller.o.Peers.timeSinceContact(node, now) < candidateTimeout {
			return true
		}
	}
	return false
}

// detectDeadNodes ends the epochs of nodes that are out of contact, and deletes the settled epochs
// of removed nodes. It acts only on the catalog leader.
func (e *nodeEpochTracker) detectDeadNodes() {
	now, x := time.Now(), e.controller.o.Peers
	leads, nodes := e.controller.catalog.isLeader(), e.controller.catalog.state().Nodes
	stops := x.pauseCount()
	switch {
	case !leads:
		e.leaderSince = time.Time{}
	case e.leaderSince.IsZero() || stops != e.pauses:
		e.leaderSince = now
	}
	// A node that has just become the catalog leader, or has just resumed from a process pause,
	// does not declare any node dead yet. It first gives its peers time to report which nodes they
	// can reach.
	e.pauses = stops
	if !leads || now.Sub(e.leaderSince) < 4*epochCheckInterval {
		return
	}
	for _, node := range slices.SortedFunc(maps.Keys(e.all), cmp.Compare[uint64]) {
		is := e.all[node]
		belongs := slices.ContainsFunc(nodes, func(n catalog.Node) bool { return n.Number == node })
		switch {
		case is.Up && node != e.self && x.timeSinceContact(node, now) > nodeDeathTimeout:
			e.end(node, is)
		case is.Settled && !belongs:
			e.set(node, is, NodeEpoch{})
		}
	}
}

// timeSinceContact returns how long ago a node was last linked to this node or reported as
// reachable by a peer. It returns 0 while this node has a link to it.
func (peers *Peers) timeSinceContact(node uint64, now time.Time) time.Duration {
	peers.mu.Lock()
	defer peers.mu.Unlock()
	at, known := peers.mu.heard[node]
	switch {
	case !known:
		at = peers.began
	case at.IsZero():
		return 0
	}
	return now.Sub(at)
}

// reportReachable sends the catalog leader the list of nodes that this node has links to. The
// leader then does not declare a listed node dead, even if the leader's own link to that node is
// down.
func (peers *Peers) reportReachable(leader uint64) {
	if leader == 0 || leader == peers.node {
		return
	}
	b := []byte{msgReachable}
	peers.mu.Lock()
	for node, at := range peers.mu.heard {
		if at.IsZero() {
			b = binary.AppendUvarint(b, node)
		}
	}
	peers.mu.Unlock()
	peers.post(leader, b)
}

// handleReachable handles a message sent by reportReachable, and updates the last contact time of
// each listed node.
func (peers *Peers) handleReachable(r *peerMessageDecoder) {
	now := time.Now()
	peers.mu.Lock()
	defer peers.mu.Unlock()
	for len(r.Rest) > 0 && !r.Bad {
		node := r.Uvarint()
		if at, known := peers.mu.heard[node]; !known || !at.IsZero() {
			peers.mu.heard[node] = now
		}
	}
}
