package replicas

import (
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// listener is a machine that notes who leads.
type listener struct {
	replicatedMachine
	heard []replog.Leadership
}

func (m *listener) Lead(l replog.Leadership) { m.heard = append(m.heard, l) }

// A leader that was none for a while has forgotten the consumers on other nodes: those without a
// replica hear that it leads again, too.
func TestLeaderComesBack(t *testing.T) {
	far := &listener{}
	there := NewPeers(2, func(uint64, []byte) bool { return true }, nil)
	there.mu.logs[9] = &ClusterLog{x: there, group: 9, machine: far, place: &catalog.Placement{}}
	here := NewPeers(1, func(node uint64, message []byte) bool {
		if node == 2 {
			there.Message(1, message)
		}
		return true
	}, nil)
	here.nodes.Store(&[]catalog.Node{{Number: 1}, {Number: 2}})
	l := &ClusterLog{x: here, group: 9, machine: &listener{}, place: &catalog.Placement{}}
	for _, by := range []replog.Leadership{{Node: 1, Term: 5, Mine: true}, {Term: 6}, {Node: 1, Term: 7}, {Node: 1, Term: 7, Mine: true}} {
		l.led(by)
	}
	if want := []replog.Leadership{{Node: 1, Term: 5}, {Node: 1, Term: 7}}; !slices.Equal(far.heard, want) {
		t.Errorf("heard %v, want %v", far.heard, want)
	}
}

// Of two elections a node without a replica may hear in any order. It goes to the leader of the
// later one.
func TestLaterLeaderIsKnown(t *testing.T) {
	messages := make(chan []byte, 1)
	from := NewPeers(1, func(_ uint64, message []byte) bool { messages <- message; return true }, nil)
	to := NewPeers(9, nil, nil)
	l := &ClusterLog{x: to, group: 5, machine: &listener{}}
	to.mu.logs[l.group] = l
	for _, news := range []struct{ leader, term, want uint64 }{{2, 3, 2}, {3, 5, 3}, {4, 4, 3}, {0, 4, 3}, {4, 6, 4}} {
		from.tellLeader(9, l.group, replog.Leadership{Node: news.leader, Term: news.term})
		to.Message(1, <-messages)
		if got := l.leaderNode(); got != news.want {
			t.Errorf("after node %d in term %d, node %d counts as the leader", news.leader, news.term, got)
		}
	}
}

// A log that cannot be changed now holds up no other, and is tried again when its step has ended.
func TestArrangeGoesOn(t *testing.T) {
	x := NewPeers(1, nil, nil)
	stop, stopped := make(chan struct{}), make(chan struct{})
	// the first one is looked at first
	stuck, free := &ClusterLog{group: catalog.Group}, &ClusterLog{group: catalog.FirstGroup}
	steps, letGo := make(chan *ClusterLog), make(chan struct{})
	x.arrangeSoon(stuck)
	x.arrangeSoon(free)
	tries := 0
	go func() { // ends with stop
		defer close(stopped)
		x.run(stop, func(l *ClusterLog) bool {
			steps <- l
			if l == stuck {
				if tries++; tries == 1 {
					<-letGo
					return false
				}
			}
			return true
		})
	}()
	for i, want := range []*ClusterLog{stuck, free, stuck} {
		if i == 2 {
			close(letGo)
		}
		if got := <-steps; got != want {
			t.Errorf("step %d is of group %d", i, got.group)
		}
	}
	close(stop)
	<-stopped
}
