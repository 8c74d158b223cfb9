package replicas

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// network simulates nodes that have no replica of a log, and delivers their messages under the
// test's control. Node 1 proposes. A node without a Peers acts as a leader and records the
// proposals that it receives.
type network struct {
	logs    map[uint64]*ClusterLog
	letters []peerMessage
	stored  []string
	failed  map[byte]error // first error of each publisher
}

type peerMessage struct {
	from, to uint64
	message  []byte
}

// rejectingMachine is a state machine that admits all commands except one.
type rejectingMachine struct {
	listener
	refuses string
}

func (m *rejectingMachine) Admit(command []byte, _ bool) error {
	if string(command) == m.refuses {
		return replog.ErrBusy
	}
	return nil
}

// newNetwork creates nodes numbered from 1. Each node considers the next one the leader.
func newNetwork(nodes uint64, refused string) *network {
	n := &network{logs: map[uint64]*ClusterLog{}, failed: map[byte]error{}}
	for node := uint64(1); node <= nodes; node++ {
		x := NewPeers(node, func(to uint64, message []byte) bool {
			if message[0] == msgPropose || message[0] == msgOutcome {
				// Copy the message, as the mesh does.
				n.letters = append(n.letters, peerMessage{node, to, slices.Clone(message)})
			}
			return true
		}, nil)
		n.logs[node] = &ClusterLog{peers: x, group: 9, machine: &rejectingMachine{refuses: refused}, placement: &catalog.Placement{}, maxQueuedBytes: 1000, leader: node + 1, term: 1}
		x.mu.logs[9] = n.logs[node]
	}
	return n
}

// popInflight removes and returns the messages in flight.
func (n *network) popInflight() (all []peerMessage) {
	all, n.letters = n.letters, nil
	return all
}

// deliver delivers the given messages, and any messages sent in response.
func (n *network) deliver(all []peerMessage) {
	for ; len(all) > 0; all = n.popInflight() {
		for _, l := range all {
			if to := n.logs[l.to]; to != nil {
				to.peers.HandleMessage(l.from, l.message)
				continue
			}
			r := wire.Decoder{Rest: l.message[1:]}
			id, _, _ := r.Uvarint(), r.Uvarint(), r.Byte()
			n.stored = append(n.stored, string(r.Rest))
			n.logs[l.from].peers.HandleMessage(l.to, appendOutcome([]byte{msgOutcome, byte(id)}, &replog.Outcome{}))
		}
	}
}

// published is a message whose first byte identifies its publisher. It is filtered out once another
// message from that publisher has failed.
type published struct {
	n  *network
	of byte
}

func (p published) Proposed(o replog.Outcome) {
	if p.n.failed[p.of] == nil {
		p.n.failed[p.of] = o.Err
	}
}

func (p published) Filter(command []byte) []byte {
	if p.n.failed[p.of] != nil {
		return nil
	}
	return command
}

func (n *network) publish(messages ...string) {
	for _, m := range messages {
		p := published{n, m[0]}
		if err := n.logs[1].Propose([]byte(m), false, p); err != nil {
			p.Proposed(replog.Outcome{Err: err})
		}
	}
}

// No matter how message a1 fails, a2 is not stored and publisher b is not blocked.
func TestLaterProposalsDoNotOvertakeFailedOne(t *testing.T) {
	for name, c := range map[string]struct {
		nodes uint64
		told  error
		do    func(n *network)
	}{
		"it is lost with its leader while the next one waits for another": {1, replog.ErrUnknown, func(n *network) {
			n.publish("a1")
			n.popInflight()
			n.logs[1].handleRemoteLeadership(replog.Leadership{Node: 7, Term: 2})
			n.publish("a2", "b1")
			n.logs[1].peers.Lost(2)
		}},
		"it has waited, and is refused just before the next one could leave": {1, replog.ErrNotLeader, func(n *network) {
			l := n.logs[1]
			l.handingOver = true
			n.publish("a1", "a2", "b1")
			l.mu.Lock()
			l.localQueue[0].since = time.Time{}
			refused := l.drain(&l.localQueue)
			l.handingOver = false
			l.drain(&l.localQueue)
			l.mu.Unlock()
			refused[0].reject(refused[0].err)
		}},
		"another node refuses it while the next one is on its way": {2, replog.ErrBusy, func(n *network) {
			n.publish("a1", "a2")
			n.deliver(n.popInflight())
			n.publish("a3", "b1")
		}},
		"another node has passed it on, and loses it while the next one is on its way": {2, replog.ErrUnknown, func(n *network) {
			n.publish("a0", "a2")
			both := n.popInflight()
			n.logs[2].peers.HandleMessage(1, both[0].message)
			n.popInflight()
			n.logs[2].handleRemoteLeadership(replog.Leadership{Node: 7, Term: 2})
			n.logs[2].peers.HandleMessage(1, both[1].message)
			n.logs[2].peers.Lost(3)
			n.deliver(n.popInflight())
			n.publish("b1")
		}},
		"it is lost with a link, and the next one comes by another": {2, replog.ErrUnknown, func(n *network) {
			n.publish("a1", "a2")
			both := n.popInflight()
			n.deliver(both[1:])
			n.logs[1].handleRemoteLeadership(replog.Leadership{Node: 7, Term: 2})
			n.logs[1].peers.Lost(2)
			n.publish("b1")
		}},
	} {
		run := func(t *testing.T) {
			n := newNetwork(c.nodes, "a1")
			c.do(n)
			n.deliver(n.popInflight())
			if !slices.Equal(n.stored, []string{"b1"}) {
				t.Errorf("stored: %v, want b1 alone", n.stored)
			}
			if a, b := n.failed['a'], n.failed['b']; !errors.Is(a, c.told) || b != nil {
				t.Errorf("a is told %v, and b %v; want %v, and nothing", a, b, c.told)
			}
		}
		// Synctest keeps timers from firing during the test.
		t.Run(name, func(t *testing.T) { synctest.Test(t, run) })
	}
}

// repeatable is a published message that may be stored twice.
type repeatable struct{ published }

func (repeatable) PrepareRepeat() {}

func (n *network) publishRepeatable(messages ...string) {
	var reused []byte
	for _, m := range messages {
		reused = append(reused[:0], m...)
		if err := n.logs[1].Propose(reused, false, repeatable{published{n, m[0]}}); err != nil {
			n.failed[m[0]] = err
		}
	}
}

func TestUnknownOutcomesAreRepeatedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, want := newNetwork(1, ""), []string{"a1", "a2", "a3", "a4", "a5", "a6", "a7", "a8"}
		n.publishRepeatable(want[:7]...)
		n.popInflight()
		n.logs[1].handleRemoteLeadership(replog.Leadership{Node: 7, Term: 2})
		n.publishRepeatable(want[7])
		n.logs[1].peers.Lost(2) // fails the proposals in random order
		time.Sleep(leaderRetryDelay)
		synctest.Wait()
		if n.deliver(n.popInflight()); !slices.Equal(n.stored, want) || n.failed['a'] != nil {
			t.Errorf("stored %v with error %v, want %v", n.stored, n.failed['a'], want)
		}
	})
}

func TestRepeatDoesNotFollowNewerProposal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(1, "")
		n.publishRepeatable("a1", "a2")
		n.deliver(n.popInflight()[1:])
		n.logs[1].peers.Lost(2)
		n.logs[1].handleRemoteLeadership(replog.Leadership{Node: 7, Term: 2})
		if n.deliver(n.popInflight()); len(n.stored) != 1 || !errors.Is(n.failed['a'], replog.ErrUnknown) {
			t.Errorf("stored %v with error %v, want only a2 and an unknown outcome", n.stored, n.failed['a'])
		}
	})
}

func TestRepeatsEndAtLeaderTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(1, "")
		n.publishRepeatable("a1")
		for term := range uint64(3) {
			if n.failed['a'] != nil {
				t.Fatalf("failed after %d attempts, want 3", term)
			}
			n.logs[1].peers.Lost(2)
			n.logs[1].handleRemoteLeadership(replog.Leadership{Node: 2, Term: term + 2})
			time.Sleep(leaderTimeout / 2)
		}
		if !errors.Is(n.failed['a'], replog.ErrUnknown) {
			t.Errorf("error %v, want an unknown outcome", n.failed['a'])
		}
	})
}
