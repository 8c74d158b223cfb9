package replog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Member is a replica of a group. Replica IDs are never reused within a group, not even for a
// replica that returns to the same node.
type Member struct {
	Replica, Node uint64
	// Learner marks a replica that receives the log but does not vote.
	Learner bool
}

// memberConfig is the membership of a group, in effect from the entry at index.
type memberConfig struct {
	index uint64
	state *raftpb.ConfState
	nodes map[uint64]uint64 // maps replica ID to node ID
}

func newMemberConfig(index uint64, ms []Member) (memberConfig, error) {
	c := memberConfig{index: index, state: &raftpb.ConfState{}, nodes: make(map[uint64]uint64)}
	for _, m := range ms {
		if m.Replica == 0 || c.nodes[m.Replica] != 0 {
			return memberConfig{}, fmt.Errorf("replog: replica ID %d is zero or duplicated", m.Replica)
		}
		c.nodes[m.Replica] = m.Node
		if m.Learner {
			c.state.Learners = append(c.state.Learners, m.Replica)
		} else {
			c.state.Voters = append(c.state.Voters, m.Replica)
		}
	}
	if len(c.state.Voters) == 0 {
		return memberConfig{}, errors.New("replog: a Raft group needs at least one voter")
	}
	return c, nil
}

// joint reports whether this is a joint configuration, in which both the old and the new voters
// need a majority.
func (c *memberConfig) joint() bool { return len(c.state.VotersOutgoing) > 0 }

// voters returns the sorted IDs of the replicas that may become leader. In a joint configuration
// this includes the outgoing voters, because the incoming voters may not have the log yet.
func (c *memberConfig) voters() []uint64 {
	all := slices.Concat(c.state.Voters, c.state.VotersOutgoing)
	slices.Sort(all)
	return slices.Compact(all)
}

// isVoter reports whether replica is a voter. In a joint configuration, both the old and the new
// voters count. It is called each time the group runs, and does not allocate.
func (c *memberConfig) isVoter(replica uint64) bool {
	return slices.Contains(c.state.Voters, replica) || slices.Contains(c.state.VotersOutgoing, replica)
}

// members returns all replicas, sorted by ID.
func (c *memberConfig) members() []Member {
	var ms []Member
	for r, n := range c.nodes {
		ms = append(ms, Member{Replica: r, Node: n, Learner: slices.Contains(c.state.Learners, r)})
	}
	slices.SortFunc(ms, func(a, b Member) int {
		if a.Replica < b.Replica {
			return -1
		}
		return 1
	})
	return ms
}

// publishedVoters lists the nodes that host the voters of one configuration. It is immutable.
type publishedVoters struct {
	state *raftpb.ConfState
	nodes []uint64
}

// publishVoters updates the result of VoterNodes if the membership has changed.
func (g *Group) publishVoters() {
	c := g.conf()
	if old := g.voters.Load(); old != nil && old.state == c.state {
		return
	}
	v := &publishedVoters{state: c.state}
	for _, replica := range c.state.GetVoters() {
		v.nodes = append(v.nodes, c.nodes[replica])
	}
	g.voters.Store(v)
}

// VoterNodes returns the nodes of the group's voters, or nil if this replica does not know them
// yet. Unlike Status, it does not block. The caller must not modify the slice.
func (g *Group) VoterNodes() []uint64 {
	if v := g.voters.Load(); v != nil {
		return v.nodes
	}
	return nil
}

// next returns the membership after a change applied at index. state is the configuration computed
// by Raft, and added maps the new replicas to their nodes.
func (c *memberConfig) next(index uint64, state *raftpb.ConfState, added map[uint64]uint64) memberConfig {
	next := memberConfig{index: index, state: proto.Clone(state).(*raftpb.ConfState), nodes: make(map[uint64]uint64)}
	for _, list := range [][]uint64{state.Voters, state.Learners, state.VotersOutgoing, state.LearnersNext} {
		for _, r := range list {
			next.nodes[r] = c.nodes[r]
			if n, ok := added[r]; ok {
				next.nodes[r] = n
			}
		}
	}
	return next
}

// snapshotEnvelope is the stored form of a snapshot. It wraps the state machine's snapshot with the
// membership at that index:
//
//	version u8 = 1 | applied uvarint | index of the last membership change uvarint |
//	length uvarint, raftpb.ConfState | n uvarint, n times: replica uvarint, node uvarint |
//	state machine snapshot
//
// The reapplyFrom field is stored as an extra (replica, node) pair, with 0 as the replica and
// reapplyFrom as the node. This is unambiguous because replica ID 0 is never assigned.
type snapshotEnvelope struct {
	applied uint64
	conf    memberConfig
	// reapplyFrom is 0 if conf is up to date. Otherwise conf lacks a membership change whose index
	// is at or below the snapshot's applied index. Raft must then reapply the log, starting at
	// index reapplyFrom, to obtain that change.
	reapplyFrom uint64
	data        []byte
}

const envelopeVersion = 1

var errEnvelope = errors.New("replog: snapshot is malformed")

func (e *snapshotEnvelope) append(b []byte) ([]byte, error) {
	state, err := proto.MarshalOptions{Deterministic: true}.Marshal(e.conf.state)
	if err != nil {
		return nil, err
	}
	b = append(b, envelopeVersion)
	b = binary.AppendUvarint(b, e.applied)
	b = binary.AppendUvarint(b, e.conf.index)
	b = wire.AppendBytes(b, state)
	ms := e.conf.members()
	if e.reapplyFrom > 0 {
		ms = append(ms, Member{Node: e.reapplyFrom})
	}
	b = binary.AppendUvarint(b, uint64(len(ms)))
	for _, m := range ms {
		b = binary.AppendUvarint(b, m.Replica)
		b = binary.AppendUvarint(b, m.Node)
	}
	return append(b, e.data...), nil
}

// decodeEnvelope decodes an envelope; data aliases b.
func decodeEnvelope(b []byte) (snapshotEnvelope, error) {
	d := wire.Decoder{Rest: b}
	if v := d.Byte(); v != envelopeVersion && !d.Bad {
		return snapshotEnvelope{}, fmt.Errorf("%w: version %d", errEnvelope, v)
	}
	e := snapshotEnvelope{applied: d.Uvarint()}
	e.conf = memberConfig{index: d.Uvarint(), state: &raftpb.ConfState{}, nodes: make(map[uint64]uint64)}
	if err := proto.Unmarshal(d.Bytes(), e.conf.state); err != nil {
		return snapshotEnvelope{}, fmt.Errorf("%w: %w", errEnvelope, err)
	}
	for n := d.Uvarint(); n > 0 && !d.Bad; n-- {
		r := d.Uvarint()
		e.conf.nodes[r] = d.Uvarint()
	}
	e.reapplyFrom = e.conf.nodes[0]
	delete(e.conf.nodes, 0)
	if d.Bad || e.conf.index > e.applied || e.reapplyFrom > e.applied {
		return snapshotEnvelope{}, errEnvelope
	}
	e.data = d.Rest
	return e, nil
}
