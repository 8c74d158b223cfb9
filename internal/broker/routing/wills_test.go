package routing

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/wire"
)

// Of all connections of a client the newest counts, on whichever node it is, in whatever order
// nodes hear of them.
func TestNewestConnectionHasTheWill(t *testing.T) {
	a, b := &peerNode{number: 1}, &peerNode{number: 2}
	will := func(user, text string) []byte { return append(wire.AppendBytes(nil, user), text...) }
	for what, c := range map[string]struct {
		does func(w *remoteWills)
		left []string // clients whose wills a's death would lead to
	}{
		"lives there": {func(*remoteWills) {}, []string{"c"}},
		"has connected to another node, without a will": {func(w *remoteWills) { w.connected(b, "c", &remoteWill{number: 6}) }, nil},
		"has connected to this one":                     {func(w *remoteWills) { w.connected(nil, "c", &remoteWill{number: 6}) }, nil},
		"had been at another node before":               {func(w *remoteWills) { w.connected(b, "c", &remoteWill{number: 4}) }, []string{"c"}},
		"has gone":                                      {func(w *remoteWills) { w.gone("c", 5) }, nil},
		"had gone, and came back":                       {func(w *remoteWills) { w.gone("c", 4) }, []string{"c"}},
		"is about to connect elsewhere":                 {func(w *remoteWills) { w.claimed("c", "anna") }, nil},
		"is claimed by another user":                    {func(w *remoteWills) { w.claimed("c", "bob") }, []string{"c"}},
		"has gone while there was no link": {func(w *remoteWills) {
			w.ofNode(a).round++
			w.connected(a, "d", &remoteWill{number: 7, will: will("", "x")})
			w.complete(a)
		}, []string{"d"}},
	} {
		var w remoteWills
		w.connected(a, "c", &remoteWill{number: 5, will: will("anna", "x")})
		if c.does(&w); !slices.Equal(w.clients(a, 9), c.left) {
			t.Errorf("a client that %s: wills of %v, want %v", what, w.clients(a, 9), c.left)
		}
	}
}

// What a node says of clients that others took for lost is known, and what it says of those that
// came later is not, also if its date was set back meanwhile.
func TestWillsThatOthersHavePublished(t *testing.T) {
	n := newPeerNodes(slog.New(slog.DiscardHandler))
	n.all.Store(&[]*peerNode{{number: 3}})
	before := n.connects.next(3)
	last := before + uint64(time.Hour.Microseconds())<<nodeBits
	n.Settled(3, last)
	n.Living([]uint64{3}, last)
	for what, c := range map[string]struct {
		number uint64
		had    bool
	}{
		"before": {before, true}, "the last": {last, true}, "after": {n.connects.next(3), false},
	} {
		if m := (message.Message{Will: true, Sender: message.SenderOf(c.number)}); n.known(3).hadWill(&m) != c.had {
			t.Errorf("the will of a connection %s counts as published: %v, want %v", what, !c.had, c.had)
		}
	}
}

// An inherited will is left out only if it is the very one that came from its client's node.
func TestInheritedWillIsKnownAgain(t *testing.T) {
	will := func(sender uint64, topic, payload string) *message.Message {
		return &message.Message{Will: true, Sender: sender, Topic: []byte(topic), Payload: []byte(payload)}
	}
	var recent recentWills
	recent.note(will(5, "lost", "camera"))
	recent.note(will(6|inherited, "lost", "camera"))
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
		if got := recent.repeats(c.m); got != c.repeats {
			t.Errorf("%s: a repeat: %v, want %v", what, got, c.repeats)
		}
	}
}

// A will is left out only for the shard that has it, and not for looking like another client's.
func TestStoredWillIsKnownAgain(t *testing.T) {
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
		wills.settle(key(5, 1), true)
		wills.settle(key(6|inherited, 1), true)
		wills.admit(key(7, 1), false)
		wills.admit(key(8, 1), false)
		wills.settle(key(8, 1), false)
		if got := wills.admit(c.key, c.again); got != c.want {
			t.Errorf("%s: %d, want %d", what, got, c.want)
		}
	}
}

// A CONNECT waits for all nodes that were asked, but for those that are lost, and for none after
// the first that refuses it.
func TestClaimIsAnsweredOnce(t *testing.T) {
	a, b := &peerNode{number: 1}, &peerNode{number: 2}
	for what, c := range map[string]struct {
		does func(k *pendingClientIDClaims)
		want []bool
	}{
		"one has answered":            {func(k *pendingClientIDClaims) { k.answered(a, 1, false) }, nil},
		"both have":                   {func(k *pendingClientIDClaims) { k.answered(a, 1, false); k.answered(b, 1, false) }, []bool{false}},
		"one refuses":                 {func(k *pendingClientIDClaims) { k.answered(a, 1, true); k.answered(b, 1, false) }, []bool{true}},
		"one is lost":                 {func(k *pendingClientIDClaims) { k.answered(a, 1, false); k.lost(b) }, []bool{false}},
		"it is late, and one refuses": {func(k *pendingClientIDClaims) { k.end(1, false); k.answered(a, 1, true) }, []bool{false}},
	} {
		var k pendingClientIDClaims
		answers := make(chan bool, 2) // the last may come when its time is up
		k.begin([]*peerNode{a, b}, func(contested bool) { answers <- contested })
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
