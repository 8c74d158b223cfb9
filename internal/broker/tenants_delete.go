package broker

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// This file deletes the data of a suspended tenant, in steps that yield to traffic.

const (
	// deletionStep is the number of sessions or retained messages per step and event loop.
	deletionStep = 8
	// deletionPause follows each step. The pacer alone would raise the lag to its target, which is
	// several times the latency of a quiet cluster.
	deletionPause = 10 * time.Millisecond
	// deletionCost is the nominal CPU time for deleting one of them, on all nodes together.
	deletionCost = 50 * time.Microsecond
)

func (ts *Tenants) stepSize() int { return deletionStep * len(ts.b.loops) }

func (ts *Tenants) pace() {
	time.Sleep(deletionPause)
	ts.b.Overload.pacer.Wait(fairshare.Deleting, time.Duration(ts.stepSize())*deletionCost)
}

// DeleteSessions deletes a tenant's offline sessions on this node with their wills, and waits until
// that is committed. It returns the number of sessions that it found, also if they are connected.
// The tenant has no session in the shards that this node serves once a call returns 0 and nil.
// It calls check before each step, which may cancel ctx. It must not run on an event loop.
func (ts *Tenants) DeleteSessions(ctx context.Context, t tenant.ID, check func()) (found int, err error) {
	b := ts.b
	if err := b.Shards.AwaitLoaded(ctx); err != nil {
		return 0, err
	}
	b.Wills.discardHeld(t)
	var step []*Client
	deleteStep := func() {
		check()
		if ctx.Err() == nil {
			ts.deleteOffline(step)
		}
		step = step[:0]
	}
	b.clients.each(func(c *Client) {
		if c.tenant() != t || ctx.Err() != nil {
			return
		}
		found++
		step = append(step, c)
		if len(step) == ts.stepSize() {
			deleteStep()
			ts.pace()
		}
	})
	deleteStep()
	if ctx.Err() != nil {
		return found, context.Cause(ctx)
	}
	return found, b.Shards.waitForCommits(ctx)
}

// DropDeliveries drops the undelivered messages with a tenant's topics, including its events, from
// the sessions that this node serves, and waits until that is committed. check is as for
// DeleteSessions. It must not run on an event loop.
func (ts *Tenants) DropDeliveries(ctx context.Context, t tenant.ID, check func()) error {
	b := ts.b
	if err := b.Shards.AwaitLoaded(ctx); err != nil {
		return err
	}
	isOfOthers := func(m *message.Message) bool { return !t.OwnsBytes(m.Topic) && !t.OwnsGlobalEvent(m.Topic) }
	b.clients.each(func(c *Client) {
		if c.tenant() != "" || c.load() == 0 {
			return
		}
		if check(); ctx.Err() != nil {
			return
		}
		b.poller.Turn(func(turn *netpoll.Turn) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if !c.hasFlag(dead) && c.sess.DropUnauthorized(isOfOthers) > 0 {
				b.worker(turn).MarkDirty()
			}
		})
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return b.Shards.waitForCommits(ctx)
}

// deleteOffline drops the clients' wills, and deletes the sessions of the offline ones. It uses one
// turn, so that the sessions of a shard share a log entry.
func (ts *Tenants) deleteOffline(clients []*Client) {
	b := ts.b
	isConnected := func(c *Client) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.sess.DropWill()
		return c.activeConn != nil
	}
	offline := slices.DeleteFunc(clients, isConnected)
	for _, c := range offline {
		b.Shards.cancelReattach(c)
	}
	b.poller.Turn(func(t *netpoll.Turn) {
		for _, c := range offline {
			b.worker(t).deleteOffline(c)
		}
	})
}

// discardHeld discards the held wills of a tenant's clients, here and on the peers.
func (ws *Wills) discardHeld(t tenant.ID) {
	var discarded []heldWill
	ws.dropHeldWills(func(h *heldWill) bool {
		isOfTenant := strings.HasPrefix(h.clientID, t.Qualify(""))
		if isOfTenant {
			discarded = append(discarded, *h)
		}
		return isOfTenant
	})
	for _, h := range discarded {
		if ws.b.peers != nil {
			ws.b.peers.Disconnected(h.clientID, h.number)
		}
	}
}

// ClearRetained clears a tenant's retained messages and offline statuses, as RetainedMessages.Clear
// does. check is as for DeleteSessions. It must not run on an event loop.
func (ts *Tenants) ClearRetained(ctx context.Context, t tenant.ID, check func()) error {
	for _, filter := range t.Filters() {
		for done := false; !done; ts.pace() {
			check()
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			var err error
			_, done, err = ts.b.Retained.Clear(ctx, filter, ts.stepSize())
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// ForgetDiagnostics deletes the refusals, drops and ended connections of a tenant on this node.
func (ts *Tenants) ForgetDiagnostics(t tenant.ID) {
	ts.b.refusals.Forget(t)
	ts.b.Directory.ended.Forget(t)
}
