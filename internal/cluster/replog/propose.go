package replog

import (
	"errors"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Proposal is a command to be appended to a group's log.
type Proposal struct {
	// Data is copied before Propose returns.
	Data []byte
	// Proposer receives the outcome. It may be nil.
	Proposer Proposer
	// Essential marks a command that frees disk space, such as the acknowledgement of a queue
	// message. Essential commands are accepted even when other commands fail with ErrFull.
	Essential bool
}

// commandFrame is a batch of commands that becomes an entry.
type commandFrame struct {
	data      []byte
	proposers []Proposer
	typ       raftpb.EntryType
	essential uint64 // bit i is set if command i is essential; covers the first 64 commands
	deferring int    // number of commands whose sync may be deferred
}

// pendingCommandFrame is a frame that has been proposed but not yet applied.
type pendingCommandFrame struct {
	index, term uint64 // index is 0 until it is assigned
	proposers   []Proposer
	size        int
	done        bool // already acknowledged under ModeLeader, before being applied
	internal    bool // true for the entries of a membership change, which hold no commands
}

// Propose submits a command to the group. This replica must be the leader. Concurrent proposals are
// batched into one entry. If the command is rejected immediately, Propose returns the error and
// does not call p.Proposer. Otherwise p.Proposer receives the outcome. Propose returns ErrBusy if
// the pending proposals would exceed Options.MaxUncommitted; see GroupConfig.HasFlowControl.
func (g *Group) Propose(p Proposal) error {
	switch l := g.Leadership(); {
	case len(p.Data) > g.maxCommand:
		return ErrTooLarge
	case !l.Mine:
		return &NotLeaderError{Group: g.id, Leader: l.Leader, Node: l.Node}
	case !p.Essential && g.host.opt.Log.Full():
		return ErrFull
	case g.tooFew.Load():
		return ErrTooFewInSync
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.mu.ended:
		return ErrStopped
	case !g.hasFlowControl && g.mu.waiting > 0 && g.mu.waiting+len(p.Data) > g.host.opt.MaxUncommitted:
		// The limit applies only if other proposals are pending, so a single command may exceed it.
		return ErrBusy
	}
	in := &g.mu.in
	n := len(in.frames)
	if n == 0 || len(in.frames[n-1].data)+len(p.Data)+frameHeader > g.host.opt.BatchBytes || p.Essential && len(in.frames[n-1].proposers) >= 64 {
		in.frames = append(in.frames, commandFrame{data: getBuffer()})
		n++
	}
	f := &in.frames[n-1]
	before := len(f.data)
	f.data = appendCommand(f.data, p.Data)
	g.mu.waiting += len(f.data) - before
	if p.Essential {
		f.essential |= 1 << len(f.proposers)
	}
	if d, ok := p.Proposer.(DeferringProposer); ok && d.MayDeferSync() {
		f.deferring++
	}
	f.proposers = append(f.proposers, p.Proposer)
	g.wakeIfNeeded()
	return nil
}

// CheckWritable returns ErrFull if the disk is full and ErrTooFewInSync if too few replicas are in
// sync. Propose would reject a non-essential command with the same error. Any goroutine may call
// it.
func (g *Group) CheckWritable() error {
	switch {
	case g.host.opt.Log.Full():
		return ErrFull
	case g.tooFew.Load():
		return ErrTooFewInSync
	}
	return nil
}

// proposeAll proposes the frames in g.deferred, followed by the given frames. It uses a single Raft
// message if Raft accepts them all.
func (g *Group) proposeAll(frames []commandFrame) {
	if len(g.deferred) > 0 {
		frames = append(g.deferred, frames...)
	}
	g.deferred = nil
	if len(frames) == 0 {
		return
	}
	if !g.leads() {
		g.rejectFrames(frames, &NotLeaderError{Group: g.id, Leader: g.lead.Leader, Node: g.lead.Node})
		return
	}
	// If the group has used up its disk quota on this node, defer the proposals until there is
	// space. The check must be made on the leader, because the nodes that forward proposals to it
	// cannot check its quota.
	if g.host.opt.Log.QuotaAvailable(g.id) == 0 {
		g.deferUntilSpace(frames)
		return
	}
	if g.bypassesRaft() {
		g.writeDirectly(frames)
		return
	}
	if err := g.proposeFrames(frames); err == nil {
		return
	}
	// Raft dropped the batch, so propose the frames one by one. Frames that exceed Raft's limit on
	// uncommitted bytes are deferred until earlier ones commit. During a leadership transfer, all
	// frames are deferred.
	transfers := g.raft.BasicStatus().LeadTransferee != raft.None
	for i := range frames {
		err := g.proposeFrames(frames[i : i+1])
		if err == nil {
			continue
		}
		if (len(g.inFlight) > 0 || transfers) && errors.Is(err, raft.ErrProposalDropped) {
			g.deferred = append([]commandFrame(nil), frames[i:]...)
			return
		}
		g.rejectFrames(frames[i:i+1], ErrBusy)
	}
}

// proposeFrames passes frames to Raft in one proposal message and records them as in flight.
func (g *Group) proposeFrames(frames []commandFrame) error {
	g.catchUpRaft(g.store.last)
	es := make([]*raftpb.Entry, len(frames))
	for i := range frames {
		es[i] = &raftpb.Entry{Data: frames[i].data}
		if frames[i].typ != raftpb.EntryNormal {
			es[i].Type = frames[i].typ.Enum()
		}
	}
	term := g.raft.BasicStatus().GetTerm()
	err := g.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(g.replica), Entries: es})
	if err != nil {
		return err
	}
	if es[0].GetType() != frames[0].typ {
		return errChangeIgnored // Raft replaced the membership change with an empty entry
	}
	for i := range frames {
		g.inFlight = append(g.inFlight, pendingCommandFrame{
			term: term, proposers: frames[i].proposers, size: len(frames[i].data), internal: frames[i].typ != raftpb.EntryNormal || !hasCommands(frames[i].data),
		})
		putBuffer(frames[i].data) // Raft has copied the data
	}
	return nil
}

// buffers pools the buffers in which all groups build their frames.
var buffers sync.Pool

func getBuffer() []byte {
	if b, ok := buffers.Get().(*[]byte); ok {
		return (*b)[:0]
	}
	return make([]byte, 0, 4<<10)
}

func putBuffer(b []byte) {
	const limit = 1 << 20
	if cap(b) <= limit {
		buffers.Put(&b)
	}
}

// numberProposals records the indexes assigned to the frames in flight. The entries es appear in
// the order in which the frames were proposed.
func (g *Group) numberProposals(es []*raftpb.Entry) {
	for _, e := range es {
		if len(e.GetData()) == 0 {
			continue // an internal Raft entry
		}
		if g.numbered >= len(g.inFlight) || g.inFlight[g.numbered].term != e.GetTerm() {
			continue
		}
		g.inFlight[g.numbered].index = e.GetIndex()
		g.numbered++
	}
}

// popInFlight removes and returns the in-flight frame for an applied entry. It returns false if the
// entry was not proposed on this replica.
func (g *Group) popInFlight(index, term uint64) (pendingCommandFrame, bool) {
	if g.numbered == 0 || g.inFlight[0].index != index || g.inFlight[0].term != term {
		return pendingCommandFrame{}, false
	}
	p := g.inFlight[0]
	g.inFlight[0] = pendingCommandFrame{}
	if len(g.inFlight) == 1 {
		g.inFlight = g.inFlight[:0] // reuse the slot for the next frame
	} else {
		g.inFlight = g.inFlight[1:]
	}
	g.numbered--
	g.releasePendingBytes(p.size)
	return p, true
}

// notifyProposers sends the same outcome to every proposer of the frame, unless the frame was
// already acknowledged.
func (p *pendingCommandFrame) notifyProposers(o Outcome) {
	for i, w := range p.proposers {
		if w != nil && !p.done {
			o.Command = i
			w.Proposed(o)
		}
	}
}

// rejectFrames reports err to the proposers of frames, which were never proposed to Raft.
func (g *Group) rejectFrames(frames []commandFrame, err error) {
	for i := range frames {
		p := pendingCommandFrame{proposers: frames[i].proposers}
		p.notifyProposers(Outcome{Err: err})
		g.releasePendingBytes(len(frames[i].data))
	}
}

// failPending fails all pending proposals. The proposals in g.deferred never reached the log, so
// they fail with the first argument, which is a rejection. All other proposals may still be
// committed, so they fail with the second argument, which reports an unknown outcome.
func (g *Group) failPending(refused, unknown error) {
	for i := range g.inFlight {
		g.inFlight[i].notifyProposers(Outcome{Err: unknown})
		g.releasePendingBytes(g.inFlight[i].size)
	}
	g.inFlight, g.numbered = nil, 0
	for i := range g.unacked {
		g.unacked[i].notifyProposers(unknown)
	}
	g.unacked = nil
	for _, w := range g.change.proposers {
		if w != nil {
			w.Proposed(Outcome{Err: unknown})
		}
	}
	g.change.proposers = nil
	waiting := g.deferred
	g.deferred = nil
	g.rejectFrames(waiting, refused)
}

// releasePendingBytes subtracts size from the bytes counted against Options.MaxUncommitted.
func (g *Group) releasePendingBytes(size int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.waiting = max(0, g.mu.waiting-size)
}
