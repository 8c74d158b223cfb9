package demo

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/cli/screen"
)

// Intervals for polling the nodes and redrawing the screen.
const (
	pollInterval = 250 * time.Millisecond
	drawInterval = 100 * time.Millisecond
)

// rates lists the message rates that the + and - keys step through. 0 means unthrottled.
var rates = []int{100, 300, 1000, 3000, 10000, 0}

// View shows the interactive demo on the terminal until the user quits or ctx is canceled.
func (d *Demo) View(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	v := &dashboard{d: d, ctx: ctx, rate: d.o.Rate}
	v.samples = []loadSample{{time.Now(), d.load.Counts()}}
	v.workers.Go(v.pollLoop)
	err := screen.Run(ctx, v, drawInterval)
	cancel()
	v.workers.Wait()
	return err
}

// dashboard is the screen.Page of the demo. UI state that is not guarded by mu may be accessed only
// by the drawing goroutine.
type dashboard struct {
	d       *Demo
	ctx     context.Context // canceled when the view closes
	workers sync.WaitGroup

	selected int
	help     bool
	rate     int

	mu       sync.Mutex
	replicas []PartitionReplicas // one per partition; mu guards this and the following fields
	samples  []loadSample        // oldest first
	missing  int
	events   []*faultEvent
}

// loadSample holds the load generator's message counts at one point in time.
type loadSample struct {
	at time.Time
	chaos.MessageCounts
}

// faultEvent is an entry in the on-screen event log, such as a node being killed or restarted.
type faultEvent struct {
	at     time.Time
	text   string
	outage *chaos.Outage // nil if the event is not a fault
}

// pollLoop samples the replica placement and message counts until the view closes.
func (d *dashboard) pollLoop() {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		ctx, cancel := context.WithTimeout(d.ctx, time.Second)
		places, now, missing := d.d.fetchReplicas(ctx), loadSample{time.Now(), d.d.load.Counts()}, d.d.load.Missing()
		cancel()
		d.mu.Lock()
		d.replicas, d.missing = places, missing
		d.samples = append(d.samples, now)
		if n := len(d.samples) - int(time.Minute/pollInterval); n > 0 {
			d.samples = slices.Delete(d.samples, 0, n)
		}
		d.mu.Unlock()
		select {
		case <-tick.C:
		case <-d.ctx.Done():
			return
		}
	}
}

func (d *dashboard) addEvent(e *faultEvent) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e.at = time.Now()
	d.events = append(d.events, e)
}

// Key implements screen.Page. It handles a key press and returns false to quit.
func (d *dashboard) Key(key string) bool {
	if d.help {
		d.help = false
		return key != "q"
	}
	n := d.d.cluster.Nodes[d.selected]
	switch key {
	case "q":
		return false
	case "?", "h":
		d.help = true
	case "Up":
		d.selected = max(d.selected-1, 0)
	case "Down":
		d.selected = min(d.selected+1, nodes-1)
	case "1", "2", "3":
		d.selected = int(key[0] - '1')
	case "k":
		d.workers.Go(func() { d.injectFault(n, "killed", n.Kill) })
	case "p":
		d.workers.Go(func() { d.injectFault(n, "paused", n.Pause) })
	case "r":
		d.workers.Go(func() { d.revive(n) })
	case "+", "-":
		at := max(slices.Index(rates, d.rate), 0)
		if key == "+" {
			at = min(at+1, len(rates)-1)
		} else {
			at = max(at-1, 0)
		}
		d.rate = rates[at]
		d.d.load.SetRate(d.rate)
	}
	return true
}

// injectFault kills or pauses n by calling how(), and adds the event to the on-screen log. It does
// nothing if n is down, or if the fault is a pause and n is already paused.
func (d *dashboard) injectFault(n *chaos.Node, what string, how func() error) {
	d.mu.Lock()
	led := countLedBy(d.replicas, n.Name)
	d.mu.Unlock()
	if s := n.State(); s == chaos.Down || s == chaos.Paused && what == "paused" {
		return
	}
	e := &faultEvent{text: fmt.Sprintf("%s %s (leader of %d of %d partitions)", n.Name, what, led, partitions), outage: d.d.load.Outage(what + " " + n.Name)}
	d.addEvent(e)
	if err := how(); err != nil {
		d.addEvent(&faultEvent{text: err.Error()})
	}
}

// revive resumes a paused node or restarts a killed one.
func (d *dashboard) revive(n *chaos.Node) {
	began := time.Now()
	switch n.State() {
	case chaos.Paused:
		if err := n.Resume(); err != nil {
			d.addEvent(&faultEvent{text: err.Error()})
			return
		}
		d.addEvent(&faultEvent{text: n.Name + " resumed and is catching up"})
	case chaos.Down:
		if err := n.Start(d.ctx); err != nil {
			if d.ctx.Err() == nil {
				d.addEvent(&faultEvent{text: err.Error()})
			}
			return
		}
		d.addEvent(&faultEvent{text: fmt.Sprintf("%s restarted in %.1f s and is catching up", n.Name, time.Since(began).Seconds())})
	}
}

// Draw implements screen.Page. It draws the nodes, the load and the event log.
func (d *dashboard) Draw(c *screen.Canvas) {
	if d.help {
		c.Help("millrace demo", helpText)
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	c.Line(screen.StyledText{Text: "millrace demo", Style: screen.Strong}, screen.StyledText{Text: "   one queue replicated across three local nodes"})
	c.Line(d.statusLine())
	c.Line()
	d.drawNodes(c)
	c.Line()
	d.drawLoad(c)
	c.Line()
	room := max(c.LinesLeft()-2, 0)
	for _, e := range d.events[max(len(d.events)-room, 0):] {
		c.Line(e.texts()...)
	}
	c.Bottom(1)
	c.Line(screen.Keys("1 2 3", "select", "k", "kill", "p", "pause", "r", "restart", "+ -", "load", "?", "help", "q", "quit")...)
}

// statusLine returns a one-line summary of the cluster's health.
func (d *dashboard) statusLine() screen.StyledText {
	up := 0
	for _, n := range d.d.cluster.Nodes {
		if n.State() == chaos.Up {
			up++
		}
	}
	switch {
	case up == nodes:
		return screen.StyledText{Text: "All nodes are up. Press k to kill the selected node.", Style: screen.Good}
	case up > nodes/2:
		return screen.StyledText{Text: "One node is down. The other two have a quorum and keep serving clients.", Style: screen.Warn}
	}
	return screen.StyledText{Text: "No quorum: publishing is blocked. Acknowledged messages are safe on disk.", Style: screen.Bad}
}

func (d *dashboard) drawNodes(c *screen.Canvas) {
	columns := []screen.Column{{Heading: "node", Width: 4}, {Heading: "state", Width: 9}}
	for p := range partitions {
		columns = append(columns, screen.Column{Heading: fmt.Sprint("partition ", p), Width: 13})
	}
	rows := make([][]screen.StyledText, nodes)
	for i, n := range d.d.cluster.Nodes {
		state := screen.StyledText{Text: string(n.State()), Style: screen.Bad}
		switch n.State() {
		case chaos.Up:
			state.Style = screen.Good
		case chaos.Starting:
			state.Style = screen.Warn
		}
		rows[i] = []screen.StyledText{{Text: n.Name}, state}
		for p := range partitions {
			rows[i] = append(rows[i], d.role(n, p))
		}
	}
	c.Table(columns, rows, d.selected)
}

// role returns the table cell that shows the node's role in a partition: leader, in sync or behind.
func (d *dashboard) role(n *chaos.Node, partition int) screen.StyledText {
	switch {
	case n.State() == chaos.Down || partition >= len(d.replicas):
		return screen.StyledText{Text: "-", Style: screen.Faint}
	case d.replicas[partition].Leader == n.Name:
		return screen.StyledText{Text: "leader", Style: screen.Strong}
	case slices.Contains(d.replicas[partition].InSync, n.Name):
		return screen.StyledText{Text: "in sync"}
	}
	return screen.StyledText{Text: "behind", Style: screen.Warn}
}

func (d *dashboard) drawLoad(c *screen.Canvas) {
	last := d.samples[len(d.samples)-1]
	before := d.samples[max(len(d.samples)-1-int(time.Second/pollInterval), 0)]
	perSecond := func(n int) string {
		return screen.Count(int(float64(n) / max(last.at.Sub(before.at).Seconds(), 0.001)))
	}
	var acknowledged, delivered []float64
	const width = 36
	for i := max(len(d.samples)-width, 1); i < len(d.samples); i++ {
		a, b := d.samples[i-1], d.samples[i]
		took := b.at.Sub(a.at).Seconds()
		acknowledged = append(acknowledged, float64(b.Acknowledged-a.Acknowledged)/took)
		delivered = append(delivered, float64(b.Delivered-a.Delivered)/took)
	}
	lost := screen.StyledText{Text: screen.Count(d.missing), Style: screen.Good}
	if d.missing > 0 {
		lost.Style = screen.Bad
	}
	c.Table([]screen.Column{{Heading: "messages", Width: 12}, {Heading: "total", Width: 11, Right: true}, {Heading: "rate/s", Width: 9, Right: true}, {Width: width}}, [][]screen.StyledText{
		{{Text: "acknowledged"}, {Text: screen.Count(last.Acknowledged)}, {Text: perSecond(last.Acknowledged - before.Acknowledged)}, {Text: screen.Spark(acknowledged)}},
		{{Text: "delivered"}, {Text: screen.Count(last.Delivered)}, {Text: perSecond(last.Delivered - before.Delivered)}, {Text: screen.Spark(delivered)}},
		{{Text: "lost"}, lost},
	}, -1)
	p50, p99 := d.d.load.Latency()
	load := "unthrottled"
	if d.rate > 0 {
		load = screen.Count(d.rate) + " messages/s"
	}
	c.Line(screen.StyledText{Text: fmt.Sprintf("ack latency: %.1f ms (p50), %.1f ms (p99); load: %s", milliseconds(p50), milliseconds(p99), load), Style: screen.Faint})
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func (e *faultEvent) texts() []screen.StyledText {
	line := []screen.StyledText{{Text: e.at.Format("15:04:05  "), Style: screen.Faint}, {Text: e.text}}
	if e.outage == nil {
		return line
	}
	select {
	case <-e.outage.Over():
		return append(line, screen.StyledText{Text: fmt.Sprintf(": recovered in %d ms", e.outage.Took().Milliseconds()), Style: screen.Good})
	default:
		return append(line, screen.StyledText{Text: fmt.Sprintf(": unavailable for %.1f s", time.Since(e.at).Seconds()), Style: screen.Warn})
	}
}

// helpText is the help screen. Each line must fit in 80 columns.
var helpText = []string{
	"Six publishers and three consumers use a queue with three partitions. Each",
	"partition has a replica on every node and one leader. A message is acknowledged",
	"once two nodes have it on disk, so any one node can fail without data loss.",
	"",
	"1 2 3, Up, Down   select a node",
	"k                 kill the node with SIGKILL, like a crash",
	"p                 pause the node with SIGSTOP, like a hung machine: its",
	"                  connections stay open, so its peers must detect the failure",
	"r                 restart a killed node, or resume a paused node",
	"+ -               increase or decrease the message rate",
	"q                 restart stopped nodes, check for lost messages, and quit",
	"Ctrl-C            quit immediately",
	"",
	"When its node fails, a publisher reconnects to another node and resends its",
	"unacknowledged messages. \"lost\" counts acknowledged messages never delivered.",
}
