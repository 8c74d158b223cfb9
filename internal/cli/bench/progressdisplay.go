package bench

import (
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/screen"
)

// ProgressDisplay shows the progress of a run. On a terminal it redraws a few lines in place.
// Otherwise it prints one line periodically.
type ProgressDisplay struct {
	w        io.Writer
	terminal bool
	title    string
	drawn    int // number of lines currently on the terminal
	history  []float64
	stage    int
	lastLine time.Time
}

// plainEvery is the interval between progress lines when the output is not a terminal.
const plainEvery = 5 * time.Second

// NewProgressDisplay returns a display that writes to f. It detects whether f is a terminal.
func NewProgressDisplay(f *os.File, title string) *ProgressDisplay {
	info, err := f.Stat()
	return &ProgressDisplay{w: f, title: title, terminal: err == nil && info.Mode()&os.ModeCharDevice != 0 && os.Getenv("TERM") != "dumb", stage: -1}
}

// Show updates the display. It can be used as Options.Progress.
func (d *ProgressDisplay) Show(p Progress) {
	if p.Index != d.stage {
		d.stage, d.history = p.Index, nil
		d.lastLine = time.Time{}
	}
	if !d.terminal {
		if time.Since(d.lastLine) >= plainEvery {
			d.lastLine = time.Now()
			fmt.Fprintln(d.w, p.Line())
		}
		return
	}
	d.history = append(d.history, max(p.Point.Received, p.Point.Acked, p.Point.Opened))
	if n := len(d.history) - sparkWidth; n > 0 {
		d.history = d.history[n:]
	}
	d.draw(d.lines(p))
}

// Clear erases the progress lines from the terminal.
func (d *ProgressDisplay) Clear() {
	if d.terminal && d.drawn > 0 {
		fmt.Fprintf(d.w, "\x1b[%dA\x1b[J", d.drawn)
		d.drawn = 0
	}
}

func (d *ProgressDisplay) draw(lines []string) {
	var b strings.Builder
	// Disable line wrapping, because a wrapped line would misplace the next redraw.
	b.WriteString("\x1b[?7l")
	if d.drawn > 0 {
		fmt.Fprintf(&b, "\x1b[%dA", d.drawn)
	}
	for _, l := range lines {
		b.WriteString(l + "\x1b[K\n")
	}
	b.WriteString("\x1b[J\x1b[?7h")
	d.drawn = len(lines)
	_, _ = io.WriteString(d.w, b.String()) // if the terminal closes, the process exits anyway
}

// These widths keep every line within 80 columns.
const (
	barWidth   = 28
	sparkWidth = 60
)

func (d *ProgressDisplay) lines(p Progress) []string {
	full := min(barWidth, max(0, int(p.Done*barWidth+0.5)))
	left := ""
	if p.Left > 0 {
		left = ", " + p.Left.Round(time.Second).String() + " left"
	}
	q := p.Point
	lines := []string{
		"\x1b[1m" + d.title + "\x1b[0m",
		fmt.Sprintf("stage %d of %d  %-10s %s%s %3.0f%%  %s%s", p.Index+1, p.Stages, p.Stage,
			strings.Repeat("█", full), strings.Repeat("░", barWidth-full), p.Done*100, p.Elapsed.Round(time.Second), left),
		fmt.Sprintf("  per second  %7s received %7s sent %7s acked %7s connected", si(q.Received), si(q.Sent), si(q.Acked), si(q.Opened)),
		fmt.Sprintf("  latency     p50 %s  p99 %s  max %s", ms(q.P50), ms(q.P99), ms(q.Max)),
		fmt.Sprintf("  connections %d", p.Connected),
	}
	if q.RSS > 0 {
		lines = append(lines, fmt.Sprintf("  broker      %.2f cores  %s", q.Cores, mega(q.RSS)))
	}
	if n := p.errorCount(); n > 0 {
		lines = append(lines, fmt.Sprintf("  errors      \x1b[31m%d\x1b[0m  most frequent: %s", n, sortedErrors(p.Errors)[0].Text))
	}
	return append(lines, "  throughput  "+screen.Spark(d.history))
}
