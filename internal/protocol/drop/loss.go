package drop

import (
	"cmp"
	"maps"
	"slices"
	"sync"
)

// A Loss is an unrequested drop of acknowledged messages.
type Loss struct {
	// Holder is the name of a queue or backlog, or Sessions.
	Holder string
	Count  uint64
	// Cause explains the last drop, as a clause in lower case. Client names its client, if any.
	Cause, Client string
}

// Sessions is the Loss.Holder of all sessions. No queue can have this name.
const Sessions = "$sessions"

func (e *Event) isLoss() bool {
	switch {
	case e.IsUnacknowledged || e.Message != nil && e.Message.QoS == 0:
		return false
	case e.IsLoss:
		return true
	// The messages of these reasons are at QoS 0, were delivered, or were for clean sessions that
	// have ended with their node. The client itself sets its Maximum Packet Size.
	case e.Reason == SlowConsumer, e.Reason == SlowNode, e.Reason == RetainedFull, e.Reason == NodeUnreachable, e.Reason == TooLarge:
		return false
	}
	return !e.Reason.Routine()
}

func (e *Event) loss() Loss {
	l := Loss{Holder: e.Holder, Count: uint64(e.Count), Cause: cmp.Or(e.Detail, reasonClauses[e.Reason])}
	switch {
	case l.Holder != "":
	case e.To.IsClient():
		l.Holder, l.Client = Sessions, e.To.name
	default:
		l.Holder = e.To.String()
	}
	return l
}

// reasonClauses holds the results of Reason.Clause, so that a drop needs no allocation.
var reasonClauses = func() (all [Reasons]string) {
	for r := range Reasons {
		all[r] = r.Clause()
	}
	return all
}()

// maxHolders limits a lossTally. Further holders are counted under otherHolders.
const maxHolders, otherHolders = 100, "$others"

// lossTally sums the losses of each holder.
type lossTally struct {
	mu  sync.Mutex // a leaf lock
	all map[string]Loss
}

// RecordLoss adds a loss for TakeLosses. Report calls it, so other code needs it only for messages
// whose drop looks routine where it is reported. It does nothing on a nil Reporter.
func (r *Reporter) RecordLoss(l Loss) {
	if r == nil {
		return
	}
	t := &r.losses
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.all == nil {
		t.all = map[string]Loss{}
	}
	if _, isKnown := t.all[l.Holder]; !isKnown && len(t.all) >= maxHolders {
		l.Holder = otherHolders
	}
	l.Count += t.all[l.Holder].Count
	t.all[l.Holder] = l
}

// TakeLosses returns the losses since the previous call, one for each holder.
func (r *Reporter) TakeLosses() []Loss {
	t := &r.losses
	t.mu.Lock()
	defer t.mu.Unlock()
	list := slices.SortedFunc(maps.Values(t.all), func(a, b Loss) int { return cmp.Compare(a.Holder, b.Holder) })
	clear(t.all)
	return list
}
