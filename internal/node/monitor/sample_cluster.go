package monitor

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/metrics"
)

// sampleCluster fills in the cluster metrics. They stay empty on a standalone node.
func (m *Monitor) sampleCluster(s *metrics.Sample) {
	s.NodeBytes = map[[2]string]uint64{}
	s.NodeRoundTrip = map[string]uint64{}
	s.NodeSkew = map[string]uint64{}
	s.ReplicasOutOfSync, s.ReplicaLag = map[string]uint64{}, map[string]uint64{}
	s.ReplicaLagBytes, s.ReplicaLagTime = map[string]uint64{}, map[string]uint64{}
	mesh, self := m.sources.Store.Member.Mesh(), m.sources.Store.Member.ID().Node
	if mesh == nil {
		return
	}
	s.StandbyLag = map[string]uint64{}
	for _, r := range m.sources.Store.Standbys.ListStandbys() {
		s.StandbyLag[r.Name] = uint64(r.Lag.Milliseconds())
	}
	logs := m.sources.Store.Replicas
	for _, n := range logs.Nodes() {
		if mesh.Up(n.Number) {
			s.ClusterNodes[0]++
		} else {
			s.ClusterNodes[1]++
		}
	}
	label := m.NodeName
	s.PartitionsLed = uint64(logs.NodeLoads()[self].Leads)
	s.GroupsWithoutQuorum = uint64(len(logs.UnavailableLogs()))
	s.Elections = logs.Elections()
	following, leaderless := logs.FollowerLags()
	s.PartitionsLeaderless = uint64(leaderless)
	for node, f := range following {
		if node == self {
			continue
		}
		s.ReplicasOutOfSync[label(node)], s.ReplicaLag[label(node)] = uint64(f.OutOfSync), f.Lag
		s.ReplicaLagBytes[label(node)], s.ReplicaLagTime[label(node)] = uint64(max(0, f.LagBytes)), uint64(f.LagTime.Milliseconds())
	}
	for node, t := range mesh.Traffic() {
		s.NodeBytes[[2]string{label(node), "sent"}], s.NodeBytes[[2]string{label(node), "received"}] = t.Sent, t.Received
		s.NodeFrames += t.Frames
	}
	for node, d := range logs.RoundTrips() {
		s.NodeRoundTrip[label(node)], s.NodeSkew[label(node)] = uint64(d.RoundTrip.Microseconds()), uint64(d.Skew.Abs().Milliseconds())
	}
}

// NodeName returns the name of the member with the given number. If it has none, or shares it with
// another member, the result includes the number.
func (m *Monitor) NodeName(number uint64) string {
	nodes := m.sources.Store.Replicas.Nodes()
	i := slices.IndexFunc(nodes, func(n catalog.Node) bool { return n.Number == number })
	switch {
	case i < 0 || nodes[i].Name == "":
		return fmt.Sprint("node ", number)
	case slices.ContainsFunc(nodes, func(n catalog.Node) bool { return n.Name == nodes[i].Name && n.Number != number }):
		return fmt.Sprintf("%s (node %d)", nodes[i].Name, number)
	}
	return nodes[i].Name
}
