package access

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// LoginContext is the context of one login. Its deadline does not apply to the time that a password
// check is queued for CPU time, which fairshare.MaxQueueTime limits instead. It is safe for
// concurrent use.
type LoginContext struct {
	context.Context
	queue  context.Context
	queued atomic.Bool
}

type loginContextKey struct{}

// NewLoginContext returns a context that expires after timeout. The caller must call cancel, which
// also removes the login from the queue.
func NewLoginContext(timeout time.Duration) (c *LoginContext, cancel context.CancelFunc) {
	queue, cancelQueue := context.WithTimeout(context.Background(), fairshare.MaxQueueTime)
	c = &LoginContext{queue: queue}
	ctx, cancelLogin := context.WithTimeout(context.WithValue(queue, loginContextKey{}, c), timeout)
	c.Context = ctx
	return c, func() {
		cancelLogin()
		cancelQueue()
	}
}

// WasQueued reports whether the login has entered the queue for password checks, and may therefore
// take longer than its timeout.
func (c *LoginContext) WasQueued() bool { return c.queued.Load() }

// enterPasswordQueue returns the context with which the login of ctx waits for CPU time.
func enterPasswordQueue(ctx context.Context) context.Context {
	c, ok := ctx.Value(loginContextKey{}).(*LoginContext)
	if !ok {
		return ctx
	}
	c.queued.Store(true)
	return c.queue
}
