package replog

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// raftCore wraps a group's raft.RawNode to recover from read errors. Raft panics when its Storage
// cannot read an entry. Millrace treats this like a failed sync: the node stops and reports the
// location of the unreadable data. Every Raft operation that may read entries must therefore be
// wrapped in raftCore.call, which recovers from the panic. The interrupted operation has no
// external effect: messages and entries leave Raft only in a raft.Ready, and none is produced after
// the error.
type raftCore struct {
	*raft.RawNode
	store  *raftStorage // must serve every read synchronously, except reads for sending
	failed func(error)  // called once when an entry cannot be read
}

// call runs f, which calls into Raft, and converts a panic caused by a read error into that error.
// After a read error, it returns the error without running f.
func (c *raftCore) call(f func() error) (err error) {
	if c.store.readErr != nil {
		return c.store.readErr
	}
	defer func() {
		if c.store.readErr != nil { // any other panic is a violated invariant and propagates
			_ = recover()
			err = c.store.readErr
			c.failed(err)
		}
	}()
	return f()
}

func (c *raftCore) Step(m *raftpb.Message) error {
	switch m.GetType() {
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		if g := c.store.g; !g.conf().isVoter(g.replica) {
			return nil // this replica was removed while campaigning; Raft would panic if it won
		}
	}
	// Step normally reads entries only to send them to followers. MsgTimeoutNow is the exception:
	// it starts an election, and Raft first reads the log to check for membership changes.
	return c.callSending(m.GetType() != raftpb.MsgTimeoutNow, func() error { return c.RawNode.Step(m) })
}

// callSending is like call. By passing true, the caller guarantees that Raft reads entries during f
// only to send them to followers. The storage may then read the entries in the background instead
// of blocking.
func (c *raftCore) callSending(only bool, f func() error) error {
	c.store.sending = only
	defer func() { c.store.sending = false }()
	return c.call(f)
}

func (c *raftCore) Campaign() error { return c.call(c.RawNode.Campaign) }

func (c *raftCore) Tick() {
	_ = c.call(func() error { c.RawNode.Tick(); return nil })
}

func (c *raftCore) TransferLeader(replica uint64) {
	_ = c.callSending(true, func() error { c.RawNode.TransferLeader(replica); return nil })
}

// Ready returns an empty Ready if an entry cannot be read.
func (c *raftCore) Ready() (rd raft.Ready) {
	_ = c.call(func() error { rd = c.RawNode.Ready(); return nil })
	return rd
}

func (c *raftCore) Advance(rd raft.Ready) {
	_ = c.call(func() error { c.RawNode.Advance(rd); return nil })
}

// ApplyConfChange applies cc and returns the new membership. After a read error it returns the
// previous membership.
func (c *raftCore) ApplyConfChange(cc raftpb.ConfChangeI) (state *raftpb.ConfState) {
	state = c.store.conf.state
	_ = c.callSending(true, func() error { state = c.RawNode.ApplyConfChange(cc); return nil })
	return state
}
