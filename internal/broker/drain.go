package broker

import (
	"context"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// drainInterval is the time between two batches of disconnects.
const drainInterval = 20 * time.Millisecond

// DrainOptions selects which clients Drain disconnects, and how fast.
type DrainOptions struct {
	// Includes reports whether the clients of a listener are disconnected. It may run on an event
	// loop.
	Includes func(listener string) bool
	// Rate is the number of clients to disconnect per second. If it is 0, Drain disconnects only
	// the clients whose wills are held in memory, all at once, so that AwaitHeld can wait for
	// those wills.
	Rate int
	// The Within field, if positive, is a time limit for the drain. Drain raises the rate as far as
	// necessary to meet that limit.
	Within time.Duration
}

// Drain disconnects the clients whose sockets are on this node, as a shutdown does. It ignores
// clients that connect during the call. It blocks until it has finished or ctx is done, and must
// not be called on an event loop.
func (b *Broker) Drain(ctx context.Context, o DrainOptions) {
	list := b.listLocalClients(o)
	rate := math.Inf(1)
	if o.Rate > 0 {
		list, rate = append(list, b.listProxiedClients(ctx, o)...), float64(o.Rate)
		if o.Within > 0 {
			rate = max(rate, float64(len(list))/o.Within.Seconds())
		}
		if len(list) > 0 {
			b.o.Log.Info("disconnecting clients", "clients", len(list), "per_second", int(rate))
		}
	}
	began := time.Now()
	for i, disconnect := range list {
		for time.Since(began).Seconds() < float64(i)/rate {
			select {
			case <-time.After(drainInterval):
			case <-ctx.Done():
				return
			}
		}
		disconnect()
	}
	b.awaitBulkTasks(ctx.Done())
}

// listLocalClients returns a disconnect function for each selected client whose socket and session
// are both on this node.
func (b *Broker) listLocalClients(o DrainOptions) (list []func()) {
	b.clients.each(func(c *Client) {
		if connection := c.connection(); connection != nil && !connection.conn.Multiplexed() && o.Includes(connection.listener) && (o.Rate > 0 || c.hasFlag(willGuarded)) {
			list = append(list, b.prepareDisconnect(connection.conn))
		}
	})
	return list
}

// listProxiedClients is like listLocalClients for the clients whose sessions are on other nodes or
// are moving.
func (b *Broker) listProxiedClients(ctx context.Context, o DrainOptions) (list []func()) {
	for _, l := range b.loops {
		found := make(chan []func(), 1)
		l.Do(func(t *netpoll.Turn) {
			var part []func()
			visit := func(socket *netpoll.Conn, listener string) {
				if o.Includes(listener) {
					part = append(part, b.prepareDisconnect(socket))
				}
			}
			for c := range b.worker(t).reattaching {
				visit(c.conn, c.listener)
			}
			for _, p := range b.worker(t).parked {
				visit(p.socket, p.tracker.listener)
			}
			b.forwarder.EachSocket(t, visit)
			found <- part
		})
		select {
		case part := <-found:
			list = append(list, part...)
		case <-ctx.Done():
		}
	}
	return list
}

// prepareDisconnect returns a function that disconnects the client of a socket. The function works
// no matter which node owns the client's session when it runs, and may be called from any
// goroutine.
func (b *Broker) prepareDisconnect(socket *netpoll.Conn) func() {
	return func() {
		socket.Loop().DoBulk(func(t *netpoll.Turn) {
			switch h := socket.Handler().(type) {
			case *Connection:
				h.leaveWithNode(b.worker(t), b.o.ServerReference)
			case *parkedConnection:
				h.reattach(errNodeStopping)
			default:
				proxy.Drain(t, socket, b.o.ServerReference)
			}
		})
	}
}

// leaveWithNode disconnects a client because the node that has the client's socket is stopping or
// being drained.
func (c *Connection) leaveWithNode(w *Worker, server string) {
	if c.state == connWaiting {
		c.closeForRetry(w)
	}
	c.disconnectForShutdown(w, server)
}
