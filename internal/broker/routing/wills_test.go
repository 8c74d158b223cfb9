package routing

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/status"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// The will message of a client's newest connection wins, regardless of its node and of the order in
// which the announcements arrive.
func TestNewestConnectionHasTheWill(t *testing.T) {
	a, b := &peerNode{number: 1}, &peerNode{number: 2}
	will := func(user, text string) []byte { return append(wire.AppendBytes(nil, user), text...) }
	for what, c := range map[string]struct {
		does func(w *remoteWills)
		left []string // clients whose wills are published if node a fails
	}{
		"lives there": {func(*remoteWills) {}, []string{"c"}},
		"has connected to another node, without a will": {func(w *remoteWills) { w.recordConnection(b, "c", "anna", &remoteWill{number: 6}) }, nil},
		"has connected to this one":                     {func(w *remoteWills) { w.recordConnection(nil, "c", "anna", &remoteWill{number: 6}) }, nil},
		"had been at another node before":               {func(w *remoteWills) { w.recordConnection(b, "c", "anna", &remoteWill{number: 4}) }, []string{"c"}},
		"has gone":                                      {func(w *remoteWills) { w.remove("c", 5) }, nil},
		"had gone, and came back":                       {func(w *remoteWills) { w.remove("c", 4) }, []string{"c"}},
		"is about to connect elsewhere":                 {func(w *remoteWills) { w.removeIfSameUser("c", "anna") }, nil},
		"is taken over by another user":                 {func(w *remoteWills) { w.removeIfSameUser("c", "bob") }, []string{"c"}},
		"shares its ID with another user, who has come and gone": {func(w *remoteWills) {
			w.recordConnection(b, "c", "bob", &remoteWill{number: 6, will: will("bob", "y")})
			w.remove("c", 6)
		}, []string{"c"}},
		"shares its ID with an anonymous client": {func(w *remoteWills) { w.recordConnection(nil, "c", "", &remoteWill{number: 6}) }, []string{"c"}},
		"has returned after another user": {func(w *remoteWills) {
			w.recordConnection(b, "c", "bob", &remoteWill{number: 6})
			w.recordConnection(b, "c", "anna", &remoteWill{number: 7})
		}, nil},
		"has moved here, and is announced again by a node that was declared dead": {func(w *remoteWills) {
			w.recordEpochEnd(a)
			w.recordConnection(nil, "c", "anna", &remoteWill{number: 6})
			w.recordConnection(a, "c", "anna", &remoteWill{number: 5, will: will("anna", "x")})
		}, nil},
		"is announced again by a node that was declared dead": {func(w *remoteWills) {
			w.recordEpochEnd(a)
			w.recordConnection(a, "c", "anna", &remoteWill{number: 5, will: will("anna", "x")})
		}, []string{"c"}},
		"has gone while there was no link": {func(w *remoteWills) {
			w.ofNode(a).round++
			w.recordConnection(a, "d", "", &remoteWill{number: 7, will: will("", "x")})
			w.finishClientList(a)
		}, []string{"d"}},
	} {
		var w remoteWills
		w.recordConnection(a, "c", "anna", &remoteWill{number: 5, will: will("anna", "x")})
		if c.does(&w); !slices.Equal(w.clients(a, 9), c.left) {
			t.Errorf("a client that %s: wills of %v, want %v", what, w.clients(a, 9), c.left)
		}
	}
}

// A will message from a peer is recognized as a duplicate if a successor has already published it.
// Wills of later connections are not, even if the peer's wall clock was set back.
func TestWillPublishedBySuccessorIsDuplicate(t *testing.T) {
	n := newPeerNodes(slog.New(slog.DiscardHandler))
	n.b = &broker.Broker{Presence: new(status.Tracker)}
	n.all.Store(&[]*peerNode{{number: 3}})
	before := n.connects.next(3)
	last := before + uint64(time.Hour.Microseconds())<<nodeBits
	n.NodeSettled(3, last)
	n.SetLiveNodes([]uint64{3}, last)
	for what, c := range map[string]struct {
		number uint64
		had    bool
	}{
		"before": {before, true}, "the last": {last, true}, "of a third node": {before - 1, false}, "after": {n.connects.next(3), false},
	} {
		if m := sessionstore.WillOrigin(c.number); n.findPeer(3).willAlreadyPublished(&m) != c.had {
			t.Errorf("the will of a connection %s counts as published: %v, want %v", what, !c.had, c.had)
		}
	}
}

// A will is skipped only if the same connection's will has been delivered, in any order of arrival.
func TestInheritedWillIsDeduplicated(t *testing.T) {
	var delivered sessionstore.QoS2DedupCache
	for _, c := range []struct {
		connection uint64
		first      bool
	}{{6, true}, {5, true}, {6, false}, {5, false}, {7, true}} {
		will := sessionstore.WillOrigin(c.connection)
		if direct, shared := delivered.Add(&will), delivered.Add(new(will.OfGroup("$share/g/t"))); direct != c.first || shared != c.first {
			t.Errorf("connection %d: delivered directly %v and to a group %v, want %v", c.connection, direct, shared, c.first)
		}
	}
}

// A CONNECT waits for a response from every queried peer whose link is still up. It stops waiting
// as soon as one peer contests the takeover request.
func TestTakeoverRequestIsAnsweredOnce(t *testing.T) {
	a, b := &peerNode{number: 1}, &peerNode{number: 2}
	for what, c := range map[string]struct {
		does func(k *pendingTakeovers)
		want []bool
	}{
		"one has answered":            {func(k *pendingTakeovers) { k.recordResponse(a, 1, false) }, nil},
		"both have":                   {func(k *pendingTakeovers) { k.recordResponse(a, 1, false); k.recordResponse(b, 1, false) }, []bool{false}},
		"one refuses":                 {func(k *pendingTakeovers) { k.recordResponse(a, 1, true); k.recordResponse(b, 1, false) }, []bool{true}},
		"one is lost":                 {func(k *pendingTakeovers) { k.recordResponse(a, 1, false); k.removePeer(b) }, []bool{false}},
		"it is late, and one refuses": {func(k *pendingTakeovers) { k.end(1, false); k.recordResponse(a, 1, true) }, []bool{false}},
	} {
		var k pendingTakeovers
		answers := make(chan bool, 2) // a result may also arrive when the request times out
		k.begin(&pendingTakeover{asked: []*peerNode{a, b}, done: func(contested bool) { answers <- contested }}, takeoverTimeout)
		c.does(&k)
		var got []bool
		for len(answers) > 0 {
			got = append(got, <-answers)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: contested %v, want %v", what, got, c.want)
		}
	}
}
