package replicas

import (
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// listener is a state machine that records leader changes.
type listener struct {
	replicatedMachine
	heard []replog.Leadership
}

func (lis *listener) Lead(l replog.Leadership) { lis.heard = append(lis.heard, l) }

// A re-elected leader has dropped its state for consumers on other nodes, so nodes without a
// replica must be notified of the new term even though the leader is the same.
func TestReelectionIsAnnouncedToNodesWithoutReplica(t *testing.T) {
	far := &listener{}
	there := NewPeers(2, func(uint64, []byte) bool { return true }, nil)
	there.mu.logs[9] = &ClusterLog{peers: there, group: 9, machine: far, placement: &catalog.Placement{}}
	here := NewPeers(1, func(node uint64, message []byte) bool {
		if node == 2 {
			there.HandleMessage(1, message)
		}
		return true
	}, nil)
	here.nodes.Store(&[]catalog.Node{{Number: 1}, {Number: 2}})
	l := &ClusterLog{peers: here, group: 9, machine: &listener{}, placement: &catalog.Placement{}}
	for _, by := range []replog.Leadership{{Node: 1, Term: 5, Mine: true}, {Term: 6}, {Node: 1, Term: 7}, {Node: 1, Term: 7, Mine: true}} {
		l.handleLocalLeadership(by)
	}
	if want := []replog.Leadership{{Node: 1, Term: 5}, {Node: 1, Term: 7}}; !slices.Equal(far.heard, want) {
		t.Errorf("heard %v, want %v", far.heard, want)
	}
}

// A node without a replica may learn of two elections in either order. It uses the leader of the
// later term.
func TestLeaderOfLatestTermWins(t *testing.T) {
	messages := make(chan []byte, 1)
	from := NewPeers(1, func(_ uint64, message []byte) bool { messages <- message; return true }, nil)
	to := NewPeers(9, nil, nil)
	l := &ClusterLog{peers: to, group: 5, machine: &listener{}}
	to.mu.logs[l.group] = l
	for _, news := range []struct{ leader, term, want uint64 }{{2, 3, 2}, {3, 5, 3}, {4, 4, 3}, {0, 4, 3}, {4, 6, 4}} {
		from.sendLeader(9, l.group, replog.Leadership{Node: news.leader, Term: news.term})
		to.HandleMessage(1, <-messages)
		if got := l.leaderNode(); got != news.want {
			t.Errorf("after node %d in term %d, node %d counts as the leader", news.leader, news.term, got)
		}
	}
}

// A log whose reconciliation step blocks does not delay other logs, and is retried after the step
// returns.
func TestBlockedLogDoesNotStallReconciliation(t *testing.T) {
	x := NewPeers(1, nil, nil)
	stop, stopped := make(chan struct{}), make(chan struct{})
	// The stuck log is the catalog, which is always reconciled first.
	stuck, free := &ClusterLog{group: catalog.Group}, &ClusterLog{group: catalog.FirstGroup}
	steps, letGo := make(chan *ClusterLog), make(chan struct{})
	x.scheduleReconcile(stuck)
	x.scheduleReconcile(free)
	tries := 0
	go func() { // exits when stop is closed
		defer close(stopped)
		x.runReconciler(stop, func(l *ClusterLog) bool {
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
