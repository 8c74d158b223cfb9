package mesh

// A node that was removed while it was unreachable still considers itself a member. The remaining
// members refuse its connections, but that is not enough: several removed nodes could form the
// quorum of a Raft group among themselves, and acknowledge writes that the cluster never sees. When
// a member refuses a removed node, its hello response therefore also states that the node was
// removed. The removed node then closes all its links.

const removedReason = "the node was removed from the cluster"

// ReportRemovals sets the function that reports whether a node was removed from the cluster. When a
// removed node connects, the mesh notifies it of its removal. isRemoved may be called by any
// goroutine.
func (m *Mesh) ReportRemovals(isRemoved func(node uint64) bool) { m.isRemoved.Store(&isRemoved) }

// isFromRemovedNode reports whether the sender of a hello was removed from this cluster.
func (m *Mesh) isFromRemovedNode(h *hello) bool {
	isRemoved := m.isRemoved.Load()
	return isRemoved != nil && h.Cluster == m.o.Cluster && (*isRemoved)(h.Node)
}

// checkRemoval closes all links permanently if the response to a hello states that this node was
// removed.
func (m *Mesh) checkRemoval(response *hello) {
	if !response.Removed || response.Cluster != m.o.Cluster || m.removed.Swap(true) {
		return
	}
	m.endLinks(removedReason)
	if m.o.OnRemoved != nil {
		m.o.OnRemoved()
	}
}

func (m *Mesh) endLinks(reason string) {
	for _, p := range m.allPeers() {
		if l := p.link.Load(); l != nil {
			l.end(reason)
		}
	}
}
