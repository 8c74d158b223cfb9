package main

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/bench"
)

// table collects results: one row per figure, one cell per broker.
type table struct {
	suite   *suite
	brokers []string
	rows    []*row
}

type row struct {
	figure
	base   *row                 // the row that against names
	Name   string               `json:"name"`
	About  string               `json:"about"`
	Unit   string               `json:"unit"`
	Target float64              `json:"target,omitempty"`
	Values map[string][]float64 `json:"values"` // by broker; runs that did the work
	Failed map[string][]string  `json:"failed"` // why the others did not
}

func (t *table) record(w workload, broker string, r *bench.Result) {
	for _, f := range w.figures {
		i := slices.IndexFunc(t.rows, func(x *row) bool { return x.Name == f.name })
		if i < 0 {
			i = len(t.rows)
			t.rows = append(t.rows, &row{
				figure: f, base: t.find(f.against), Name: f.name, About: w.scenario.About, Unit: f.unit, Target: f.target,
				Values: map[string][]float64{}, Failed: map[string][]string{},
			})
		}
		x := t.rows[i]
		if len(r.Problems) > 0 {
			x.Failed[broker] = append(x.Failed[broker], r.Problems[0])
		} else if v := f.of(r); !math.IsNaN(v) && v != 0 {
			x.Values[broker] = append(x.Values[broker], v)
		}
	}
}

// find returns a row by its name; nil: none.
func (t *table) find(name string) *row {
	if i := slices.IndexFunc(t.rows, func(x *row) bool { return x.Name == name }); i >= 0 {
		return t.rows[i]
	}
	return nil
}

// by is what a broker's values are divided by to be shown.
func (x *row) by(broker string) float64 {
	by := 1.0
	switch {
	case x.against != "" && x.base == nil:
		return math.NaN()
	case x.against != "":
		by = bench.Median(x.base.Values[broker])
	case x.ratio && broker != "floor":
		by = bench.Median(x.Values["floor"])
	}
	if math.IsNaN(by) && x.against == "" {
		return 1
	}
	return by
}

// line is one run in one line.
func line(w workload, r *bench.Result) string {
	var b strings.Builder
	for _, f := range w.figures {
		unit := f.unit
		if f.against != "" {
			unit = "(not divided)"
		}
		name := strings.TrimSpace(strings.TrimPrefix(f.name, w.name))
		if name != "" {
			name += " "
		}
		fmt.Fprintf(&b, "%s%s %s, ", name, number(f.of(r)), strings.TrimSuffix(unit, " p99"))
	}
	if n := len(r.Stages); n > 0 {
		fmt.Fprintf(&b, "tool %s CPU-s/M", number(r.Stages[n-1].ToolPerM))
	}
	if len(r.Problems) > 0 {
		fmt.Fprintf(&b, "  NO FIGURE: %s", strings.Join(r.Problems, "; "))
	}
	return b.String()
}

// number with three digits.
func number(v float64) string {
	switch a := math.Abs(v); {
	case math.IsNaN(v):
		return "-"
	case a >= 1e6:
		return fmt.Sprintf("%.2fM", v/1e6)
	case a >= 1e5:
		return fmt.Sprintf("%.0fK", v/1e3)
	case a >= 100:
		return fmt.Sprintf("%.0f", v)
	case a >= 10:
		return fmt.Sprintf("%.1f", v)
	default:
		return fmt.Sprintf("%.2f", v)
	}
}

// cell shows a broker's median with its range, as a multiple of the floor where the row is one.
func (x *row) cell(broker string) string {
	v := x.Values[broker]
	if len(v) == 0 {
		if n := len(x.Failed[broker]); n > 0 {
			return "no figure"
		}
		return "-"
	}
	by := x.by(broker)
	s := number(bench.Median(v) / by)
	if len(v) > 1 {
		s += fmt.Sprintf(" (%s-%s)", number(slices.Min(v)/by), number(slices.Max(v)/by))
	}
	if n := len(x.Failed[broker]); n > 0 {
		s += fmt.Sprintf(" %d failed", n)
	}
	return s
}

// higher says whether more is better.
func (x *row) higher() bool { return x.Unit == "/s" || x.Unit == "GB/s" }

// misses says whether v is worse than the row's target.
func (x *row) misses(v float64) bool {
	return x.target > 0 && (x.higher() && v < x.target || !x.higher() && v > x.target)
}

// undivided tells whether the row has figures, and no floor to divide them by.
func (x *row) undivided() bool { return x.ratio && len(x.Values) > 0 && len(x.Values["floor"]) == 0 }

// aim is the target in words.
func (x *row) aim() string {
	switch {
	case x.target == 0 || x.undivided():
		return "-"
	case x.higher():
		return ">= " + number(x.target)
	}
	return "<= " + number(x.target)
}

func (x *row) unitOf() string {
	if x.ratio && !x.undivided() {
		return "x floor"
	}
	return x.Unit
}

func print(t *table, o options) error {
	var b strings.Builder
	switch o.format {
	case "json":
		e := json.NewEncoder(os.Stdout)
		e.SetIndent("", " ")
		return e.Encode(t.rows)
	case "markdown":
		t.write(&b, "| %s |\n", " | ", true)
	default:
		t.write(&b, "%s\n", "  ", false)
	}
	for _, l := range failures(t) {
		fmt.Fprintln(&b, "no figure:", l)
	}
	_, err := os.Stdout.WriteString(b.String())
	return err
}

// write makes one line per row.
func (t *table) write(b *strings.Builder, format, between string, rule bool) {
	head := []string{"workload", "unit", "target"}
	for _, b := range t.brokers {
		if b == "floor" {
			b = "floor (itself)"
		}
		head = append(head, b)
	}
	lines := [][]string{head}
	for _, x := range t.rows {
		cells := []string{x.Name, x.unitOf(), x.aim()}
		for _, b := range t.brokers {
			cells = append(cells, x.cell(b))
		}
		lines = append(lines, cells)
	}
	width := make([]int, len(head))
	for _, l := range lines {
		for i, c := range l {
			width[i] = max(width[i], len(c))
		}
	}
	for n, l := range lines {
		for i := range l {
			l[i] += strings.Repeat(" ", width[i]-len(l[i]))
		}
		fmt.Fprintf(b, format, strings.Join(l, between))
		if n == 0 && rule {
			dashes := make([]string, len(l))
			for i := range dashes {
				dashes[i] = "---"
			}
			fmt.Fprintf(b, format, strings.Join(dashes, between))
		}
	}
}
