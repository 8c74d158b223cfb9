package sim

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync/atomic"
	"time"
)

// Overload describes a run in which input takes time, and devices offer more than the nodes can
// take. The nodes have their default settings. See docs/design/simulation.md.
type Overload struct {
	Scene  overloadScene
	Holder fillStore // where the messages wait for the workers
	// InputCost is the time that a node needs for a read, and for each 2 KiB of it.
	InputCost       time.Duration
	Devices, Window int     // Window is the number of unacknowledged messages of each device
	Size            int     // of the payloads, in bytes
	Factor          float64 // the offered load as a multiple of the capacity
	Workers         int
	HasResults      bool // a worker acknowledges a message after the PUBACK for its result
}

type overloadScene string

const (
	flood      overloadScene = "flood"       // the devices offer Factor times the capacity
	burst      overloadScene = "burst"       // each device sends one large message at once
	slowWorker overloadScene = "slow-worker" // the workers are the bottleneck, not the broker
	nodePause  overloadScene = "node-pause"  // a node freezes briefly, under a light load
)

var overloadScenes = []overloadScene{flood, burst, flood, slowWorker, flood, nodePause}

const (
	floodTime = 4 * time.Second
	// minGoodput is the lowest fraction of the capacity that an overloaded broker must deliver.
	minGoodput = 0.9
	// quietWait is how long a device that sends little may wait for its PUBACK.
	quietWait = time.Second
	// backlogTime is how long the backlog may outlast the overload.
	backlogTime = 5 * time.Second
	// burstBytes is the total size of a burst, which exceeds all buffers of the nodes.
	burstBytes = 80 << 20
)

// planOverload returns the plan for a seed that is at least firstOverloadSeed. Consecutive seeds
// take the scenes in turn.
func planOverload(seed uint64) *Plan {
	r := rand.New(rand.NewPCG(seed, 17))
	o := newOverload(overloadScenes[(seed-firstOverloadSeed)%uint64(len(overloadScenes))])
	o.Holder, o.Factor, o.HasResults = pick(r, inBacklog, inBacklog, inQueue), pick(r, 2.0, 4, 10), r.IntN(3) == 0
	o.Devices, o.Workers = pick(r, 300, 500), pick(r, 1, 2, 4)
	p := &Plan{Seed: seed, Nodes: pick(r, 1, 3), Overload: o}
	if o.Scene == nodePause {
		p.Nodes = 3
	}
	p.Standalone = p.Nodes == 1
	return p
}

func newOverload(scene overloadScene) *Overload {
	return &Overload{Scene: scene, Holder: inBacklog, InputCost: 100 * time.Microsecond, Devices: 400, Window: 20, Size: 1024, Factor: 4, Workers: 2}
}

// overloadRun is the state of a plan with Overload.
type overloadRun struct {
	*sequenceRun // for the admin API
	*Overload
	devices []*loadClient
	quiet   *loadClient
	next    int // the device that publishes next

	sent, acknowledged, delivered atomic.Int64 // messages of the devices

	workTime atomic.Int64 // the time.Duration that a worker needs for a message
	isOver   atomic.Bool
}

// runOverload runs the scene of the plan.
func (w *World) runOverload() (wait func()) {
	r := &overloadRun{sequenceRun: &sequenceRun{World: w}, Overload: w.plan.Overload}
	r.api = &http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: w.clientProcess.DialContext, DisableKeepAlives: true}}
	r.awaitMoves()
	all := r.connectAll()
	if !r.hasViolation() {
		map[overloadScene]func(){flood: r.playFlood, burst: r.playBurst, slowWorker: r.playSlowWorker, nodePause: r.playNodePause}[r.Scene]()
		r.checkDrained(0, patience)
	}
	r.isOver.Store(true)
	for _, c := range all {
		c.close()
	}
	return r.readers.Wait
}

// connectAll connects the workers and the devices, on all nodes in turn.
func (r *overloadRun) connectAll() (all []*loadClient) {
	topic, filter := "jobs/", "$share/workers/jobs/#"
	if r.Holder == inQueue {
		topic, filter = "$queue/jobs/", "$queue/jobs/#"
	}
	add := func(name, topic, filter string) *loadClient {
		c := &loadClient{r: r, name: name, topic: topic + name, filter: filter}
		c.connect(r.nodes[len(all)%len(r.nodes)])
		all = append(all, c)
		return c
	}
	for i := range r.Workers {
		add(fmt.Sprint("worker", i), "results/", filter).isWorker.Store(true)
	}
	if r.HasResults {
		add("collector", "", "$share/collectors/results/#")
	}
	r.quiet = add("quiet", topic, "")
	for i := range r.Devices {
		r.devices = append(r.devices, add(fmt.Sprint("device", i), topic, ""))
	}
	r.sleep(idleTime)
	return all
}

// offer has the devices publish at a rate, and returns the rates that were acknowledged and
// delivered, all per second. A device skips a message while its window is full.
func (r *overloadRun) offer(rate float64, period time.Duration) (acknowledged, delivered float64) {
	const tick, batch, quietInterval = 5 * time.Millisecond, 4, 500 * time.Millisecond
	wasAcknowledged, wasDelivered, owed := r.acknowledged.Load(), r.delivered.Load(), 0.0
	for elapsed := time.Duration(0); elapsed < period; elapsed += tick {
		for owed += rate * tick.Seconds(); owed >= batch; owed -= batch {
			r.devices[r.next%len(r.devices)].publish(batch, r.Size)
			r.next++
		}
		if elapsed%quietInterval == 0 {
			r.quiet.probe()
		}
		r.sleep(tick)
	}
	acknowledged, delivered = float64(r.acknowledged.Load()-wasAcknowledged)/period.Seconds(), float64(r.delivered.Load()-wasDelivered)/period.Seconds()
	r.logEvent("", "of %.0f messages per second, %.0f are acknowledged and %.0f delivered", rate, acknowledged, delivered)
	return acknowledged, delivered
}

// findCapacity raises the load until the deliveries fall behind, and returns their highest rate.
func (r *overloadRun) findCapacity() (capacity float64) {
	const maxRate = 100_000
	for rate := 2000.0; rate < maxRate; rate *= 1.4 {
		_, delivered := r.offer(rate, 500*time.Millisecond)
		if capacity = max(capacity, delivered); delivered < 0.85*rate {
			break
		}
	}
	r.checkDrained(0, backlogTime)
	return capacity
}

// checkDrained offers a rate, and checks that the earlier messages are delivered within limit.
func (r *overloadRun) checkDrained(rate float64, limit time.Duration) {
	const step = 250 * time.Millisecond
	for began := time.Now(); !r.hasViolation(); r.offer(rate, step) {
		left := r.sent.Load() - r.delivered.Load()
		if float64(left) <= rate*step.Seconds() {
			return
		}
		if time.Since(began) >= limit {
			r.reportViolation(ruleGoodput, "", "%d messages still wait %v after the overload", left, limit)
		}
	}
}

func (r *overloadRun) playFlood() {
	capacity := r.findCapacity()
	r.offer(r.Factor*capacity, time.Second) // the windows of the devices fill
	acknowledged, delivered := r.offer(r.Factor*capacity, floodTime)
	if delivered < minGoodput*max(capacity, acknowledged) {
		r.reportViolation(ruleGoodput, "", "with a capacity of %.0f messages per second, %.0f are acknowledged and %.0f delivered", capacity, acknowledged, delivered)
	}
	r.checkDrained(capacity/2, backlogTime)
}

func (r *overloadRun) playBurst() {
	for _, d := range r.devices {
		d.publish(1, burstBytes/len(r.devices))
	}
	r.quiet.isExempt.Store(true) // it sends no less often than the others
}

func (r *overloadRun) playSlowWorker() {
	const rate = 2000
	r.workTime.Store(int64(10 * time.Millisecond))
	if acknowledged, _ := r.offer(rate, floodTime); acknowledged < 0.95*rate {
		r.reportViolation(ruleGoodput, "", "slow workers limit the publishers to %.0f of %d messages per second", acknowledged, rate)
	}
	r.workTime.Store(0)
}

func (r *overloadRun) playNodePause() {
	const rate = 500
	r.quiet.isExempt.Store(true)
	for _, m := range r.nodes {
		freezeProcess(m.processNumber())
		r.offer(rate, 700*time.Millisecond)
		freezeProcess(0)
		r.offer(rate, 3*time.Second)
	}
	for _, m := range r.nodes {
		if wills := m.node.ReadMetrics().WillsPublished; wills > 0 {
			r.reportViolation(ruleWill, "", "%s counts %d wills, although no client has left", m.Name, wills)
		}
	}
}
