package top

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/screen"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// drawInterval is the longest time between redraws.
const drawInterval = 200 * time.Millisecond

// View shows live metrics of a node on the terminal, sampled at the given interval. It returns when
// the user quits or ctx is canceled.
func View(ctx context.Context, node AdminClient, every time.Duration) error {
	ctx, cancel := context.WithCancel(ctx)
	v := &dashboard{ctx: ctx, interval: every, source: Sampler{Node: node}, changed: make(chan struct{}, 1)}
	v.workers.Go(v.sampleLoop)
	v.workers.Go(v.topTalkersLoop)
	err := screen.Run(ctx, v, min(every, drawInterval))
	cancel()
	v.workers.Wait()
	return err
}

// dashboard is the screen.Page of `millrace top`. UI state that is not guarded by mu may be
// accessed only by the drawing goroutine.
type dashboard struct {
	ctx      context.Context // canceled when the view closes
	interval time.Duration
	source   Sampler // used only by sampleLoop
	workers  sync.WaitGroup
	changed  chan struct{} // wakes sampleLoop to fetch details immediately

	tab             int             // index of the current tab in lists
	states          [4]listTabState // one per tab
	needsTopTalkers atomic.Bool     // whether the current tab needs TopTalkers
	typing          bool            // whether the user is editing the filter
	help            bool

	mu        sync.Mutex
	latest    *Sample // nil before the first sample; mu guards this and the following fields
	busy      TopTalkers
	err       error // error from the last sample
	history   []Rates
	opened    string // name of the row shown in the detail view, or "" if it is closed
	openedTab *listTab
	details   []detailTable
}

// sampleLoop samples the node and refreshes the detail view until the view closes.
func (d *dashboard) sampleLoop() {
	tick := time.NewTicker(d.interval)
	defer tick.Stop()
	for due := true; ; {
		if due {
			ctx, cancel := context.WithTimeout(d.ctx, max(d.interval, 5*time.Second))
			x, err := d.source.Sample(ctx)
			cancel()
			d.recordSample(x, err)
		}
		d.refreshDetails()
		select {
		case <-tick.C:
			due = true
		case <-d.changed:
			due = false
		case <-d.ctx.Done():
			return
		}
	}
}

// topTalkersLoop measures the busiest clients and topics while a tab shows them. It returns when
// the view closes.
func (d *dashboard) topTalkersLoop() {
	for d.ctx.Err() == nil {
		var err error
		if d.needsTopTalkers.Load() {
			var b TopTalkers
			b, err = MeasureTopTalkers(d.ctx, d.source.Node, d.interval)
			if err == nil {
				d.mu.Lock()
				d.busy = b
				d.mu.Unlock()
				continue
			}
		}
		clock.Sleep(d.ctx, drawInterval)
	}
}

func (d *dashboard) recordSample(x *Sample, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.err = err
	if err != nil {
		return
	}
	if d.latest != nil { // the first sample has no rates
		d.history = append(d.history, x.Rates)
		d.history = d.history[max(len(d.history)-sparkWidth, 0):]
	}
	d.latest = x
}

// refreshDetails fetches the data for the detail view, if it is open.
func (d *dashboard) refreshDetails() {
	d.mu.Lock()
	name, l := d.opened, d.openedTab
	d.mu.Unlock()
	if name == "" {
		return
	}
	ctx, cancel := context.WithTimeout(d.ctx, 5*time.Second)
	defer cancel()
	details, err := l.open(ctx, d.source.Node, name)
	if err != nil {
		details = []detailTable{{title: err.Error()}}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.opened == name {
		d.details = details
	}
}

// open shows the detail view for the named row of l. An empty name closes the detail view.
func (d *dashboard) open(l *listTab, name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.opened = name
	d.openedTab = l
	d.details = nil
	wake.Signal(d.changed)
}

// Key implements screen.Page. It handles a key press and returns false to quit.
func (d *dashboard) Key(key string) bool {
	state, l := &d.states[d.tab], &lists[d.tab]
	switch {
	case d.typing:
		d.typing = state.editFilter(key)
	case d.help:
		d.help = false
	case key == "q":
		return false
	case key == "?" || key == "h":
		d.help = true
	case d.isOpen():
		if key == "Esc" || key == "Left" || key == "Backspace" {
			d.open(nil, "")
		}
	case key == "Tab" || key == "Right":
		d.tab = (d.tab + 1) % len(lists)
	case key == "Left":
		d.tab = (d.tab + len(lists) - 1) % len(lists)
	case key == "/":
		d.typing = true
	case key == "Enter":
		if l.open != nil && state.name != "" {
			d.open(l, state.name)
		}
	default:
		state.handleKey(key, len(l.columns))
	}
	return true
}

func (d *dashboard) isOpen() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.opened != ""
}

// sparkWidth is the width of a sparkline. Two sparklines and their numbers fit in 80 columns.
const sparkWidth = 21

// Draw implements screen.Page. It draws the latest sample.
func (d *dashboard) Draw(c *screen.Canvas) {
	if d.help {
		c.Help("millrace top", helpText)
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	x := d.latest
	title := []screen.StyledText{{Text: "millrace top", Style: screen.Strong}}
	if x != nil {
		scope := "node " + x.Node
		if len(x.Load) > 1 {
			scope = fmt.Sprintf("cluster of %d nodes", len(x.Load)+len(x.Missing))
		}
		title = append(title, screen.StyledText{Text: fmt.Sprintf("   %s, version %s, %s", scope, x.Version, x.Time.Format("15:04:05"))})
		if len(x.Missing) > 0 {
			title = append(title, screen.StyledText{Text: ", partial: no response from " + strings.Join(x.Missing, ", "), Style: screen.Bad})
		}
		if !x.Started.IsZero() {
			title = append(title, screen.StyledText{Text: ", up " + screen.Span(x.Time.Sub(x.Started))})
		}
	}
	c.Line(title...)
	if d.err != nil {
		c.Line(screen.StyledText{Text: d.err.Error(), Style: screen.Bad})
	}
	if x == nil {
		return
	}
	d.drawRates(c)
	drawState(c, x)
	drawAlarms(c, x.Alarms)
	c.Line()
	if d.opened != "" {
		c.Line(screen.StyledText{Text: d.openedTab.itemNoun + " " + d.opened, Style: screen.Strong})
		for _, t := range d.details {
			t.draw(c)
		}
		c.Bottom(1)
		c.Line(screen.Keys("Esc", "back", "?", "help", "q", "quit")...)
		return
	}
	var tabs []screen.StyledText
	for i := range lists {
		style := screen.Faint
		if i == d.tab {
			style = screen.Strong
		}
		tabs = append(tabs, screen.StyledText{Text: lists[i].name + "   ", Style: style})
	}
	state := &d.states[d.tab]
	if d.typing || state.filter != "" {
		tabs = append(tabs, screen.StyledText{Text: "filter: /" + state.filter, Style: screen.Warn})
	}
	c.Line(tabs...)
	d.needsTopTalkers.Store(lists[d.tab].usesTopTalkers)
	shown := *x
	shown.TopTalkers = d.busy
	state.draw(c, &lists[d.tab], &shown)
	c.Bottom(1)
	if d.typing {
		c.Line(screen.Keys("Enter", "apply filter", "Esc", "clear filter")...)
	} else {
		c.Line(screen.Keys("Tab", "next tab", "Enter", "details", "s", "sort", "r", "reverse", "/", "filter", "?", "help", "q", "quit")...)
	}
}

func (d *dashboard) drawRates(c *screen.Canvas) {
	spark := func(of func(Rates) float64) screen.StyledText {
		values := make([]float64, len(d.history))
		for i, r := range d.history {
			values[i] = of(r)
		}
		return screen.StyledText{Text: screen.Spark(values)}
	}
	count := func(n float64) screen.StyledText { return screen.StyledText{Text: screen.Count(int(n + 0.5))} }
	r := d.latest.Rates
	c.Table([]screen.Column{
		{Heading: "rate/s", Width: 8}, {Heading: "in", Width: 9, Right: true}, {Width: sparkWidth}, {Heading: "out", Width: 9, Right: true}, {Width: sparkWidth},
	}, [][]screen.StyledText{
		{{Text: "messages"}, count(r.MessagesIn), spark(func(r Rates) float64 { return r.MessagesIn }), count(r.MessagesOut), spark(func(r Rates) float64 { return r.MessagesOut })},
		{{Text: "queues"}, count(r.QueueIn), spark(func(r Rates) float64 { return r.QueueIn }), count(r.QueueOut), spark(func(r Rates) float64 { return r.QueueOut })},
		{
			{Text: "bytes"}, {Text: screen.Size(r.BytesIn)}, spark(func(r Rates) float64 { return r.BytesIn }),
			{Text: screen.Size(r.BytesOut)}, spark(func(r Rates) float64 { return r.BytesOut }),
		},
	}, -1)
}

// drawState draws the client counts, memory and disk usage, and the drop and refusal counters.
func drawState(c *screen.Canvas, x *Sample) {
	n := func(n uint64) string { return screen.Count(int(n)) }
	c.Line(screen.StyledText{Text: fmt.Sprintf("%s clients connected, %.0f connects/s; %s sessions, %s subscriptions", n(x.Connected), x.Rates.Connects, n(x.Sessions), n(x.Subscriptions))})
	memory := screen.Size(float64(x.Memory.Used)) + " memory used"
	if x.Memory.Limit > 0 {
		memory = screen.Size(float64(x.Memory.Used)) + " of " + screen.Size(float64(x.Memory.Limit)) + " memory used"
	}
	disk := screen.StyledText{Text: ", " + screen.Size(float64(x.Disk.Free)) + " disk free"}
	if x.Disk.Full {
		disk = screen.StyledText{Text: ", disk full: less than " + screen.Size(float64(x.Disk.MinFree)) + " free", Style: screen.Bad}
	}
	c.Line(screen.StyledText{Text: memory}, disk)
	l := &x.Latency
	c.Line(screen.StyledText{Text: "p50/p99 ms: deliver " + formatPercentiles(l.Delivery) + ", acknowledge " + formatPercentiles(l.Ack) + ", disk sync " + formatPercentiles(l.Disk)})
	for _, l := range []struct {
		what   string
		rate   float64
		counts map[string]uint64
	}{{"dropped", x.Rates.Dropped, x.Dropped}, {"refused", x.Rates.Refused, x.Refused}} {
		style, since := screen.Plain, []string{}
		if l.rate > 0 {
			style = screen.Warn
		}
		for _, reason := range keysByCount(l.counts) {
			since = append(since, n(l.counts[reason])+" "+strings.ReplaceAll(reason, "_", " "))
		}
		text := fmt.Sprintf("%s %s/s", l.what, screen.Count(int(l.rate+0.5)))
		if len(since) > 0 {
			text += "; since startup: " + strings.Join(since, ", ")
		}
		c.Line(screen.StyledText{Text: text, Style: style})
	}
}

func formatPercentiles(p adminapi.Percentiles) string {
	if p.P99 == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f/%.1f", p.P50, p.P99)
}

// maxAlarms limits the number of alarms shown, to leave space for the tabs.
const maxAlarms = 5

func drawAlarms(c *screen.Canvas, all []adminapi.Alarm) {
	for _, a := range all[:min(len(all), maxAlarms)] {
		style, text := screen.Warn, a.Text
		if a.Severity == "critical" {
			style = screen.Bad
		}
		if a.Subject != "" {
			text = a.Subject + ": " + text
		}
		c.Line(screen.StyledText{Text: text, Style: style})
	}
	if more := len(all) - maxAlarms; more > 0 {
		c.Line(screen.StyledText{Text: fmt.Sprintf("and %d more alarms", more), Style: screen.Warn})
	}
}

// helpText is the help screen. Each line must fit in 80 columns.
var helpText = []string{
	"Rates are averaged over the refresh interval. Each bar is one interval.",
	"\"dropped\" counts messages that were not delivered to a subscriber, by reason.",
	"\"refused\" counts refused connections and rejected publishes, by reason.",
	"Active alarms are listed below these counters.",
	"",
	"Tab, Left, Right                  switch tabs",
	"Up, Down, PgUp, PgDn, Home, End   select a row",
	"Enter                             show details (Esc to go back)",
	"s                                 sort by the next column",
	"r                                 reverse the sort order",
	"/                                 filter by name",
	"q                                 quit",
}
