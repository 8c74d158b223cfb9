package bench

import (
	"cmp"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// sessionExpiry is the expiry interval of persistent sessions, in seconds. It is long enough for
// any run, but lets the broker discard leftover sessions eventually.
const sessionExpiry = 3600

// planner turns a scenario into the plan of one worker.
type planner struct {
	s       Scenario
	workers int
	worker  int
	plan    Plan
}

// clientRange divides n clients among the workers and returns the range that this worker runs. Each
// block of blockSize consecutive clients stays on one worker.
func (p *planner) clientRange(n, blockSize int) (first, count int) {
	units := n / max(1, blockSize)
	from, to := units*p.worker/p.workers, units*(p.worker+1)/p.workers
	if units == 1 { // worker 0 runs a lone block, because it also runs the first publisher
		from, to = 0, 0
		if p.worker == 0 {
			to = 1
		}
	}
	return from * blockSize, (to - from) * blockSize
}

func (p *planner) group(g ClientGroup, n, size int) int {
	g.First, g.Count = p.clientRange(n, size)
	g.QoS = p.s.QoS
	if p.s.Persistent {
		g.Clean, g.Expiry = false, sessionExpiry
	}
	p.plan.Groups = append(p.plan.Groups, g)
	return len(p.plan.Groups) - 1
}

func (p *planner) base() string {
	if p.s.Kind == KindQueue {
		return "$queue/" + p.queue()
	}
	return "bench/" + p.plan.Run
}

func (p *planner) queue() string {
	return cmp.Or(p.s.Queue, "bench-"+p.plan.Run)
}

func (p *planner) publishers() int {
	return p.group(ClientGroup{
		Name: "pub", Clean: true, Publisher: true, Base: p.base(), Payload: p.s.payload(),
		Retain: p.s.Kind == KindRetained, PerMessage: p.s.Kind == KindRetained, Keys: p.s.Keys,
	}, p.s.Publishers, 1)
}

func (p *planner) subscribers() int {
	g := ClientGroup{Name: "sub", Clean: true, Base: p.base(), Subscribe: cmp.Or(p.s.Subscribe, "own"), Members: p.s.Members, SharePrefix: "bench" + p.plan.Run + "-"}
	switch p.s.Kind {
	case KindOffline:
		g.Clean, g.Expiry = false, sessionExpiry
	case KindRetained:
		g.Subscribe, g.Unordered = "all", true
	case KindQueue:
		g.Subscribe, g.Filter = "all", p.base()
		g.Members, g.Keys = max(1, g.Members), p.s.Keys
	}
	return p.group(g, p.s.Subscribers, max(1, p.s.Members))
}

// addPassiveClients adds a group of n clients that neither publish nor receive messages, and
// returns the group's index.
func (p *planner) addPassiveClients(name string, n int) int {
	g := ClientGroup{Name: name, Clean: true, Ignore: true, Base: p.base() + "/" + name}
	if p.s.Subscribed || p.s.Kind == KindConnect {
		g.Subscribe = "self"
	}
	return p.group(g, n, 1)
}

func (p *planner) stage(s Stage) {
	s.Drain = cmp.Or(s.Drain, p.s.Drain, 3*time.Second)
	p.plan.Stages = append(p.plan.Stages, s)
}

// rateForWorker returns this worker's part of a total rate. The part is proportional to the
// worker's share of the clients in the given groups.
func (p *planner) rateForWorker(rate float64, groups ...int) float64 {
	n, all := 0, 0
	for _, i := range groups {
		g := &p.plan.Groups[i]
		n += g.Count
		all += map[string]int{"pub": p.s.Publishers, "sub": p.s.Subscribers}[g.Name]
		if g.Ignore {
			all += p.s.Clients
		}
	}
	if all == 0 {
		return 0
	}
	return rate * float64(n) / float64(all)
}

func (p *planner) open(name string, measured bool, groups ...int) {
	p.stage(Stage{Name: name, Op: opOpen, Groups: groups, Rate: p.rateForWorker(p.s.ConnectRate, groups...), Measured: measured, Unit: "connections"})
}

// flow returns a measured publishing stage, which is the main stage of most scenarios.
func (p *planner) flow(name string, pubs int, deliver bool) Stage {
	s := Stage{Name: name, Op: opFlow, Groups: []int{pubs}, Measured: true, Unit: "deliveries", Deliver: deliver, Window: uint32(p.s.Window)}
	if !deliver {
		s.Unit = "acks"
	}
	if p.s.Rate > 0 {
		s.Interval = time.Duration(1e9 / p.s.Rate)
	}
	if p.s.Messages > 0 {
		s.Messages = uint32(p.s.Messages)
	} else {
		s.WarmUp, s.Duration = p.s.WarmUp, p.s.Duration
	}
	return s
}

// build returns the plan of one worker.
func build(s Scenario, target Target, run string, worker, workers int) (Plan, error) {
	p := &planner{s: s, worker: worker, workers: workers}
	target.Version = mqtt.V311
	if s.Version == "5" {
		target.Version = mqtt.V5
	}
	target.KeepAlive = 60
	if s.KeepAlive > 0 {
		target.KeepAlive = uint16(s.KeepAlive)
	}
	p.plan = Plan{Run: run, Worker: worker, Target: target, Publishers: s.Publishers, Topics: s.topics()}
	switch s.Kind {
	case KindFlow:
		p.buildFlow()
	case KindIdle:
		p.buildIdle()
	case KindConnect:
		g := p.addPassiveClients("conn", s.Clients)
		p.stage(Stage{Name: "connect", Op: opCycle, Groups: []int{g}, Rate: p.rateForWorker(s.ConnectRate, g), WarmUp: s.WarmUp, Duration: s.Duration,
			Messages: uint32(float64(s.Messages) * p.rateForWorker(1, g)), Measured: true, Unit: "connections"})
	case KindRetained:
		p.buildRetained()
	case KindOffline:
		p.buildOffline()
	case KindChurn, KindStorm:
		p.buildChurnOrStorm()
	case KindQueue:
		p.buildQueue()
	case KindFleet:
		p.buildFleet()
	default:
		return Plan{}, fmt.Errorf("unknown scenario kind %q", s.Kind)
	}
	return p.plan, nil
}

func (p *planner) buildFlow() {
	all := []int{p.publishers()}
	if p.s.Subscribers > 0 {
		subs := p.subscribers()
		p.open("subscribe", false, subs)
		all = append(all, subs)
	}
	p.open("connect", false, all[0])
	p.stage(p.flow("flow", all[0], p.s.Subscribers > 0))
	p.stage(Stage{Name: "close", Op: opClose, Groups: all})
	if p.s.Persistent {
		p.purgeSessions(all)
	}
}

// purgeSessions adds the stages that delete the persistent sessions of disconnected client groups.
func (p *planner) purgeSessions(groups []int) {
	p.stage(Stage{Name: "forget", Op: opOpen, Groups: groups, Purge: true, Cleanup: true})
	p.stage(Stage{Name: "close", Op: opClose, Groups: groups, Cleanup: true})
}

func (p *planner) buildIdle() {
	g := p.addPassiveClients("idle", p.s.Clients)
	p.open("connect", true, g)
	p.stage(Stage{Name: "idle", Op: opHold, Groups: []int{g}, Duration: max(p.s.Duration, time.Second), Measured: true, Unit: "pings"})
	p.stage(Stage{Name: "close", Op: opClose, Groups: []int{g}})
}

func (p *planner) buildRetained() {
	pubs, subs := p.publishers(), p.subscribers()
	p.open("connect", false, pubs)
	p.stage(p.flow("store", pubs, false))
	p.stage(Stage{Name: "replay", Op: opOpen, Groups: []int{subs}, Deliver: true, Measured: true, Unit: "deliveries"})
	p.stage(Stage{Name: "leave", Op: opClose, Groups: []int{subs}})
	clearing := p.flow("remove", pubs, false)
	clearing.Clear, clearing.Measured = true, false
	p.stage(clearing)
	p.stage(Stage{Name: "close", Op: opClose, Groups: []int{pubs}})
}

func (p *planner) buildOffline() {
	pubs, subs := p.publishers(), p.subscribers()
	p.open("subscribe", false, subs)
	p.stage(Stage{Name: "leave", Op: opClose, Groups: []int{subs}})
	p.open("connect", false, pubs)
	p.stage(p.flow("store", pubs, false))
	p.stage(Stage{Name: "drain", Op: opOpen, Groups: []int{subs}, Deliver: true, Measured: true, Unit: "deliveries"})
	p.stage(Stage{Name: "close", Op: opClose, Groups: []int{pubs, subs}})
	p.purgeSessions([]int{subs})
}

// buildChurnOrStorm plans the churn and storm scenarios, in which other clients connect or
// disconnect while messages are published.
func (p *planner) buildChurnOrStorm() {
	pubs, subs := p.publishers(), p.subscribers()
	crowd := p.addPassiveClients("crowd", p.s.Clients)
	p.open("subscribe", false, subs)
	p.open("connect", false, pubs)
	f := p.flow("churn", pubs, true)
	f.BackgroundGroups, f.Rate = []int{crowd}, p.rateForWorker(p.s.ChurnRate, crowd)
	if p.s.Kind == KindStorm {
		p.open("crowd", true, crowd)
		p.stage(Stage{Name: "loss", Op: opClose, Groups: []int{crowd}, Abrupt: true})
		f.Name = "storm"
		f.StayConnected = true
		f.Rate = 0
	}
	p.stage(f)
	p.stage(Stage{Name: "close", Op: opClose, Groups: []int{crowd, pubs, subs}})
}

// returnTime is how long reconnected consumers stay connected to check that acknowledged messages
// are not redelivered.
const returnTime = 300 * time.Millisecond

func (p *planner) buildQueue() {
	pubs := p.publishers()
	all := []int{pubs}
	p.open("connect", false, pubs)
	if p.s.Messages > 0 {
		p.stage(p.flow("enqueue", pubs, false))
	}
	if p.s.Subscribers > 0 {
		subs := p.subscribers()
		all = append(all, subs)
		if p.s.Messages > 0 {
			p.stage(Stage{Name: "dequeue", Op: opOpen, Groups: []int{subs}, Deliver: true, Measured: true, Unit: "deliveries"})
		} else {
			p.open("subscribe", false, subs)
		}
	}
	if p.s.Duration > 0 {
		p.s.Messages = 0
		p.stage(p.flow("both", pubs, p.s.Subscribers > 0))
	}
	if len(all) > 1 {
		p.stage(Stage{Name: "leave", Op: opClose, Groups: all[1:]})
		p.open("return", false, all[1:]...)
		p.stage(Stage{Name: "return", Op: opHold, Groups: all[1:], Duration: returnTime})
	}
	p.stage(Stage{Name: "close", Op: opClose, Groups: all})
}
