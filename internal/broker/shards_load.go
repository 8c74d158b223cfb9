package broker

import (
	"context"
	"math"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/topic"
)

// This file loads the sessions of shards that are already served, and frees those of closed shards.
// See docs/design/loading.md.

const (
	// loadBatch is the number of sessions that are loaded under one hold of sessionLoader.mu.
	loadBatch = 32
	// countBatch is the equivalent of loadBatch for counting filters.
	countBatch = 1024
	// maxPostponed limits the postponed messages of a shard. Further ones load their subscribers.
	maxPostponed = 64
	// manyLookups is the number of lookups in a shard after which each also loads a batch.
	manyLookups = 256
	// loadSlice is how long background loading works before it pauses for as long again.
	loadSlice = 2 * time.Millisecond
)

// sessionLoader holds the shards that have sessions left to load.
type sessionLoader struct {
	incomplete atomic.Uint64 // bit mask of those shards; written under mu
	loaded     atomic.Uint64 // number of sessions loaded since the start

	mu      sync.Mutex // acquired before the registry's and the clients' mutexes
	shards  [sessionstore.Shards]*shardRestorer
	running bool // loadInBackground is running
}

// postponedMessage is a message that the unloaded sessions of one shard have yet to receive.
type postponedMessage struct {
	broadcast
	waiter sessionstore.CommitWaiter // notified when the shard is complete; may be nil
}

// beginLoad loads what a shard needs in order to be served, and registers the rest for later.
func (r *shardRestorer) beginLoad() (err error) {
	b, index := r.b, r.shard.Index()
	if r.stored, err = r.shard.BeginLoad(r); err != nil {
		return err
	}
	r.byNumber, r.counts = nil, map[string]int{}
	done := false
	err = r.stored.LoadEager()
	if err == nil {
		done, err = r.stored.LoadNext(2 * b.Shards.demandBatch())
	}
	for err == nil && r.counts != nil && (done || !b.peers.KnowsFilters(index)) {
		err = r.countFilters()
	}
	if err != nil || done {
		r.stored.Close()
		return err
	}
	l := &b.Shards.loader
	l.mu.Lock()
	defer l.mu.Unlock()
	l.shards[index] = r
	l.incomplete.Or(1 << index)
	return nil
}

// demandBatch returns the number of subscribers that a message loads from one shard before it is
// postponed.
func (sh *Shards) demandBatch() int {
	if sh.b.o.SlowFailover > 0 {
		return 0
	}
	return loadBatch
}

// countFilters counts one batch of the shard's stored filters. After the last, it passes the counts
// to the peers and sets r.counts to nil.
func (r *shardRestorer) countFilters() error {
	done, err := r.stored.CountFilters(r.counts, countBatch)
	if done && err == nil {
		r.b.peers.AddStoredFilters(r.shard.Index(), r.counts)
		r.counts = nil
	}
	return err
}

// IsRecovering reports whether a planned move should wait. Either an open shard is only partly in
// memory, or the move would close publishers whose messages are buffered for an unreachable node.
func (sh *Shards) IsRecovering() bool {
	return sh.awaitsPeer() || sh.LoadingShards() > 0
}

// maxPeerWait limits how long an unreachable peer delays planned moves, in milliseconds. A peer
// that other nodes can reach is never declared dead.
const maxPeerWait = 10_000

// awaitsPeer reports whether this node has recently begun to buffer messages for a live peer. It
// must be called regularly.
func (sh *Shards) awaitsPeer() bool {
	if !sh.b.peers.BuffersForLivePeer() {
		sh.peerWaitEnd.Store(0)
		return false
	}
	now := sh.b.Now()
	sh.peerWaitEnd.CompareAndSwap(0, now+maxPeerWait)
	return now < sh.peerWaitEnd.Load()
}

// startBackgroundLoad starts loadInBackground, if it has work and is not running.
func (sh *Shards) startBackgroundLoad() {
	l := &sh.loader
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.running && l.incomplete.Load() != 0 {
		l.running = true
		go sh.loadInBackground() // exits when all shards are complete or the broker stops
	}
}

func (sh *Shards) loadInBackground() {
	b := sh.b
	began, before := time.Now(), sh.loader.loaded.Load()
	for pause, more := max(loadSlice, b.o.SlowFailover), true; more; {
		select {
		case <-b.stop:
			return
		case <-time.After(pause):
		}
		slice, urgent := time.Now(), false
		for more, urgent = sh.loadNextBatch(); more && time.Since(slice) < loadSlice && b.o.SlowFailover == 0; {
			more, urgent = sh.loadNextBatch()
		}
		pause = max(time.Since(slice), b.o.SlowFailover/4)
		if urgent {
			pause /= 8
		} else if more {
			b.Overload.pacer.Wait(fairshare.Loading, time.Since(slice))
		}
	}
	b.o.Log.Info("finished loading the sessions that were reassigned to this node", "sessions", sh.loader.loaded.Load()-before,
		"took", time.Since(began).Round(time.Millisecond).String())
}

// loadNextBatch does one step of the background work. urgent is true if a publisher waits for it.
func (sh *Shards) loadNextBatch() (more, urgent bool) {
	l := &sh.loader
	l.mu.Lock()
	next := slices.IndexFunc(l.shards[:], func(r *shardRestorer) bool { return r != nil && r.counts != nil })
	waiting := slices.IndexFunc(l.shards[:], func(r *shardRestorer) bool { return r != nil && len(r.postponed) > 0 })
	if next < 0 {
		next = waiting
	}
	if next < 0 {
		next = bits.TrailingZeros64(l.incomplete.Load())
	}
	more = next < len(l.shards)
	l.running = more
	l.mu.Unlock()
	if !more {
		return false, false
	}
	sh.b.poller.Turn(func(t *netpoll.Turn) { sh.readShard(sh.b.worker(t), next, (*shardRestorer).advance) })
	return true, waiting >= 0
}

// readShard calls read under sessionLoader.mu, unless the shard is complete. If read fails, this
// node stops serving the shard. The caller must not hold a client's mutex.
func (sh *Shards) readShard(w *Worker, index int, read func(*shardRestorer) error) {
	l := &sh.loader
	l.mu.Lock()
	r := l.shards[index]
	if r == nil {
		l.mu.Unlock()
		return
	}
	r.w = w
	err := read(r)
	complete := r.complete
	l.mu.Unlock()
	w.MarkDirty()
	if err != nil && !r.shard.Closed() {
		w.b.o.Log.Error("failed to load sessions; reopening their shard", "error", err)
		r.shard.Abandon()
	}
	if err != nil {
		sh.SetServing(1<<index, false)
	} else if complete {
		sh.endLoad(r.shard, nil)
	}
}

// endLoad ends the loading of a shard, and reports err to its postponed messages.
func (sh *Shards) endLoad(s *sessionstore.Shard, err error) {
	l := &sh.loader
	l.mu.Lock()
	r := l.shards[s.Index()]
	if r == nil || r.shard != s {
		l.mu.Unlock()
		return
	}
	l.shards[s.Index()] = nil
	l.incomplete.And(^(uint64(1) << s.Index()))
	l.mu.Unlock()
	r.stored.Close()
	sh.b.sessions.Loaded()
	for _, x := range r.postponed {
		x.blob.Release()
		x.m.Release()
		if x.waiter != nil {
			x.waiter.Done(0, err)
		}
	}
}

// completePostponed loads the rest of a shard if messages wait for that. They would fail if the
// shard moved first.
func (sh *Shards) completePostponed(index int) {
	for more := true; more; {
		more = false
		sh.b.poller.Turn(func(t *netpoll.Turn) {
			sh.readShard(sh.b.worker(t), index, func(r *shardRestorer) (err error) {
				if len(r.postponed) > 0 {
					err = r.advance()
					more = err == nil
				}
				return err
			})
		})
	}
}

// advance counts the next filters, or else loads the next sessions.
func (r *shardRestorer) advance() (err error) {
	if r.counts != nil {
		return r.countFilters()
	}
	r.complete, err = r.stored.LoadNext(loadBatch)
	return err
}

// loadClient loads the stored session of a client identifier, if there is one. The caller must not
// hold a client's mutex.
func (sh *Shards) loadClient(w *Worker, id string) {
	if sh.mayBeUnloaded(id) {
		sh.readShard(w, sessionstore.ShardOf(id), func(r *shardRestorer) error { return r.loadClient(id) })
	}
}

// loadClient implements Shards.loadClient. A lookup costs as much as loading several sessions in
// order, so a shard that many clients ask for is also loaded in order, at their pace.
func (r *shardRestorer) loadClient(id string) error {
	err := r.stored.LoadClient(id)
	r.lookups++
	if err == nil && r.lookups > manyLookups {
		return r.advance()
	}
	return err
}

func (sh *Shards) mayBeUnloaded(id string) bool {
	incomplete := sh.loader.incomplete.Load()
	return incomplete != 0 && incomplete>>sessionstore.ShardOf(id)&1 != 0
}

// findClient is like clientRegistry.find, but also finds a session that is not loaded yet.
func (sh *Shards) findClient(id string) *Client {
	if sh.mayBeUnloaded(id) {
		sh.b.poller.Turn(func(t *netpoll.Turn) { sh.loadClient(sh.b.worker(t), id) })
	}
	return sh.b.clients.find(id)
}

// LoadingShards returns the number of served shards whose sessions are not all in memory yet.
func (sh *Shards) LoadingShards() int { return bits.OnesCount64(sh.loader.incomplete.Load()) }

// LoadedShards returns a bit mask of the served shards whose sessions are all in memory.
func (sh *Shards) LoadedShards() uint64 { return sh.ServedShards() &^ sh.loader.incomplete.Load() }

// AwaitLoaded blocks until LoadingShards is 0 or the broker stops. It returns an error if ctx is
// done first.
func (sh *Shards) AwaitLoaded(ctx context.Context) error {
	for sh.LoadingShards() > 0 {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-sh.b.stop:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// loadSubscribers loads the message's subscribers from the given incomplete shards. If a shard has
// many, and the message can be postponed, it records the shard in p.unloaded instead.
func (p *Publication) loadSubscribers(shards uint64) {
	b := p.w.b
	if p.sender != senderPeer && !p.durableOnly { // otherwise the sender has chosen the shards
		shards &= p.w.peers.MatchShards(p.m.Topic)
	}
	// A retry keeps its order only if a client or a peer makes it.
	mayPostpone := p.origin == nil && (p.sender == senderClient || p.sender == senderPeer)
	for ; shards != 0; shards &= shards - 1 {
		index := bits.TrailingZeros64(shards)
		// The batches grow, because each search passes over the subscribers that are loaded.
		for limit, more := b.Shards.demandBatch(), true; more; limit = min(2*limit+1, countBatch) {
			more = false
			p.w.b.Shards.readShard(p.w, index, func(r *shardRestorer) error {
				done, err := r.stored.LoadSubscribers(p.m.Topic, limit)
				switch {
				case done || err != nil:
				case p.m.QoS == 0 && limit > 0 && !b.peers.MayBeParked(index, 0):
					// Offline sessions do not store it.
				case mayPostpone && len(r.postponed) < maxPostponed && !r.shard.Leaving.Load():
					p.unloaded |= 1 << index
				default:
					more = true
				}
				return err
			})
		}
	}
}

// postponeForUnloaded arranges for the sessions that are loaded from now on to receive the message
// as they load. It returns the number of shards that have such sessions.
func (p *Publication) postponeForUnloaded() (count int) {
	if p.unloaded == 0 {
		return 0
	}
	b := p.w.b
	l := &b.Shards.loader
	l.mu.Lock()
	defer l.mu.Unlock()
	p.postponed = postponement{p.unloaded, l.loaded.Load()}
	for shards := p.unloaded & p.shards & p.localShards; shards != 0; shards &= shards - 1 {
		index := bits.TrailingZeros64(shards)
		r := l.shards[index]
		if r == nil { // the shard has become complete or has closed
			continue
		}
		x := new(postponedMessage)
		if p.m.QoS > 0 {
			x.waiter = p.waiter()
		}
		if x.waiter != nil {
			x.waiter.Expect()
		}
		x.broadcast = broadcast{m: p.m.Keep(), pending: p.pending, blob: p.blob, shards: 1 << index, durableOnly: true}
		x.blob.Hold()
		r.postponed = append(r.postponed, x)
		count++
	}
	p.unloaded, p.premerged = 0, false
	b.router.Match(p.m.Topic, &p.matches) // for the sessions that were loaded since the first match
	p.localShards &= b.Shards.ServedShards()
	return count
}

// postponement identifies the sessions that receive a message as they load.
type postponement struct {
	shards      uint64 // bit mask
	loadedAfter uint64 // see durableSession.loadNumber
}

func (p postponement) includes(d *durableSession) bool {
	return p.shards != 0 && p.shards>>d.shard.Index()&1 != 0 && d.loadNumber > p.loadedAfter
}

// deliverPostponed gives a session that is being loaded its postponed messages. The caller must
// hold c.mu.
func (r *shardRestorer) deliverPostponed(c *Client) {
	var subs []*subscription
	for _, x := range r.postponed {
		subs = subs[:0]
		for s := range c.sess.All() {
			if topic.Match([]byte(s.Filter), x.m.Topic) {
				subs = append(subs, s)
			}
		}
		if len(subs) > 0 {
			r.w.deliverBatch(c, subs, []*broadcast{&x.broadcast}, nil)
		}
	}
}

// sessionUnloader frees the offline sessions of closed shards in the background. They have left the
// registry, and their subscriptions receive nothing.
type sessionUnloader struct {
	mu      sync.Mutex // acquired before the clients' mutexes
	clients [sessionstore.Shards][]*Client
	running bool
}

const (
	unloadBatch = 256
	// timerSweepDelay lets the moves of several shards share one pass over the timers.
	timerSweepDelay = 10 * time.Second
)

// unloadSessions removes the sessions of closed shards from the registry, and returns their number.
func (sh *Shards) unloadSessions(shards []*sessionstore.Shard) (sessions int) {
	for _, shard := range shards {
		sh.refs[shard.Index()].Store(nil)
	}
	var passive bool
	isOf := func(c *Client) bool {
		if c.durable == nil || !slices.Contains(shards, c.durable.shard) {
			return false
		}
		passive = c.activeConn == nil && len(c.durable.actions()) == 0
		for s := range c.sess.All() {
			passive = passive && s.More == nil
		}
		return true
	}
	var later [sessionstore.Shards][]*Client
	// Connections wait for their release, and a fleet's messages wait for its workers.
	isOnline := func(c *Client) bool { return c.hasFlag(online) }
	isWorker := func(c *Client) bool { return isOnline(c) && c.hasConsumers() }
	for _, isDue := range []func(*Client) bool{isWorker, isOnline, func(*Client) bool { return true }} {
		sh.b.clients.eachIn(maskOf(shards), func(c *Client) {
			if !c.hasFlag(isDurable) || !isDue(c) || !sh.b.clients.remove(c, isOf) {
				return
			}
			sessions++
			if passive && sessions > unloadBatch {
				i := sessionstore.ShardOf(c.id())
				later[i] = append(later[i], c)
			} else {
				sh.releaseClient(c)
			}
		})
	}
	u := &sh.unloader
	u.mu.Lock()
	defer u.mu.Unlock()
	for i, list := range later {
		u.clients[i] = append(u.clients[i], list...)
	}
	if sessions > 0 && !u.running {
		u.running = true
		go u.run(sh.b) // exits when all is freed or the broker stops
	}
	return sessions
}

func (u *sessionUnloader) run(b *Broker) {
	for worked := time.Now(); ; {
		began := time.Now()
		u.mu.Lock()
		i := slices.IndexFunc(u.clients[:], func(list []*Client) bool { return len(list) > 0 })
		pause := timerSweepDelay / 10
		if i >= 0 {
			u.release(b, i, unloadBatch)
			worked, pause = began, 2*time.Since(began)
		}
		done := time.Since(worked) >= timerSweepDelay && i < 0
		u.running = !done
		u.mu.Unlock()
		if done { // the timers would keep the sessions in memory until they expire
			b.expiry.RemoveIf(func(c *Client) bool { return c.hasFlag(dead) })
			return
		}
		if i >= 0 {
			b.Overload.pacer.Wait(fairshare.Cleanup, time.Since(began))
		}
		select {
		case <-time.After(pause):
		case <-b.stop:
			return
		}
	}
}

// release frees up to limit sessions of a shard. The caller must hold u.mu.
func (u *sessionUnloader) release(b *Broker, shard, limit int) {
	list := u.clients[shard]
	n := min(limit, len(list))
	for _, c := range list[:n] {
		b.Shards.releaseClient(c)
	}
	u.clients[shard] = list[n:]
	if n == len(list) {
		u.clients[shard] = nil
	}
}

// finish frees the remaining sessions of a shard that is about to open again.
func (u *sessionUnloader) finish(b *Broker, shard int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.release(b, shard, math.MaxInt)
}
