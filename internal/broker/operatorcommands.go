package broker

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Disconnect closes a client's connection with Administrative action (0x98). If the ends parameter
// is true, it also deletes the session. It reports whether it found a connection to close or a
// session to delete.
//
// Disconnect blocks until the operation completes and its change to a durable session is committed,
// or until ctx is done. After an error, the session may or may not be deleted. It must not be
// called from an event loop.
func (b *Broker) Disconnect(ctx context.Context, id string, ends bool) (found bool, err error) {
	for c := b.Shards.findClient(id); c != nil; c = b.Shards.findClient(id) {
		c.mu.Lock()
		d, connection := c.durable, c.activeConn
		c.mu.Unlock()
		if ends && d != nil {
			if err := d.condemn(ctx); err != nil {
				return true, err
			}
		}
		if connection != nil {
			found, err = true, connection.awaitDisconnect(ctx, ends)
		} else {
			found = b.disconnectOffline(c, ends)
		}
		switch {
		case err != nil || d == nil:
			return found, err
		case !ends && !found && (d.shard.Closed() || d.shard.Leaving.Load() || b.closing.Load()):
			// The client may still be connected, and waiting to be reattached to the shard's next
			// owner.
			return false, sessionstore.ErrLost
		case !ends && !found:
			return false, nil
		// Wait for the commit. Until the disconnect is stored, the shard's next owner would
		// reattach the connection.
		case !ends:
			return true, d.awaitCommit(ctx)
		case d.isEnding():
			return true, d.awaitDeletion(ctx)
		case !clock.Sleep(ctx, time.Millisecond): // the client is connecting or disconnecting
			return true, context.Cause(ctx)
		}
	}
	return false, nil
}

// condemn stores the session without an expiry interval, so that no later owner resumes it, and
// waits for the commit. Only then may a deletion withdraw the session's routes. Otherwise a failure
// before the deletion is committed would bring the session back without the messages in between.
func (d *durableSession) condemn(ctx context.Context) error {
	set := func(isCondemned bool) {
		d.c.mu.Lock()
		defer d.c.mu.Unlock()
		if d.c.durable == d {
			d.c.setFlag(condemned, isCondemned)
			d.c.markHeader(nil)
		}
	}
	set(true)
	err := d.awaitCommit(ctx)
	if err != nil {
		set(false)
	}
	return err
}

// awaitDisconnect runs disconnectByOperator on the connection's event loop, and waits for it.
func (c *Connection) awaitDisconnect(ctx context.Context, ends bool) error {
	done := make(chan error, 1)
	c.do(func(t *netpoll.Turn) {
		c.whenPublisherStopped(c.b.worker(t), func(w *Worker) {
			if c.state != connLive && c.tracking != untracked && c.end == session.ShuttingDown {
				done <- sessionstore.ErrLost // the session has moved, and the socket is still open
				return
			}
			c.disconnectByOperator(w, ends)
			done <- nil
		})
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// disconnectOffline is the part of Disconnect for a client without an attached connection.
func (b *Broker) disconnectOffline(c *Client, ends bool) (found bool) {
	found = b.Shards.cancelReattach(c)
	if !ends {
		return found
	}
	b.poller.Turn(func(t *netpoll.Turn) { found = b.worker(t).deleteOffline(c) })
	return found
}

// deleteOffline deletes the session of an offline client, and reports whether there was one.
func (w *Worker) deleteOffline(c *Client) (found bool) {
	c.mu.Lock()
	c.sess.ForceExpiry(w.turn.Awake())
	number := w.b.Events.eventNumber(w, c)
	c.mu.Unlock()
	found = w.expire(c, w.turn.Awake())
	if found {
		w.b.Events.announceExpiry(w, c, number)
	}
	return found
}

func (d *durableSession) isEnding() bool {
	d.c.mu.Lock()
	defer d.c.mu.Unlock()
	return d.ending
}

// awaitDeletion waits until the deletion of an ending session is committed. It returns
// sessionstore.ErrLost if this node loses the shard first.
func (d *durableSession) awaitDeletion(ctx context.Context) error {
	var generation uint64
	for {
		d.c.mu.Lock()
		deleted := d.deleted
		d.c.mu.Unlock()
		if generation == 0 && deleted {
			generation = d.shard.Last()
		}
		switch {
		case generation != 0 && d.shard.Passed(generation):
			return nil
		case d.shard.Closed():
			return sessionstore.ErrLost
		case !clock.Sleep(ctx, time.Millisecond):
			return context.Cause(ctx)
		}
	}
}

// awaitCommit waits until the changes to the session so far are committed. It returns
// sessionstore.ErrLost if this node loses the shard first.
func (d *durableSession) awaitCommit(ctx context.Context) error {
	for generation := d.shard.Last(); ; {
		switch {
		case d.shard.Closed():
			return sessionstore.ErrLost
		case d.shard.Passed(generation):
			return nil
		case !clock.Sleep(ctx, time.Millisecond):
			return context.Cause(ctx)
		}
	}
}

// disconnectByOperator closes the connection at an operator's request. If the ends parameter is
// true, it also deletes the session.
func (c *Connection) disconnectByOperator(w *Worker, ends bool) {
	if c.state != connLive {
		return
	}
	if ends {
		c.end = session.Removed
	}
	c.closeWithReason(w, mqtt.AdministrativeAction, "disconnected by an administrator", "")
	if c.conn.Buffered() > 0 {
		c.conn.Abort() // the client is not reading, so a graceful close would stall
	}
	c.detach(w)
}

// clearRetainedBatch is the number of retained messages that Clear clears per turn.
const clearRetainedBatch = 100
