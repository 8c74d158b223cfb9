package top

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/screen"
)

// drawEvery is how soon what has come is seen.
const drawEvery = 200 * time.Millisecond

// View shows a node on the terminal until its user has seen enough, and looks at it as often as
// said.
func View(ctx context.Context, node AdminClient, every time.Duration) error {
	ctx, cancel := context.WithCancel(ctx)
	v := &dashboard{ctx: ctx, every: every, source: Sampler{Node: node}, changed: make(chan struct{}, 1)}
	v.working.Go(v.look)
	v.working.Go(v.count)
	err := screen.Run(ctx, v, min(every, drawEvery))
	cancel()
	v.working.Wait()
	return err
}

// dashboard is the page. The goroutine that draws has what is not guarded.
type dashboard struct {
	ctx     context.Context // ends with the page
	every   time.Duration
	source  Sampler // of look
	working sync.WaitGroup
	changed chan struct{} // has something when look is to look at once

	at     int             // in lists
	states [4]listTabState // of each list
	counts atomic.Bool     // the list is one of those that the node has to count for
	typing bool            // the filter
	help   bool

	mu      sync.Mutex
	latest  *Sample // guarded by mu, as what follows; nil before the first
	busy    TopTalkers
	err     error // of the last look
	history []Rates
	opened  string // what is looked at closely, of the list opener; "": nothing
	opener  *listTab
	details []detailTable
}

// look makes samples until the page ends.
func (v *dashboard) look() {
	tick := time.NewTicker(v.every)
	defer tick.Stop()
	for due := true; ; {
		if due {
			ctx, cancel := context.WithTimeout(v.ctx, max(v.every, 5*time.Second))
			x, err := v.source.Look(ctx)
			cancel()
			v.take(x, err)
		}
		v.lookClosely()
		select {
		case <-tick.C:
			due = true
		case <-v.changed:
			due = false
		case <-v.ctx.Done():
			return
		}
	}
}

// count has the node count who is busy while somebody looks at that.
func (v *dashboard) count() {
	for v.ctx.Err() == nil {
		var err error
		if v.counts.Load() {
			var b TopTalkers
			if b, err = Count(v.ctx, v.source.Node, v.every); err == nil {
				v.mu.Lock()
				v.busy = b
				v.mu.Unlock()
				continue
			}
		}
		select {
		case <-time.After(drawEvery):
		case <-v.ctx.Done():
		}
	}
}

func (v *dashboard) take(x *Sample, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.err = err; err != nil {
		return
	}
	if v.latest != nil { // the first has no rates
		v.history = append(v.history, x.Rates)
		v.history = v.history[max(len(v.history)-sparkWidth, 0):]
	}
	v.latest = x
}

// lookClosely asks about what is opened.
func (v *dashboard) lookClosely() {
	v.mu.Lock()
	name, l := v.opened, v.opener
	v.mu.Unlock()
	if name == "" {
		return
	}
	ctx, cancel := context.WithTimeout(v.ctx, 5*time.Second)
	defer cancel()
	details, err := l.open(ctx, v.source.Node, name)
	if err != nil {
		details = []detailTable{{title: err.Error()}}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.opened == name {
		v.details = details
	}
}

// open looks closely at something of a list, or at nothing any more.
func (v *dashboard) open(l *listTab, name string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.opened, v.opener, v.details = name, l, nil
	select {
	case v.changed <- struct{}{}:
	default:
	}
}

// Key obeys one.
func (v *dashboard) Key(key string) bool {
	state, l := &v.states[v.at], &lists[v.at]
	switch {
	case v.typing:
		v.typing = state.edit(key)
	case v.help:
		v.help = false
	case key == "q":
		return false
	case key == "?" || key == "h":
		v.help = true
	case v.isOpen():
		if key == "Esc" || key == "Left" || key == "Backspace" {
			v.open(nil, "")
		}
	case key == "Tab" || key == "Right":
		v.at = (v.at + 1) % len(lists)
	case key == "Left":
		v.at = (v.at + len(lists) - 1) % len(lists)
	case key == "/":
		v.typing = true
	case key == "Enter":
		if l.open != nil && state.name != "" {
			v.open(l, state.name)
		}
	default:
		state.key(key, len(l.columns))
	}
	return true
}

func (v *dashboard) isOpen() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.opened != ""
}

// sparkWidth fits twice into 80 columns beside the numbers.
const sparkWidth = 21

// Draw draws what is known.
func (v *dashboard) Draw(c *screen.Canvas) {
	if v.help {
		c.Help("millrace top", helpText)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	x := v.latest
	title := []screen.StyledText{{Text: "millrace top", Style: screen.Strong}}
	if x != nil {
		title = append(title, screen.StyledText{Text: fmt.Sprintf("   node %s, version %s, %s", x.Node, x.Version, x.Time.Format("15:04:05"))})
		if !x.Started.IsZero() {
			title = append(title, screen.StyledText{Text: ", up " + screen.Span(x.Time.Sub(x.Started))})
		}
	}
	c.Line(title...)
	if v.err != nil {
		c.Line(screen.StyledText{Text: v.err.Error(), Style: screen.Bad})
	}
	if x == nil {
		return
	}
	v.drawRates(c)
	drawState(c, x)
	drawAlarms(c, x.Alarms)
	c.Line()
	if v.opened != "" {
		c.Line(screen.StyledText{Text: v.opener.one + " " + v.opened, Style: screen.Strong})
		for _, t := range v.details {
			t.draw(c)
		}
		c.Bottom(1)
		c.Line(screen.Keys("Esc", "back", "?", "help", "q", "end")...)
		return
	}
	var tabs []screen.StyledText
	for i := range lists {
		style := screen.Faint
		if i == v.at {
			style = screen.Strong
		}
		tabs = append(tabs, screen.StyledText{Text: lists[i].name + "   ", Style: style})
	}
	state := &v.states[v.at]
	if v.typing || state.filter != "" {
		tabs = append(tabs, screen.StyledText{Text: "with /" + state.filter, Style: screen.Warn})
	}
	c.Line(tabs...)
	v.counts.Store(lists[v.at].counted)
	shown := *x
	shown.TopTalkers = v.busy
	state.draw(c, &lists[v.at], &shown)
	c.Bottom(1)
	if v.typing {
		c.Line(screen.Keys("Enter", "keep the filter", "Esc", "clear it")...)
	} else {
		c.Line(screen.Keys("Tab", "next list", "Enter", "open", "s", "sort", "r", "reverse", "/", "filter", "?", "help", "q", "end")...)
	}
}

func (v *dashboard) drawRates(c *screen.Canvas) {
	spark := func(of func(Rates) float64) screen.StyledText {
		values := make([]float64, len(v.history))
		for i, r := range v.history {
			values[i] = of(r)
		}
		return screen.StyledText{Text: screen.Spark(values)}
	}
	count := func(n float64) screen.StyledText { return screen.StyledText{Text: screen.Count(int(n + 0.5))} }
	r := v.latest.Rates
	c.Table([]screen.Column{
		{Heading: "a second", Width: 8}, {Heading: "in", Width: 9, Right: true}, {Width: sparkWidth}, {Heading: "out", Width: 9, Right: true}, {Width: sparkWidth},
	}, [][]screen.StyledText{
		{{Text: "messages"}, count(r.MessagesIn), spark(func(r Rates) float64 { return r.MessagesIn }), count(r.MessagesOut), spark(func(r Rates) float64 { return r.MessagesOut })},
		{{Text: "queues"}, count(r.QueueIn), spark(func(r Rates) float64 { return r.QueueIn }), count(r.QueueOut), spark(func(r Rates) float64 { return r.QueueOut })},
		{
			{Text: "bytes"}, {Text: screen.Size(r.BytesIn)}, spark(func(r Rates) float64 { return r.BytesIn }),
			{Text: screen.Size(r.BytesOut)}, spark(func(r Rates) float64 { return r.BytesOut }),
		},
	}, -1)
}

// drawState says in lines what is there, and what is amiss.
func drawState(c *screen.Canvas, x *Sample) {
	n := func(n uint64) string { return screen.Count(int(n)) }
	c.Line(screen.StyledText{Text: fmt.Sprintf("%s clients connected, %.0f a second come; %s sessions, %s subscriptions", n(x.Connected), x.Rates.Connects, n(x.Sessions), n(x.Subscriptions))})
	memory := screen.Size(float64(x.Memory.Used)) + " of memory"
	if x.Memory.Limit > 0 {
		memory = screen.Size(float64(x.Memory.Used)) + " of " + screen.Size(float64(x.Memory.Limit)) + " memory"
	}
	disk := screen.StyledText{Text: ", " + screen.Size(float64(x.Disk.Free)) + " of disk free"}
	if x.Disk.Full {
		disk = screen.StyledText{Text: ", the disk is full: less than " + screen.Size(float64(x.Disk.MinFree)) + " free", Style: screen.Bad}
	}
	c.Line(screen.StyledText{Text: memory}, disk)
	for _, l := range []struct {
		what   string
		rate   float64
		counts map[string]uint64
	}{{"dropped", x.Rates.Dropped, x.Dropped}, {"refused", x.Rates.Refused, x.Refused}} {
		style, since := screen.Plain, []string{}
		if l.rate > 0 {
			style = screen.Warn
		}
		for _, reason := range most(l.counts) {
			since = append(since, n(l.counts[reason])+" "+strings.ReplaceAll(reason, "_", " "))
		}
		text := fmt.Sprintf("%s %s a second", l.what, screen.Count(int(l.rate+0.5)))
		if len(since) > 0 {
			text += "; since the start " + strings.Join(since, ", ")
		}
		c.Line(screen.StyledText{Text: text, Style: style})
	}
}

// mostAlarms is how many lines they may take from the lists.
const mostAlarms = 5

func drawAlarms(c *screen.Canvas, all []admin.Alarm) {
	for _, a := range all[:min(len(all), mostAlarms)] {
		style, text := screen.Warn, a.Text
		if a.Severity == "critical" {
			style = screen.Bad
		}
		if a.Subject != "" {
			text = a.Subject + ": " + text
		}
		c.Line(screen.StyledText{Text: text, Style: style})
	}
	if more := len(all) - mostAlarms; more > 0 {
		c.Line(screen.StyledText{Text: fmt.Sprintf("and %d more that somebody should look at", more), Style: screen.Warn})
	}
}

// helpText is of lines that fit 80 columns.
var helpText = []string{
	"Rates are those between two looks at the node; the bars have one look each.",
	"Dropped is what a subscriber did not get, refused is who could not connect and",
	"what could not be published, by the reason. Below them is what somebody should",
	"look at: what it was about, and why.",
	"",
	"Tab, left, right   go to another list",
	"up, down, PgUp, PgDn, Home, End   choose a line",
	"Enter   open it: what is inside, Esc goes back",
	"s   sort by the next column",
	"r   the other way round",
	"/   show the names with a text in them only",
	"q   end",
}
