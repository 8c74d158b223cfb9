package replicas

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// A committed catalog change is in effect on a node only when that node has applied it to its
// queues and its clients. See docs/design/admin-changes.md.

// barrierTimeout limits AwaitNodes, so that a node with a stalled disk cannot block changes.
const barrierTimeout = 5 * time.Second

// MarkReconciled records that this node's queues match the table that Reconcile last returned. The
// goroutine that called Reconcile must call it.
func (con *Controller) MarkReconciled() {
	if con.o.Peers != nil {
		con.o.Peers.reconciled.Store(con.reconciling)
	}
}

// ApplyDocuments calls apply, which must put the current documents into effect, and then records
// that for AwaitNodes. Only the goroutine that receives from DocumentsChanged may call it.
func (con *Controller) ApplyDocuments(apply func()) {
	index := con.catalog.applied()
	apply()
	if con.o.Peers != nil {
		con.o.Peers.documents.Store(index)
	}
}

// effectiveIndex returns the catalog index up to which all changes are in effect on this node.
func (peers *Peers) effectiveIndex() uint64 {
	return min(peers.reconciled.Load(), peers.documents.Load())
}

// IsInEffect reports whether the catalog changes up to index are in effect on this cluster node.
func (con *Controller) IsInEffect(index uint64) bool { return con.o.Peers.effectiveIndex() >= index }

// NoteCommitted records that the catalog entry with the given index is committed. This node may not
// have applied it yet.
func (con *Controller) NoteCommitted(index uint64) {
	for {
		known := con.committed.Load()
		if known >= index || con.committed.CompareAndSwap(known, index) {
			return
		}
	}
}

// CommittedIndex returns the index of the last catalog change that this node knows of.
func (con *Controller) CommittedIndex() uint64 {
	return max(con.committed.Load(), con.catalog.lastChange.Load())
}

// AwaitNodes waits until the catalog changes up to CommittedIndex are in effect on this node and on
// every linked node. It returns the names of the nodes that did not confirm that, including those
// without a link. They apply the changes when they catch up.
//
// It waits for about 5 seconds at most, or until ctx is done. On a standalone node it does nothing.
func (con *Controller) AwaitNodes(ctx context.Context) (unconfirmed []string) {
	peers := con.o.Peers
	if peers == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, barrierTimeout)
	defer cancel()
	index, nodes := con.CommittedIndex(), con.Table().Nodes
	confirmed := make([]bool, len(nodes))
	var running sync.WaitGroup
	for i, n := range nodes {
		running.Go(func() { confirmed[i] = peers.awaitInEffect(ctx, n.Number, index) })
	}
	running.Wait()
	for i, n := range nodes {
		if !confirmed[i] && !con.IsRemoved(n.Number) { // the change may be the node's removal
			unconfirmed = append(unconfirmed, n.Name)
		}
	}
	slices.Sort(unconfirmed)
	return unconfirmed
}

// awaitInEffect waits until the catalog entry with the given index is in effect on a node, which
// may be this node. It returns false if there is no link to the node, or if ctx is done first,
// which it can notice up to queryTimeout late.
func (peers *Peers) awaitInEffect(ctx context.Context, node, index uint64) bool {
	for delay := time.Millisecond; ; delay = min(2*delay, 50*time.Millisecond) {
		var effective uint64
		var err error
		switch _, up := peers.linkedSince(node); {
		case node == peers.node:
			effective = peers.effectiveIndex()
		case !up:
			return false
		default:
			err = peers.Query(node, catalog.Group, &effective, queryReconciled, nil)
		}
		if err == nil && effective >= index {
			return true
		}
		if !clock.Sleep(ctx, delay) {
			return false
		}
	}
}
