package connector

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
	"github.com/millrace-mq/millrace/internal/queues"
)

// ConnectionState is the state of one connection of a connector, as seen by this node.
type ConnectionState struct {
	Sends   bool      // this node is responsible for the connection, whether outbound or inbound
	Up      bool      // the connection is open and transfers messages
	Since   time.Time // when Up last changed
	Error   string    // last error while the connection is down
	Retries int
}

// connectionKeeper maintains one connection to the remote endpoint while this node leads a
// partition, and reconnects with exponential backoff.
type connectionKeeper struct {
	c         *connector
	p         *queues.Partition
	direction string // "outbound" or "inbound"; used in log messages

	wake      chan struct{} // signaled when there are messages to send; nil if inbound
	retry     chan struct{} // signaled to end the backoff early
	primary   bool          // the connection's state is published on the status topics
	announced *bool         // last state published on the local status topic; used by run only
	stateMu   sync.Mutex
	state     ConnectionState // guarded by stateMu
}

func newConnectionKeeper(c *connector, p *queues.Partition, does string) connectionKeeper {
	return connectionKeeper{c: c, p: p, direction: does, retry: make(chan struct{}, 1), state: ConnectionState{Since: time.Now()}}
}

// run calls connect repeatedly until ctx is done. It does so only while shouldConnect returns true.
// countTransferred returns the number of messages transferred so far. The backoff is reset after a
// connection that transferred messages or stayed up for a long time.
func (k *connectionKeeper) run(ctx context.Context, shouldConnect func() bool, countTransferred func() int64, connect func(context.Context) error) {
	pause := time.Duration(0)
	for follows := false; ; {
		if follows {
			k.waitAsFollower(ctx)
		} else {
			k.backOff(ctx, pause)
		}
		if ctx.Err() != nil {
			return
		}
		follows = !shouldConnect()
		if follows {
			k.stateMu.Lock()
			k.state = ConnectionState{Since: k.state.Since}
			k.stateMu.Unlock()
			pause = 0
			continue
		}
		before, began := countTransferred(), time.Now()
		err := connect(ctx)
		if errors.Is(err, driver.ErrNotLeader) && !k.p.Leads() {
			k.announced = nil // the new leader announces its own state
		} else {
			k.AnnounceLocally(false)
		}
		if ctx.Err() != nil {
			return
		}
		// Reset the backoff if the connection transferred messages or was long-lived. The threshold
		// for long-lived is higher than the connector's timeout, so that an attempt that merely
		// timed out does not qualify.
		_, atOnce := errors.AsType[*retryAtOnceError](err)
		if atOnce || countTransferred() != before || time.Since(began) > maxBackoff+2*k.c.ConnectTimeout() {
			pause = 0
		}
		pause = min(max(2*pause, driver.MinBackoff), maxBackoff)
		if p, ok := errors.AsType[*driver.OutageError](err); ok {
			pause = max(pause, p.Pause)
		}
		if !errors.Is(err, driver.ErrNotLeader) && !errors.Is(err, driver.ErrClosedBySender) {
			k.RecordFailure(err)
		}
	}
}

// ShouldReceive reports whether this node should run the inbound connection: it leads the partition
// and the connector is not paused.
func (k *connectionKeeper) ShouldReceive() bool { return k.p.Leads() && !k.p.Queue().Settings().Paused }

// leaderPollInterval is how often a follower checks whether it has become the leader.
const leaderPollInterval = 100 * time.Millisecond

// waitAsFollower blocks until it is time to check for leadership again.
func (k *connectionKeeper) waitAsFollower(ctx context.Context) {
	select {
	case <-time.After(leaderPollInterval):
	case <-k.wake:
	case <-ctx.Done():
	}
}

// backOff waits for about d, or until a retry is requested or ctx is done.
func (k *connectionKeeper) backOff(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(driver.AddJitter(d)):
	case <-k.retry:
	case <-ctx.Done():
	}
}

// RecordConnected marks the connection as up and logs the change.
func (k *connectionKeeper) RecordConnected() {
	k.stateMu.Lock()
	was := k.state
	if !was.Up {
		k.state = ConnectionState{Sends: true, Up: true, Since: time.Now()}
	}
	k.stateMu.Unlock()
	if was.Error != "" {
		k.c.Log.Info(k.direction+" connector reconnected", "connector", k.c.Name, "partition", k.p.Number, "after", time.Since(was.Since).Round(time.Millisecond))
	} else if !was.Up {
		k.c.Log.Info(k.direction+" connector connected", "connector", k.c.Name, "partition", k.p.Number, "at", k.c.Address())
	}
}

// RecordFailure marks the connection as down. A connection also counts as down if it is open but
// cannot transfer messages. Of several consecutive failures, only the first is logged.
func (k *connectionKeeper) RecordFailure(err error) {
	k.stateMu.Lock()
	first := k.state.Error == ""
	if first {
		k.state = ConnectionState{Since: time.Now()}
	}
	k.state.Sends, k.state.Up, k.state.Error = true, false, secrets.Mask(err.Error())
	k.state.Retries++
	k.stateMu.Unlock()
	if first {
		k.c.Log.Warn("connector unavailable, retrying", "connector", k.c.Name, "partition", k.p.Number, "at", k.c.Address(), "error", err)
	}
}

// Partition implements driver.Keeper.
func (k *connectionKeeper) Partition() *queues.Partition { return k.p }

// LastError implements driver.Keeper.
func (k *connectionKeeper) LastError() string { return k.currentState().Error }

// currentState returns a copy of the connection state.
func (k *connectionKeeper) currentState() ConnectionState {
	k.stateMu.Lock()
	defer k.stateMu.Unlock()
	return k.state
}
