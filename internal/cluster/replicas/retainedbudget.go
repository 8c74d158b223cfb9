package replicas

import "math"

// Every node holds all retained messages in memory. Each therefore reports with its health how much
// memory they may take there, and all nodes admit them by the smallest budget.

// NoRetainedBudget stands for a node whose memory is not limited.
const NoRetainedBudget = math.MaxInt64

// SmallestRetainedBudget returns the smallest Options.RetainedBudget that another member has
// reported, also if it is down now, or NoRetainedBudget. It does not block.
func (con *Controller) SmallestRetainedBudget() int64 {
	peers, smallest := con.o.Peers, int64(NoRetainedBudget)
	if peers == nil {
		return smallest
	}
	peers.mu.Lock()
	defer peers.mu.Unlock()
	for _, n := range peers.Nodes() {
		if budget, ok := peers.mu.retainedBudgets[n.Number]; ok && n.Number != peers.node {
			smallest = min(smallest, budget)
		}
	}
	return smallest
}

// updateRetainedBudget records this node's budget for sendHealth. It reports whether the budget
// differs enough from the last recorded one to tell the peers.
func (con *Controller) updateRetainedBudget() (changed bool) {
	const precision = 32
	if con.o.RetainedBudget == nil {
		return false
	}
	peers, budget := con.o.Peers, max(0, con.o.RetainedBudget())
	peers.mu.Lock()
	defer peers.mu.Unlock()
	if old, ok := peers.mu.retainedBudgets[peers.node]; ok && max(old-budget, budget-old) <= min(old, budget)/precision {
		return false
	}
	peers.mu.retainedBudgets[peers.node] = budget
	return true
}

// handleRetainedBudget records the budget at the end of a msgHealth, if it has one.
func (peers *Peers) handleRetainedBudget(node uint64, r *peerMessageDecoder) {
	budget := int64(r.Uvarint())
	if r.Bad {
		return
	}
	peers.mu.Lock()
	defer peers.mu.Unlock()
	peers.mu.retainedBudgets[node] = budget
}
