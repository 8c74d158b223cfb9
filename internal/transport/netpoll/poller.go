package netpoll

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// Poller is a set of event loops, together with the listeners and connections that they serve.
type Poller struct {
	onFailedHandshake atomic.Pointer[func(net.Addr, error)]

	options Options
	start   int64 // awake time at which the poller started, in milliseconds; see Turn.Awake
	table   fdTable
	turns   idleTurns

	loops struct {
		all  []*Loop
		done sync.WaitGroup
	}
	listeners struct {
		mu  sync.Mutex
		all atomic.Pointer[[]*Listener] // copy-on-write; replaced with mu held
	}
	adopting sync.Once
	adopted  *Listener      // placeholder listener for connections passed to Loop.Adopt
	calls    syscallCounter // counts system calls made outside loops and by the portable back end
	stopping atomic.Bool
	sharing  sync.Mutex // held while a loop joins or leaves loop 0's goroutine; see loopSharing

	contention cpuContention

	cpuSlots                          *fairshare.Semaphore
	fullHandshakes, resumedHandshakes atomic.Uint64
	abandonedHandshakes               atomic.Uint64
}

// New creates a Poller and starts its loops. They run until Stop is called.
func New(o Options) (*Poller, error) {
	if o.Loops <= 0 {
		o.Loops = runtime.GOMAXPROCS(0)
	}
	if o.Backend == BackendAuto {
		o.Backend = defaultBackend
	}
	if o.Linger <= 0 {
		o.Linger = 2 * time.Second
	}
	if o.TurnBudget <= 0 {
		o.TurnBudget = DefaultTurnBudget
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.Clock == nil {
		o.Clock = clock.New(clock.System())
	}
	p := &Poller{options: o, cpuSlots: fairshare.NewSemaphore(max(1, runtime.GOMAXPROCS(0)-1))}
	_, p.start = o.Clock.At(time.Now())
	p.listeners.all.Store(new([]*Listener))
	for i := range o.Loops {
		poll, err := newPollBackend(o.Backend)
		if err != nil {
			for _, l := range p.loops.all {
				l.poll.close()
			}
			return nil, fmt.Errorf("netpoll: loop %d: %w", i, err)
		}
		p.loops.all = append(p.loops.all, newLoop(p, i, poll))
		// Loop 0 may later host this loop as a guest, that is, poll on its behalf. The first
		// addGuest call for a guest takes longer the more connections the guest has. Make that call
		// now, while there are none, and undo it. Later calls are cheap.
		if host := p.loops.all[0].poll; i > 0 && host.addGuest(poll, i) == nil {
			host.removeGuest(poll)
		}
	}
	p.loops.all[0].sharing.guests.Store(new([]*Loop))
	p.loops.done.Add(o.Loops)
	for _, l := range p.loops.all {
		go l.run()
	}
	return p, nil
}

func newLoop(p *Poller, index int, poll pollBackend) *Loop {
	l := &Loop{poller: p, index: index, poll: poll, buf: make([]byte, maxMoved+readSize)}
	l.turn.loop = l
	l.sharing.released = make(chan struct{}, 1)
	l.std = make(map[*Conn]struct{})
	l.failedMuxes = map[*Mux]bool{}
	return l
}

// Clock returns the clock that supplies Turn.Now and Turn.Awake.
func (p *Poller) Clock() *clock.Clock { return p.options.Clock }

// Loops returns the loops, by index.
func (p *Poller) Loops() []*Loop { return p.loops.all }

// Connections returns how many connections are open.
func (p *Poller) Connections() int {
	n := 0
	for _, l := range p.loops.all {
		n += l.Connections()
	}
	return n
}

// Turn calls f with a temporary Turn that belongs to no loop, and then flushes its output. It may
// be called from any goroutine other than an event loop.
func (p *Poller) Turn(f func(t *Turn)) {
	t := p.turns.take()
	p.TurnWith(t, f)
	p.turns.put(t)
}

// idleTurns holds the unused Turns of Poller.Turn. Unlike a sync.Pool it discards none, because the
// application may keep each Turn's State forever. Their number is the peak of concurrent calls.
type idleTurns struct {
	mu   sync.Mutex
	list []*Turn
}

func (i *idleTurns) take() *Turn {
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.list) == 0 {
		return new(Turn)
	}
	t := i.list[len(i.list)-1]
	i.list = i.list[:len(i.list)-1]
	return t
}

func (i *idleTurns) put(t *Turn) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.list = append(i.list, t)
}

// TurnWith is like Turn but uses t instead of a pooled Turn. It is for a goroutine that runs many
// turns in sequence and reuses t, initially a zero Turn, for all of them.
func (p *Poller) TurnWith(t *Turn, f func(t *Turn)) {
	t.now, t.awake = p.options.Clock.At(time.Now())
	f(t)
	t.end(&p.calls)
}

// Stop closes the listeners, aborts all connections and stops the loops. It returns when that is
// complete or ctx is done. For a graceful shutdown, first close the listeners (Listener.Close),
// then the connections, and then call Stop.
func (p *Poller) Stop(ctx context.Context) error {
	if !p.stopping.Swap(true) {
		for _, ln := range *p.listeners.all.Load() {
			ln.Close()
		}
		for _, l := range p.loops.all {
			l.Do(stopLoop)
		}
	}
	done := make(chan struct{})
	go func() { // exits when all loops have stopped
		p.loops.done.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// stopLoop is a task that aborts all of a loop's connections and stops the loop.
func stopLoop(t *Turn) {
	l := t.loop
	l.queue.setClosed(true)
	for m := range l.failedMuxes {
		m.abortStreams(ErrStopped)
	}
	for c := range l.std {
		l.abort(c, ErrStopped)
	}
	l.poller.table.each(func(c *Conn) {
		if c.loop == l {
			l.abort(c, ErrStopped)
		}
	})
	l.ended = l.conns.Load() == 0
	if !l.ended {
		l.queue.setClosed(false)
		l.Do(stopLoop) // retry: a connection is still being written to, or was just accepted
	}
}

// listener returns the listener that a connection came from.
func (p *Poller) listener(c *Conn) *Listener {
	return (*p.listeners.all.Load())[c.flags.Load()>>listenerShift]
}
