package broker

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/topic"
)

// UseState sets the store for sessions and retained messages, and restores its contents. It must be
// called once, after UseQueues and before Start. If ctx is done first, it returns an error and the
// broker must not be used.
//
// clusterRetained is nil unless the node used to be in a cluster. In that case it holds the
// retained messages that the node stored as a cluster member, and UseState moves them into the main
// store.
func (sh *Shards) UseState(ctx context.Context, store, clusterRetained *sessionstore.ShardSet) error {
	b := sh.b
	b.sessions, b.Retained.shards = store, store
	store.RetryRetained(b.Retained.currentRetained, b.stop)
	r := sh.newRestorer()
	shards := store.Shards()
	if clusterRetained != nil {
		shards = append(shards, clusterRetained.Shards()...)
	}
	err := r.load(ctx, shards)
	if err == nil {
		err = r.moveRetained(ctx)
	}
	if err == nil && clusterRetained != nil {
		err = flushShardSet(ctx, clusterRetained)
	}
	if err != nil {
		return fmt.Errorf("restoring sessions: %w", err)
	}
	b.Retained.persistRetainedExpiry()
	if err := r.resume(ctx); err != nil {
		return fmt.Errorf("routing recovered QoS 2 messages: %w", err)
	}
	store.Restored()
	store.FlushDirty()
	r.report("sessions restored")
	return nil
}

func (sh *Shards) newRestorer() *sessionRestorer {
	b := sh.b
	return &sessionRestorer{b: b, now: b.clock.Now(), awake: b.awake(), began: time.Now(), log: b.o.Log}
}

// sessionRestorer loads session shards: all of them when a standalone node starts, or the shards
// that a cluster node has become the owner of.
type sessionRestorer struct {
	b     *Broker
	now   int64 // when the restore began, on the node's clock
	awake int64 // the same in awake time
	began time.Time
	log   *slog.Logger

	sessions, subscriptions, messages, retained atomic.Int64
	shards                                      atomic.Int64
	totalShards                                 int // number of shards to load

	mu struct {
		sync.Mutex
		posted  []unroutedOutboxMessage
		clients []restoredClient // sessions whose timers have not been started
		serving bool             // startTimers has run
		away    []retainedInWrongShard
	}
}

// retainedInWrongShard is a retained message that is stored in a different shard than the one its
// topic maps to.
type retainedInWrongShard struct {
	m    *message.Message
	from *sessionstore.Shard
}

// unroutedOutboxMessage is a message that was recovered from an outbox and must be routed again.
type unroutedOutboxMessage struct {
	shard  *sessionstore.Shard
	m      *message.Message
	origin sessionstore.OutboxOrigin
	sid    uint64
	id     uint16
	from   *durableSession // nil if the session no longer exists

	rank sessionstore.OutboxRank
}

// reportEvery is the interval between progress log records during a restore.
const reportEvery = 2 * time.Second

// load loads the shards in parallel. Its goroutines exit when all shards are loaded, a load fails
// or ctx is done.
func (r *sessionRestorer) load(ctx context.Context, shards []*sessionstore.Shard) error {
	r.totalShards = len(shards)
	var next atomic.Int64
	var wg sync.WaitGroup
	errs := make(chan error, len(shards))
	for range max(1, min(8, runtime.GOMAXPROCS(0))) {
		wg.Go(func() {
			for ctx.Err() == nil {
				i := int(next.Add(1)) - 1
				if i >= len(shards) {
					return
				}
				if err := r.loadShard(shards[i]); err != nil {
					errs <- err
					return
				}
				r.shards.Add(1)
			}
		})
	}
	done := make(chan struct{})
	go func() { // exits when all loading goroutines have returned
		wg.Wait()
		close(done)
	}()
	tick := time.NewTicker(reportEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			r.report("restoring sessions")
			continue
		case <-done:
		}
		break
	}
	if r.b.sessions != nil {
		r.b.sessions.Loaded()
	}
	select {
	case err := <-errs:
		return err
	default:
		return context.Cause(ctx)
	}
}

// loadShard loads a shard. A cluster's session shard may be left incomplete.
func (r *sessionRestorer) loadShard(s *sessionstore.Shard) error {
	restorer := &shardRestorer{sessionRestorer: r, shard: s, byNumber: map[uint64]*durableSession{}}
	now := r.b.Retained.nextVersion()
	restorer.disconnect = message.DisconnectWindow{Earliest: now, Latest: now}
	if s.Shared() && r.b.peers != nil {
		restorer.disconnect.Earliest = r.b.peers.LastServed(s.Index())
		return restorer.beginLoad()
	}
	return s.Load(restorer)
}

func (r *sessionRestorer) report(what string) {
	if r.sessions.Load()+r.retained.Load() == 0 {
		return
	}
	r.log.Info(what, "sessions", r.sessions.Load(), "subscriptions", r.subscriptions.Load(), "messages", r.messages.Load(),
		"retained", r.retained.Load(), "shards", fmt.Sprintf("%d/%d", r.shards.Load(), r.totalShards),
		"took", time.Since(r.began).Round(time.Millisecond).String())
}

// maxResumeWait is how long a starting node waits for queues to store recovered outbox messages.
const maxResumeWait = 30 * time.Second

// resume routes the messages that were left in outboxes, and schedules the expiry of sessions.
//
// If a client resends one of those messages, the broker acknowledges it immediately, so the message
// must be stored by then. resume therefore waits until the queues have stored the messages. The
// wait is limited to maxResumeWait, because on a full disk a queue cannot store the messages until
// consumers have freed space.
func (r *sessionRestorer) resume(ctx context.Context) error {
	answered := make(chan struct{}, len(r.mu.posted))
	r.routeRecovered(r.mu.posted, func() { answered <- struct{}{} })
	timeout := time.After(maxResumeWait)
	for left := len(r.mu.posted); left > 0; left-- {
		select {
		case <-answered:
		case <-timeout:
			r.b.o.Log.Warn("some recovered QoS 2 messages are not yet stored in their queues; retrying in the background", "messages", left)
			left = 0
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	r.startTimers()
	return nil
}

// outboxMessagesOf returns the messages recovered from the outbox of shard s.
func (r *sessionRestorer) outboxMessagesOf(s *sessionstore.Shard) (list []unroutedOutboxMessage) {
	for _, p := range r.mu.posted {
		if p.shard == s {
			list = append(list, p)
		}
	}
	return list
}

// routeRecovered routes recovered outbox messages in their original order within each shard.
// onRouted, if not nil, is called for each message when its routing completes.
func (r *sessionRestorer) routeRecovered(list []unroutedOutboxMessage, onRouted func()) {
	b := r.b
	slices.SortFunc(list, func(x, y unroutedOutboxMessage) int {
		return cmp.Or(x.origin.Shard-y.origin.Shard, cmp.Compare(x.origin.Seq, y.origin.Seq))
	})
	b.poller.Turn(func(t *netpoll.Turn) {
		w := b.worker(t)
		for i := range list {
			p := &list[i]
			w.routeReliably(&reliableRouting{
				b: b, loop: b.loops[0], shard: p.shard, m: p.m, origin: p.origin, sid: p.sid, id: p.id, restored: p.from, ended: onRouted,
				isWill: p.from == nil && p.id == sessionstore.WillID, disconnect: p.rank.Disconnect, version: p.rank.Version,
			}, maybeInherited)
		}
	})
}

// shardRestorer is the sessionstore.LoadVisitor that restores one shard.
type shardRestorer struct {
	*sessionRestorer
	shard    *sessionstore.Shard
	byNumber map[uint64]*durableSession // for the outbox; nil once that is loaded
	// disconnect applies to the sessions that were stored as connected.
	disconnect message.DisconnectWindow

	// These fields are for an incomplete shard, and are guarded by sessionLoader.mu.
	stored    *sessionstore.StoredSessions
	counts    map[string]int // subscriptions by filter; nil once they are all counted
	postponed []*postponedMessage
	purges    []*banList // these apply even if the bans are lifted before a session loads
	lookups   int        // calls of loadClient
	complete  bool
	w         *Worker // the caller of readShard
}

// Session implements sessionstore.LoadVisitor.
func (r *shardRestorer) Session(sid uint64, n *session.Snapshot) error {
	stored := slices.Clone(n.Subscriptions)
	// A session that has neither an expiry interval nor a will ended when its connection closed.
	if n.Expiry == 0 && n.Will == nil {
		r.b.deleteSession(&endedSession{shard: r.shard, sid: sid, clientID: n.ClientID, numbers: undeliveredNumbers(n), packed: n.Packed, unloaded: n.Unloaded})
	} else {
		r.restore(sid, n)
	}
	for _, s := range stored {
		if r.b.peers != nil && r.shard.Shared() && sessionstore.IsIndexed(s.Filter) {
			r.b.peers.Subscribed(r.shard.Index(), s.Filter, -1) // see AddStoredFilters
		}
	}
	return nil
}

// displace removes a registered client that has the identifier of a stored session. A CONNECT in
// progress then looks the client up again. displace returns false if the registered client is
// newer: it is connected, or it has a later stored session. As an exception, another user's clean
// session does not replace a stored session that holds messages or whose connection can be
// reattached. That user was accepted by an unprobed connect (see handshake_unprobed.go), and is
// disconnected.
func (r *shardRestorer) displace(c *Client, sid uint64, n *session.Snapshot) bool {
	isStored := func(c *Client) bool { return c.durable != nil && c.durable.shard == r.shard }
	removed := r.b.clients.remove(c, func(c *Client) bool {
		if c.activeConn != nil {
			return c.durable == nil && BlocksTakeover(n.User, c.user()) && (n.Token != 0 || r.b.Access.holdsStoredSession(n, c))
		}
		return !isStored(c) || c.durable.sid < sid
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case removed && c.activeConn != nil:
		c.activeConn.do(c.activeConn.closeForIDConflict)
	case removed && isStored(c): // the older session ended, but its deletion was not stored
		r.b.deleteSession(c.durable.takeForDeletion())
		if left := r.b.leave(nil, c, SessionMoved); len(left.moved) > 0 {
			r.b.loops[0].Do(func(t *netpoll.Turn) { r.b.worker(t).processLeftovers(c, left) })
		}
		c.sess.End()
	case !c.hasFlag(dead) && !isStored(c):
		r.b.reportStoredBacklog(n)
	}
	return c.hasFlag(dead)
}

// newClient returns the client of a stored session, without registering it.
func (r *shardRestorer) newClient(sid uint64, n *session.Snapshot) *Client {
	b, shard := r.b, r.shard
	memory := new(durableClient)
	c := &memory.client
	if t, _ := tenant.Split(n.ClientID); n.User != "" || t != "" {
		c.ensureRare().full = storedIdentity(n)
	}
	if len(n.Subscriptions) > 0 {
		first := &memory.state.session.firstSubscription
		*first = *n.Subscriptions[0]
		n.Subscriptions[0] = first
	}
	r.resolveReferences(c, n)
	n.Shift(-b.clock.Lag())
	c.sess = session.New(b.Access.limitsOf(c.identity(), n.ClientID), n.ClientID)
	last := max(n.Packed.HighestNumber(), n.Unloaded.Last)
	r.messages.Add(int64(n.Packed.Len()))
	c.restoreSession(r.offlineSince(), n)
	if c.sess.Limits().IsExpiryAuto && !n.IsExpiryExact {
		c.sess.LiftBaseExpiry()
	}
	c.sess.ExtendExpiry(c.sess.Limits())
	b.Access.restoreRights(c, n)
	d := c.makeDurable(b, shard, sid, &memory.state)
	d.last = last
	for _, list := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		r.messages.Add(int64(len(list)))
		for i := range list {
			d.last = max(d.last, list[i].Number)
		}
	}
	c.sess.PageOut()
	d.loadNumber = b.Shards.loader.loaded.Add(1)
	d.token = n.Token
	d.restored = d.last
	d.lastSeen = n.LastSeen
	if seen := &d.lastSeen; seen.Cause == session.NodeDown && seen.At == 0 {
		seen.At = r.now // no disconnect was stored
	}
	d.expectReattach(b.clock.Now())
	c.setLoopIndex(int(sid % uint64(len(b.loops))))
	return c
}

// restore registers a stored session, or deletes it if a newer session has replaced it.
func (r *shardRestorer) restore(sid uint64, n *session.Snapshot) {
	c := r.newClient(sid, n)
	b, d := r.b, c.durable
	register := func() *Client {
		c.mu.Lock() // in a cluster the client can connect as soon as it is registered
		return c
	}
	for other, existed := b.clients.findOrCreate(n.ClientID, register); existed; other, existed = b.clients.findOrCreate(n.ClientID, register) {
		if !r.displace(other, sid, n) {
			b.deleteSession(d.takeForDeletion())
			c.sess.End()
			return
		}
	}
	if r.byNumber != nil {
		r.byNumber[sid] = d
	}
	r.activate(c, n)
	grace := r.postponeRestoredWill(c, n)
	if n.EndsAt == 0 && d.mayBeParked() {
		b.Shards.suspended.add(d)
	}
	// A later owner must know when the expiry interval began, and the rank of a retained will.
	if n.EndsAt == 0 && (!c.hasFlag(deadlinesSuspended) || n.Will != nil && n.Will.Retain) {
		c.markHeader(nil)
	}
	c.mu.Unlock()
	if !n.Unloaded.IsEmpty() {
		go d.loadQueue(n.Unloaded) // exits when the queue is loaded or the session leaves
	}
	r.startTimer(restoredClient{c, grace})
	r.sessions.Add(1)
	r.subscriptions.Add(int64(len(n.Subscriptions)))
}

// offlineSince returns the awake time from which a session that was connected counts as offline.
func (r *sessionRestorer) offlineSince() int64 {
	if r.b.peers != nil {
		return r.awake
	}
	return r.b.awake()
}

// activate makes a registered session receive messages. The caller must hold c.mu.
func (r *shardRestorer) activate(c *Client, n *session.Snapshot) {
	b := r.b
	for s := range c.sess.All() {
		if s.Retained {
			s.Retained = false
			c.scheduleRetained(b, s)
		}
		if r := rewindOf(s); r != nil && r.phase < isLive {
			r.storeBookmark() // restoreRewind may have changed the replay's boundary
		}
		b.addRoute(s)
		if _, ok := sharedSource(s); ok && b.queues != nil {
			b.queues.AddMember(c, s, true)
		}
	}
	for i := range n.Inflight {
		if o := &n.Inflight[i]; o.More != nil && o.More.Claim != nil && !o.Released {
			c.durable.beginClaim(o.More.Claim, o.PacketID, o.Number, true)
		}
	}
	b.Access.dropPurged(c, b.Access.bans.Load())
	for _, l := range r.purges {
		b.Access.dropPurged(c, l)
	}
	r.deliverPostponed(c)
	// Not all of the messages of these subscriptions pass through an offline session.
	if c.load() > 0 || c.readRare().replay != nil || slices.ContainsFunc(n.Subscriptions, func(s *subscription) bool { return s.More != nil }) {
		c.durable.requestReattach()
	}
}

// undeliveredNumbers returns the numbers of the stored session's messages that the client has not
// received yet.
func undeliveredNumbers(n *session.Snapshot) (list []uint64) {
	for _, part := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		for i := range part {
			if !part[i].Released {
				list = append(list, part[i].Number)
			}
		}
	}
	return list
}

// resolveReferences links the subscriptions of a stored session to their client,
// shared subscription groups, queues and history replays.
func (r *shardRestorer) resolveReferences(c *Client, n *session.Snapshot) {
	subs := n.Subscriptions[:0]
	for _, s := range n.Subscriptions {
		s.Owner = c
		if r.b.restoreRewind(s) {
			subs = append(subs, s)
			continue
		}
		if group, ok := sourceName(s.More); ok {
			if r.b.queues != nil && r.b.queues.Restore(c, s, group) {
				subs = append(subs, s)
			}
			continue
		}
		if s.Shared() {
			s.More = sharedSubOptions(s.Filter)
		}
		subs = append(subs, s)
	}
	n.Subscriptions = subs
}

func sourceName(m *session.RareSubOptions) (string, bool) {
	if m == nil {
		return "", false
	}
	name, ok := m.Source.(string)
	return name, ok
}

// sharedSubOptions returns the options that identify the group of a shared subscription filter.
func sharedSubOptions(filter string) *session.RareSubOptions {
	group, rest, _, _ := topic.ParseShared(filter)
	return &session.RareSubOptions{Source: newSharedSource(group, rest, filter)}
}

// Retained implements sessionstore.LoadVisitor.
func (r *shardRestorer) Retained(m *message.Message, version uint64) error {
	isStatus := presence.IsTopic(m.Topic)
	if r.b.sessions == nil && !isStatus {
		return nil
	}
	if isStatus && r.b.o.Presence.Enabled && m.Expired(r.now) {
		r.b.Presence.AddExpired(m)
	}
	belongs := r.b.Retained.shards.Shard(sessionstore.TopicShard(m.Topic)) == r.shard
	if belongs && r.b.peers == nil && version != 0 { // a will may still be pending
		r.b.Wills.topics.watch(m.Topic, version)
		r.b.Events.sequence.next(int64(version>>presence.NodeBits)/1000 + 1)
	}
	if !belongs || r.b.peers == nil {
		version = 0 // the version is not one of this cluster
	}
	if expired := m.Expired(r.now); expired || len(m.Payload) == 0 {
		m.Payload = nil
		if version != 0 {
			r.b.peers.Restored(m, version)
		}
		if expired || version == 0 {
			r.shard.Clear(m.Topic, func() (uint64, bool) { return version, true })
		}
		return nil
	}
	r.retained.Add(1)
	if !belongs {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.mu.away = append(r.mu.away, retainedInWrongShard{m.Keep(), r.shard})
		m.Return()
		return nil
	}
	if r.b.peers != nil {
		r.b.peers.Restored(m, version)
	}
	if err := r.b.Retained.store.Restore(m); err != nil {
		return errTooManyRetained(err)
	}
	return r.b.Retained.CheckMemory()
}

// moveRetained moves misplaced retained messages to the shard of their topic. Messages are
// misplaced after a standalone node, which stores them in the session shards, has become a cluster
// node. If the topic's own shard already has a message, that message is newer and is kept.
func (r *sessionRestorer) moveRetained(ctx context.Context) error {
	if len(r.mu.away) == 0 {
		return nil
	}
	b := r.b
	set := func(m *message.Message) (uint64, error) {
		if b.Retained.store.Has(string(m.Topic)) || b.peers != nil && !b.peers.Restored(m, 0) {
			return 0, ErrOlder
		}
		return 0, b.Retained.store.Restore(m)
	}
	for _, p := range r.mu.away {
		_, err := b.Retained.shards.Shard(sessionstore.TopicShard(p.m.Topic)).Retain(sessionstore.CommitWaiters{}, p.m, nil, set)
		if err != nil && err != ErrOlder {
			return errTooManyRetained(err)
		}
	}
	// Commit the new copies before deleting the old ones, and commit the whole move before clients
	// can change these topics.
	if err := b.Shards.waitForCommits(ctx); err != nil {
		return err
	}
	for _, p := range r.mu.away {
		p.from.Clear(p.m.Topic, func() (uint64, bool) { return 0, true })
		p.m.Release()
	}
	return b.Shards.waitForCommits(ctx)
}

// flushShardSet blocks until all commands of the shard set are committed, the set fails or ctx is
// done.
func flushShardSet(ctx context.Context, t *sessionstore.ShardSet) error {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for t.FlushDirty(); !t.Idle(); t.FlushDirty() {
		select {
		case <-tick.C:
		case <-t.Failed():
			return t.Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func errTooManyRetained(err error) error {
	return fmt.Errorf("the stored retained messages exceed limits.max_retained_messages or limits.max_retained_bytes; raise the limit: %w", err)
}

// Posted implements sessionstore.LoadVisitor.
func (r *shardRestorer) Posted(p sessionstore.OutboxOrigin, sid uint64, id uint16, m *message.Message, rank sessionstore.OutboxRank) {
	// Recovered messages are routed by event loop 0. To preserve order, the session's new messages
	// must use the same loop, so d.lane must keep its initial value of 0. Incrementing d.routing
	// ensures this, because d.lane changes only while d.routing is 0.
	r.b.Wills.watchWillTopic(m.Topic, rank.Disconnect)
	d := r.byNumber[sid]
	if d != nil {
		d.routing.Add(1)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.posted = append(r.mu.posted, unroutedOutboxMessage{r.shard, m, p, sid, id, d, rank})
}
