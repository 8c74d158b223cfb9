package replicas

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/wire"
)

// network is nodes without a replica of one log, whose messages travel when the test says so. Node
// 1 proposes; who has no Peers is a leader, and notes what it is given.
type network struct {
	logs    map[uint64]*ClusterLog
	letters []letter
	stored  []string
	failed  map[byte]error // by publisher
}

type letter struct {
	from, to uint64
	message  []byte
}

// picky is a machine that admits all commands but one.
type picky struct {
	listener
	refuses string
}

func (m *picky) Admit(command []byte, _ bool) error {
	if string(command) == m.refuses {
		return replog.ErrBusy
	}
	return nil
}

// newNetwork makes nodes 1, 2 and so on, each of which takes the next one for the leader.
func newNetwork(nodes uint64, refused string) *network {
	n := &network{logs: map[uint64]*ClusterLog{}, failed: map[byte]error{}}
	for node := uint64(1); node <= nodes; node++ {
		x := NewPeers(node, func(to uint64, message []byte) bool {
			if message[0] == msgPropose || message[0] == msgOutcome {
				// a copy, as the mesh makes
				n.letters = append(n.letters, letter{node, to, slices.Clone(message)})
			}
			return true
		}, nil)
		n.logs[node] = &ClusterLog{x: x, group: 9, machine: &picky{refuses: refused}, place: &catalog.Placement{}, most: 1000, leader: node + 1, term: 1}
		x.mu.logs[9] = n.logs[node]
	}
	return n
}

// take gives the letters that are on their way.
func (n *network) take() (all []letter) {
	all, n.letters = n.letters, nil
	return all
}

// deliver has letters arrive, and those that they lead to.
func (n *network) deliver(all []letter) {
	for ; len(all) > 0; all = n.take() {
		for _, l := range all {
			if to := n.logs[l.to]; to != nil {
				to.x.Message(l.from, l.message)
				continue
			}
			r := wire.Decoder{Rest: l.message[1:]}
			id, _, _ := r.Uvarint(), r.Uvarint(), r.Byte()
			n.stored = append(n.stored, string(r.Rest))
			n.logs[l.from].x.Message(l.to, appendOutcome([]byte{msgOutcome, byte(id)}, &replog.Outcome{}))
		}
	}
}

// published is a message whose first byte says whose it is. It is void when another one of that
// publisher has failed.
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

// However a1 fails, a2 is not stored, and publisher b is not held up.
func TestNothingOvertakesWhatHasFailed(t *testing.T) {
	for name, c := range map[string]struct {
		nodes uint64
		told  error
		do    func(n *network)
	}{
		"it is lost with its leader while the next one waits for another": {1, replog.ErrUnknown, func(n *network) {
			n.publish("a1")
			n.take()
			n.logs[1].told(replog.Leadership{Node: 7, Term: 2})
			n.publish("a2", "b1")
			n.logs[1].x.Lost(2)
		}},
		"it has waited, and is refused just before the next one could leave": {1, replog.ErrNotLeader, func(n *network) {
			l := n.logs[1]
			l.held = true
			n.publish("a1", "a2", "b1")
			l.mu.Lock()
			l.waits[0].since = time.Time{}
			refused := l.drain(&l.waits)
			l.held = false
			l.drain(&l.waits)
			l.mu.Unlock()
			refused[0].refuse(refused[0].err)
		}},
		"another node refuses it while the next one is on its way": {2, replog.ErrBusy, func(n *network) {
			n.publish("a1", "a2")
			n.deliver(n.take())
			n.publish("a3", "b1")
		}},
		"another node has passed it on, and loses it while the next one is on its way": {2, replog.ErrUnknown, func(n *network) {
			n.publish("a0", "a2")
			both := n.take()
			n.logs[2].x.Message(1, both[0].message)
			n.take()
			n.logs[2].told(replog.Leadership{Node: 7, Term: 2})
			n.logs[2].x.Message(1, both[1].message)
			n.logs[2].x.Lost(3)
			n.deliver(n.take())
			n.publish("b1")
		}},
		"it is lost with a link, and the next one comes by another": {2, replog.ErrUnknown, func(n *network) {
			n.publish("a1", "a2")
			both := n.take()
			n.deliver(both[1:])
			n.logs[1].told(replog.Leadership{Node: 7, Term: 2})
			n.logs[1].x.Lost(2)
			n.publish("b1")
		}},
	} {
		run := func(t *testing.T) {
			n := newNetwork(c.nodes, "a1")
			c.do(n)
			n.deliver(n.take())
			if !slices.Equal(n.stored, []string{"b1"}) {
				t.Errorf("stored: %v, want b1 alone", n.stored)
			}
			if a, b := n.failed['a'], n.failed['b']; !errors.Is(a, c.told) || b != nil {
				t.Errorf("a is told %v, and b %v; want %v, and nothing", a, b, c.told)
			}
		}
		t.Run(name, func(t *testing.T) { synctest.Test(t, run) }) // where no timer fires meanwhile
	}
}
