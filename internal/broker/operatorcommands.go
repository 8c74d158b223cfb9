package broker

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/retained"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Disconnect ends the connection of a client, which is told that an operator did (0x98). Its
// session stays, unless ends is set. It returns when that is done or ctx ends, and tells whether
// there was such a client, of a connection if the session is to stay. Not to be called by a loop.
func (b *Broker) Disconnect(ctx context.Context, id string, ends bool) (found bool, err error) {
	c := b.clients.find(id)
	if c == nil {
		return false, nil
	}
	if l := c.connection(); l != nil {
		done := make(chan struct{})
		l.do(func(t *netpoll.Turn) {
			defer close(done)
			l.disconnectByOperator(b.worker(t), ends)
		})
		select {
		case <-done:
			return true, nil
		case <-ctx.Done():
			return true, context.Cause(ctx)
		}
	}
	if ends {
		b.poller.Turn(func(t *netpoll.Turn) {
			w := b.worker(t)
			c.mu.Lock()
			c.sess.Cut(t.Awake())
			c.mu.Unlock()
			found = w.expire(c, t.Awake())
		})
	}
	return found, nil
}

// disconnectByOperator ends the connection because an operator wants it, with ends the session too.
func (c *Connection) disconnectByOperator(w *Worker, ends bool) {
	if c.state != linkLive {
		return
	}
	if ends {
		c.end = session.Removed
	}
	c.quit(w, mqtt.AdministrativeAction, "an operator ended the connection", "")
	if c.conn.Backlog() > 0 {
		c.conn.Abort() // it does not read
	}
	c.detach(w)
}

// RetainedStore has the retained messages.
func (b *Broker) RetainedStore() *retained.Store { return b.retained }

// clearedAtOnce is how many messages are cleared in one turn.
const clearedAtOnce = 100

// ClearRetained clears the retained messages whose topics match a filter, most at most, as a client
// would: by an empty message, which who subscribes gets too. done tells that none is left. It takes
// time; not to be called by a loop.
func (b *Broker) ClearRetained(ctx context.Context, filter string, most int) (cleared int, done bool, err error) {
	c := b.retained.Walk(filter)
	found := make([]retained.WalkResult, clearedAtOnce)
	for !done && cleared < most && err == nil {
		var n int
		n, done = c.Find(10*clearedAtOnce, found[:min(len(found), most-cleared)])
		b.poller.Turn(func(t *netpoll.Turn) {
			w := b.worker(t)
			for i := range n {
				var m message.Message
				if found[i].Lend(0, &m) { // expired ones too
					empty := &message.Message{Topic: slices.Clone(m.Topic), Retain: true}
					w.stamp(empty)
					if receivers, err := w.Begin(empty).publish(); err == nil {
						w.remember("", empty, receivers)
						cleared++
					}
				}
			}
		})
		err = context.Cause(ctx)
	}
	return cleared, done, err
}
