package replog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/wire"
)

// Member is a replica of a group. Replica ids are never used twice in a group,
// also not for a replica that comes back to the same node.
type Member struct {
	Replica, Node uint64
	// Learner replicates and does not vote.
	Learner bool
}

// memberConfig is the membership of a group from an index on.
type memberConfig struct {
	index uint64
	state *raftpb.ConfState
	nodes map[uint64]uint64 // replica to node
}

func newMemberConfig(index uint64, ms []Member) (memberConfig, error) {
	c := memberConfig{index: index, state: &raftpb.ConfState{}, nodes: make(map[uint64]uint64)}
	for _, m := range ms {
		if m.Replica == 0 || c.nodes[m.Replica] != 0 {
			return memberConfig{}, fmt.Errorf("replog: replica id %d is zero or used twice", m.Replica)
		}
		c.nodes[m.Replica] = m.Node
		if m.Learner {
			c.state.Learners = append(c.state.Learners, m.Replica)
		} else {
			c.state.Voters = append(c.state.Voters, m.Replica)
		}
	}
	if len(c.state.Voters) == 0 {
		return memberConfig{}, errors.New("replog: a group needs a voter")
	}
	return c, nil
}

// joint tells whether a change of several voters is half done: the old and the new
// ones must both agree.
func (c *memberConfig) joint() bool { return len(c.state.VotersOutgoing) > 0 }

// voters lists those who may stand for election, and lead, by id. While a change is half done the
// old ones are among them: the new ones may know nothing yet.
func (c *memberConfig) voters() []uint64 {
	all := slices.Concat(c.state.Voters, c.state.VotersOutgoing)
	slices.Sort(all)
	return slices.Compact(all)
}

// isVoter tells whether a replica is one of them. It is asked in every turn, and so makes no list.
func (c *memberConfig) isVoter(replica uint64) bool {
	return slices.Contains(c.state.Voters, replica) || slices.Contains(c.state.VotersOutgoing, replica)
}

// members lists the replicas, by id.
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

// change gives the membership after a change that is applied at index; state
// comes from raft, nodes from the change.
func (c *memberConfig) change(index uint64, state *raftpb.ConfState, added map[uint64]uint64) memberConfig {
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

// snapshotEnvelope is what this package stores as a snapshot: the machine's, and the
// members at that index.
//
//	version u8 = 1 | applied uvarint | index of the last change of members uvarint |
//	length uvarint, raftpb.ConfState | n uvarint, n times: replica uvarint, node uvarint |
//	the machine's snapshot
//
// A node of replica 0, which nobody is, is redo.
type snapshotEnvelope struct {
	applied uint64
	conf    memberConfig
	// reapplyFrom is where raft must begin to apply the log again, as the members lack a change
	// that is not newer than the machine; 0 if they have it all.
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
