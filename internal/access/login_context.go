package access

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// LoginContext is the context of one login. Its deadline does not apply while a password check is
// queued for CPU time. That wait is limited by fairshare.MaxQueueTime instead. LoginContext is safe
// for concurrent use.
type LoginContext struct {
	context.Context
	queue  context.Context
	queued atomic.Bool
}

type loginContextKey struct{}

// NewLoginContext returns a context that expires after timeout. The caller must call cancel, which
// also removes the login from the queue for password checks.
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

// enterPasswordQueue marks the login that ctx belongs to as queued, and returns the context to use
// while its password check waits for CPU time. If ctx does not belong to a LoginContext, it returns
// ctx.
func enterPasswordQueue(ctx context.Context) context.Context {
	c, ok := ctx.Value(loginContextKey{}).(*LoginContext)
	if !ok {
		return ctx
	}
	c.queued.Store(true)
	return c.queue
}
