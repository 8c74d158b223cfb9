package sim

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/process"
)

// World is the state of one run of a plan.
type World struct {
	plan          *Plan
	net           *Net
	nodes         []*Machine
	clientProcess *Process        // network endpoint shared by all clients
	runCtx        context.Context // canceled when the run ends
	publishCtx    context.Context // canceled when the publishing phase ends
	epoch         time.Time       // reference time for Fault.At
	stalls        atomic.Int32    // number of stalledConsumers faults in progress

	mu          sync.Mutex
	active      map[*Fault]bool // link faults in progress
	injected    []*injectedFault
	starts      []time.Time                  // when nodes became ready, in order
	messages    map[string]*publishedMessage // keyed by payload
	connections []*subscriberConnection
	lost        []lostConnection
	presences   []*presenceConnection
	writes      []*retainedWrite
	missed      []missedRetained
	retained    []map[string]string         // final retained payloads of each node, by topic
	visits      map[string][]*client.Client // connections of each visitor
	statusViews map[string]statusView       // by observer
	report      RunReport
}

// injectedFault records when a fault started and ended.
type injectedFault struct {
	fault       *Fault
	from, until time.Time
}

const (
	// warmupTime is the time before the first fault.
	warmupTime = 2 * time.Second
	// answerTime is the time limit for the broker to acknowledge or reject a publish, measured from
	// the last fault.
	answerTime = 5 * time.Second
	// settleTime is how long the cluster has to converge between the last publish and the final
	// checks.
	settleTime = 20 * time.Second
	// startTime is the longest time that a node may take to start.
	startTime = 2 * time.Minute
)

// Run executes the plan and returns its report. It must be called in a testing/synctest bubble.
func (p *Plan) Run(log *slog.Logger) *RunReport {
	w := &World{plan: p, net: NewNet(p.Seed), active: map[*Fault]bool{}, messages: map[string]*publishedMessage{}}
	w.visits, w.statusViews = map[string][]*client.Client{}, map[string]statusView{}
	w.report.began = time.Now()
	life, home := context.WithCancel(context.Background())
	talk, hush := context.WithCancel(life)
	defer hush()
	w.runCtx, w.publishCtx = life, talk
	w.clientProcess = w.net.Run(clientsHost)
	for i := range p.Nodes {
		m := newMachine(w.net, p.Seed, i, log)
		if p.fakeSync {
			m.logs.LieAboutSync()
		}
		w.nodes = append(w.nodes, m)
	}
	for _, m := range w.nodes {
		m.all, m.plan = w.nodes, p
	}
	if p.Liveness != nil {
		w.updatePaths()
	}
	w.forEachNode(w.start)
	w.logEvent("", "%d nodes are ready", p.Nodes)
	w.createUsers()
	w.epoch = time.Now()
	var awaitClients func()
	if p.Sequence != nil {
		awaitClients = w.runSequence()
	} else if p.Liveness != nil {
		awaitClients = w.runLiveness()
	} else if p.Keeping != nil {
		awaitClients = w.runKeeping()
	} else if p.Disaster != nil {
		awaitClients = w.runDisaster(log, hush)
	} else if p.Overload != nil {
		awaitClients = w.runOverload()
	} else if len(p.Fills) > 0 {
		awaitClients = w.runFills()
	} else {
		awaitClients = w.runClients(hush)
	}
	home()
	awaitClients()
	w.forEachNode(w.stop)
	if p.Sequence != nil {
		w.forEachNode(w.checkSessionStore)
	}
	w.clientProcess.Kill()
	w.report.Took = time.Since(w.report.began)
	w.sleep(time.Second) // some goroutines of a stopped node exit at their next tick
	return &w.report
}

// runClients runs the clients and faults of the plan, and checks the invariants. hush ends the
// publishing phase. The result waits for the clients, which exit when the run ends.
func (w *World) runClients(hush func()) (wait func()) {
	p := w.plan
	var people, faults sync.WaitGroup
	if p.Presence {
		w.watchStatuses(&people)
	}
	for i := range p.Clients {
		people.Go(func() { w.runClient(&p.Clients[i]) })
	}
	if p.script != nil {
		people.Go(func() { p.script(w) })
	}
	for i := range p.Faults {
		faults.Go(func() { w.injectFault(&p.Faults[i]) })
	}
	w.sleep(warmupTime + p.Length)
	faults.Wait()
	w.logEvent("", "all faults have ended")
	w.sleep(answerTime)
	w.checkAnswers()
	hush()
	// Check ruleConnect only in clusters of more than three nodes. In smaller ones, every node
	// replicates all session shards, and learns directly from Raft which node owns each shard.
	if p.Nodes > 3 {
		faults.Go(func() {
			w.sleep(recoveryTime - answerTime)
			w.forEachNode(w.checkConnects)
		})
	}
	if p.Presence {
		faults.Go(func() {
			w.sleep(recoveryTime - answerTime - time.Second)
			w.checkStatuses()
		})
	}
	w.sleep(settleTime)
	faults.Wait()
	w.readRetained()
	if p.plant != nil {
		p.plant(w)
	}
	w.forEachNode(w.checkDamage)
	w.checkInvariants()
	w.checkSpace(w.boundLiveBytes())
	return people.Wait
}

// sleep blocks for d of simulated time.
func (w *World) sleep(d time.Duration) { time.Sleep(d) }

// forEachNode calls f concurrently for every machine and waits for the calls to return.
func (w *World) forEachNode(f func(*Machine)) {
	var all sync.WaitGroup
	for _, m := range w.nodes {
		all.Go(func() { f(m) })
	}
	all.Wait()
}

// start starts a node. It reports a violation if the node is not ready within startTime.
func (w *World) start(m *Machine) {
	ctx, cancel := context.WithTimeout(w.runCtx, startTime)
	defer cancel()
	lastError := ""
	for err := m.Start(ctx); err != nil; err = m.Start(ctx) { // retry, as a service manager would
		if lastError != err.Error() {
			lastError = err.Error()
			w.logEvent("", "%s fails to start: %v", m.Name, err)
		}
		wait(ctx, time.Second)
		if ctx.Err() != nil {
			w.reportViolation(ruleStart, "", "%s fails to start within %v: %v", m.Name, startTime, err)
			return
		}
	}
	w.logEvent("", "%s is ready", m.Name)
	w.mu.Lock()
	w.starts = append(w.starts, time.Now())
	w.mu.Unlock()
	go w.restartOnFailure(m, m.node) // exits when the node fails or the run ends
}

// restartOnFailure restarts the node if it reports a fatal error, as a service manager would. It
// returns after that restart or when the run ends.
func (w *World) restartOnFailure(m *Machine, n interface{ Failed() <-chan struct{} }) {
	select {
	case <-n.Failed():
		if w.runCtx.Err() == nil {
			over := func() {}
			// Record the restart as a fault of its own. It happens some time after the disk fault
			// that made the node fail.
			w.restartNode(m, time.Second, func(m *Machine) {
				over = w.recordFault(&Fault{Kind: restart, From: slices.Index(w.nodes, m), For: time.Second})
				w.stop(m)
			})
			over()
		}
	case <-w.runCtx.Done():
	}
}

// stop shuts a node down gracefully.
func (w *World) stop(m *Machine) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_ = m.Stop(ctx) // undelivered messages or a failed disk are not violations here
}

// restartNode stops a node by calling the function end, waits for the duration pause, and starts
// the node again. It does nothing if the node is already being restarted.
func (w *World) restartNode(m *Machine, pause time.Duration, end func(*Machine)) {
	select {
	case m.busy <- struct{}{}:
	default:
		return
	}
	defer func() { <-m.busy }()
	w.logEvent("", "%s is stopping", m.Name)
	end(m)
	w.logEvent("", "%s has stopped", m.Name)
	w.sleep(pause)
	w.start(m)
}

// recordFault records the start of a fault and returns a function that records its end.
func (w *World) recordFault(f *Fault) func() {
	w.logEvent("", "%v", f)
	w.mu.Lock()
	defer w.mu.Unlock()
	t := &injectedFault{fault: f, from: time.Now()}
	w.injected = append(w.injected, t)
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		t.until = time.Now()
	}
}

// overlaps reports whether the fault was in progress at any time in [from, until].
func (f *injectedFault) overlaps(from, until time.Time) bool {
	return !f.from.After(until) && (f.until.IsZero() || !f.until.Before(from))
}

// hasFault reports whether a matching fault was in progress at any time in [from, until]. The
// caller holds mu.
func (w *World) hasFault(from, until time.Time, match func(*Fault) bool) bool {
	return slices.ContainsFunc(w.injected, func(t *injectedFault) bool { return match(t.fault) && t.overlaps(from, until) })
}

// isQuiet reports whether there was no outage shortly before or after the given time. The caller
// holds mu.
func (w *World) isQuiet(at time.Time) bool {
	return !w.hasFault(at.Add(-answerTime), at.Add(time.Second), (*Fault).disrupts)
}

// findPropagation takes the time of a subscription's SUBACK, and returns the time by which the
// subscription must have reached every node. The two times are equal unless other nodes may have
// been unreachable at the time of the SUBACK. The caller holds mu.
func (w *World) findPropagation(since time.Time) time.Time {
	// If the plan has no outage other than slightly slower links, no extra time is needed. The
	// broker then sends the SUBACK only after all nodes have the subscription.
	sudden := func(f Fault) bool { return f.disrupts() && (f.Kind != slow || f.By > 25*time.Millisecond) }
	if len(w.nodes) == 1 || !slices.ContainsFunc(w.plan.Faults, sudden) {
		return since
	}
	for !w.isQuiet(since) && since.Before(time.Now()) {
		since = since.Add(100 * time.Millisecond)
	}
	return since
}

// dial connects a client to the first node that accepts it, and returns the connection and the
// node's index. The connection is nil if the context is canceled first.
func (w *World) dial(p *PlannedClient, until context.Context, o client.Options) (*client.Client, int) {
	return w.dialEach(p, until, func() client.Options { return o })
}

// dialEach is like dial, but calls options for each attempt.
func (w *World) dialEach(p *PlannedClient, until context.Context, options func() client.Options) (*client.Client, int) {
	for i := p.Node; until.Err() == nil; i++ {
		o, node := options(), i%len(w.nodes)
		o.ClientID, o.Dial, o.Timeout = cmp.Or(o.ClientID, p.Name), w.clientProcess.DialContext, 5*time.Second
		o.URL = process.URL(w.nodes[node].at(clientPort))
		c, err := client.Dial(until, o)
		if err == nil {
			w.logEvent(p.Name, "%s connects to %s", p.Name, w.nodes[node].Name)
			return c, node
		}
		wait(until, 100*time.Millisecond)
	}
	return nil, 0
}

// wait blocks for d or until ctx is canceled.
func wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// logEvent adds an event to the report. The first argument names the client, or is "" if the event
// concerns all clients.
func (w *World) logEvent(who, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.report.add(who, fmt.Sprintf(format, args...))
}

// reportViolation adds a violation to the report. The second argument lists the clients involved,
// separated by spaces.
func (w *World) reportViolation(rule, who, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.report.addViolation(rule, who, fmt.Sprintf(format, args...))
}
