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

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// UseState gives the broker the state that it keeps sessions and retained messages in, and restores
// what is there. It is called once, before Start, and after UseQueues. It returns early when ctx is
// done, and the broker is then of no use. left has the retained messages of a node that was in a
// cluster, which are taken out of it; nil: it was in none.
func (b *Broker) UseState(ctx context.Context, kept, left *sessionstore.ShardSet) error {
	b.sessions, b.retainedState = kept, kept
	r := b.restorer()
	shards := kept.Shards()
	if left != nil {
		shards = append(shards, left.Shards()...)
	}
	err := r.load(ctx, shards)
	if err == nil {
		err = r.moveRetained(ctx)
	}
	if err == nil && left != nil {
		err = settled(ctx, left)
	}
	if err != nil {
		return fmt.Errorf("restoring sessions: %w", err)
	}
	b.sweepState()
	if err := r.resume(ctx); err != nil {
		return fmt.Errorf("messages that were on their way: %w", err)
	}
	kept.Restored()
	kept.FlushDirty()
	r.report("sessions restored")
	return nil
}

func (b *Broker) restorer() *sessionRestorer {
	return &sessionRestorer{b: b, now: b.clock.Now(), began: time.Now(), log: b.o.Log}
}

// sweepState has the state forget retained messages that have expired.
func (b *Broker) sweepState() {
	b.retained.OnSweep(func(topic []byte) {
		b.retainedState.Shard(sessionstore.TopicShard(topic)).Clear(topic, func() (version uint64, gone bool) {
			if b.retained.Has(string(topic)) {
				return 0, false
			}
			return b.expired(topic), true
		})
	})
}

// expired gives the version of a message that has expired, for the state to remember; 0 on a node
// that is alone.
func (b *Broker) expired(topic []byte) (version uint64) {
	if b.peers == nil {
		return 0
	}
	return b.peers.Expired(topic)
}

// sessionRestorer loads shards: all when a node starts, and in a cluster those that it gains.
type sessionRestorer struct {
	b     *Broker
	now   int64 // node time
	began time.Time
	log   *slog.Logger

	sessions, subscriptions, messages, retained atomic.Int64
	shards                                      atomic.Int64
	of                                          int // shards

	mu struct {
		sync.Mutex
		posted []unroutedOutboxMessage
		away   []retainedInWrongShard
	}
}

// retainedInWrongShard is a retained message in another shard than its topic's.
type retainedInWrongShard struct {
	m    *message.Message
	from *sessionstore.Shard
}

// unroutedOutboxMessage is a message that was found in an outbox at a restore, and has to be routed
// again.
type unroutedOutboxMessage struct {
	shard  *sessionstore.Shard
	m      *message.Message
	origin sessionstore.OutboxOrigin
	sid    uint64
	id     uint16
}

// reportEvery is the time between two lines of progress.
const reportEvery = 2 * time.Second

// load loads shards, several at a time.
func (r *sessionRestorer) load(ctx context.Context, shards []*sessionstore.Shard) error {
	r.of = len(shards)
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
				if err := shards[i].Load(&shardRestorer{r, shards[i], map[string]uint64{}}); err != nil {
					errs <- err
					return
				}
				r.shards.Add(1)
			}
		})
	}
	done := make(chan struct{})
	go func() { // ends with the loaders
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
	r.b.sessions.Loaded()
	select {
	case err := <-errs:
		return err
	default:
		return context.Cause(ctx)
	}
}

func (r *sessionRestorer) report(what string) {
	if r.sessions.Load()+r.retained.Load() == 0 {
		return
	}
	r.log.Info(what, "sessions", r.sessions.Load(), "subscriptions", r.subscriptions.Load(), "messages", r.messages.Load(),
		"retained", r.retained.Load(), "shards", fmt.Sprintf("%d/%d", r.shards.Load(), r.of),
		"took", time.Since(r.began).Round(time.Millisecond).String())
}

// resume does what was due while the node was away, and routes what had been on its way. It returns
// when the queues that are to have some of that have answered: a client that sends it again is told
// that it was stored.
func (r *sessionRestorer) resume(ctx context.Context) error {
	answered := make(chan struct{}, len(r.mu.posted))
	r.relayPosted(r.mu.posted, func() { answered <- struct{}{} })
	for range r.mu.posted {
		select {
		case <-answered:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	r.b.clients.each(r.b.scheduleExpiry)
	return nil
}

// postedIn gives what a shard had on its way.
func (r *sessionRestorer) postedIn(s *sessionstore.Shard) (list []unroutedOutboxMessage) {
	for _, p := range r.mu.posted {
		if p.shard == s {
			list = append(list, p)
		}
	}
	return list
}

// relayPosted routes what had been on its way, in the order in which each shard had taken it. ended
// is called for each message that has been answered for; it may be nil.
func (r *sessionRestorer) relayPosted(list []unroutedOutboxMessage, ended func()) {
	b := r.b
	slices.SortFunc(list, func(x, y unroutedOutboxMessage) int {
		return cmp.Or(x.origin.Shard-y.origin.Shard, cmp.Compare(x.origin.Seq, y.origin.Seq))
	})
	b.poller.Turn(func(t *netpoll.Turn) {
		w := b.worker(t)
		for i := range list {
			p := &list[i]
			w.relay(&qos2OutboxRouting{b: b, loop: b.loops[0], shard: p.shard, m: p.m, origin: p.origin, sid: p.sid, id: p.id, ended: ended}, true)
		}
	})
}

// shardRestorer is the sessionstore.LoadVisitor that restores one shard.
type shardRestorer struct {
	*sessionRestorer
	shard *sessionstore.Shard
	seen  map[string]uint64 // client identifier -> number of the session
}

// Session implements state.Visitor.
func (r *shardRestorer) Session(sid uint64, n *session.Snapshot) error {
	b, shard := r.b, r.shard
	if n.Expiry == 0 {
		shard.End(sessionstore.CommitWaiters{}, sid, owed(n)) // it ended with its connection
		return nil
	}
	// Two sessions of one client: the older one had ended, which the disk has not heard.
	if old, ok := r.seen[n.ClientID]; ok {
		c := b.clients.find(n.ClientID)
		if old > sid {
			shard.End(sessionstore.CommitWaiters{}, sid, owed(n))
			return nil
		}
		shard.End(sessionstore.CommitWaiters{}, old, c.numbers())
		for s := range c.sess.All() {
			b.removeRoute(s)
		}
		c.sess.End()
		b.clients.remove(c, func(*Client) bool { return true })
	} else if b.sessions.Shared() && !b.vacate(n.ClientID) {
		shard.End(sessionstore.CommitWaiters{}, sid, owed(n))
		return nil
	}
	r.seen[n.ClientID] = sid
	c := &Client{}
	if n.User != "" {
		c.gets().who = &ClientIdentity{ClientID: n.ClientID, User: n.User}
	}
	r.adopt(c, n)
	n.Shift(-b.clock.Lag())
	c.sess = session.New(b.limitsOf(c.has().who, n.ClientID), n.ClientID)
	c.sess.Restore(b.awake(), n)
	d := c.makeDurable(b, shard, sid)
	for _, list := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		r.messages.Add(int64(len(list)))
		for i := range list {
			d.last = max(d.last, list[i].Number)
		}
	}
	c.loop.Store(int32(sid % uint64(len(b.loops))))
	_, existed := b.clients.claim(n.ClientID, func() *Client {
		c.mu.Lock() // in a cluster it may come at once
		return c
	})
	if existed {
		return fmt.Errorf("client %q is there already", n.ClientID)
	}
	defer c.mu.Unlock()
	for s := range c.sess.All() {
		if s.Retained {
			s.Retained = false
			c.owe(b, s)
		}
		b.addRoute(s)
	}
	if n.EndsAt == 0 { // it was connected: its time begins now
		d.storeHead()
	}
	r.sessions.Add(1)
	r.subscriptions.Add(int64(len(n.Subscriptions)))
	return nil
}

// owed are the numbers of messages that a session has not handed over.
func owed(n *session.Snapshot) (list []uint64) {
	for _, part := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		for i := range part {
			if !part[i].Released {
				list = append(list, part[i].Number)
			}
		}
	}
	return list
}

// adopt makes subscriptions and messages refer to what they come from: the client, shared groups
// and queues.
func (r *shardRestorer) adopt(c *Client, n *session.Snapshot) {
	sources := map[string]*session.RareSubOptions{}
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
			s.More = shareOf(s.Filter)
			sources[s.Filter] = s.More
		}
		subs = append(subs, s)
	}
	n.Subscriptions = subs
	for _, list := range [][]session.SnapshotMessage{n.Inflight, n.Waiting} {
		for i := range list {
			o := &list[i]
			name, ok := sourceName(o.More)
			if !ok {
				continue
			}
			if sources[name] == nil {
				sources[name] = shareOf(name)
			}
			o.More = &session.RareSubOptions{IDs: o.More.IDs, Source: sources[name].Source}
		}
	}
}

func sourceName(m *session.RareSubOptions) (string, bool) {
	if m == nil {
		return "", false
	}
	name, ok := m.Source.(string)
	return name, ok
}

// shareOf is what subscriptions to a shared filter have.
func shareOf(filter string) *session.RareSubOptions {
	group, rest, _, _ := topic.ParseShared(filter)
	return &session.RareSubOptions{Source: &sharedSubscriptionSource{group: group, filter: rest, whole: filter}}
}

// Retained implements state.Visitor.
func (r *shardRestorer) Retained(m *message.Message, version uint64) error {
	belongs := r.b.retainedState.Shard(sessionstore.TopicShard(m.Topic)) == r.shard
	if !belongs || r.b.peers == nil {
		version = 0 // of a cluster that the node has left
	}
	if expired := m.Expired(r.now); expired || len(m.Payload) == 0 {
		if m.Payload = nil; version != 0 {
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
	if err := r.b.retained.Set(m); err != nil {
		return errTooManyRetained(err)
	}
	return nil
}

// moveRetained moves retained messages to the shard of their topic. Earlier versions had them in
// all shards, and a node that is in no cluster in those of sessions. What a topic's own shard has
// is newer.
func (r *sessionRestorer) moveRetained(ctx context.Context) error {
	if len(r.mu.away) == 0 {
		return nil
	}
	b := r.b
	set := func(m *message.Message) (uint64, error) {
		if b.retained.Has(string(m.Topic)) || b.peers != nil && !b.peers.Restored(m, 0) {
			return 0, ErrOlder
		}
		return b.setRetained(m)
	}
	for _, p := range r.mu.away {
		_, err := b.retainedState.Shard(sessionstore.TopicShard(p.m.Topic)).Retain(sessionstore.CommitWaiters{}, p.m, nil, set)
		if err != nil && err != ErrOlder {
			return errTooManyRetained(err)
		}
	}
	// Nobody may change a topic before the move is on disk, and the old place goes after the new
	// one is there.
	if err := b.settleSessions(ctx); err != nil {
		return err
	}
	for _, p := range r.mu.away {
		p.from.Clear(p.m.Topic, func() (uint64, bool) { return 0, true })
		p.m.Release()
	}
	return b.settleSessions(ctx)
}

// settled waits until a set has everything on disk.
func settled(ctx context.Context, t *sessionstore.ShardSet) error {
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
	return fmt.Errorf("limits.max_retained_messages and limits.max_retained_bytes are below what is stored: %w", err)
}

// Posted implements state.Visitor.
func (r *shardRestorer) Posted(p sessionstore.OutboxOrigin, sid uint64, id uint16, m *message.Message) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.posted = append(r.mu.posted, unroutedOutboxMessage{r.shard, m, p, sid, id})
}
