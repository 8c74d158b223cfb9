package demo

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/chaos"
	"github.com/millrace-mq/millrace/internal/screen"
)

// How often the nodes are asked, and the screen drawn.
const (
	lookEvery = 250 * time.Millisecond
	drawEvery = 100 * time.Millisecond
)

// rates are what + and - go through; 0: as many as are acknowledged.
var rates = []int{100, 300, 1000, 3000, 10000, 0}

// View shows the cluster on the terminal, until its user has seen enough.
func (d *Demo) View(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	v := &dashboard{d: d, ctx: ctx, rate: d.o.Rate}
	v.samples = []loadSample{{time.Now(), d.load.Counts()}}
	v.working.Go(v.look)
	err := screen.Run(ctx, v, drawEvery)
	cancel()
	v.working.Wait()
	return err
}

// dashboard is the page. The goroutine that draws has what is not guarded.
type dashboard struct {
	d       *Demo
	ctx     context.Context // ends with the page
	working sync.WaitGroup

	chosen int
	help   bool
	rate   int

	mu      sync.Mutex
	places  []PartitionReplicas // guarded by mu, as what follows
	samples []loadSample        // the latest is the last
	missing int
	events  []*faultEvent
}

// loadSample is how far the load was at one moment.
type loadSample struct {
	at time.Time
	chaos.MessageCounts
}

// faultEvent is something that was done to a node.
type faultEvent struct {
	at     time.Time
	text   string
	outage *chaos.Outage // nil: it was none
}

// look asks the nodes now and then, until the page ends.
func (v *dashboard) look() {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		ctx, cancel := context.WithTimeout(v.ctx, time.Second)
		places, now, missing := v.d.places(ctx), loadSample{time.Now(), v.d.load.Counts()}, v.d.load.Missing()
		cancel()
		v.mu.Lock()
		v.places, v.missing = places, missing
		v.samples = append(v.samples, now)
		if n := len(v.samples) - int(time.Minute/lookEvery); n > 0 {
			v.samples = slices.Delete(v.samples, 0, n)
		}
		v.mu.Unlock()
		select {
		case <-tick.C:
		case <-v.ctx.Done():
			return
		}
	}
}

func (v *dashboard) note(e *faultEvent) {
	v.mu.Lock()
	defer v.mu.Unlock()
	e.at = time.Now()
	v.events = append(v.events, e)
}

// Key obeys one.
func (v *dashboard) Key(key string) bool {
	if v.help {
		v.help = false
		return key != "q"
	}
	n := v.d.cluster.Nodes[v.chosen]
	switch key {
	case "q":
		return false
	case "?", "h":
		v.help = true
	case "Up":
		v.chosen = max(v.chosen-1, 0)
	case "Down":
		v.chosen = min(v.chosen+1, nodes-1)
	case "1", "2", "3":
		v.chosen = int(key[0] - '1')
	case "k":
		v.working.Go(func() { v.strike(n, "killed", n.Kill) })
	case "p":
		v.working.Go(func() { v.strike(n, "paused", n.Pause) })
	case "r":
		v.working.Go(func() { v.revive(n) })
	case "+", "-":
		at := max(slices.Index(rates, v.rate), 0)
		if key == "+" {
			at = min(at+1, len(rates)-1)
		} else {
			at = max(at-1, 0)
		}
		v.rate = rates[at]
		v.d.load.SetRate(v.rate)
	}
	return true
}

// strike does something bad to a node.
func (v *dashboard) strike(n *chaos.Node, what string, how func() error) {
	v.mu.Lock()
	led := leads(v.places, n.Name)
	v.mu.Unlock()
	if s := n.State(); s == chaos.Down || s == chaos.Paused && what == "paused" {
		return
	}
	e := &faultEvent{text: fmt.Sprintf("%s %s, which led %d of %d partitions", n.Name, what, led, partitions), outage: v.d.load.Outage(what + " " + n.Name)}
	v.note(e)
	if err := how(); err != nil {
		v.note(&faultEvent{text: err.Error()})
	}
}

// revive lets a node go on, or starts it again.
func (v *dashboard) revive(n *chaos.Node) {
	began := time.Now()
	switch n.State() {
	case chaos.Paused:
		if err := n.Resume(); err != nil {
			v.note(&faultEvent{text: err.Error()})
			return
		}
		v.note(&faultEvent{text: n.Name + " goes on, and finds out what it has missed"})
	case chaos.Down:
		if err := n.Start(v.ctx); err != nil {
			if v.ctx.Err() == nil {
				v.note(&faultEvent{text: err.Error()})
			}
			return
		}
		v.note(&faultEvent{text: fmt.Sprintf("%s is back after %.1f s, and gets what it has missed", n.Name, time.Since(began).Seconds())})
	}
}

// Draw draws what is known.
func (v *dashboard) Draw(c *screen.Canvas) {
	if v.help {
		c.Help("millrace demo", helpText)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	c.Line(screen.StyledText{Text: "millrace demo", Style: screen.Strong}, screen.StyledText{Text: "   three nodes on this machine keep one queue"})
	c.Line(v.condition())
	c.Line()
	v.drawNodes(c)
	c.Line()
	v.drawLoad(c)
	c.Line()
	room := max(c.Left()-2, 0)
	for _, e := range v.events[max(len(v.events)-room, 0):] {
		c.Line(e.texts()...)
	}
	c.Bottom(1)
	c.Line(screen.Keys("1 2 3", "choose", "k", "kill", "p", "pause", "r", "revive", "+ -", "load", "?", "help", "q", "end")...)
}

// condition says in a sentence how the cluster is.
func (v *dashboard) condition() screen.StyledText {
	up := 0
	for _, n := range v.d.cluster.Nodes {
		if n.State() == chaos.Up {
			up++
		}
	}
	switch {
	case up == nodes:
		return screen.StyledText{Text: "All nodes are up. Kill one.", Style: screen.Good}
	case up > nodes/2:
		return screen.StyledText{Text: "One node is away: the other two are a majority, and go on.", Style: screen.Warn}
	}
	return screen.StyledText{Text: "No majority is up: publishers wait. What was acknowledged is on the disks.", Style: screen.Bad}
}

func (v *dashboard) drawNodes(c *screen.Canvas) {
	columns := []screen.Column{{Heading: "node", Width: 4}, {Heading: "state", Width: 9}}
	for p := range partitions {
		columns = append(columns, screen.Column{Heading: fmt.Sprint("partition ", p), Width: 13})
	}
	rows := make([][]screen.StyledText, nodes)
	for i, n := range v.d.cluster.Nodes {
		state := screen.StyledText{Text: string(n.State()), Style: screen.Bad}
		switch n.State() {
		case chaos.Up:
			state.Style = screen.Good
		case chaos.Starting:
			state.Style = screen.Warn
		}
		rows[i] = []screen.StyledText{{Text: n.Name}, state}
		for p := range partitions {
			rows[i] = append(rows[i], v.role(n, p))
		}
	}
	c.Table(columns, rows, v.chosen)
}

// role is what a node is to a partition.
func (v *dashboard) role(n *chaos.Node, partition int) screen.StyledText {
	switch {
	case n.State() == chaos.Down || partition >= len(v.places):
		return screen.StyledText{Text: "-", Style: screen.Faint}
	case v.places[partition].Leader == n.Name:
		return screen.StyledText{Text: "leads", Style: screen.Strong}
	case slices.Contains(v.places[partition].InSync, n.Name):
		return screen.StyledText{Text: "in sync"}
	}
	return screen.StyledText{Text: "behind", Style: screen.Warn}
}

func (v *dashboard) drawLoad(c *screen.Canvas) {
	last := v.samples[len(v.samples)-1]
	before := v.samples[max(len(v.samples)-1-int(time.Second/lookEvery), 0)]
	perSecond := func(n int) string {
		return screen.Count(int(float64(n) / max(last.at.Sub(before.at).Seconds(), 0.001)))
	}
	var acknowledged, delivered []float64
	const width = 36
	for i := max(len(v.samples)-width, 1); i < len(v.samples); i++ {
		a, b := v.samples[i-1], v.samples[i]
		took := b.at.Sub(a.at).Seconds()
		acknowledged = append(acknowledged, float64(b.Acknowledged-a.Acknowledged)/took)
		delivered = append(delivered, float64(b.Delivered-a.Delivered)/took)
	}
	lost := screen.StyledText{Text: screen.Count(v.missing), Style: screen.Good}
	if v.missing > 0 {
		lost.Style = screen.Bad
	}
	c.Table([]screen.Column{{Heading: "messages", Width: 12}, {Heading: "in all", Width: 11, Right: true}, {Heading: "a second", Width: 9, Right: true}, {Width: width}}, [][]screen.StyledText{
		{{Text: "acknowledged"}, {Text: screen.Count(last.Acknowledged)}, {Text: perSecond(last.Acknowledged - before.Acknowledged)}, {Text: screen.Spark(acknowledged)}},
		{{Text: "delivered"}, {Text: screen.Count(last.Delivered)}, {Text: perSecond(last.Delivered - before.Delivered)}, {Text: screen.Spark(delivered)}},
		{{Text: "lost"}, lost},
	}, -1)
	p50, p99 := v.d.load.Latency()
	load := "as many as are acknowledged"
	if v.rate > 0 {
		load = screen.Count(v.rate) + " messages/s"
	}
	c.Line(screen.StyledText{Text: fmt.Sprintf("acknowledged within %.1f ms (half), %.1f ms (99 %%); load: %s", milliseconds(p50), milliseconds(p99), load), Style: screen.Faint})
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func (e *faultEvent) texts() []screen.StyledText {
	line := []screen.StyledText{{Text: e.at.Format("15:04:05  "), Style: screen.Faint}, {Text: e.text}}
	if e.outage == nil {
		return line
	}
	select {
	case <-e.outage.Over():
		return append(line, screen.StyledText{Text: fmt.Sprintf(": on after %d ms", e.outage.Took().Milliseconds()), Style: screen.Good})
	default:
		return append(line, screen.StyledText{Text: fmt.Sprintf(": waiting for %.1f s", time.Since(e.at).Seconds()), Style: screen.Warn})
	}
}

// helpText is of lines that fit 80 columns.
var helpText = []string{
	"Six publishers send messages to a queue of three partitions, and three consumers",
	"take them. All nodes keep each partition, and one of them leads it. A message is",
	"acknowledged when a majority has it on disk: so any node may die.",
	"",
	"1 2 3, up and down   choose a node",
	"k   kill it with SIGKILL, which nothing can prepare for",
	"p   pause it with SIGSTOP: it stands still with all connections open, as a machine",
	"    does that hangs; the others must find out",
	"r   revive it: start it again with what is on its disk, or let it go on",
	"+ - more or fewer messages per second",
	"q   end: all nodes are revived, and every message is counted",
	"Ctrl-C   end at once",
	"",
	"A publisher that loses its node goes to another one and sends again what had no",
	"answer. Lost is what was acknowledged and does not come.",
}
