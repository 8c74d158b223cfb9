package status

import (
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// node is the Broker and the Worker of a standalone node with one client.
type node struct {
	scratch     Scratch
	writesAhead bool
	held        []func(Worker)

	mu       sync.Mutex
	order    presence.Order
	retained *message.Message
	routed   []string
}

func (*node) RetainedVersion([]byte) uint64                { return 0 }
func (n *node) Turn(f func(Worker))                        { f(n) }
func (*node) Awake() int64                                 { return time.Now().UnixMilli() }
func (*node) Now() int64                                   { return time.Now().UnixMilli() }
func (*node) Date(now int64) time.Time                     { return time.UnixMilli(now) }
func (*node) IsClustered() bool                            { return false }
func (*node) IsConfirmedAlive() bool                       { return true }
func (*node) IsOnlyNode() bool                             { return true }
func (*node) IsDiskLow() bool                              { return false }
func (*node) IsOwnClient(string) bool                      { return false }
func (n *node) Scratch() *Scratch                          { return &n.scratch }
func (*node) Prepare(*message.Message) bool                { return false }
func (n *node) MustWriteAhead(*message.Message, bool) bool { return n.writesAhead }

func (n *node) NextOrder() presence.Order {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.order = n.order.Plus(100, 0)
	return n.order
}

func (n *node) Retained([]byte) *message.Message {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.retained == nil {
		return nil
	}
	return n.retained.Keep()
}

func (n *node) EachStatus(visit func(Worker, *message.Message)) {
	if m := n.Retained(nil); m != nil {
		visit(n, m)
	}
}

func (n *node) Hold(o *Routing, _ bool, ready func(Worker)) {
	n.retained = o.Message.Keep()
	n.held = append(n.held, ready)
}

func (n *node) Route(o *Routing) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !o.AlreadyRetained {
		n.retained = o.Message.Keep()
	}
	s, _ := presence.Decode(o.Message.Payload)
	n.routed = append(n.routed, strings.TrimSpace(s.State+" "+s.Reason))
}

func TestStatusesOfOneClient(t *testing.T) {
	first, second := net.Pipe()
	for name, c := range map[string]struct {
		act  func(*Tracker, *node)
		want string
	}{
		"a takeover leaves it online": {want: "online, online", act: func(tracker *Tracker, n *node) {
			tracker.Connected(n, first, "door", nil)
			tracker.Disconnected(n, first, "door", session.TakenOver)
			tracker.Connected(n, second, "door", nil)
		}},
		"a takeover that fails": {want: "online, offline " + session.TakenOver.String(), act: func(tracker *Tracker, n *node) {
			tracker.Connected(n, first, "door", nil)
			tracker.Disconnected(n, first, "door", session.TakenOver)
		}},
		"offline waits for the write of online": {want: "online, offline lost", act: func(tracker *Tracker, n *node) {
			n.writesAhead = true
			tracker.Connected(n, first, "door", nil)
			n.writesAhead = false
			tracker.Disconnected(n, first, "door", session.Lost)
			n.held[1](n)
			n.held[0](n)
		}},
		"a peer's older status is followed by the newer one": {want: "online, online", act: func(tracker *Tracker, n *node) {
			tracker.Connected(n, first, "door", nil)
			older := presence.Status{State: presence.Offline, Order: 1}
			tracker.AcceptFromPeer(&message.Message{Topic: n.retained.Topic, Payload: older.Encode()}, 1, true)
		}},
		"a restart corrects the previous process": {want: "online, offline node down", act: func(_ *Tracker, n *node) {
			New(Options{Enabled: true}, n).Connected(n, first, "door", nil)
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := new(node)
			tracker := New(Options{Enabled: true}, n)
			c.act(tracker, n)
			var running sync.WaitGroup
			stop := make(chan struct{})
			tracker.Start(n.Now(), &running, stop)
			time.Sleep(time.Minute)
			close(stop)
			running.Wait()
			if got := strings.Join(n.routed, ", "); got != c.want {
				t.Errorf("%s: got %q, want %q", name, got, c.want)
			}
		})
	}
}
