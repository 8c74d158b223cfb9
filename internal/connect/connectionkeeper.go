package connect

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/queues"
)

// ConnectionState is how a connection of a connector stands on the node that keeps it.
type ConnectionState struct {
	Sends   bool // this node has it, to send or to receive
	Up      bool
	Since   time.Time // of Up, or of not being so
	Error   string    // the last one while it is not up
	Retries int
}

// connectionKeeper keeps one connection to the other side open while this node leads a partition.
type connectionKeeper struct {
	c    *connector
	p    *queues.Partition
	does string // what the connection is for: sends, receives

	wake    chan struct{} // nil, or holds a token when there is something to send
	stating sync.Mutex
	state   ConnectionState // guarded by stating
}

func newConnectionKeeper(c *connector, p *queues.Partition, does string) connectionKeeper {
	return connectionKeeper{c: c, p: p, does: does, state: ConnectionState{Since: time.Now()}}
}

// keep has connect make one connection after the other while this node is to have one, until ctx
// ends. done counts what they achieve: one that was of use, or lasted, is followed soon.
func (k *connectionKeeper) keep(ctx context.Context, may func() bool, done func() int64, connect func(context.Context) error) {
	pause := time.Duration(0)
	for follows := false; ; {
		if follows {
			k.follow(ctx)
		} else {
			rest(ctx, pause)
		}
		if ctx.Err() != nil {
			return
		}
		if follows = !may(); follows {
			k.stating.Lock()
			k.state = ConnectionState{Since: k.state.Since}
			k.stating.Unlock()
			pause = 0
			continue
		}
		before, began := done(), time.Now()
		err := connect(ctx)
		if ctx.Err() != nil {
			return
		}
		// An attempt that gets no answer lasts as long as the timeout, and proves nothing.
		if done() != before || time.Since(began) > lastPause+2*k.c.o.Timeout {
			pause = 0
		}
		pause = min(max(2*pause, firstPause), lastPause)
		if p, ok := errors.AsType[*retryAfterError](err); ok {
			pause = max(pause, p.pause)
		}
		if !errors.Is(err, errElsewhere) {
			k.failed(err, pause)
		}
	}
}

// may tells whether this node is to receive now.
func (k *connectionKeeper) may() bool { return k.p.Leads() && !k.p.Queue().Settings().Paused }

// followPause is how long a node that does not lead may take to notice that it does.
const followPause = 100 * time.Millisecond

// follow waits until it may be this node's turn.
func (k *connectionKeeper) follow(ctx context.Context) {
	select {
	case <-time.After(followPause):
	case <-k.wake:
	case <-ctx.Done():
	}
}

// rest waits, some more or less; false: ctx has ended.
func rest(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		d = d*3/4 + rand.N(d/2)
	}
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// connected notes that there is a connection.
func (k *connectionKeeper) connected() {
	k.stating.Lock()
	was := k.state
	k.state = ConnectionState{Sends: true, Up: true, Since: time.Now()}
	k.stating.Unlock()
	if was.Error != "" {
		k.c.set.o.Log.Info("connector "+k.does+" again", "connector", k.c.Name, "partition", k.p.Number, "after", time.Since(was.Since).Round(time.Millisecond))
	} else if !was.Up {
		k.c.set.o.Log.Info("connector "+k.does, "connector", k.c.Name, "partition", k.p.Number, "at", k.c.address())
	}
}

// failed notes that there is none, and says so once.
func (k *connectionKeeper) failed(err error, again time.Duration) {
	k.stating.Lock()
	first := k.state.Error == ""
	if first {
		k.state = ConnectionState{Since: time.Now()}
	}
	k.state.Sends, k.state.Up, k.state.Error = true, false, err.Error()
	k.state.Retries++
	k.stating.Unlock()
	if first {
		k.c.set.o.Log.Warn("connector waits", "connector", k.c.Name, "partition", k.p.Number, "at", k.c.address(), "error", err, "again_in", again.Round(time.Millisecond))
	}
}

// stands gives the state.
func (k *connectionKeeper) stands() ConnectionState {
	k.stating.Lock()
	defer k.stating.Unlock()
	return k.state
}
