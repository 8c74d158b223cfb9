package main

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// table collects results, with one row per metric and one column per broker.
type table struct {
	suite   *suite
	brokers []string
	rows    []*row
}

type row struct {
	figure
	base   *row                 // reference row, named by figure.against
	Name   string               `json:"name"`
	About  string               `json:"about"`
	Unit   string               `json:"unit"`
	Target float64              `json:"target,omitempty"`
	Values map[string][]float64 `json:"values"` // values from successful runs, by broker
	Failed map[string][]string  `json:"failed"` // errors from failed runs, by broker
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

// find returns the row with the given name, or nil if there is none.
func (t *table) find(name string) *row {
	if i := slices.IndexFunc(t.rows, func(x *row) bool { return x.Name == name }); i >= 0 {
		return t.rows[i]
	}
	return nil
}

// divisor returns the number by which a broker's values are divided for display. If r is shown
// relative to a reference row, that is the broker's median in the reference row, or NaN if that row
// has no values. If r is shown relative to the floor, it is the median of the floor. Otherwise it
// is 1.
func (r *row) divisor(broker string) float64 {
	by := 1.0
	switch {
	case r.against != "" && r.base == nil:
		return math.NaN()
	case r.against != "":
		by = bench.Median(r.base.Values[broker])
	case r.ratio && broker != "floor":
		by = bench.Median(r.Values["floor"])
	}
	if math.IsNaN(by) && r.against == "" {
		return 1
	}
	return by
}

// formatRun returns a one-line summary of a run.
func formatRun(w workload, r *bench.Result) string {
	var b strings.Builder
	for _, f := range w.figures {
		unit := f.unit
		if f.against != "" {
			unit = "(absolute value)"
		}
		name := strings.TrimSpace(strings.TrimPrefix(f.name, w.name))
		if name != "" {
			name += " "
		}
		fmt.Fprintf(&b, "%s%s %s, ", name, formatNumber(f.of(r)), strings.TrimSuffix(unit, " p99"))
	}
	if n := len(r.Stages); n > 0 && r.Stages[n-1].ToolPerM > 0 {
		fmt.Fprintf(&b, "load generator %s CPU-s/M", formatNumber(r.Stages[n-1].ToolPerM))
	}
	line := strings.TrimSuffix(b.String(), ", ")
	if len(r.Problems) > 0 {
		line += "  NO RESULT: " + strings.Join(r.Problems, "; ")
	}
	return line
}

// formatNumber formats v with about three significant digits, using the suffixes K and M for large
// values.
func formatNumber(v float64) string {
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

// cell formats a broker's median and range, scaled by the row's divisor.
func (r *row) cell(broker string) string {
	v := r.Values[broker]
	if len(v) == 0 {
		if n := len(r.Failed[broker]); n > 0 {
			return "no result"
		}
		return "-"
	}
	by := r.divisor(broker)
	s := formatNumber(bench.Median(v) / by)
	if len(v) > 1 {
		s += fmt.Sprintf(" (%s-%s)", formatNumber(slices.Min(v)/by), formatNumber(slices.Max(v)/by))
	}
	if n := len(r.Failed[broker]); n > 0 {
		s += fmt.Sprintf(" %d failed", n)
	}
	return s
}

// higherIsBetter reports whether larger values are better in this row.
func (r *row) higherIsBetter() bool { return r.Unit == "/s" || r.Unit == "GB/s" }

// missesTarget reports whether v is worse than the row's target.
func (r *row) missesTarget(v float64) bool {
	return r.target > 0 && (r.higherIsBetter() && v < r.target || !r.higherIsBetter() && v > r.target)
}

// lacksFloor reports whether the row should be shown relative to the floor, but has values only for
// other brokers.
func (r *row) lacksFloor() bool { return r.ratio && len(r.Values) > 0 && len(r.Values["floor"]) == 0 }

// formatTarget returns the row's target as text, such as "<= 1.50", or "-" if no target applies.
func (r *row) formatTarget() string {
	switch {
	case r.target == 0 || r.lacksFloor():
		return "-"
	case r.higherIsBetter():
		return ">= " + formatNumber(r.target)
	}
	return "<= " + formatNumber(r.target)
}

func (r *row) unitOf() string {
	if r.ratio && !r.lacksFloor() {
		return "x floor"
	}
	return r.Unit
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
		fmt.Fprintln(&b, "no result:", l)
	}
	_, err := os.Stdout.WriteString(b.String())
	return err
}

// write formats the table with aligned columns. If the last argument is true, a Markdown separator
// line follows the header.
func (t *table) write(b *strings.Builder, format, between string, rule bool) {
	head := []string{"workload", "unit", "target"}
	for _, b := range t.brokers {
		if b == "floor" {
			b = "floor (absolute)"
		}
		head = append(head, b)
	}
	lines := [][]string{head}
	for _, x := range t.rows {
		cells := []string{x.Name, x.unitOf(), x.formatTarget()}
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
