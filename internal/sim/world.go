package sim

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
)

// World is a run of a plan.
type World struct {
	plan  *Plan
	net   *Net
	nodes []*Machine
	here  *Process        // of all clients
	life  context.Context // until everybody goes home
	talk  context.Context // until nobody says anything new

	mu       sync.Mutex
	active   map[*Fault]bool // of links, that last
	troubles []*injectedFault
	messages map[string]*publishedMessage // by payload
	visits   []*subscriberConnection
	statuses []*presenceConnection
	writes   []*retainedWrite
	seen     []map[string]string // of each node: what is retained at the end, by topic
	story    RunReport
}

// injectedFault is a fault that happened.
type injectedFault struct {
	fault       *Fault
	from, until time.Time
}

const (
	// calm is the time before the first fault.
	calm = 2 * time.Second
	// answerTime is the promise: each publish is answered that long after the last fault.
	answerTime = 5 * time.Second
	// restTime is what is left after that for all to be as it should.
	restTime = 20 * time.Second
	// startTime is the most that a node may take to start.
	startTime = 2 * time.Minute
)

// Run has a plan happen, inside a bubble of testing/synctest, and gives the story of it.
func (p *Plan) Run(log *slog.Logger) *RunReport {
	w := &World{plan: p, net: NewNet(p.Seed), active: map[*Fault]bool{}, messages: map[string]*publishedMessage{}}
	w.story.began = time.Now()
	life, home := context.WithCancel(context.Background())
	talk, hush := context.WithCancel(life)
	w.life, w.talk = life, talk
	w.here = w.net.Run(clientsHost)
	for i := range p.Nodes {
		m := newMachine(w.net, p.Seed, i, log)
		if p.lies {
			m.logs.LieAboutSync()
		}
		w.nodes = append(w.nodes, m)
	}
	for _, m := range w.nodes {
		m.all, m.history = w.nodes, p.History
	}
	w.each(w.start)
	w.say("", "%d nodes serve", p.Nodes)
	var people, faults sync.WaitGroup
	for i := range p.People {
		people.Go(func() { w.live(&p.People[i]) })
	}
	for i := range p.Faults {
		faults.Go(func() { w.happen(&p.Faults[i]) })
	}
	w.rest(calm + p.Length)
	faults.Wait()
	w.say("", "nothing goes wrong any more")
	w.rest(answerTime)
	w.judgeAnswers()
	hush()
	w.rest(restTime)
	w.look()
	if p.plant != nil {
		p.plant(w)
	}
	w.judge()
	home()
	people.Wait()
	w.each(w.stop)
	w.here.Kill()
	w.story.Took = time.Since(w.story.began)
	return &w.story
}

// rest lets time pass.
func (w *World) rest(d time.Duration) { time.Sleep(d) }

// each does something with all nodes at once.
func (w *World) each(f func(*Machine)) {
	var all sync.WaitGroup
	for _, m := range w.nodes {
		all.Go(func() { f(m) })
	}
	all.Wait()
}

// start has a node serve again.
func (w *World) start(m *Machine) {
	ctx, cancel := context.WithTimeout(w.life, startTime)
	defer cancel()
	said := ""
	for err := m.Start(ctx); err != nil; err = m.Start(ctx) { // as a service manager does
		if said != err.Error() {
			said = err.Error()
			w.say("", "%s does not start: %v", m.Name, err)
		}
		if wait(ctx, time.Second); ctx.Err() != nil {
			w.wrong(ruleStart, "", "%s does not start within %v: %v", m.Name, startTime, err)
			return
		}
	}
	w.say("", "%s serves", m.Name)
	go w.watch(m, m.node) // ends with the node
}

// watch has a node that cannot go on start again, as a service manager does.
func (w *World) watch(m *Machine, n interface{ Failed() <-chan struct{} }) {
	select {
	case <-n.Failed():
		if w.life.Err() == nil {
			over := func() {}
			// a fault of its own, some time after the disk's
			w.again(m, time.Second, func(m *Machine) {
				over = w.trouble(&Fault{Kind: restart, From: slices.Index(w.nodes, m), For: time.Second})
				w.stop(m)
			})
			over()
		}
	case <-w.life.Done():
	}
}

// stop ends a node in order.
func (w *World) stop(m *Machine) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_ = m.Stop(ctx) // that clients did not take all, or the disk has failed, is no fault of it
}

// again ends a node in some way and starts it after a time, unless somebody does that already.
func (w *World) again(m *Machine, pause time.Duration, end func(*Machine)) {
	select {
	case m.busy <- struct{}{}:
	default:
		return
	}
	defer func() { <-m.busy }()
	w.say("", "%s ends", m.Name)
	end(m)
	w.say("", "%s has ended", m.Name)
	w.rest(pause)
	w.start(m)
}

// trouble notes a fault, and gives what notes its end.
func (w *World) trouble(f *Fault) func() {
	w.say("", "%v", f)
	w.mu.Lock()
	defer w.mu.Unlock()
	t := &injectedFault{fault: f, from: time.Now()}
	w.troubles = append(w.troubles, t)
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		t.until = time.Now()
	}
}

// quiet tells whether nothing was wrong around a time. The caller holds mu.
func (w *World) quiet(at time.Time) bool {
	for _, t := range w.troubles {
		if at.After(t.from.Add(-time.Second)) && (t.until.IsZero() || at.Before(t.until.Add(answerTime))) {
			return false
		}
	}
	return true
}

// dial connects somebody to the first node that answers, and gives it; nil: everybody goes home.
func (w *World) dial(p *PlannedClient, until context.Context, o client.Options) (*client.Client, int) {
	return w.dialEach(p, until, func() client.Options { return o })
}

// dialEach is dial with options of its own for each attempt.
func (w *World) dialEach(p *PlannedClient, until context.Context, options func() client.Options) (*client.Client, int) {
	for i := p.Node; until.Err() == nil; i++ {
		o, node := options(), i%len(w.nodes)
		o.ClientID, o.Dial, o.Timeout = p.Name, w.here.DialContext, 5*time.Second
		o.URL = "mqtt://" + w.nodes[node].at(clientPort)
		c, err := client.Dial(until, o)
		if err == nil {
			w.say(p.Name, "%s connects to %s", p.Name, w.nodes[node].Name)
			return c, node
		}
		wait(until, 100*time.Millisecond)
	}
	return nil, 0
}

// wait rests for a time, or until ctx ends.
func wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// say notes what happens to somebody; "": to all.
func (w *World) say(who, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.story.add(who, fmt.Sprintf(format, args...))
}

// wrong notes that a promise is broken, and who has to do with it.
func (w *World) wrong(rule, who, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.story.wrong(rule, who, fmt.Sprintf(format, args...))
}
