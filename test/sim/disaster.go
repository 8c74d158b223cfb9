package sim

import (
	"errors"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
)

// Disaster is a plan in which a standby joins a cluster under load. After some faults, the cluster
// loses its links to the standby one by one and is destroyed, and the standby is promoted.
type Disaster struct {
	JoinAt, Delay time.Duration // Delay is that of each packet to or from the standby
	Steps         []DisasterStep
	// Recovers gives the standby time to catch up after the steps.
	Recovers bool
	// CutPause is the time between the loss of two links, which are lost from node FirstCut on.
	CutPause time.Duration
	FirstCut int
}

// DisasterStep is one fault of a Disaster.
type DisasterStep struct {
	Kind disasterFault
	Node int
	For  time.Duration
}

type disasterFault string

const (
	standbyCut     disasterFault = "standby cut off"
	standbyLinkCut disasterFault = "one link of the standby cut"
	standbyKilled  disasterFault = "standby killed"
	standbyFull    disasterFault = "standby's disk full"
	memberKilled   disasterFault = "node killed"
	noFault        disasterFault = "no fault"
)

func planDisaster(seed uint64) *Plan {
	r := rand.New(rand.NewPCG(seed, 15))
	upTo := func(ms int) time.Duration { return time.Duration(r.IntN(ms)) * time.Millisecond }
	p := &Plan{Seed: seed, Nodes: pick(r, 1, 3, 3, 3)}
	d := &Disaster{JoinAt: upTo(2000), Delay: pick[time.Duration](r, 1, 40, 150) * time.Millisecond, Recovers: r.IntN(2) == 0, CutPause: upTo(1500), FirstCut: r.IntN(p.Nodes)}
	for range r.IntN(4) {
		kind := pick(r, standbyCut, standbyCut, standbyLinkCut, standbyKilled, standbyKilled, standbyFull, memberKilled)
		d.Steps = append(d.Steps, DisasterStep{kind, r.IntN(p.Nodes), upTo(5000)}, DisasterStep{Kind: noFault, For: upTo(2000)})
	}
	p.Disaster = d
	return p
}

// disasterRun is the state of a Disaster.
type disasterRun struct {
	*World
	*Disaster
	site    *Machine // runs the standby
	standby *node.RunningStandby
	process *Process
	ledger  disasterLedger
}

// maxStandbyLag is the age of the recovery point that a standby must reach within catchUpTime.
const maxStandbyLag, catchUpTime = 2 * time.Second, 30 * time.Second

func (w *World) runDisaster(log *slog.Logger, hush func()) (wait func()) {
	r := &disasterRun{World: w, Disaster: w.plan.Disaster, site: newMachine(w.net, w.plan.Seed, len(w.nodes), log)}
	r.site.all, r.site.plan = w.nodes, w.plan
	var clients sync.WaitGroup
	r.startLoad(&clients)
	r.setLinks(-1, false)
	r.sleep(r.JoinAt)
	if !r.startStandby() {
		return clients.Wait
	}
	r.awaitCatchUp()
	for _, step := range r.Steps {
		r.logEvent("", "%+v", step)
		r.inject(step)
	}
	if r.Recovers {
		r.awaitCatchUp()
	}
	for i := range r.nodes {
		r.setLinks((r.FirstCut+i)%len(r.nodes), true)
		r.sleep(r.CutPause)
	}
	hush()
	r.forEachNode(func(m *Machine) {
		m.busy <- struct{}{} // nothing restarts it
		m.Kill()
	})
	clients.Wait()
	r.killStandby()
	if point, ok := r.promote(); ok {
		r.checkPromoted(point)
	}
	return func() {}
}

// setLinks cuts or restores the standby's link to one node, or to all if only is negative.
func (r *disasterRun) setLinks(only int, isCut bool) {
	for i, m := range r.nodes {
		if only < 0 || i == only {
			r.net.set(m.host(), r.site.host(), pathState{delay: r.Delay, cut: isCut})
			r.net.set(r.site.host(), m.host(), pathState{delay: r.Delay, cut: isCut})
		}
	}
}

func (r *disasterRun) startStandby() bool {
	cfg, err := r.site.loadConfig("cluster.standby=true")
	if r.process = r.net.Run(r.site.host()); err == nil {
		r.standby, err = node.StartStandby(r.runCtx, cfg, r.site.log, node.WithNetworkAndClock(r.process, r.site.clock()), node.OnDisk(r.site.mountDisks()))
	}
	if err != nil {
		r.reportViolation(ruleStart, "", "the standby fails to start: %v", err)
	}
	return err == nil
}

func (r *disasterRun) killStandby() {
	old := r.standby
	if r.standby = nil; old == nil {
		return
	}
	select {
	case <-old.Failed():
		r.reportViolation(rulePromoted, "", "the standby has failed: %v", old.Stop())
		r.process.Kill()
	default:
		r.site.cutPower()
		r.process.Kill()
		// Exits once the old process, which has lost its disks, has stopped.
		go func() { _ = old.Stop() }()
	}
}

func (r *disasterRun) awaitCatchUp() {
	for began := time.Now(); r.standby != nil; r.sleep(100 * time.Millisecond) {
		if lag, ok := r.standby.MeasureLag(); ok && lag < maxStandbyLag {
			return
		} else if time.Since(began) > catchUpTime {
			r.reportViolation(rulePromoted, "", "after %v without faults, the standby lags by %v", catchUpTime, lag)
			return
		}
	}
}

func (r *disasterRun) inject(step DisasterStep) {
	switch step.Kind {
	case standbyCut, standbyLinkCut:
		r.setLinks(map[disasterFault]int{standbyCut: -1, standbyLinkCut: step.Node}[step.Kind], true)
		defer r.setLinks(-1, false)
	case standbyKilled:
		r.killStandby()
		defer r.startStandby()
	case standbyFull:
		r.site.limitSpace(lowDisk, 1)
		defer r.site.limitSpace(lowDisk, -1)
	case memberKilled:
		r.restartNode(r.nodes[step.Node], step.For, (*Machine).Kill)
		return
	}
	r.sleep(step.For)
}

// promote makes the standby the only node of the World, and returns its recovery point.
func (r *disasterRun) promote() (point time.Time, ok bool) {
	promoted, err := storage.Promote(new(r.site.mountDisks()), "/data", false)
	point = promoted.RecoveryPoint
	if errors.Is(err, storage.ErrIncomplete) && !r.Recovers && strings.Contains(err.Error(), "after an absence") {
		r.logEvent("", "%v", err)
		promoted, err = storage.Promote(new(r.site.mountDisks()), "/data", true)
		if err == nil && len(promoted.Emptied) == 0 {
			err = errors.New("it does not name the queues that it has emptied")
		}
		point = time.Time{} // the node must start, but may lack anything
	}
	if err != nil {
		r.reportViolation(rulePromoted, "", "the promotion fails: %v", err)
		return point, false
	}
	r.logEvent("", "the standby is promoted, and lacks the last %v", time.Since(point))
	r.nodes = []*Machine{r.site}
	r.site.all = r.nodes
	r.start(r.site)
	return point, r.site.isUp()
}
