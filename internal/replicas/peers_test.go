package replicas

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/replog"
)

// With many partitions nearly each message is a proposal of its own, and most go to another node.
func TestShortProposalLeavesNoGarbage(t *testing.T) {
	x := NewPeers(1, func(uint64, []byte) bool { return true }, nil)
	p := &proposal{data: make([]byte, 1<<10)}
	n := testing.AllocsPerRun(1000, func() {
		x.ask(2, 9, p, false)
		clear(x.mu.asked)
		remoteProposalReply{x: x, node: 2, id: 1 << 20}.Proposed(replog.Outcome{Index: 1 << 20, Term: 3})
	})
	if n > 0 {
		t.Errorf("a proposal and its outcome take %v allocations", n)
	}
}
