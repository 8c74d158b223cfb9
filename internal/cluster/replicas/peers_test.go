package replicas

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// Forwarding must not allocate: with many partitions, nearly every message is a separate proposal,
// and most proposals go to another node.
func TestShortProposalDoesNotAllocate(t *testing.T) {
	x := NewPeers(1, func(uint64, []byte) bool { return true }, nil)
	p := &proposal{data: make([]byte, 1<<10)}
	n := testing.AllocsPerRun(1000, func() {
		x.forwardProposal(2, 9, p, false)
		clear(x.mu.forwarded)
		remoteProposalReply{x: x, node: 2, id: 1 << 20}.Proposed(replog.Outcome{Index: 1 << 20, Term: 3})
	})
	if n > 0 {
		t.Errorf("a proposal and its outcome take %v allocations", n)
	}
}
