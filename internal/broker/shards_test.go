package broker

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// fakeRaftLog is the log of a replicated shard. It applies every proposal unless the test simulates
// a loss of leadership.
type fakeRaftLog struct {
	machine  *sessionstore.Machine
	mu       sync.Mutex
	index    uint64
	fate     proposalOutcome
	refusals int
	held     chan struct{} // if not nil, outcomes of proposals are delayed until it is closed
	limit    int           // if not 0, the size of the largest proposal
	late     bool          // also delay applying proposals until held is closed
}

// proposalOutcome selects how fakeRaftLog treats proposals.
type proposalOutcome int

const (
	stored  proposalOutcome = iota
	lost                    // leadership is lost, and so is the proposal
	unknown                 // the leadership is lost, and the next leader has the proposal
	// refused rejects proposals, like a leader without a quorum, until an essential proposal is
	// retried.
	refused
)

// Propose implements sessionstore.ShardLog.
func (l *fakeRaftLog) Propose(data []byte, essential bool, done sessionstore.ProposalWaiter) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.limit > 0 && len(data) > l.limit {
		return sessionstore.ErrTooLarge
	}
	if l.fate == refused {
		if l.refusals++; essential && l.refusals > 1 {
			l.fate = stored // the retry succeeds
		}
		return sessionstore.ErrRefused
	}
	if l.late {
		data, held := slices.Clone(data), l.held
		go func() { // exits after held is closed
			<-held
			l.mu.Lock()
			defer l.mu.Unlock()
			l.propose(data, nil, done)
		}()
		return nil
	}
	l.propose(data, l.held, done)
	return nil
}

// propose applies or fails a proposal. The caller must hold mu.
func (l *fakeRaftLog) propose(data []byte, held chan struct{}, done sessionstore.ProposalWaiter) {
	err := sessionstore.ErrLost
	if l.fate != lost {
		l.index = max(l.index, l.machine.Index()) + 1
		l.machine.Add(l.index, slices.Clone(data))
		if e := l.machine.Commit(l.index); l.fate == stored || e != nil {
			err = e
		} else {
			l.fate = lost
		}
	}
	go func() { // exits after reporting the outcome
		if held != nil {
			<-held
		}
		done.Proposed(err)
	}()
}

func (l *fakeRaftLog) set(f proposalOutcome) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fate = f
}

// downPeers simulates a cluster in which all other nodes are down. Messages requeued for a lost
// shard wait until this node reopens it.
type downPeers struct {
	b        *Broker
	numbers  atomic.Uint64
	receipts atomic.Pointer[chan func()] // if set, it gets the callbacks of WhenReceived
	doubts   atomic.Bool                 // this node is unsure whether its peers consider it dead
	buffers  atomic.Bool                 // the result of BuffersForLivePeer
	ends     sync.WaitGroup              // tracks the shards that are closing
	mu       sync.Mutex
	back     map[int][]func() // guarded by mu; requeued deliveries, by shard
	hold     func(shard int)  // if not nil, a shard is not served until it returns

	edge     atomic.Pointer[Broker] // has the sockets; nil means b
	hasOwner atomic.Bool

	connections atomic.Uint64 // counts the calls of Connected
	retainedBy  atomic.Uint64 // the connection number in the last call of Retain
}

func (*downPeers) CountOnlineMember(string, int)          {}
func (*downPeers) SetGroupBusy(string, bool)              {}
func (*downPeers) Subscribed(int, string, int)            {}
func (*downPeers) Opening([]int)                          {}
func (*downPeers) Leaving(int)                            {}
func (*downPeers) ReportSessionsBehind()                  {}
func (p *downPeers) Closing(uint64)                       { p.ends.Add(1) }
func (p *downPeers) Closed(uint64)                        { p.ends.Done() }
func (*downPeers) Disconnected(string, uint64)            {}
func (*downPeers) Restored(*message.Message, uint64) bool { return true }
func (p *downPeers) IsInMinority() bool                   { return false }
func (p *downPeers) IsConfirmedAlive() bool               { return !p.doubts.Load() }
func (p *downPeers) NextConnectionNumber() uint64         { return 1<<32 + p.numbers.Add(1) }
func (*downPeers) ReportLostConnection(uint64)            {}
func (*downPeers) WasConnectionLost(uint64) bool          { return false }
func (*downPeers) AddStoredFilters(int, map[string]int)   {}
func (*downPeers) KnowsFilters(int) bool                  { return true }
func (p *downPeers) RequestReattach(shard int, token uint64) {
	p.sockets().HastenReattach(shard, token)
}
func (p *downPeers) MayBeParked(shard int, _ uint64) bool {
	return p.sockets().ParkedShards()>>shard&1 != 0
}
func (p *downPeers) sockets() *Shards            { return &cmp.Or(p.edge.Load(), p.b).Shards }
func (*downPeers) ReportParked()                 {}
func (p *downPeers) HasOwner(int) bool           { return p.hasOwner.Load() }
func (*downPeers) Lag() time.Duration            { return 0 }
func (noWorkerPeers) MatchShards([]byte) uint64  { return allShards }
func (*downPeers) IsReassigning() bool           { return false }
func (p *downPeers) IsOnlyNode() bool            { return false }
func (p *downPeers) BuffersForLivePeer() bool    { return p.buffers.Load() }
func (*downPeers) AwaitReceipts(context.Context) {}
func (*downPeers) Expired([]byte) uint64         { return 0 }
func (p *downPeers) Retain(_ *message.Message, connection uint64, _ *uint64, set func() error) error {
	p.retainedBy.Store(connection)
	return set()
}
func (p *downPeers) Rank(*message.Message, uint64) uint64 { return 0 }
func (p *downPeers) AnnounceUnprobed(string, string)      {}
func (p *downPeers) Worker(*Worker) WorkerPeers           { return noWorkerPeers{p} }

func (p *downPeers) Opened(_ context.Context, shard int, _ uint64) {
	p.ends.Wait()
	if p.hold != nil {
		p.hold(shard)
	}
	p.mu.Lock()
	back := p.back[shard]
	delete(p.back, shard)
	p.mu.Unlock()
	for _, give := range back {
		give()
	}
	p.b.Shards.SetServing(1<<shard, true)
}

func (p *downPeers) Requeue(shard int, r RequeuedMessage) {
	m, place, s := r.Message, r.Origin, r.Waiter
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.back == nil {
		p.back = map[int][]func(){}
	}
	m = m.Keep()
	p.back[shard] = append(p.back[shard], func() {
		p.b.DeliverHeld(m, place, shard, func(err error) {
			m.Release()
			if s != nil {
				s.Done(0, err)
			}
		})
	})
}

func (p *downPeers) FindMember(m *message.Message, with SharedGroupKey, place sessionstore.OutboxOrigin, s sessionstore.CommitWaiter) {
	go func() { // exits when a group member has the message
		for !p.b.DeliverToGroup(m, with, place, s) {
			time.Sleep(time.Millisecond)
		}
	}()
}

type noWorkerPeers struct{ all *downPeers }

func (noWorkerPeers) Forward(_ *Publication, groups []*SharedGroup) (int, []*SharedGroup, uint64) {
	return 0, groups, 0
}
func (noWorkerPeers) CountMembersWithRoom([]byte, SharedGroupKey) int       { return 0 }
func (noWorkerPeers) ForwardToMember(*Publication, SharedGroupKey)          {}
func (noWorkerPeers) RequestTakeover(string, string, bool, func(bool)) bool { return false }
func (noWorkerPeers) HasSubscribers([]byte, func(SharedGroupKey) bool) bool { return false }
func (noWorkerPeers) Pace()                                                 {}
func (noWorkerPeers) WhenKnown(func()) bool                                 { return false }
func (noWorkerPeers) EndTurn()                                              {}

// noRemoteOwners is a SessionOwners that finds no owner on any other node.
type noRemoteOwners struct{}

func (noRemoteOwners) Owner(int, func(uint64))          {}
func (noRemoteOwners) Serves(int, func(bool))           {}
func (noRemoteOwners) Connect(uint64) (net.Conn, error) { return nil, net.ErrClosed }
func (noRemoteOwners) Term(int) uint64                  { return 1 }

// sessionOwner is a test broker on a cluster node that initially owns all shards.
type sessionOwner struct {
	*rig
	t    *testing.T
	logs [sessionstore.Machines]fakeRaftLog
}

func newOwner(t *testing.T, options ...ownerOption) *sessionOwner {
	t.Helper()
	return newOwnerWith(t, func(*Broker) SessionOwners { return noRemoteOwners{} }, options...)
}

// ownerOption changes a sessionOwner before it starts.
type ownerOption func(*sessionOwner, *sessionstore.ShardSet)

// newOwnerWith is like newOwner but uses the given SessionOwners.
func newOwnerWith(t *testing.T, others func(*Broker) SessionOwners, options ...ownerOption) *sessionOwner {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	store, err := sessionstore.OpenStore(sessionstore.StoreOptions{FS: vfs.NewMem(), Dir: "db", Log: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	h := &sessionOwner{t: t}
	for i := range h.logs {
		h.logs[i].machine = store.Machine(i)
	}
	shared := sessionstore.NewShared(store, log, func(i int) sessionstore.ShardLog { return &h.logs[i] }, func(int) {})
	local := sessionstore.NewLocal(store, log, func(i int) sessionstore.ShardLog { return &h.logs[sessionstore.LocalMachine+i] })
	for _, option := range options {
		option(h, shared)
	}
	h.rig = startRig(t, nil, func(b *Broker) {
		b.UsePeers(&downPeers{b: b})
		b.sessions = shared
		if err := b.Shards.UseShards(t.Context(), shared, local, others(b)); err != nil {
			t.Fatal(err)
		}
	})
	all := make([]int, sessionstore.Shards)
	for i := range all {
		all[i] = i
	}
	h.open(all...)
	return h
}

func (o *sessionOwner) open(shards ...int) {
	o.t.Helper()
	for _, i := range shards {
		o.logs[i].set(stored)
	}
	if _, err := o.Shards.Open(o.t.Context(), shards, func() {}); err != nil {
		o.t.Fatal(err)
	}
}

// shut makes the node lose the shard of a client.
func (o *sessionOwner) shut(id string) (shard int) {
	shard = sessionstore.ShardOf(id)
	o.logs[shard].set(lost)
	if s := o.find(id).durable.shard; s != nil {
		o.Shards.Close([]*sessionstore.Shard{s}, nil)
	}
	return shard
}

// untilSent waits until the outbox of a client's shard has no message before the given position.
func (o *sessionOwner) untilSent(id string, place uint64) {
	o.t.Helper()
	s := o.sessions.Shard(sessionstore.ShardOf(id))
	for began := time.Now(); max(s.Floor(0), s.Floor(1)) < place; time.Sleep(time.Millisecond) {
		if time.Since(began) > testTimeout {
			o.t.Fatal("the message stays in the outbox")
		}
	}
}

// resume connects a client and resumes its durable session.
func (o *sessionOwner) resume(id string) *peer {
	o.t.Helper()
	p := o.dial(o.t, mqtt.V5, id, func(c *mqtt.Connect) {
		keep(c)
		c.CleanStart = false
	})
	if !p.ack.SessionPresent {
		o.t.Fatalf("the session of %s is gone", id)
	}
	return p
}

// When a shard leaves the node, its clients are closed without a DISCONNECT. When it returns, their
// sessions are restored completely.
func TestSessionFollowsItsShard(t *testing.T) {
	h := newOwner(t)
	first := h.dial(t, mqtt.V5, "camera", keep)
	first.subscribe("a", 1)
	other := h.dial(t, mqtt.V5, "other", nil)
	shard := h.shut("camera")
	if last, _ := first.closed(); last.Type != 0 {
		t.Errorf("the client was sent %v", last.Type)
	}
	if h.find("camera") != nil || h.State().Subscriptions != 0 {
		t.Error("the node still knows the client, or its subscription")
	}
	other.quiet() // the other client stays connected
	h.open(shard)
	other.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: []byte("1")})
	if m := h.resume("camera").next(); string(m.Payload) != "1" {
		t.Errorf("got %s", m.Payload)
	}
}

// A shard is served and stores messages while another shard opened in the same call is still
// waiting.
func TestShardsDoNotWaitForEachOther(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 1)
	h.dial(t, mqtt.V5, "lamp", keep).subscribe("b", 1)
	other, ready, late := h.dial(t, mqtt.V5, "other", nil), h.shut("camera"), h.shut("lamp")
	held, done := make(chan struct{}), make(chan struct{})
	h.peers.(*downPeers).hold = func(shard int) {
		if shard == late {
			<-held
		}
	}
	go func() {
		defer close(done)
		h.open(late, ready)
	}()
	for began := time.Now(); h.sessions.Shard(ready) == nil; time.Sleep(time.Millisecond) {
		if time.Since(began) > testTimeout {
			close(held)
			<-done
			t.Fatal("the shard waits for the other one")
		}
	}
	sub := h.resume("camera")
	other.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: []byte("1")})
	if m := sub.next(); string(m.Payload) != "1" {
		t.Errorf("got %s", m.Payload)
	}
	close(held)
	<-done
	h.resume("lamp")
}

// A broadcast is neither acknowledged nor rejected if a subscriber's shard is lost before the write
// completes.
func TestOutcomeIsUnknownWhenShardIsLost(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 1)
	addViewers(t, h)
	pub := h.dial(t, mqtt.V5, "pub", nil)
	h.logs[sessionstore.ShardOf("camera")].set(lost)
	m := mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1}
	pub.write(m.Append(nil, pub.v))
	if last, _ := pub.closed(); last.Type != mqtt.DISCONNECT {
		t.Errorf("the publisher was sent %v", last.Type)
	}
}

// A message may finish storing after the publisher's session has left the node. No acknowledgement
// is sent then.
func TestStoredWhenPublisherHasAnotherOwner(t *testing.T) {
	h := newOwner(t)
	camera := h.dial(t, mqtt.V5, "camera", keep)
	camera.subscribe("a", 1)
	pub, other := h.dial(t, mqtt.V5, "pub", keep), h.dial(t, mqtt.V5, "other", nil)
	loop := h.link("pub").conn.Loop()
	log := &h.logs[sessionstore.ShardOf("camera")]
	held := make(chan struct{})
	log.mu.Lock()
	log.held = held
	log.mu.Unlock()
	m := mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1}
	pub.write(m.Append(nil, pub.v))
	camera.next()
	h.shut("pub")
	if last, _ := pub.closed(); last.Type != 0 {
		t.Errorf("the publisher was sent %v", last.Type)
	}
	log.mu.Lock()
	log.held = nil
	log.mu.Unlock()
	close(held)
	// This message is stored after the first one.
	other.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1})
	told := make(chan struct{})
	loop.Post(mailFunc(func(*netpoll.Turn) { close(told) }))
	<-told
}

// A QoS 2 message is delivered exactly once, even if the subscriber's shard is lost while the
// outcome of the write is unknown.
func TestExactlyOnceAcrossLostShard(t *testing.T) {
	for _, f := range []proposalOutcome{lost, unknown} {
		h := newOwner(t)
		h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 2)
		pub := h.dial(t, mqtt.V5, "pub", keep)
		shard := sessionstore.ShardOf("camera")
		h.logs[shard].set(f)
		m := mqtt.Publish{Topic: []byte("a"), QoS: 2, PacketID: 1, Payload: []byte("once")}
		pub.write(m.Append(nil, pub.v))
		ack := mqtt.NewPubrec(0, 0)
		if pub.read(mqtt.PUBREC, ack.Decode); ack.Code.IsError() {
			t.Errorf("PUBREC with %v", ack.Code)
		}
		h.shut("camera")
		h.open(shard)
		sub := h.resume("camera")
		if got := sub.next(); string(got.Payload) != "once" {
			t.Errorf("got %s", got.Payload)
		}
		h.untilSent("pub", 2)
		sub.quiet()
	}
}

// QoS 2 messages keep their order if the subscriber's shard is lost while one is being written and
// more are queued behind it.
func TestOrderAcrossLostShard(t *testing.T) {
	for _, f := range []proposalOutcome{lost, unknown} {
		h := newOwner(t)
		h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 2)
		pub := h.dial(t, mqtt.V5, "pub", keep)
		shard, held := sessionstore.ShardOf("camera"), make(chan struct{})
		log := &h.logs[shard]
		hold := func(f proposalOutcome, until chan struct{}) {
			log.mu.Lock()
			defer log.mu.Unlock()
			log.fate, log.held = f, until
		}
		hold(f, held)
		const messages = 9
		for id := uint16(1); id <= messages; id++ {
			m := mqtt.Publish{Topic: []byte("a"), QoS: 2, PacketID: id, Payload: []byte{'0' + byte(id)}}
			pub.write(m.Append(nil, pub.v))
			ack := mqtt.NewPubrec(0, 0)
			if pub.read(mqtt.PUBREC, ack.Decode); ack.Code.IsError() {
				t.Errorf("PUBREC with %v", ack.Code)
			}
		}
		h.shut("camera") // must return although a write is still pending
		close(held)
		hold(lost, nil)
		h.open(shard)
		sub, got := h.resume("camera"), ""
		for range messages {
			got += string(sub.next().Payload)
		}
		if got != "123456789" {
			t.Errorf("the messages came as %s", got)
		}
		h.untilSent("pub", messages+1)
		sub.quiet()
	}
}

// A shard transfer is aborted while the log still has uncommitted proposals. Messages that the
// client then resends are detected as duplicates, and new messages are not.
func TestExactlyOnceWhenShardStays(t *testing.T) {
	for name, again := range map[string]bool{"again": true, "another": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newOwner(t)
			sub := h.dial(t, mqtt.V5, "camera", keep)
			sub.subscribe("a", 2)
			pub := h.dial(t, mqtt.V5, "pub", keep)
			loop, log, held := h.link("pub").conn.Loop(), &h.logs[sessionstore.ShardOf("pub")], make(chan struct{})
			hold := func(until chan struct{}) {
				log.mu.Lock()
				defer log.mu.Unlock()
				log.held, log.late = until, until != nil
			}
			hold(held)
			m := mqtt.Publish{Topic: []byte("a"), QoS: 2, PacketID: 1, Payload: []byte("first")}
			pub.write(m.Append(nil, pub.v))
			pub.quiet()
			shard := h.find("pub").durable.shard
			// Must return although a write is still pending.
			h.Shards.Close([]*sessionstore.Shard{shard}, nil)
			hold(nil)
			time.AfterFunc(50*time.Millisecond, func() { close(held) })
			h.open(shard.Index())
			// Each event loop has its own outbox lane, so reconnect until the client is on the loop
			// that this case needs.
			for pub = h.resume("pub"); (h.link("pub").conn.Loop() == loop) == again; {
				pub = h.resume("pub")
			}
			if m.Dup = again; !again {
				m.PacketID, m.Payload = 2, []byte("second")
			}
			pub.write(m.Append(nil, pub.v))
			ack := mqtt.NewPubrec(0, 0)
			if pub.read(mqtt.PUBREC, ack.Decode); ack.Code.IsError() {
				t.Errorf("PUBREC with %v", ack.Code)
			}
			if got := sub.next(); string(got.Payload) != "first" {
				t.Errorf("got %s", got.Payload)
			}
			if !again {
				if got := sub.next(); string(got.Payload) != "second" {
					t.Errorf("got %s", got.Payload)
				}
			}
			h.untilSent("pub", 2)
			sub.quiet()
		})
	}
}

// A publisher that was paused by back pressure from the session store resumes when the store
// catches up, even if none of the pending writes were its own.
func TestPausedPublisherResumesWhenStoreCatchesUp(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "archive", keep).subscribe("large", 1)
	h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 1)
	pub, log, held := h.dial(t, mqtt.V5, "pub", nil), &h.logs[sessionstore.ShardOf("archive")], make(chan struct{})
	log.mu.Lock()
	log.held = held
	log.mu.Unlock()
	for payload := make([]byte, 1<<20); h.sessions.Pending() < maxPending; {
		if _, err := h.Publish(&message.Message{Topic: []byte("large"), QoS: 1, Payload: payload}); err != nil {
			t.Fatal(err)
		}
	}
	pub.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1})
	log.mu.Lock()
	log.held = nil
	log.mu.Unlock()
	close(held)
	pub.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 2})
}

// A session is restored with its shard even if its client began to connect, and looked for the
// session, before the shard was open.
func TestSessionIsRestoredWhileClientConnects(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep)
	shard := h.shut("camera")
	early, _ := h.clients.findOrCreate("camera", func() *Client { return h.newClient("camera") })
	h.open(shard)
	if !early.hasFlag(dead) {
		t.Error("who comes does not look again")
	}
	h.resume("camera")
}

// A client is disconnected like any other if its shard leaves the node just as its first session is
// created.
func TestConnectingClientIsClosedWhenShardLeaves(t *testing.T) {
	var leaves atomic.Bool
	h := newOwnerWith(t, func(b *Broker) SessionOwners {
		b.sessions.LimitGrowth(func() bool {
			if leaves.Swap(false) { // the connection has already looked up its shard
				b.Shards.Close([]*sessionstore.Shard{b.sessions.Shard(sessionstore.ShardOf("camera"))}, nil)
			}
			return false
		}, 0)
		return noRemoteOwners{}
	})
	leaves.Store(true)
	if last, _ := h.knock("camera", false).closed(); last.Type != 0 {
		t.Errorf("the client was sent %v", last.Type)
	}
	if h.find("camera") != nil {
		t.Error("the node still knows the client")
	}
}

// knock sends a CONNECT for a durable session without waiting for the CONNACK.
func (o *sessionOwner) knock(id string, will bool) *peer {
	p := o.rig.open(o.t, mqtt.V5)
	hello := mqtt.Connect{Version: mqtt.V5, ClientID: []byte(id), CleanStart: true, HasWill: will, Will: mqtt.Will{Topic: []byte("will")}}
	keep(&hello)
	p.write(hello.Append(nil, mqtt.V5))
	return p
}

// A client receives no successful CONNACK unless its session and its will are committed.
func TestConnackWaitsForSession(t *testing.T) {
	for _, will := range []bool{false, true} {
		h := newOwner(t)
		shard := sessionstore.ShardOf("camera")
		s := h.sessions.Shard(shard)
		h.logs[shard].set(lost)
		camera := h.knock("camera", will)
		h.until("the shard notices that it is lost", s.Closed)
		h.Shards.Close([]*sessionstore.Shard{s}, nil)
		if last, _ := camera.closed(); last.Type != 0 {
			t.Errorf("with a will: %v; the client was sent %v", will, last.Type)
		}
	}
}

// A will is published only once this node is certain that no peer will publish it, and is discarded
// if a peer already has.
func TestWillWaitsUntilNodeIsSure(t *testing.T) {
	h := newOwner(t)
	sub := h.dial(t, mqtt.V5, "sub", nil)
	sub.subscribe("will/+", 0)
	h.peers.(*downPeers).doubts.Store(true)
	for _, taken := range []bool{false, true} {
		h.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) {
			c.HasWill, c.Will.Topic, c.Will.Payload = true, []byte("will/camera"), []byte("gone")
		}).c.Close()
		for began := time.Now(); ; time.Sleep(time.Millisecond) {
			h.Wills.held.mu.Lock()
			held := len(h.Wills.held.byClient)
			h.Wills.held.mu.Unlock()
			if held == 1 {
				break
			}
			if time.Since(began) > testTimeout {
				t.Fatal("the will is not held")
			}
		}
		sub.quiet()
		if taken {
			if h.DisconnectNonDurable(h.peers.(*downPeers).connections.Load()); len(h.Wills.held.byClient) > 0 {
				t.Error("the will would be published a second time")
			}
			return
		}
		h.Wills.PublishHeld(h.Now() + 1)
		if m := sub.next(); string(m.Payload) != "gone" {
			t.Errorf("got %s", m.Payload)
		}
	}
}

// The will of a durable session is published exactly once, even if the shard is lost while the
// outcome of removing the will from the session is unknown.
func TestWillOnceAcrossLostShard(t *testing.T) {
	for _, f := range []proposalOutcome{stored, lost, unknown} {
		h := newOwner(t)
		sub := h.dial(t, mqtt.V5, "sub", nil)
		sub.subscribe("will/+", 1)
		camera := h.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) {
			keep(c)
			c.HasWill, c.Will.Topic, c.Will.Payload, c.Will.QoS = true, []byte("will/camera"), []byte("gone"), 1
		})
		shard := sessionstore.ShardOf("camera")
		h.logs[shard].set(f)
		camera.c.Close()
		for began := time.Now(); h.Count(WillsPublished) == 0; time.Sleep(time.Millisecond) {
			if time.Since(began) > testTimeout {
				t.Fatal("the connection does not end")
			}
		}
		h.shut("camera")
		h.open(shard)
		if m := sub.next(); string(m.Payload) != "gone" {
			t.Errorf("got %s", m.Payload)
		}
		h.untilSent("camera", 1)
		sub.quiet()
	}
}

func (p *downPeers) BuffersMessagesOf(uint64) bool { return p.buffers.Load() }

func (*downPeers) BuffersFor(uint64) bool { return false }

func (*downPeers) AwaitsAnnouncements() bool { return false }

func (*downPeers) HandOver(map[uint64]uint64) {}

func (*downPeers) ForgetUnsharedTombstones() {}

func (*downPeers) DeferRetained(uint64) bool { return false }

func (*downPeers) IsContested([]byte, uint64, uint64) bool { return false }

func (*downPeers) RetainedVersion([]byte) uint64 { return 0 }

func (*downPeers) ReportDisconnect(string, uint64, uint64) {}

func (*downPeers) LastServed(int) uint64 { return 0 }

func (*downPeers) RankDisconnect(*message.Message, uint64) uint64 { return 0 }

func (*downPeers) LastHadSocket(uint8, time.Duration) uint64 { return 0 }

func (noWorkerPeers) IsVacant() bool { return false }

func (noWorkerPeers) EndVacancy(done func()) { done() }

func (p noWorkerPeers) WhenReceived(done func()) bool {
	if p.all == nil {
		return false
	}
	receipts := p.all.receipts.Load()
	if receipts != nil {
		*receipts <- done
	}
	return receipts != nil
}

func (w noWorkerPeers) Connected(string, string, *message.Message) uint64 {
	if w.all == nil {
		return 1
	}
	return w.all.connections.Add(1)
}
