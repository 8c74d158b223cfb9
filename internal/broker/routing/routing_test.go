package routing

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/status"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/topic"
)

// untimed returns a PeerNodes whose expiry timer never runs, so that tests can inspect waiting
// messages without locking.
func untimed() *PeerNodes {
	n := newPeerNodes(slog.New(slog.DiscardHandler))
	n.waiting.expiryScheduled.Store(true)
	return n
}

// Regardless of clock skew, a node that has observed a connection number assigns only higher ones,
// and two nodes never assign the same number.
func TestConnectionNumbersAreOrderedAndUnique(t *testing.T) {
	early, late := connectionSequencer{began: time.Now(), ahead: -time.Hour.Microseconds()}, connectionSequencer{began: time.Now()}
	last := uint64(0)
	for i := range 1000 {
		c, other, node := &early, &late, uint64(1)
		if i%2 == 1 {
			c, other, node = &late, &early, 2
		}
		n := c.next(node)
		if n <= last {
			t.Fatalf("step %d: %d came after %d", i, n, last)
		}
		other.observe(n)
		last = n
	}
}

// The newest retained message wins regardless of arrival order, and the nodes end up with equal
// digests.
func TestNewestIsRetained(t *testing.T) {
	rng := tier.NewRand(t)
	type set struct {
		topic   string
		version uint64
	}
	var all []set
	nodes := [3]*PeerNodes{}
	for i := range nodes {
		nodes[i] = &PeerNodes{self: uint64(i), connects: connectionSequencer{began: time.Now()}}
	}
	keep := func() error { return nil }
	for i := range 200 {
		s := set{topic: string(rune('a' + i%7))}
		if err := nodes[i%3].Retain(&message.Message{Topic: []byte(s.topic)}, 0, &s.version, keep); err != nil {
			t.Fatal(err)
		}
		all = append(all, s)
	}
	newest := map[string]uint64{}
	for _, s := range all {
		newest[s.topic] = max(newest[s.topic], s.version)
	}
	for i, n := range nodes {
		for _, at := range rng.Perm(len(all)) {
			s := all[at]
			if err := n.Retain(&message.Message{Topic: []byte(s.topic)}, 0, &s.version, keep); err != nil && !errors.Is(err, broker.ErrOlder) {
				t.Fatal(err)
			}
		}
		for topic, version := range newest {
			if got := n.retained[hashOf([]byte(topic))%buckets].versions[topic]; got != version {
				t.Errorf("node %d has version %d of %s, want %d", i, got, topic, version)
			}
		}
		if string(n.retained.digest()) != string(nodes[0].retained.digest()) {
			t.Errorf("the digests of nodes 0 and %d differ", i)
		}
	}
}

// A node that missed a filter change detects it from the digest, and recovers when it receives the
// complete filter set.
func TestFilterDigestMismatchIsRepaired(t *testing.T) {
	here, there := untimed(), untimed()
	owner := &peerNode{number: 1}
	here.Opening([]int{3})
	here.AddStoredFilters(3, map[string]int{})
	say := func(filter string, by int) { here.Subscribed(3, filter, by) }
	all := func() *frameReader { return &frameReader{wire.Decoder{Rest: here.own[3].appendAll(nil, 3)}} }
	hear := func() {
		r := all()
		r.Byte()
		term, digest := r.Uvarint(), r.Take(8)
		there.shards[3].applyFilterSet(owner, term, binary.LittleEndian.Uint64(digest), r)
		there.removeStaleFilters()
	}
	digest := func() *frameReader {
		return &frameReader{wire.Decoder{Rest: binary.LittleEndian.AppendUint64([]byte{3}, here.own[3].digest)}}
	}
	for _, f := range []string{"a", "a", "b/+", "c/#", "d"} {
		say(f, 1)
	}
	hear()
	if !there.handleFilterDigest(owner, digest()) {
		t.Fatal("the digests of the same filters differ")
	}
	say("a", -1) // the filter still has another subscription
	if !there.handleFilterDigest(owner, digest()) {
		t.Fatal("a filter counts as often as it is subscribed to")
	}
	say("a", -1)
	say("b/+", -1)
	say("e/f", 1)
	if there.handleFilterDigest(owner, digest()) {
		t.Fatal("changes that were missed are not noticed")
	}
	hear()
	if !there.handleFilterDigest(owner, digest()) {
		t.Fatal("the digests differ after all filters were heard")
	}
	var matches topic.Matches[remoteSubscriber]
	for name, want := range map[string]bool{"a": false, "b/x": false, "c/x": true, "d": true, "e/f": true} {
		if there.shardFilters.Match([]byte(name), &matches); len(matches.Sets) > 0 != want {
			t.Errorf("%s has subscribers: %v, want %v", name, !want, want)
		}
	}
}

// Opened does not block on a shard that is lost before it is served, while results from its
// previous owner are outstanding.
func TestShardLostBeforeItOpened(t *testing.T) {
	n := untimed()
	n.shards[3].former = &peerNode{number: 1}
	opened := make(chan struct{})
	go func() {
		defer close(opened)
		n.Opened(t.Context(), 3, 1)
	}()
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(time.Millisecond) {
		n.Leaving(3) // does nothing until this node owns the shard
		select {
		case <-opened:
			return
		default:
		}
		if time.Now().After(deadline) {
			t.Fatal("it is waited for still")
		}
	}
}

// resultRecorder is a commit waiter that records the outcome of each message.
type resultRecorder struct{ errs []error }

func (r *resultRecorder) Expect() {}
func (r *resultRecorder) Done(_ uint64, err error) bool {
	r.errs = append(r.errs, err)
	return false
}

func newTestMessage(payload string, to *resultRecorder) outgoingMessage {
	m := message.Message{Topic: []byte("t"), QoS: 1, Payload: []byte(payload), Sender: 7}
	defer m.Return()
	return outgoingMessage{m: m.Keep(), to: to}
}

// A shard moves to its next owner even if the previous owner has not returned the result for a
// shared group message, which may be waiting for a member in that same shard. Messages that the
// previous owner did not accept are retried in their original order, regardless of the order of the
// results.
func TestShardDoesNotWaitForGroups(t *testing.T) {
	const shard = 3
	n, before := untimed(), &peerNode{number: 1}
	s, o := &n.shards[shard], &before.out
	s.phase, s.owner = peerServing, before
	o.sent.reset()
	for i, one := range []unackedForward{{sharedGroups: []broker.SharedGroupKey{{Group: "g", Filter: "a"}}}, {shards: s.bit()}, {shards: s.bit()}, {shards: s.bit()}} {
		one.outgoingMessage, one.needsResult = newTestMessage(string(rune('1'+i)), new(resultRecorder)), true
		o.sent.add(one)
	}
	s.clearOwner()
	if s.former != before {
		t.Fatal("what the owner was sent is forgotten")
	}
	n.handleResult(before, 4, forwardResult{left: s.bit()})
	n.handleResult(before, 3, forwardResult{})
	if s.former != before {
		t.Fatal("a message for the shard is not waited for")
	}
	n.handleResult(before, 2, forwardResult{left: s.bit()})
	if s.former != nil || n.Waiting() != 2 || string(s.retries[0].m.Payload)+string(s.retries[1].m.Payload) != "24" {
		t.Errorf("the shard waits for its earlier owner, or what that did not take is not in its order: %d messages", n.Waiting())
	}
	if len(o.sent.list()) != 4 || o.sent.at(1) == nil {
		t.Error("the message to the group is forgotten")
	}
}

// Messages for a peer's clients that were in flight when the link closed are resent on the next
// link, unless they had arrived. Messages for shards go to the next owners, and publishers stop
// waiting for the peer.
func TestInFlightMessagesSurviveLinkLoss(t *testing.T) {
	n, o, pub := untimed(), &peerNode{number: 2, process: 5}, new(resultRecorder)
	o.out.sent.reset()
	for i := range 5 {
		o.out.sent.add(unackedForward{outgoingMessage: newTestMessage(string(rune('1'+i)), pub), clean: true, needsResult: i == 4, shards: uint64(i / 4)})
	}
	n.handleReceived(o, 2)
	if len(pub.errs) != 2 {
		t.Fatalf("%d messages are answered for, want 2", len(pub.errs))
	}
	o.out.resend.putBack(o.out.sent.list())
	if len(o.out.resend.list) != 3 {
		t.Fatalf("%d messages are held, want 3", len(o.out.resend.list))
	}
	n.handleLinkLoss(o)
	if len(pub.errs) != 5 || slices.ContainsFunc(pub.errs, func(err error) bool { return err != nil }) || n.Waiting() != 1 {
		t.Errorf("the publisher was told %v, and %d messages wait for an owner", pub.errs, n.Waiting())
	}
	meets := func(process, knows, had uint64) {
		b := binary.AppendUvarint(binary.AppendUvarint(nil, knows), had)
		n.handleProcessFrame(o, process, &frameReader{wire.Decoder{Rest: b}})
	}
	if meets(5, n.process, 3); len(o.out.resend.list) != 2 || string(o.out.resend.list[0].m.Payload) != "4" {
		t.Errorf("%d messages are sent again, want 2", len(o.out.resend.list))
	}
	if meets(6, 0, 0); !o.out.resend.empty() {
		t.Error("messages are held for clients of a process that has ended")
	}
}

// A link that closes before the peer has confirmed any frame leaves all pending state intact:
// buffered messages, the topics of dropped messages, and the connections to announce.
func TestUnusedLinkKeepsPendingState(t *testing.T) {
	n, o := untimed(), &peerNode{number: 2, process: 5, lost: 1}
	out := &o.out
	out.buffering.Store(true)
	if n.handleLinkLoss(o); !out.buffering.Load() {
		t.Error("messages are held no more")
	}
	ends := func(known uint64) {
		out.resend.missed, out.resend.reported, out.resend.receipt = nil, map[string]struct{}{"t": {}}, 3
		out.greeted, out.known = 3, known
		n.handleLinkLoss(o)
	}
	if ends(2); len(out.resend.missed) != 1 || o.lost != 1 {
		t.Errorf("without a receipt: topics %v are told again, and clients since %d", out.resend.missed, o.lost)
	}
	if ends(3); out.resend.missed != nil || o.lost == 1 {
		t.Errorf("with a receipt: topics %v are told again, and clients since %d", out.resend.missed, o.lost)
	}
}

// A starting node does not serve clients while the subscriptions of a live peer are unknown, even
// if it has had a link to that peer.
func TestStartWaitsForFilters(t *testing.T) {
	for what, happens := range map[string]func(n *PeerNodes, o *peerNode, stop func()){
		"its filters come":    func(_ *PeerNodes, o *peerNode, _ func()) { o.filters.Store(new(remoteFilters)) },
		"it starts too":       func(_ *PeerNodes, o *peerNode, _ func()) { o.isStarting.Store(true) },
		"it counts as dead":   func(n *PeerNodes, _ *peerNode, _ func()) { n.SetLiveNodes([]uint64{1}, 0) },
		"this one is to stop": func(_ *PeerNodes, _ *peerNode, stop func()) { stop() },
	} {
		synctest.Test(t, func(t *testing.T) {
			n, o := untimed(), &peerNode{number: 2, synced: make(chan struct{})}
			close(o.synced) // as if the link had closed
			n.b = &broker.Broker{Presence: new(status.Tracker)}
			n.Use(1, true)
			n.all.Store(&[]*peerNode{o})
			n.SetLiveNodes([]uint64{1, 2}, 0)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			result := make(chan error, 1)
			go func() { result <- n.Start(ctx) }()
			if time.Sleep(time.Minute); len(result) > 0 {
				t.Fatalf("it serves before %s", what)
			}
			happens(n, o, stop)
			if time.Sleep(time.Second); len(result) == 0 {
				t.Fatalf("it waits on when %s", what)
			}
			if err := <-result; err != ctx.Err() || n.serves.Load() != (err == nil) {
				t.Errorf("%s: %v, and it serves: %v", what, err, n.serves.Load())
			}
		})
	}
}

// When the resend buffer for an unreachable peer overflows, the messages are dropped but their
// topics are kept, so that subscribers can be notified.
func TestResendBufferOverflowKeepsTopics(t *testing.T) {
	var h resendBuffer
	big := make([]byte, maxBuffered/4)
	for i := range 6 {
		m := message.Message{Topic: []byte{'a' + byte(i%3)}, QoS: 1, Payload: big}
		h.add(outgoingMessage{m: m.Keep()})
		m.Return()
	}
	if !h.empty() || len(h.missed) != 3 {
		t.Errorf("%d messages are held, and %d topics known", len(h.list), len(h.missed))
	}
	for i := range maxMissed / bufferOverhead {
		m := message.Message{Topic: binary.BigEndian.AppendUint32(nil, uint32(i)+1<<24), QoS: 1}
		h.add(outgoingMessage{m: m.Keep()})
		m.Return()
	}
	if _, all := h.missed[broker.AllTopics]; !all || len(h.missed) != 1 {
		t.Errorf("%d topics are known", len(h.missed))
	}
}

// When a message times out waiting for a shard owner, its publisher is disconnected and resends all
// its messages. The publisher's later messages must therefore fail too.
func TestOwnerTimeoutFailsLaterMessagesOfConnection(t *testing.T) {
	n, pub, other := untimed(), new(resultRecorder), new(resultRecorder)
	a, b, c := newTestMessage("1", pub), newTestMessage("2", pub), newTestMessage("3", other)
	a.from, c.from = new(broker.PublishSequence), new(broker.PublishSequence)
	b.from = a.from
	a.since = time.Now().Add(-ownerTimeout - time.Second)
	s := &n.shards[0]
	s.waiting = []outgoingMessage{n.beginWait(b), n.beginWait(a), n.beginWait(c)}
	n.expireWaits()
	s.mu.Lock() // expireWaits has scheduled another run
	defer s.mu.Unlock()
	if len(pub.errs) != 2 || len(other.errs) != 0 || len(s.waiting) != 1 || n.Waiting() != 1 {
		t.Errorf("%d messages of the connection were given up, and %d wait", len(pub.errs), len(s.waiting))
	}
}

// A shard's next owner stays known even if its announcement arrives before this node notices that
// it has lost the shard, or never owned it.
func TestEarlyOwnerAnnouncementIsKept(t *testing.T) {
	const shard, term = 3, 7
	for name, late := range map[string]func(n *PeerNodes){
		"closing": func(n *PeerNodes) { n.Closing(1 << shard) },
		"opening": func(n *PeerNodes) {
			ctx, end := context.WithCancel(t.Context())
			end()
			n.Opened(ctx, shard, term)
			n.Closing(1 << shard)
		},
	} {
		n, next := untimed(), &peerNode{number: 2}
		s := &n.shards[shard]
		s.phase = selfServing
		if !s.applyFilterSet(next, term+1, 0, &frameReader{}) {
			t.Fatal("the next owner is not heard")
		}
		s.setOwner(next)
		if late(n); s.owner != next {
			t.Errorf("%s: the next owner is forgotten", name)
		}
	}
}

// A message is unchanged after being encoded on one node and decoded on another.
func TestMessageEncodingRoundTrip(t *testing.T) {
	for _, m := range []*message.Message{
		{Topic: []byte("a"), QoS: 2, Sender: 1},
		{Topic: []byte("a/b"), Props: []byte{1, 1}, Payload: []byte("kept"), Retain: true, Expires: 1500, Sender: 7, Author: `{"id":"c"}`},
	} {
		b := slices.Concat(appendHead(nil, m, m.Author, 1000), m.Topic, m.Props, m.Payload)
		var got message.Message
		r := frameReader{wire.Decoder{Rest: b}}
		if r.readMessage(&got, 3000); r.Bad || string(got.Topic)+string(got.Props)+string(got.Payload) != string(m.Topic)+string(m.Props)+string(m.Payload) ||
			got.QoS != m.QoS || got.Retain != m.Retain || got.Author != m.Author || got.Expires != 0 && got.Expires != 3500 || got.Sender != m.Sender {
			t.Errorf("%+v came as %+v", m, &got)
		}
	}
}

// A shared group message from an outbox's previous owner is rejected once the next owner has sent a
// delivery query, because another member may have received it by then.
func TestMessageFromPreviousOutboxOwnerIsStale(t *testing.T) {
	n, earlier := untimed(), sessionstore.OutboxOrigin{Shard: 3, Lane: 1, Seq: 9, Floor: 8, Term: 5}
	to := remoteRecipients{sharedGroups: []broker.SharedGroupKey{{Group: "g", Filter: "a"}}, origin: earlier, term: earlier.Term}
	r := frameReader{wire.Decoder{Rest: appendDestination(nil, &to)}}
	var got broker.LocalRecipients
	if r.readDestination(&got); r.Bad || len(r.Rest) > 0 || !reflect.DeepEqual(got.Origin, earlier) || !slices.Equal(got.SharedGroups, to.sharedGroups) {
		t.Fatalf("%+v came as %+v", to, got)
	}
	if n.isStaleOrigin(&got.Origin) {
		t.Error("it is late without a next owner")
	}
	next := earlier
	next.Term++
	if n.isStaleOrigin(&next) || !n.isStaleOrigin(&got.Origin) {
		t.Error("it is not late though the next owner has asked")
	}
}

// A message from a closed outbox is stale even in the same term. After a failed handover, this node
// can be the next owner itself.
func TestMessageFromClosedOutboxIsStale(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	store, err := sessionstore.OpenStore(sessionstore.StoreOptions{FS: vfs.NewMem(), Dir: "db", Log: log})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	set := sessionstore.NewShared(store, log, func(int) sessionstore.ShardLog { return nil }, func(int) {})
	shards, err := set.Prepare(t.Context(), []int{3})
	if err != nil {
		t.Fatal(err)
	}
	shards[0].Term = 5
	first := shards[0].Origin(1, 9)
	n, place := newPeerNodes(log), first.Copy()
	if n.isStaleOrigin(&place) {
		t.Error("it is late while its outbox is open")
	}
	if shards[0].Close(); !n.isStaleOrigin(&place) {
		t.Error("it goes on, though whoever opens its outbox next routes it too")
	}
}

// This node opens a shard while it is still applying the previous owner's filters. That owner must
// not displace it afterwards.
func TestSlowAnnouncementDoesNotDisplaceNewOwner(t *testing.T) {
	s, previous := &newPeerNodes(slog.New(slog.DiscardHandler)).shards[0], &peerNode{number: 2}
	if !s.applyFilterSet(previous, 1, 0, &frameReader{}) || !s.becomeSource(2) {
		t.Fatal("an owner with the newest term was ignored")
	}
	s.phase = selfServing
	s.setOwner(previous)
	if _, here := s.currentOwner(); !here {
		t.Error("messages for the open shard wait for another owner")
	}
}

// A shard may be served before this node has a copy of its filters. Any topic may then match.
func TestShardWithUnknownFiltersMatches(t *testing.T) {
	w := forwardingWorker{n: newPeerNodes(slog.New(slog.DiscardHandler))}
	w.n.knownShards.Store(allShards &^ 4)
	if got := w.MatchShards([]byte("a")); got != 4 {
		t.Errorf("shards %b match, want 100", got)
	}
}

// A shard move fences a dead peer even if this node buffers nothing for it, because the shard's
// other owner may have dropped messages.
func TestShardMoveFencesOnlyDeadPeers(t *testing.T) {
	n, dead, live := untimed(), &peerNode{number: 2}, &peerNode{number: 3}
	n.all.Store(&[]*peerNode{dead, live})
	n.SetEpochs(1, map[uint64]uint64{dead.number: 7})
	n.Opening([]int{3})
	if dead.out.fencedEpoch != 7 || live.out.fencedEpoch != 0 {
		t.Errorf("the fenced epochs are %d and %d, want 7 and 0", dead.out.fencedEpoch, live.out.fencedEpoch)
	}
}
