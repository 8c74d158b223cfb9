package routing

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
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
		"is claimed by another user":                    {func(w *remoteWills) { w.removeIfSameUser("c", "bob") }, []string{"c"}},
		"shares its ID with another user, who has come and gone": {func(w *remoteWills) {
			w.recordConnection(b, "c", "bob", &remoteWill{number: 6, will: will("bob", "y")})
			w.remove("c", 6)
		}, []string{"c"}},
		"shares its ID with an anonymous client": {func(w *remoteWills) { w.recordConnection(nil, "c", "", &remoteWill{number: 6}) }, []string{"c"}},
		"has returned after another user": {func(w *remoteWills) {
			w.recordConnection(b, "c", "bob", &remoteWill{number: 6})
			w.recordConnection(b, "c", "anna", &remoteWill{number: 7})
		}, nil},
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
	n.all.Store(&[]*peerNode{{number: 3}})
	before := n.connects.next(3)
	last := before + uint64(time.Hour.Microseconds())<<nodeBits
	n.NodeSettled(3, last)
	n.SetLiveNodes([]uint64{3}, last)
	for what, c := range map[string]struct {
		number uint64
		had    bool
	}{
		"before": {before, true}, "the last": {last, true}, "after": {n.connects.next(3), false},
	} {
		if m := (message.Message{Will: true, Sender: message.SenderOf(c.number)}); n.findPeer(3).willAlreadyPublished(&m) != c.had {
			t.Errorf("the will of a connection %s counts as published: %v, want %v", what, !c.had, c.had)
		}
	}
}

// An inherited will message is skipped only if the same will was already received from the client's
// own node.
func TestInheritedWillIsDeduplicated(t *testing.T) {
	will := func(sender uint64, topic, payload string) *message.Message {
		return &message.Message{Will: true, Sender: sender, Topic: []byte(topic), Payload: []byte(payload)}
	}
	var recent recentWills
	recent.record(will(5, "lost", "camera"))
	recent.record(will(6|inherited, "lost", "camera"))
	for what, c := range map[string]struct {
		m       *message.Message
		repeats bool
	}{
		"the same":                        {will(5|inherited, "lost", "camera"), true},
		"of a client of the same moment":  {will(5|inherited, "lost", "door"), false},
		"to another topic":                {will(5|inherited, "gone", "camera"), false},
		"like one that was inherited too": {will(6|inherited, "lost", "camera"), false},
		"not inherited":                   {will(5, "lost", "camera"), false},
	} {
		if got := recent.isDuplicate(c.m); got != c.repeats {
			t.Errorf("%s: a repeat: %v, want %v", what, got, c.repeats)
		}
	}
}

// A will message is skipped only for the shard that already has it, and never because it resembles
// another client's will.
func TestStoredWillIsDeduplicatedPerShard(t *testing.T) {
	key := func(sender, shards uint64) uint64 {
		return storedKey(&message.Message{Will: true, Sender: sender, Topic: []byte("lost")}, shards)
	}
	for what, c := range map[string]struct {
		key   uint64
		again bool
		want  willProgress
	}{
		"sent again":                     {key(5, 1), true, willIsStored},
		"sent again, for another shard":  {key(5, 2), true, willIsNew},
		"of a client of the same moment": {key(5, 1), false, willIsNew},
		"inherited as well":              {key(5|inherited, 1), false, willIsStored},
		"inherited, and sent again":      {key(6|inherited, 1), true, willIsStored},
		"inherited, of the same moment":  {key(6|inherited, 1), false, willIsNew},
		"not on disk yet":                {key(7, 1), true, willIsPending},
		"lost with its shard":            {key(8, 1), true, willIsNew},
	} {
		var wills storedWills
		wills.recordResult(key(5, 1), true)
		wills.recordResult(key(6|inherited, 1), true)
		wills.admit(key(7, 1), false)
		wills.admit(key(8, 1), false)
		wills.recordResult(key(8, 1), false)
		if got := wills.admit(c.key, c.again); got != c.want {
			t.Errorf("%s: %d, want %d", what, got, c.want)
		}
	}
}

// A CONNECT waits for a response from every queried peer whose link is still up. It stops waiting
// as soon as one peer contests the claim.
func TestClaimIsAnsweredOnce(t *testing.T) {
	a, b := &peerNode{number: 1}, &peerNode{number: 2}
	for what, c := range map[string]struct {
		does func(k *pendingClientIDClaims)
		want []bool
	}{
		"one has answered":            {func(k *pendingClientIDClaims) { k.recordResponse(a, 1, false) }, nil},
		"both have":                   {func(k *pendingClientIDClaims) { k.recordResponse(a, 1, false); k.recordResponse(b, 1, false) }, []bool{false}},
		"one refuses":                 {func(k *pendingClientIDClaims) { k.recordResponse(a, 1, true); k.recordResponse(b, 1, false) }, []bool{true}},
		"one is lost":                 {func(k *pendingClientIDClaims) { k.recordResponse(a, 1, false); k.removePeer(b) }, []bool{false}},
		"it is late, and one refuses": {func(k *pendingClientIDClaims) { k.end(1, false); k.recordResponse(a, 1, true) }, []bool{false}},
	} {
		var k pendingClientIDClaims
		answers := make(chan bool, 2) // a result may also arrive when the claim times out
		k.begin(&pendingClientIDClaim{asked: []*peerNode{a, b}, done: func(contested bool) { answers <- contested }}, claimTime)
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
