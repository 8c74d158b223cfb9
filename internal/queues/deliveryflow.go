package queues

import (
	"math"
	"slices"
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
	// flowMemory is the time in which the weight of a sample falls to 1/e.
	flowMemory = 200 * time.Millisecond
	// trialSamples is how long publishers are slowed before the judge checks that this has helped.
	// Samples are further apart in a process that is often stopped.
	trialSamples = 12
	// trustTime is how long the result of a successful trial holds.
	trustTime = 10 * time.Second
	// Slowing has helped if it gave one more delivery for each rateDivisor messages not accepted.
	rateDivisor = 16
	// A futile trial is followed by a pause that doubles between these bounds.
	minTrialPause, maxTrialPause = time.Second, time.Minute
	// drainDivisor leaves this fraction of the deliveries for an older backlog.
	drainDivisor = 8
)

// A FlowJudge follows the deliveries of one consumer group or session. It does no I/O.
type FlowJudge struct {
	last partition.GroupFlow
	// These are decaying sums: of the messages that have arrived, of the leases that have begun, of
	// the time that leases have lasted, and of the time that has passed.
	arrivals, leases, leaseSeconds, seconds float64

	lagSeconds float64 // decaying mean
	ceiling    uint64  // the backlog above which the group is behind
	trial      flowTrial
}

// flowTrial checks that slowing the publishers speeds up the deliveries. A consumer with a small
// window is delayed by the broker's lag too, but would hardly gain from their messages' absence.
type flowTrial struct {
	left                                int     // samples of the running trial; 0 if there is none
	arrivalRate, leaseRate              float64 // per second, when it began
	trustLeft, pauseLeft, previousPause time.Duration
}

// NewFlowJudge returns a judge that begins with the given sample.
func NewFlowJudge(now partition.GroupFlow) FlowJudge {
	return FlowJudge{last: now, ceiling: now.Undelivered}
}

// Update adds a sample, and reports whether the broker is behind with the deliveries.
func (f *FlowJudge) Update(now partition.GroupFlow, elapsed, lag time.Duration) (isBehind bool) {
	decay := math.Exp(-float64(elapsed) / float64(flowMemory))
	begun := now.Leases - min(f.last.Leases, now.Leases)
	f.arrivals = f.arrivals*decay + max(0, float64(begun)+float64(now.Undelivered)-float64(f.last.Undelivered))
	f.leases, f.seconds = f.leases*decay+float64(begun), f.seconds*decay+elapsed.Seconds()
	f.leaseSeconds = f.leaseSeconds*decay + float64(now.Leased)*elapsed.Seconds()
	f.last, f.lagSeconds = now, f.lagSeconds*decay+lag.Seconds()*(1-decay)
	isDelivering := begun > 0 || now.Leased > 0 && f.leases >= 1
	isDelayedByBroker := f.lagSeconds >= minLag.Seconds() && (now.IsBuffered || roundTripHops*f.lagSeconds*f.leases >= f.leaseSeconds)
	if isDelivering && isDelayedByBroker && f.trial.pauseLeft == 0 {
		f.ceiling = min(f.ceiling-min(f.ceiling, begun/drainDivisor), now.Undelivered+toleratedBacklog)
	} else {
		f.ceiling = now.Undelivered
	}
	isBehind = now.Undelivered > max(f.ceiling, toleratedBacklog)
	f.trial.advance(isBehind, f.arrivals/f.seconds, f.leases/f.seconds, elapsed)
	return isBehind
}

// advance begins a trial if the publishers are being slowed, or judges the one that has ended.
func (t *flowTrial) advance(isBehind bool, arrivalRate, leaseRate float64, elapsed time.Duration) {
	t.trustLeft, t.pauseLeft = max(0, t.trustLeft-elapsed), max(0, t.pauseLeft-elapsed)
	if t.left == 0 {
		if isBehind && t.trustLeft == 0 {
			t.left, t.arrivalRate, t.leaseRate = trialSamples, arrivalRate, leaseRate
		}
		return
	}
	t.left--
	switch lost := t.arrivalRate - arrivalRate; {
	case t.left > 0 || lost < t.arrivalRate/4: // a smaller difference may be noise
	case lost <= (leaseRate-t.leaseRate)*rateDivisor:
		t.trustLeft, t.previousPause = trustTime, 0
	case t.arrivalRate > 2*leaseRate:
		t.previousPause = min(max(minTrialPause, 2*t.previousPause), maxTrialPause)
		t.pauseLeft = t.previousPause
	}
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
		g.IsBuffered = slices.ContainsFunc(p.mu.slots, func(s consumerSlot) bool { return s.isHandlerOf(g.Name) })
		g.Leased = p.queue.layouts.Load().estimateSent(g.Leased)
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

// estimateSent returns how many of a partition's leased messages have left their members' sessions.
// Each partition of a layout leases a member's whole window, but they share that window. The rest
// waits in the session, and counting it would make fast members look slow.
func (s *layoutState) estimateSent(leased int) int {
	partitions := s.list[s.open].Count
	return (leased + partitions - 1) / partitions
}

// isHandlerOf reports whether the slot has a DeliveryHandler in the named group.
func (s *consumerSlot) isHandlerOf(group string) bool {
	if s.consumer == nil || s.consumer.Group != group {
		return false
	}
	_, ok := s.consumer.Owner.(DeliveryHandler)
	return ok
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
