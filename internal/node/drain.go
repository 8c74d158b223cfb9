package node

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// drainOptions returns the options for disconnecting the clients of all network listeners, at the
// rate set by node.drain_rate.
func (n *Node) drainOptions(within time.Duration) broker.DrainOptions {
	isNetwork := func(listener string) bool { return listener != InProcessListener && !isOwnListener(listener) }
	return broker.DrainOptions{Includes: isNetwork, Rate: n.drainRate, Within: within}
}

// drainForStop moves clients to the other nodes before a shutdown, while this node still serves its
// sessions and queues. Of the time until the deadline of ctx, it spends at most half on
// disconnecting clients, and leaves the last quarter for the rest of the shutdown. It does nothing
// if no other node could serve the clients.
func (n *Node) drainForStop(ctx context.Context) {
	if n.listeners == nil || n.Err() != nil || !n.routing.HasLinkedMajority() {
		return
	}
	began, budget := time.Now(), time.Duration(math.MaxInt64)
	if deadline, ok := ctx.Deadline(); ok {
		budget = deadline.Sub(began)
	}
	if budget > 0 {
		n.broker.Drain(ctx, n.drainOptions(budget/2))
		n.store.Replicas.SetServing(false)
		// Moving shards one by one takes seconds over a slow link.
		if n.broker.Shards.HasManySessions() {
			n.store.Replicas.HandOverSessions(budget/4*3 - time.Since(began))
		}
		n.broker.Wills.AwaitHeld(ctx, budget/4*3-time.Since(began))
	}
}

// shedsClients reports whether the node is drained and is configured to disconnect its clients.
func (n *Node) shedsClients() bool { return n.drainRate > 0 && n.isDrained() }

func (n *Node) isDrained() bool {
	return slices.Contains(n.store.Replicas.Drained(), n.store.Member.ID().Node)
}

const (
	drainPollInterval = time.Second
	// drainDelay is how long a drained node waits before it disconnects clients. It gives load
	// balancers time to notice that the node is not ready.
	drainDelay = 3 * time.Second
	// drainRepeat is the pause before clients that have returned to a drained node are disconnected
	// again.
	drainRepeat = 30 * time.Second
)

// watchDrainedState disconnects the node's clients while it is drained. It returns when the node
// stops.
func (n *Node) watchDrainedState() {
	for n.awaitShedding(true) {
		ctx, cancel := context.WithCancel(n.watchCtx)
		n.watchers.Go(func() {
			for pause := drainDelay; clock.Sleep(ctx, pause); pause = drainRepeat {
				n.broker.Drain(ctx, n.drainOptions(0))
			}
		})
		n.awaitShedding(false)
		cancel()
	}
}

// watchHalt closes the listeners and disconnects all clients once the cluster has permanently
// refused this node, for example after its removal. The node would otherwise acknowledge retained
// messages that never reach the cluster. watchHalt returns when the node stops.
func (n *Node) watchHalt() {
	select {
	case <-n.starting.halted:
	case <-n.watchCtx.Done():
		return
	}
	n.listeners.Close()
	atOnce := n.drainOptions(0)
	atOnce.Rate = math.MaxInt32
	n.broker.Drain(n.watchCtx, atOnce)
	n.broker.Wills.AwaitHeld(n.watchCtx, drainDelay)
	close(n.disconnected)
	// Repeat, because an open connection may send its CONNECT later.
	for clock.Sleep(n.watchCtx, drainPollInterval) {
		n.broker.Drain(n.watchCtx, atOnce)
	}
}

// awaitDisconnected blocks until watchHalt has disconnected the clients, or ctx is done.
func (n *Node) awaitDisconnected(ctx context.Context) {
	select {
	case <-n.disconnected:
	case <-n.watchCtx.Done():
	case <-ctx.Done():
	}
}

// awaitShedding blocks until shedsClients returns the given value. It returns false if the node
// stops first.
func (n *Node) awaitShedding(want bool) bool {
	for clock.Sleep(n.watchCtx, drainPollInterval) {
		if n.shedsClients() == want {
			return true
		}
	}
	return false
}
