package queues

import (
	"time"

	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A group's backlog grows either because its members are slow, or because their deliveries and
// acknowledgements wait inside the broker. The leader tells the two apart by comparing the broker's
// lag with the time that a delivery takes. In the second case the queue is behind, and all nodes
// accept fewer messages for it. See docs/design/overload.md.

const (
	// FlowSampleMillis is the time between two samples of a FlowJudge.
	FlowSampleMillis = 25
	// BehindMillis is how long the broker counts as behind after a sample has found that.
	BehindMillis = 2 * FlowSampleMillis
	// MinJudgedBacklog is the number of undelivered messages from which a FlowJudge is needed.
	MinJudgedBacklog = toleratedBacklog / 2
	// toleratedBacklog is the number of undelivered messages that never slows a publisher.
	toleratedBacklog = 1000
	// minLag is the lowest lag that shows a saturated broker.
	minLag = 2 * time.Millisecond
	// roundTripHops is how often a delivery and its acknowledgement can wait inside a cluster.
	roundTripHops = 12
	// flowDecay is the weight that the past keeps at each sample.
	flowDecay = 7.0 / 8
	// drainDivisor leaves this fraction of the deliveries for an older backlog.
	drainDivisor = 8
)

// A FlowJudge follows the deliveries of one consumer group or session. It does no I/O.
type FlowJudge struct {
	leases uint64 // the last partition.GroupFlow.Leases
	// recentLeases and recentSeconds are decaying sums of the leases that have begun, and of the
	// time that leases have lasted. Their ratio is the time that a delivery takes.
	recentLeases, recentSeconds float64
	lagSeconds                  float64 // decaying mean
	ceiling                     uint64  // the backlog above which the group is behind
}

// NewFlowJudge returns a judge that begins with the given sample.
func NewFlowJudge(now partition.GroupFlow) FlowJudge {
	return FlowJudge{leases: now.Leases, ceiling: now.Undelivered}
}

// Update adds a sample, and reports whether the broker is behind with the deliveries.
func (f *FlowJudge) Update(now partition.GroupFlow, elapsed, lag time.Duration) (isBehind bool) {
	begun := now.Leases - min(f.leases, now.Leases)
	f.leases = now.Leases
	f.recentLeases = f.recentLeases*flowDecay + float64(begun)
	f.recentSeconds = f.recentSeconds*flowDecay + float64(now.Leased)*elapsed.Seconds()
	f.lagSeconds = f.lagSeconds*flowDecay + lag.Seconds()*(1-flowDecay)
	isDelivering := begun > 0 || now.Leased > 0 && f.recentLeases >= 1
	if isDelivering && f.lagSeconds >= minLag.Seconds() && roundTripHops*f.lagSeconds*f.recentLeases >= f.recentSeconds {
		f.ceiling = min(f.ceiling-min(f.ceiling, begun/drainDivisor), now.Undelivered+toleratedBacklog)
	} else {
		f.ceiling = now.Undelivered
	}
	return now.Undelivered > max(f.ceiling, toleratedBacklog)
}

// deliveryFlow is the part of a Partition that watches its groups. Partition.mu guards it.
type deliveryFlow struct {
	groups    map[uint64]FlowJudge // by ID; only those with a backlog
	sampledAt int64                // node time
}

// sampleFlow tells all nodes if the broker is behind with the deliveries of a group. The caller
// must hold p.mu, and p must have a dispatcher.
func (p *Partition) sampleFlow(now int64) {
	f := &p.mu.flow
	if now < f.sampledAt+FlowSampleMillis {
		return
	}
	elapsed, previous := time.Duration(now-f.sampledAt)*time.Millisecond, f.groups
	var lag time.Duration
	*f = deliveryFlow{sampledAt: now}
	isBehind := false
	for g := range p.mu.dispatcher.Flows() {
		if g.Undelivered < MinJudgedBacklog {
			continue
		}
		if f.groups == nil {
			f.groups, lag = map[uint64]FlowJudge{}, p.set.o.Runner.Lag()
		}
		flow, isKnown := previous[g.ID]
		if !isKnown {
			flow = NewFlowJudge(g)
		}
		isBehind = flow.Update(g, elapsed, lag) || isBehind
		f.groups[g.ID] = flow
	}
	if isBehind {
		p.announceBehind(now)
	}
}

func (p *Partition) announceBehind(now int64) {
	p.queue.behindAt.Store(now)
	if p.peers() == nil {
		return
	}
	for _, n := range p.peers().Nodes() {
		if n.Number != p.peers().Node() {
			p.peers().Post(n.Number, p.header(msgBehind, 0))
		}
	}
}

// IsBehind reports whether the queue's backlog grows because the broker is the bottleneck.
func (q *Queue) IsBehind(now int64) bool { return now < q.behindAt.Load()+BehindMillis }

// BehindAt returns the last node time at which the queue was found to be behind, or 0.
func (q *Queue) BehindAt() int64 { return q.behindAt.Load() }
