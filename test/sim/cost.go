package sim

// cost holds three counts: frames sent between nodes, log records and syncs, in that order.
type cost [3]float64

// readCost returns the totals of all nodes since they started. All nodes must be running.
func (w *World) readCost() (c cost) {
	for _, m := range w.nodes {
		s := m.node.ReadMetrics()
		c = cost{c[0] + float64(s.NodeFrames), c[1] + float64(s.LogRecords), c[2] + float64(s.LogSyncs)}
	}
	return c
}
