package replog

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// raftCore wraps raft's state machine of a group, to catch its panics. Raft panics when its Storage
// cannot read an entry, and leaves it to the application what follows. Here that is what follows a
// sync that failed: the node stops, and says where the disk does not give back what was written. So
// every call in which raft may read goes through call. What raft was about to do when it panicked
// never happened: messages and entries leave it with the next Ready only, and there is none.
type raftCore struct {
	*raft.RawNode
	store  *raftStorage // which must have all that raft reads, but for what it reads to send it
	failed func(error)  // told once of an entry that cannot be read
}

// call calls raft. After an entry could not be read it gives the error of that.
func (c *raftCore) call(f func() error) (err error) {
	if c.store.unread != nil {
		return c.store.unread
	}
	defer func() {
		if c.store.unread != nil { // any other panic is a broken invariant, and goes on
			_ = recover()
			err = c.store.unread
			c.failed(err)
		}
	}()
	return f()
}

func (c *raftCore) Step(m *raftpb.Message) error {
	switch m.GetType() {
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		if g := c.store.g; !g.conf().isVoter(g.replica) {
			return nil // it has left since it stood, and raft would panic if it won
		}
	}
	// Before an election raft looks for changes of members.
	return c.sends(m.GetType() != raftpb.MsgTimeoutNow, func() error { return c.RawNode.Step(m) })
}

// sends is call, and tells the storage whether raft reads entries only to send them.
func (c *raftCore) sends(only bool, f func() error) error {
	c.store.sending = only
	defer func() { c.store.sending = false }()
	return c.call(f)
}

func (c *raftCore) Campaign() error { return c.call(c.RawNode.Campaign) }

func (c *raftCore) Tick() {
	_ = c.call(func() error { c.RawNode.Tick(); return nil })
}

func (c *raftCore) TransferLeader(replica uint64) {
	_ = c.sends(true, func() error { c.RawNode.TransferLeader(replica); return nil })
}

// Ready gives nothing when an entry cannot be read.
func (c *raftCore) Ready() (rd raft.Ready) {
	_ = c.call(func() error { rd = c.RawNode.Ready(); return nil })
	return rd
}

func (c *raftCore) Advance(rd raft.Ready) {
	_ = c.call(func() error { c.RawNode.Advance(rd); return nil })
}

// ApplyConfChange gives the members also when it cannot tell the new ones.
func (c *raftCore) ApplyConfChange(cc raftpb.ConfChangeI) (state *raftpb.ConfState) {
	state = c.store.conf.state
	_ = c.sends(true, func() error { state = c.RawNode.ApplyConfChange(cc); return nil })
	return state
}
