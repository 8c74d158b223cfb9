package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// Fault is a temporary failure that is injected into a run.
type Fault struct {
	Kind     faultKind
	At, For  time.Duration
	From, To int // node indexes; link faults other than oneWay affect both directions
	By       time.Duration
}

type faultKind byte

const (
	cutLink faultKind = iota
	oneWay
	cutNode
	flapping
	lossy
	slow
	smallOnly // packets above a few hundred bytes are dropped
	kill
	restart
	killAll
	rolling
	slowDisk
	badDisk
	setDate
	move
	numRandomKinds // number of fault kinds above, from which randomFault chooses

	majorityRestart // all nodes lose power, and one stays down until the others are ready

	lowDisk          // free space is below storage.min_free, but writes succeed
	fullDisk         // no file can grow
	stalledConsumers // queue consumers stop acknowledging, so that queues fill up
	reload           // the node reloads its settings with different limits

	killPair // two nodes lose power
	cutPair  // two nodes can reach only each other

	logDamage     // bits flip in the log of a running node
	offlineDamage // bits flip in the log while the node is stopped

	freeze // the process pauses, and its kernel continues
	unplug // the machine can reach neither nodes nor clients
)

// randomFault returns a fault with a random kind, time and target.
func randomFault(r *rand.Rand, p *Plan) Fault {
	f := Fault{Kind: faultKind(r.IntN(int(numRandomKinds))), At: 2*time.Second + time.Duration(r.Int64N(int64(p.Length))), From: r.IntN(p.Nodes)}
	f.To = (f.From + 1 + r.IntN(p.Nodes-1)) % p.Nodes
	f.For = []time.Duration{50, 300, 1000, 4000, 12000, 40000}[r.IntN(6)] * time.Duration(500+r.IntN(1000)) * time.Microsecond
	f.By = time.Duration(1+r.IntN(500)) * time.Millisecond
	if f.Kind == setDate {
		f.By = time.Duration(r.IntN(48)-24) * time.Hour
	}
	return f
}

// randomFaultOf returns a random fault of one of the given kinds, which must not include setDate.
func randomFaultOf(r *rand.Rand, p *Plan, among ...faultKind) Fault {
	f := randomFault(r, p)
	f.Kind = among[r.IntN(len(among))]
	f.By = time.Duration(1+r.IntN(500)) * time.Millisecond
	return f
}

// String describes the fault.
func (f Fault) String() string {
	from, to, long := nameOf(f.From), nameOf(f.To), f.For.Round(time.Millisecond)
	switch f.Kind {
	case cutLink:
		return fmt.Sprintf("%s and %s cannot reach each other for %v", from, to, long)
	case oneWay:
		return fmt.Sprintf("all packets from %s to %s are dropped for %v", from, to, long)
	case cutNode:
		return fmt.Sprintf("%s is isolated from all other nodes for %v", from, long)
	case flapping:
		return fmt.Sprintf("the link between %s and %s flaps every %v for %v", from, to, f.By, long)
	case lossy:
		return fmt.Sprintf("the link between %s and %s loses 30%% of its packets for %v", from, to, long)
	case slow:
		return fmt.Sprintf("the link between %s and %s adds a delay of %v for %v", from, to, f.By, long)
	case smallOnly:
		return fmt.Sprintf("the link between %s and %s drops large packets for %v", from, to, long)
	case kill:
		return fmt.Sprintf("%s loses power for %v", from, long)
	case restart:
		return fmt.Sprintf("%s is stopped, and started %v later", from, long)
	case killAll:
		return fmt.Sprintf("all nodes lose power for %v", long)
	case majorityRestart:
		return fmt.Sprintf("all nodes lose power for %v, and %s stays down until the others are ready", long, from)
	case rolling:
		return fmt.Sprintf("rolling restart of all nodes, with a pause of %v after each one is ready", f.By)
	case slowDisk:
		return fmt.Sprintf("each write to %s's disk takes %v for %v", from, f.By/50, long)
	case badDisk:
		return fmt.Sprintf("one sync of %s's disk fails", from)
	case setDate:
		return fmt.Sprintf("%s's wall clock jumps by %v", from, f.By)
	case move:
		return fmt.Sprintf("%s is stopped, and started %v later with a new address", from, long)
	case lowDisk:
		return fmt.Sprintf("%s's disk is below storage.min_free for %v", from, long)
	case fullDisk:
		return fmt.Sprintf("%s's disk is full for %v", from, long)
	case stalledConsumers:
		return fmt.Sprintf("queue consumers stall for %v", long)
	case killPair:
		return fmt.Sprintf("%s and %s lose power for %v", from, to, long)
	case cutPair:
		return fmt.Sprintf("%s and %s are isolated from the other nodes for %v", from, to, long)
	case logDamage:
		return fmt.Sprintf("bits flip in %s's log", from)
	case offlineDamage:
		return fmt.Sprintf("%s is stopped, and started %v later with flipped bits in its log", from, long)
	case freeze:
		return fmt.Sprintf("%s is frozen for %v", from, long)
	case unplug:
		return fmt.Sprintf("%s is isolated from all other nodes and clients for %v", from, long)
	case reload:
		return fmt.Sprintf("%s reloads its settings", from)
	}
	return "?"
}

// stopsNodes reports whether the fault stops or kills a node.
func (f *Fault) stopsNodes() bool {
	return slices.Contains([]faultKind{kill, killPair, restart, killAll, majorityRestart, rolling, badDisk, move, offlineDamage}, f.Kind)
}

// affectsLinks reports whether the fault delays or drops traffic between nodes.
func (f *Fault) affectsLinks() bool { return f.Kind <= smallOnly || f.Kind == cutPair }

// affectsWrites reports whether the fault delays disk writes or makes them fail.
func (f *Fault) affectsWrites() bool {
	return f.Kind == slowDisk || f.Kind == badDisk || f.Kind == fullDisk
}

// limitsSpace reports whether the fault leaves a disk with less than storage.min_free.
func (f *Fault) limitsSpace() bool { return f.Kind == lowDisk || f.Kind == fullDisk }

// disrupts reports whether the fault is an outage of a node, a link or a disk. Other faults, such
// as low disk space, a full queue or a reload, never justify a lost or duplicated message.
func (f *Fault) disrupts() bool { return f.stopsNodes() || f.affectsLinks() || f.affectsWrites() }

func nameOf(node int) string { return fmt.Sprint("n", node+1) }

// applyToPath adds the fault's effect to s, the state of the path between two nodes.
func (f *Fault) applyToPath(from, to int, s *pathState) {
	there, back := from == f.From && to == f.To, from == f.To && to == f.From
	switch {
	case f.Kind == cutNode, f.Kind == unplug:
		s.cut = s.cut || from == f.From || to == f.From
	case f.Kind == cutPair:
		s.cut = s.cut || (from == f.From || from == f.To) != (to == f.From || to == f.To)
	case f.Kind == oneWay:
		s.cut = s.cut || there
	case !there && !back:
	case f.Kind == cutLink, f.Kind == flapping:
		s.cut = true
	case f.Kind == lossy:
		s.loss = max(s.loss, 0.3)
	case f.Kind == slow:
		s.delay += f.By
	case f.Kind == smallOnly:
		s.largest = 300
	}
}

// injectFault waits for the fault's start time, applies the fault, and returns when it is over.
func (w *World) injectFault(f *Fault) {
	w.sleep(f.At)
	defer w.recordFault(f)()
	switch m := w.nodes[f.From]; f.Kind {
	case flapping:
		for end := time.Now().Add(f.For); time.Now().Before(end); {
			w.setLinkFault(f, true)
			w.sleep(f.By)
			w.setLinkFault(f, false)
			w.sleep(f.By)
		}
	case kill:
		w.restartNode(m, f.For, (*Machine).Kill)
	case restart:
		w.restartNode(m, f.For, w.stop)
	case move:
		w.restartNode(m, f.For, func(m *Machine) {
			w.stop(m)
			m.move()
		})
	case killPair:
		w.forEachNode(func(o *Machine) {
			if o == m || o == w.nodes[f.To] {
				w.restartNode(o, f.For, (*Machine).Kill)
			}
		})
	case killAll:
		w.forEachNode(func(m *Machine) { w.restartNode(m, f.For, (*Machine).Kill) })
	case majorityRestart:
		w.restartMajorityFirst(m, f.For)
	case rolling:
		for _, m := range w.nodes {
			w.restartNode(m, 0, w.stop)
			w.sleep(f.By)
		}
	case slowDisk:
		m.setDiskDelay(f.By / 50)
		w.sleep(f.For)
		m.setDiskDelay(0)
	case freeze:
		if freezeProcess(m.processNumber()) {
			w.sleep(f.For)
			freezeProcess(0)
		}
	case unplug:
		w.setUnplugged(f, true)
		w.sleep(f.For)
		w.setUnplugged(f, false)
	case badDisk:
		m.failNextSync()
	case logDamage, offlineDamage:
		w.injectDamage(m, f)
	case setDate:
		m.setDate(f.By)
	case lowDisk, fullDisk:
		m.limitSpace(f.Kind, 1)
		w.sleep(f.For)
		m.limitSpace(f.Kind, -1)
	case stalledConsumers:
		w.stalls.Add(1)
		w.sleep(f.For)
		w.stalls.Add(-1)
	case reload:
		if err := w.changeLimits(m); err != nil {
			w.reportViolation(ruleStart, "", "%s fails to reload its settings: %v", m.Name, err)
		}
	default:
		w.setLinkFault(f, true)
		w.sleep(f.For)
		w.setLinkFault(f, false)
	}
}

// restartMajorityFirst cuts the power of all nodes and restarts them. The given machine starts only
// after all the others have started.
func (w *World) restartMajorityFirst(last *Machine, pause time.Duration) {
	var others sync.WaitGroup
	for _, m := range w.nodes {
		if m != last {
			others.Go(func() { w.restartNode(m, pause, (*Machine).Kill) })
		}
	}
	w.restartNode(last, 0, func(m *Machine) {
		m.Kill()
		others.Wait()
	})
	others.Wait() // needed if another fault made restartNode return early
}

// setUnplugged starts or ends an unplug fault.
func (w *World) setUnplugged(f *Fault, begins bool) {
	w.setLinkFault(f, begins)
	host, s := w.nodes[f.From].host(), pathState{cut: begins, delay: usualDelay}
	w.net.set(host, clientsHost, s)
	w.net.set(clientsHost, host, s)
}

// setLinkFault starts or ends a link fault and recomputes the state of all paths.
func (w *World) setLinkFault(f *Fault, begins bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if begins {
		w.active[f] = true
	} else {
		delete(w.active, f)
	}
	w.updatePaths()
}

// updatePaths applies the link faults in progress. The caller holds mu once the nodes run.
func (w *World) updatePaths() {
	for i, a := range w.nodes {
		for j, b := range w.nodes {
			if i == j {
				continue
			}
			s := pathState{delay: usualDelay}
			if l := w.plan.Liveness; l != nil {
				s.delay, s.jitter = l.RoundTrip/2, l.RoundTrip/20
			}
			for f := range w.active {
				f.applyToPath(i, j, &s)
			}
			w.net.set(a.host(), b.host(), s)
		}
	}
}
