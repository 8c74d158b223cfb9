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

	"github.com/millrace-mq/millrace/internal/catalog"
)

// NodeEpoch is one life of a node, as recorded in the catalog. It is over when the node was not
// heard of for deathTime, or has begun anew: then another node, its successor, sees to the clients
// that were lost with it, and when that is done its next epoch may begin. So no two nodes do that,
// and none does it for clients that live on: a node which learns that its epoch was over parts with
// its clients before it begins the next.
type NodeEpoch struct {
	Number  uint64 `json:"number"`
	Process uint64 `json:"process"` // of the node: a number of its own for each start
	Up      bool   `json:"up"`
	// Successor is the node that sees to the clients, and SuccessorProcess that of it; 0: nobody
	// yet.
	Successor        uint64 `json:"heir,omitempty"`
	SuccessorProcess uint64 `json:"heir_process,omitempty"`
	// Settled says that it has. Last is what DeadNodeHandler.Settle gave then, also in the epochs
	// after.
	Settled bool   `json:"settled,omitempty"`
	Last    uint64 `json:"last,omitempty"`
}

// DeadNodeHandler deals with the clients of nodes whose epoch is over. One goroutine calls it.
type DeadNodeHandler interface {
	// Process is a number of this node's process, and of no other.
	Process() uint64
	// Down says that the epoch of another node is over.
	Down(node uint64)
	// Living gives all nodes whose epochs go on, when that has changed, and the highest
	// NodeEpoch.Last: connections that begin from now on have higher numbers.
	Living(nodes []uint64, last uint64)
	// Inherits tells whether this node knows all that is to be done for the clients of a process of
	// another one: yes, or it did when it last heard of it.
	Inherits(node, process uint64) (now, once bool)
	// Replaced tells whether this node has known a process of another one, and has met a later one.
	Replaced(node, process uint64) bool
	// Settle sees to those clients, and gives the number of the last connection that it knew of.
	// It may put that off, and is asked again.
	Settle(node uint64) (last uint64, done bool)
	// Settled says that some node has done it for another one.
	Settled(node, last uint64)
	// Vouch says, again and again, that the epoch of this node goes on.
	Vouch()
	// Finish waits until all that was published for this node's clients, who have gone, is at the
	// other nodes, and tells whether it is. last is above the numbers of all their connections.
	Finish() (last uint64, done bool)
	// Part ends the connections of this node's clients, and returns when that is done: others took
	// them for lost, up to the connection with the number last.
	Part(last uint64)
}

const (
	// epochsDocument is where the catalog has the epochs, in JSON by node. As a document it is kept
	// by nodes of a program that knows nothing of epochs, too.
	epochsDocument = "epochs"
	// deathTime is how long nobody may hear of a node before it counts as dead.
	deathTime = 3 * time.Second
	// successorTime is how long those go ahead who know what is to be done, and onceTime how long
	// those who know it best. Where nobody does, anybody may say that all is done.
	successorTime = 3 * time.Second
	onceTime      = 300 * time.Millisecond
	// awayTime is how long one may be silent of whom it is hoped that it knows.
	awayTime = 2 * time.Second
	// vouchTime is how long a node waits, after it has stood still or was cut off, until it is sure
	// that nobody takes it for dead.
	vouchTime = time.Second
	// byeTime is how long a node that stops tries to say so: the others may be stopping too.
	byeTime = 500 * time.Millisecond
	// blinkTime is how long a link may be away, as on a busy machine, without a doubt: deathTime is
	// longer than that and all that follows from it.
	blinkTime = 500 * time.Millisecond
	// epochPause is the time between two looks at who lives.
	epochPause = 250 * time.Millisecond
)

// nodeEpochTracker follows the epochs of all nodes. It belongs to one goroutine.
type nodeEpochTracker struct {
	d       *Controller
	self    uint64
	process uint64
	version uint64 // of the document that all is from
	all     map[uint64]NodeEpoch
	since   map[uint64]time.Time // when the epoch of a node was as it is now for the first time
	turned  time.Time            // when the last turn began
	doubt   time.Time            // when it was last not sure that the epoch of this node goes on
	// this process has an epoch, or had one, and has not parted with its clients since
	lives bool
	begin func()        // says that it has its first
	leave chan struct{} // closed when this node stops
	left  chan struct{} // closed when its epoch is over, or somebody else has to see to that
	// since when this node leads the catalog and stood still no more; zero: it does not lead
	leads time.Time
	stops uint64
}

// beginEpoch begins an epoch of this node, and returns when all agree on that.
func (d *Controller) beginEpoch(ctx context.Context) error {
	if d.o.Successor == nil {
		return nil
	}
	e := &nodeEpochTracker{
		d: d, self: d.o.Self.Number, process: d.o.Successor.Process(), since: map[uint64]time.Time{},
		leave: make(chan struct{}), left: make(chan struct{}),
	}
	d.epochs = e
	begun := make(chan struct{})
	e.begin = sync.OnceFunc(func() { close(begun) })
	d.running.Go(e.run)
	select {
	case <-begun:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (e *nodeEpochTracker) run() {
	tick := time.NewTicker(epochPause)
	defer tick.Stop()
	changed := e.d.catalog.changed()
	for {
		e.hear()
		e.watch()
		e.own()
		e.vouch()
		for node, is := range e.all {
			switch {
			case is.Up && e.d.o.Successor.Replaced(node, is.Process):
				// the new process is heard, and says so itself only when it has read its log
				e.end(node, is)
			case !is.Up && !is.Settled:
				e.inherit(node, is)
			}
		}
		select {
		case <-e.d.stopping.Done():
			return
		case <-e.leave:
			e.finish()
			return
		case <-changed:
		case <-tick.C:
			e.d.o.Peers.tellHeard(e.d.catalog.log.(*ClusterLog).leaderNode())
		}
	}
}

// finish has the epoch of this node be over, with nothing left to do for its clients: none of them
// is lost twice, and nobody waits for this node.
func (e *nodeEpochTracker) finish() {
	defer close(e.left)
	is := e.all[e.self]
	if !is.Up || is.Process != e.process {
		return
	}
	if last, done := e.d.o.Successor.Finish(); done {
		e.setWithin(byeTime, e.self, is, NodeEpoch{Number: is.Number, Process: is.Process, Settled: true, Last: last})
	}
}

// vouch says that the epoch of this node goes on, if that is sure: it has not stood still, and has
// had links to a majority, but for moments, for long enough to hear of the contrary.
func (e *nodeEpochTracker) vouch() {
	now, there := time.Now(), 1
	for node, is := range e.all {
		if node != e.self && is.Up && e.d.o.Peers.silence(node, now) < blinkTime {
			there++
		}
	}
	if now.Sub(e.turned) > vouchTime || 2*there <= len(e.all) {
		e.doubt = now
	}
	if e.turned = now; e.lives && now.Sub(e.doubt) > vouchTime {
		e.d.o.Successor.Vouch()
	}
}

// hear takes what the catalog says by now.
func (e *nodeEpochTracker) hear() {
	doc := e.d.Document(epochsDocument)
	if doc.Version == e.version && e.all != nil {
		return
	}
	was := e.all
	e.version, e.all = doc.Version, epochsIn(&doc)
	var living []uint64
	last := uint64(0)
	for node, is := range e.all {
		last = max(last, is.Last)
		if is.Up {
			living = append(living, node)
		}
	}
	e.d.o.Successor.Living(living, last)
	for node, is := range e.all {
		old, known := was[node]
		if old != is {
			e.since[node] = time.Now()
		}
		if !known || node == e.self {
			continue
		}
		if old.Up && (!is.Up || is.Number != old.Number) {
			e.d.o.Successor.Down(node)
		}
		if !old.Settled && is.Settled || is.Number != old.Number {
			e.d.o.Successor.Settled(node, is.Last)
		}
	}
}

// Lives tells whether a node does, as far as the nodes have agreed on it: see NodeEpoch.
func (d *Controller) Lives(node uint64) bool {
	doc := d.Document(epochsDocument)
	return epochsIn(&doc)[node].Up
}

func epochsIn(doc *catalog.ConfigDocument) map[uint64]NodeEpoch {
	all := map[uint64]NodeEpoch{}
	_ = json.Unmarshal([]byte(doc.Text), &all) // there is none at first
	return all
}

// set changes the epoch of a node, unless it is not as this node knows it any more. It tells
// whether that has come to be; if nobody knows, hear will tell.
func (e *nodeEpochTracker) set(node uint64, was, next NodeEpoch) bool {
	return e.setWithin(deathTime, node, was, next)
}

func (e *nodeEpochTracker) setWithin(limit time.Duration, node uint64, was, next NodeEpoch) bool {
	ctx, cancel := context.WithTimeout(e.d.stopping, limit)
	defer cancel()
	done := false
	_, err := e.d.Rewrite(ctx, epochsDocument, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		all := epochsIn(&now)
		if done = all[node] == was; !done {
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

// end has the epoch of a node be over.
func (e *nodeEpochTracker) end(node uint64, is NodeEpoch) {
	down := is
	down.Up = false
	e.set(node, is, down)
}

// own sees to the epochs of this node.
func (e *nodeEpochTracker) own() {
	switch is := e.all[e.self]; {
	case is.Up && is.Process == e.process:
		if !e.lives { // a majority has just said so
			e.lives = true
			e.d.o.Successor.Vouch()
		}
		e.begin()
	case is.Up:
		e.end(e.self, is) // that of the process before
	case is.Settled || is.Number == 0:
		if e.lives {
			e.d.log.Warn("the other nodes took this one for dead: its clients have to connect again", "epoch", is.Number)
			e.d.o.Successor.Part(is.Last)
			e.lives = false
		}
		e.set(e.self, is, NodeEpoch{Number: is.Number + 1, Process: e.process, Up: true, Last: is.Last})
	}
}

// inherit has this node see to the clients of a dead one, if nobody else does.
func (e *nodeEpochTracker) inherit(node uint64, is NodeEpoch) {
	if is.Successor == e.self && is.SuccessorProcess == e.process {
		settled := is
		settled.Last, settled.Settled = e.d.o.Successor.Settle(node)
		for settled.Settled && !e.set(node, is, settled) && e.d.stopping.Err() == nil {
			if e.hear(); e.all[node] != is {
				return
			}
		}
		return
	}
	if successor := e.all[is.Successor]; successor.Up && successor.Process == is.SuccessorProcess {
		return
	}
	patience := successorTime
	switch now, once := e.d.o.Successor.Inherits(node, is.Process); {
	case now, !e.others(node):
		patience = 0
	case once:
		patience = onceTime
	}
	if time.Since(e.since[node]) < patience {
		return
	}
	claimed := is
	claimed.Successor, claimed.SuccessorProcess = e.self, e.process
	e.set(node, is, claimed)
}

// others tells whether there are nodes beside this one that may know what is to be done for the
// clients of a dead one.
func (e *nodeEpochTracker) others(dead uint64) bool {
	now := time.Now()
	for node, is := range e.all {
		if is.Up && node != dead && node != e.self && e.d.o.Peers.silence(node, now) < awayTime {
			return true
		}
	}
	return false
}

// watch finds out which nodes are dead, where this one leads the catalog.
func (e *nodeEpochTracker) watch() {
	now, x := time.Now(), e.d.o.Peers
	leads, nodes := e.d.catalog.leads(), e.d.catalog.state().Nodes
	stops := x.stops()
	switch {
	case !leads:
		e.leads = time.Time{}
	case e.leads.IsZero() || stops != e.stops:
		e.leads = now
	}
	// the others have not had the time to say whom they hear
	if e.stops = stops; !leads || now.Sub(e.leads) < 4*epochPause {
		return
	}
	for _, node := range slices.SortedFunc(maps.Keys(e.all), cmp.Compare[uint64]) {
		is := e.all[node]
		belongs := slices.ContainsFunc(nodes, func(n catalog.Node) bool { return n.Number == node })
		switch {
		case is.Up && node != e.self && x.silence(node, now) > deathTime:
			e.end(node, is)
		case is.Settled && !belongs:
			e.set(node, is, NodeEpoch{})
		}
	}
}

// silence is how long nobody has heard of a node.
func (x *Peers) silence(node uint64, now time.Time) time.Duration {
	x.mu.Lock()
	defer x.mu.Unlock()
	at, known := x.mu.heard[node]
	switch {
	case !known:
		at = x.began
	case at.IsZero():
		return 0
	}
	return now.Sub(at)
}

// tellHeard tells the leader of the catalog which nodes this one has links to: it may have none
// itself.
func (x *Peers) tellHeard(leader uint64) {
	if leader == 0 || leader == x.node {
		return
	}
	b := []byte{msgHeardOf, catalog.Group}
	x.mu.Lock()
	for node, at := range x.mu.heard {
		if at.IsZero() {
			b = binary.AppendUvarint(b, node)
		}
	}
	x.mu.Unlock()
	x.post(leader, b)
}

// heardOf takes what tellHeard has sent.
func (x *Peers) heardOf(r *peerMessageDecoder) {
	now := time.Now()
	x.mu.Lock()
	defer x.mu.Unlock()
	for r.Uvarint(); len(r.Rest) > 0 && !r.Bad; {
		node := r.Uvarint()
		if at, known := x.mu.heard[node]; !known || !at.IsZero() {
			x.mu.heard[node] = now
		}
	}
}
