package replicas

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// Forwarding must not allocate: with many partitions, nearly every message is a separate proposal,
// and most proposals go to another node.
func TestShortProposalDoesNotAllocate(t *testing.T) {
	x := NewPeers(1, func(uint64, []byte) bool { return true }, nil)
	p := &proposal{data: make([]byte, 1<<10)}
	n := testing.AllocsPerRun(1000, func() {
		x.forwardProposal(2, 9, p, false, false)
		clear(x.mu.forwarded)
		remoteProposalReply{x: x, node: 2, id: 1 << 20}.Proposed(replog.Outcome{Index: 1 << 20, Term: 3})
	})
	if n > 0 {
		t.Errorf("a proposal and its outcome take %v allocations", n)
	}
}

func TestAwaitInEffect(t *testing.T) {
	const index = 7
	reach := func(queues, documents uint64) func(_, peer *Peers) {
		return func(_, peer *Peers) {
			peer.reconciled.Store(queues)
			peer.documents.Store(documents)
		}
	}
	for _, c := range []struct {
		name     string
		change   func(asker, peer *Peers) // happens after one second
		want     bool
		wantTime time.Duration
	}{
		{"the peer catches up", reach(index, index), true, time.Second},
		{"the link is lost", func(asker, _ *Peers) { asker.Lost(2) }, false, time.Second},
		{"the queues stay behind", reach(index-1, index), false, barrierTimeout},
		{"the documents stay behind", reach(index, index-1), false, barrierTimeout},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var asker, peer *Peers
				asker = NewPeers(1, func(_ uint64, m []byte) bool { peer.HandleMessage(1, m); return true }, nil)
				peer = NewPeers(2, func(_ uint64, m []byte) bool { asker.HandleMessage(2, m); return true }, nil)
				peer.mu.logs[catalog.Group] = &ClusterLog{peers: peer}
				asker.mu.links[2] = time.Now()
				time.AfterFunc(time.Second, func() { c.change(asker, peer) })
				ctx, cancel := context.WithTimeout(t.Context(), barrierTimeout)
				defer cancel()
				began := time.Now()
				got := asker.awaitInEffect(ctx, 2, index)
				if took := time.Since(began); got != c.want || took < c.wantTime || took > c.wantTime+100*time.Millisecond {
					t.Errorf("got %v after %v, want %v after %v", got, took, c.want, c.wantTime)
				}
			})
		})
	}
}
