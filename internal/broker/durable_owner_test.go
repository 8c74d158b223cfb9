package broker

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// led is the log of a shard that other nodes may lead: what was proposed is applied, unless the
// leadership is lost.
type led struct {
	machine  *sessionstore.Machine
	mu       sync.Mutex
	index    uint64
	fate     fate
	refusals int
	held     chan struct{} // the outcomes of proposals wait until it is closed; nil: they do not
	late     bool          // until then the machine does not have them either
}

// fate is what becomes of proposals.
type fate int

const (
	stored  fate = iota
	lost         // the leadership is, and the proposal with it
	unknown      // the leadership is lost, and the next leader has the proposal
	refused      // as by a leader that hears too little of the others, until somebody insists
)

// Propose implements sessionstore.ShardLog.
func (l *led) Propose(data []byte, essential bool, done sessionstore.ProposalWaiter) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fate == refused {
		if l.refusals++; essential && l.refusals > 1 {
			l.fate = stored // it was tried again
		}
		return sessionstore.ErrRefused
	}
	if l.late {
		data, held := slices.Clone(data), l.held
		go func() { // ends when it waits no more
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

// propose decides about a proposal. The caller holds mu.
func (l *led) propose(data []byte, held chan struct{}, done sessionstore.ProposalWaiter) {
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
	go func() { // ends when they wait no more
		if held != nil {
			<-held
		}
		done.Proposed(err)
	}()
}

func (l *led) set(f fate) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fate = f
}

// absent are the other nodes of a cluster when all of them are down. What a shard was lost with
// waits until it is here again.
type absent struct {
	b      *Broker
	doubts atomic.Bool    // this node is not sure that the others do not take it for dead
	ends   sync.WaitGroup // of shards that are closed
	mu     sync.Mutex
	back   map[int][]func() // guarded by mu, by shard
	hold   func(shard int)  // a shard is not served before it returns; nil: at once
}

func (*absent) Subscribed(int, string, int)                                  {}
func (*absent) Opening([]int)                                                {}
func (*absent) Leaving(int)                                                  {}
func (a *absent) Closing(uint64)                                             { a.ends.Add(1) }
func (a *absent) Closed(uint64)                                              { a.ends.Done() }
func (*absent) Disconnected(string, uint64)                                  {}
func (*absent) Restored(*message.Message, uint64) bool                       { return true }
func (a *absent) Vouched() bool                                              { return !a.doubts.Load() }
func (*absent) WillInherited(*message.Message) bool                          { return false }
func (*absent) Leftovers() bool                                              { return false }
func (*absent) KnowAuthors() bool                                            { return true }
func (*absent) Expired([]byte) uint64                                        { return 0 }
func (*absent) Retain(_ *message.Message, _ *uint64, set func() error) error { return set() }
func (*absent) Worker(*Worker) WorkerPeers                                   { return nobody{} }

func (a *absent) Opened(_ context.Context, shard int, _ uint64) {
	a.ends.Wait()
	if a.hold != nil {
		a.hold(shard)
	}
	a.mu.Lock()
	back := a.back[shard]
	delete(a.back, shard)
	a.mu.Unlock()
	for _, give := range back {
		give()
	}
	a.b.Serve(1<<shard, true)
}

func (a *absent) Requeue(shard int, m *message.Message, place sessionstore.OutboxOrigin, s sessionstore.CommitWaiter) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.back == nil {
		a.back = map[int][]func(){}
	}
	m = m.Keep()
	a.back[shard] = append(a.back[shard], func() {
		a.b.DeliverHeld(m, place, shard, func(err error) {
			m.Release()
			if s != nil {
				s.Done(0, err)
			}
		})
	})
}

func (a *absent) FindMember(m *message.Message, with SharedGroupKey, place sessionstore.OutboxOrigin, s sessionstore.CommitWaiter) {
	go func() { // ends when there is a member
		for a.b.GiveMember(m, with, place, s) != HasIt {
			time.Sleep(time.Millisecond)
		}
	}()
}

type nobody struct{}

func (nobody) Forward(_ *Publication, groups []*SharedGroup) (int, []*SharedGroup, uint64) {
	return 0, groups, 0
}
func (nobody) ForwardToMember(*Publication, SharedGroupKey)      {}
func (nobody) Connected(string, string, *message.Message) uint64 { return 1 }
func (nobody) Claim(string, string, func(bool)) bool             { return false }
func (nobody) Pace()                                             {}
func (nobody) WhenKnown(func()) bool                             { return false }
func (nobody) EndTurn()                                          {}

// nowhere leads to owners at other nodes, of which there are none.
type nowhere struct{}

func (nowhere) Owner(int, func(uint64))               {}
func (nowhere) Serves(int, func(bool))                {}
func (nowhere) Connect(uint64) (net.Conn, int, error) { return nil, 0, net.ErrClosed }
func (nowhere) Term(int) uint64                       { return 1 }

// sessionOwner is a broker on a node of a cluster, which has all shards at first.
type sessionOwner struct {
	*rig
	t    *testing.T
	logs [sessionstore.Machines]led
}

func newOwner(t *testing.T) *sessionOwner {
	t.Helper()
	return newOwnerWith(t, func(*Broker) SessionOwners { return nowhere{} })
}

// newOwnerWith is newOwner with a way to other nodes.
func newOwnerWith(t *testing.T, others func(*Broker) SessionOwners) *sessionOwner {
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
	h.rig = startRig(t, nil, func(b *Broker) {
		b.UsePeers(&absent{b: b})
		b.sessions = shared
		if err := b.UseShards(t.Context(), shared, local, others(b)); err != nil {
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

func (h *sessionOwner) open(shards ...int) {
	h.t.Helper()
	for _, i := range shards {
		h.logs[i].set(stored)
	}
	if _, err := h.OpenShards(h.t.Context(), shards, func() {}); err != nil {
		h.t.Fatal(err)
	}
}

// shut has the node lose the shard of a client.
func (h *sessionOwner) shut(id string) (shard int) {
	shard = sessionstore.ShardOf(id)
	h.logs[shard].set(lost)
	if s := h.find(id).durable.shard; s != nil {
		h.CloseShards([]*sessionstore.Shard{s})
	}
	return shard
}

// untilSent waits until the outbox of a client's shard has nothing before a place.
func (h *sessionOwner) untilSent(id string, place uint64) {
	h.t.Helper()
	s := h.sessions.Shard(sessionstore.ShardOf(id))
	for began := time.Now(); max(s.Floor(0), s.Floor(1)) < place; time.Sleep(time.Millisecond) {
		if time.Since(began) > patience {
			h.t.Fatal("the message stays in the outbox")
		}
	}
}

// resume connects a client whose session is durable, and goes on with it.
func (h *sessionOwner) resume(id string) *peer {
	h.t.Helper()
	p := h.dial(h.t, mqtt.V5, id, func(c *mqtt.Connect) {
		keep(c)
		c.CleanStart = false
	})
	if !p.ack.SessionPresent {
		h.t.Fatalf("the session of %s is gone", id)
	}
	return p
}

// A session leaves this node with its shard, without a word to its client, and is there again, with
// all that it had, when the shard is.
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
	other.quiet() // it has nothing to do with it
	h.open(shard)
	other.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: []byte("1")})
	if m := h.resume("camera").next(); string(m.Payload) != "1" {
		t.Errorf("got %s", m.Payload)
	}
}

// A shard is served, and stores what comes, while another one that came with it has still to wait.
func TestShardsDoNotWaitForEachOther(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 1)
	h.dial(t, mqtt.V5, "lamp", keep).subscribe("b", 1)
	other, ready, late := h.dial(t, mqtt.V5, "other", nil), h.shut("camera"), h.shut("lamp")
	held, done := make(chan struct{}), make(chan struct{})
	h.peers.(*absent).hold = func(shard int) {
		if shard == late {
			<-held
		}
	}
	go func() {
		defer close(done)
		h.open(late, ready)
	}()
	for began := time.Now(); h.sessions.Shard(ready) == nil; time.Sleep(time.Millisecond) {
		if time.Since(began) > patience {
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

// Nobody is told that a message was stored, or refused, if the shard of a session that is to have
// it was lost meanwhile.
func TestOutcomeIsUnknownWhenShardIsLost(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 1)
	pub := h.dial(t, mqtt.V5, "pub", nil)
	h.logs[sessionstore.ShardOf("camera")].set(lost)
	m := mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1}
	pub.write(m.Append(nil, pub.v))
	if last, _ := pub.closed(); last.Type != mqtt.DISCONNECT {
		t.Errorf("the publisher was sent %v", last.Type)
	}
}

// What a client published is stored after its session has left the node: there is nobody to tell.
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
	// stored after the first one
	other.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1})
	told := make(chan struct{})
	loop.Post(mailFunc(func(*netpoll.Turn) { close(told) }))
	<-told
}

// A message of QoS 2 comes once, though the shard of its receiver is lost while it is on its way,
// and nobody knows whether it was stored.
func TestExactlyOnceAcrossLostShard(t *testing.T) {
	for _, f := range []fate{lost, unknown} {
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

// Messages of QoS 2 keep their order when the shard of their receiver is lost while one is on its
// way to the disk, and others wait for that.
func TestOrderAcrossLostShard(t *testing.T) {
	for _, f := range []fate{lost, unknown} {
		h := newOwner(t)
		h.dial(t, mqtt.V5, "camera", keep).subscribe("a", 2)
		pub := h.dial(t, mqtt.V5, "pub", keep)
		shard, held := sessionstore.ShardOf("camera"), make(chan struct{})
		log := &h.logs[shard]
		hold := func(f fate, until chan struct{}) {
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
		h.shut("camera") // it does not wait for ever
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

// A shard that was to go to another node stays after all, while its log still has something that is
// not decided. What a client sends again then is known, and what it sends for the first time is not
// taken for that.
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
			h.CloseShards([]*sessionstore.Shard{shard}) // it does not wait for ever
			hold(nil)
			time.AfterFunc(50*time.Millisecond, func() { close(held) })
			h.open(shard.Index())
			// each has places of its own in the outbox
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

// A publisher that was not read because too much was on its way to the disk is read again when that
// is there, though nothing of it was the publisher's.
func TestPublisherIsReadAgain(t *testing.T) {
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

// A session is there with its shard although its client was just coming when that was opened: it
// had looked for the session while the shard was away.
func TestSessionOutlivesEarlyClient(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "camera", keep)
	shard := h.shut("camera")
	early, _ := h.clients.claim("camera", func() *Client { return h.newClient("camera") })
	h.open(shard)
	if !early.is(dead) {
		t.Error("who comes does not look again")
	}
	h.resume("camera")
}

// A client whose shard leaves the node at the moment when it gets its first session loses the
// connection, as others do.
func TestClientIsNotLeftBehind(t *testing.T) {
	var leaves atomic.Bool
	h := newOwnerWith(t, func(b *Broker) SessionOwners {
		b.sessions.LimitGrowth(func() bool {
			if leaves.Swap(false) { // the connection has found its shard
				b.CloseShards([]*sessionstore.Shard{b.sessions.Shard(sessionstore.ShardOf("camera"))})
			}
			return false
		}, 0)
		return nowhere{}
	})
	leaves.Store(true)
	if last, _ := h.knock("camera", false).closed(); last.Type != 0 {
		t.Errorf("the client was sent %v", last.Type)
	}
	if h.find("camera") != nil {
		t.Error("the node still knows the client")
	}
}

// knock sends the CONNECT of a session that is kept, and waits for no answer.
func (h *sessionOwner) knock(id string, will bool) *peer {
	p := h.rig.open(h.t, mqtt.V5)
	hello := mqtt.Connect{Version: mqtt.V5, ClientID: []byte(id), CleanStart: true, HasWill: will, Will: mqtt.Will{Topic: []byte("will")}}
	keep(&hello)
	p.write(hello.Append(nil, mqtt.V5))
	return p
}

// A client is not told that it is accepted by a node whose log never gets its session, or its will.
func TestConnackWaitsForSession(t *testing.T) {
	for _, will := range []bool{false, true} {
		h := newOwner(t)
		shard := sessionstore.ShardOf("camera")
		s := h.sessions.Shard(shard)
		h.logs[shard].set(lost)
		camera := h.knock("camera", will)
		h.until("the shard notices that it is lost", s.Closed)
		h.CloseShards([]*sessionstore.Shard{s})
		if last, _ := camera.closed(); last.Type != 0 {
			t.Errorf("with a will: %v; the client was sent %v", will, last.Type)
		}
	}
}

// A will is published when this node is sure that no other one does so, and not at all if another
// one has.
func TestWillWaitsUntilNodeIsSure(t *testing.T) {
	h := newOwner(t)
	sub := h.dial(t, mqtt.V5, "sub", nil)
	sub.subscribe("will/+", 0)
	h.peers.(*absent).doubts.Store(true)
	for _, taken := range []bool{false, true} {
		h.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) {
			c.HasWill, c.Will.Topic, c.Will.Payload = true, []byte("will/camera"), []byte("gone")
		}).c.Close()
		for began := time.Now(); ; time.Sleep(time.Millisecond) {
			h.wills.mu.Lock()
			held := len(h.wills.list)
			h.wills.mu.Unlock()
			if held == 1 {
				break
			}
			if time.Since(began) > patience {
				t.Fatal("the will is not held")
			}
		}
		sub.quiet()
		if taken {
			if h.Part(1); len(h.wills.list) > 0 {
				t.Error("the will would be published a second time")
			}
			return
		}
		h.PublishHeldWills()
		if m := sub.next(); string(m.Payload) != "gone" {
			t.Errorf("got %s", m.Payload)
		}
	}
}

// The will of a durable session is published once, though its shard is lost while the will leaves
// the session, and nobody knows whether that was stored.
func TestWillOnceAcrossLostShard(t *testing.T) {
	for _, f := range []fate{stored, lost, unknown} {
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
			if time.Since(began) > patience {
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
