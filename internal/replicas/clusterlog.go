package replicas

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// ClusterLog is a log that another node may lead, and of which this one may have no replica. What
// is proposed goes to the leader, and waits while there is none, in the order in which it came. To
// a new leader it goes when what the one before was given has its outcome: that one may pass it on.
type ClusterLog struct {
	x       *Peers
	host    *replog.Host
	group   uint64
	machine replicatedMachine
	most    int // bytes that may wait

	setting sync.Mutex // held while a replica is made or deleted here; before mu

	arranging atomic.Bool // a step of arrange is under way

	mu       sync.Mutex
	local    *replog.Group // nil: there is no replica here
	checking bool          // see checkMembership
	how      ReplicationSettings
	leader   uint64             // the node that leads; 0: none that is known
	term     uint64             // in which the last one leads or led; 0: that is not known
	owes     bool               // this node leads, and has not proposed the machine's first command
	place    *catalog.Placement // where its replicas are to be
	seeks    int                // how often it was asked who leads
	armed    bool               // a timer runs for flush
	held     bool               // this node leads, and hands over: nothing is proposed

	// see proposalorder.go
	own, passing inflightProposals
	fences       map[orderingFenceKey]*orderingFence

	waits  []proposal // of this node
	passed []proposal // of other nodes, which took this one for the leader
	bytes  int        // of both
}

// proposal is a command for a log.
type proposal struct {
	data      []byte
	essential bool
	to        replog.Proposer
	since     time.Time      // it waits
	hops      byte           // nodes that it came by: after two it goes no farther
	ordered   bool           // see OrderedProposer
	fence     *orderingFence // of an ordered one of another node
}

// fromRemote tells whether another node has proposed it.
func (p *proposal) fromRemote() bool { return p.hops > 0 }

// refuse tells whoever proposed.
func (p *proposal) refuse(err error) {
	if p.to != nil {
		p.to.Proposed(replog.Outcome{Err: err})
	}
}

const (
	// leaderTime is how long a proposal waits for a leader before it is refused.
	leaderTime = 5 * time.Second
	// leaderPause is the time until it is tried again, if nothing is heard before.
	leaderPause = 20 * time.Millisecond
)

// errElsewhere: the proposal has to go to another node, or to wait.
var errElsewhere = errors.New("queue: another node leads")

// Propose implements ReplicatedLog.
func (l *ClusterLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	_, ordered := to.(OrderedProposer)
	return l.take(&l.waits, &proposal{data: data, essential: essential, to: to, ordered: ordered})
}

// take gives a proposal to the leader, or puts it into a line.
func (l *ClusterLog) take(line *[]proposal, p *proposal) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(*line) == 0 {
		if err := l.send(p); !errors.Is(err, errElsewhere) {
			return err
		}
	}
	if l.bytes > 0 && l.bytes+len(p.data) > l.most {
		return replog.ErrBusy
	}
	p.data, p.since = slices.Clone(p.data), time.Now()
	l.bytes += len(p.data)
	*line = append(*line, *p)
	l.arm()
	return nil
}

// send gives a proposal to the leader. errElsewhere: there is none now. The caller holds mu.
func (l *ClusterLog) send(p *proposal) error {
	switch err := p.fence.failure(); {
	case err != nil:
		return err
	case l.held, l.leader == 0, !p.fromRemote() && !l.own.free(l.leader):
		return errElsewhere
	case p.fromRemote() && p.ordered && !l.passing.free(l.leader):
		return replog.ErrLeadershipLost // if it waited, two nodes might wait for each other
	}
	out, r := *p, l.routeOf(p, l.leader)
	var err error
	if out.data, err = filtered(p.data, p.to); err != nil {
		return err
	}
	if r != nil {
		out.to = &inflightProposer{l, r, p.to}
	}
	if err = l.sendOn(&out); err == nil && r != nil {
		r.open, r.to = r.open+1, l.leader
	}
	return err
}

// sendOn is send for a proposal whose turn it is.
func (l *ClusterLog) sendOn(p *proposal) error {
	follows := l.own.open > 0
	if p.fromRemote() {
		follows = l.passing.open > 0
	}
	switch {
	case l.leader == l.x.node:
		if err := l.sendHere(p); !errors.Is(err, replog.ErrNotLeader) {
			return err
		}
	case p.hops > 1 && p.ordered:
		return replog.ErrLeadershipLost
	case p.hops > 1:
		return replog.ErrNotLeader
	case l.x.ask(l.leader, l.group, p, follows):
		return nil
	}
	return errElsewhere
}

// sendHere proposes on this node, which leads. The caller holds mu.
func (l *ClusterLog) sendHere(p *proposal) error {
	if l.owes {
		if first := l.machine.First(); first != nil {
			if err := l.local.Propose(replog.Proposal{Data: first, Essential: true}); err != nil {
				return err
			}
		}
		l.owes = false
	}
	return l.local.Propose(replog.Proposal{Data: p.data, Proposer: p.to, Essential: p.essential})
}

// receive takes a proposal from another node, which believes that this one leads.
func (l *ClusterLog) receive(node uint64, p *proposal) error {
	if err := l.machine.Admit(p.data, p.essential); err != nil {
		return err
	}
	if by := l.leads(); by.Node != 0 && by.Node != l.x.node {
		l.x.tellLeader(node, l.group, by)
	}
	return l.take(&l.passed, p)
}

// arm has flush called soon. The caller holds mu.
func (l *ClusterLog) arm() {
	if l.armed {
		return
	}
	l.armed = true
	pause := leaderPause
	if len(l.waits)+len(l.passed) == 0 { // nobody waits for whoever leads
		pause <<= min(l.seeks, 6)
	}
	time.AfterFunc(pause, func() { // ends by itself
		l.mu.Lock()
		l.armed = false
		l.mu.Unlock()
		l.flush()
	})
}

// flush tries what waits again, and refuses what has waited for too long.
func (l *ClusterLog) flush() {
	l.mu.Lock()
	refused := append(l.drain(&l.passed), l.drain(&l.waits)...)
	if seeks := l.local == nil && l.leader == 0; seeks || len(l.waits)+len(l.passed) > 0 {
		if seeks {
			replicas := l.place.Replicas()
			l.seeks++
			l.x.seek(replicas[l.seeks%len(replicas)].Node, l.group)
		}
		l.arm()
	}
	l.mu.Unlock()
	for _, r := range refused {
		r.refuse(r.err)
	}
}

// refusedProposal is a proposal that is not taken.
type refusedProposal struct {
	proposal
	err error
}

// drain sends what stands in a line, as far as that can be done, and gives what is refused. The
// caller holds mu.
func (l *ClusterLog) drain(line *[]proposal) (refused []refusedProposal) {
	for len(*line) > 0 {
		p := (*line)[0]
		err := l.send(&p)
		if errors.Is(err, errElsewhere) {
			if time.Since(p.since) < leaderTime {
				return refused
			}
			err = replog.ErrNotLeader
		}
		if err != nil {
			// Nothing that stands behind it may leave as if it had not failed.
			if p.fence.close(err); p.ordered && !p.fromRemote() {
				p.to, l.own.open, l.own.failed = &inflightProposer{l, &l.own, p.to}, l.own.open+1, true
			}
			refused = append(refused, refusedProposal{p, err})
		}
		l.bytes -= len(p.data)
		*line = (*line)[1:]
	}
	*line = nil
	return refused
}

// led notes who leads, as the replica on this node sees it.
func (l *ClusterLog) led(by replog.Leadership) {
	l.mu.Lock()
	led := l.leader == l.x.node
	l.leader, l.term, l.owes = by.Node, by.Term, by.Mine
	if by.Node == l.x.node && !by.Mine {
		l.leader = 0 // not yet
	}
	news := l.leader != 0 && (led || by.Mine)
	replicas := l.place.Replicas()
	l.mu.Unlock()
	if news { // other nodes hear it only from those that have replicas
		l.x.announce(l.group, by, replicas)
	}
	l.flush()
	if by.Mine {
		l.x.elections.Add(1)
		l.x.arrangeSoon(l)
	}
}

// told notes who leads, as another node sees it. One that leads again has forgotten its consumers
// on other nodes. News of several nodes come in any order: the latest term counts.
func (l *ClusterLog) told(by replog.Leadership) {
	if by.Node == l.x.node { // it did, before it gave up its replica
		by.Node = 0
	}
	l.mu.Lock()
	again := by.Node != 0 && by.Term != 0 && by.Term != l.term
	late := by.Term != 0 && by.Term < l.term
	news := l.local == nil && !late && (l.leader != by.Node || again)
	if news {
		l.leader, l.term, l.seeks = by.Node, max(l.term, by.Term), 0
	}
	l.mu.Unlock()
	if news {
		l.machine.Lead(by)
		l.flush()
	}
}

// lost says that there is no link to a node any more.
func (l *ClusterLog) lost(node uint64) {
	l.mu.Lock()
	leads := l.leader == node
	maps.DeleteFunc(l.fences, func(from orderingFenceKey, _ *orderingFence) bool { return from.node == node })
	l.mu.Unlock()
	if leads {
		l.told(replog.Leadership{})
	}
}

// leads gives who does, as this node knows.
func (l *ClusterLog) leads() replog.Leadership {
	l.mu.Lock()
	defer l.mu.Unlock()
	return replog.Leadership{Node: l.leader, Term: l.term}
}

func (l *ClusterLog) leaderNode() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leader
}

// Read implements ReplicatedLog.
func (l *ClusterLog) Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error) {
	local := l.replica()
	if local == nil {
		return nil, fmt.Errorf("queue: group %d has no replica on this node", l.group)
	}
	return standaloneLog{local}.Read(r, lo, maxBytes)
}
