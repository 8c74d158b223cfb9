package bench

import (
	_ "embed"
	"fmt"
	"html"
	"math"
	"os"
	"path/filepath"
	"strings"
)

//go:embed report.css
var reportStyle string

// WriteReport writes index.html and results.json to dir. The HTML page is self-contained and needs
// neither JavaScript nor network access.
func WriteReport(dir string, results ...*Result) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	data, err := os.Create(filepath.Join(dir, "results.json"))
	if err != nil {
		return err
	}
	defer data.Close()
	if err := WriteResults(data, results...); err != nil {
		return err
	}
	var page reportPage
	page.writeResults(results)
	if err := os.WriteFile(filepath.Join(dir, "index.html"), []byte(page.String()), 0o644); err != nil {
		return err
	}
	return data.Close()
}

// reportPage builds the HTML report. It does not use html/template, which would add 6 MB to the
// binary by keeping the linker from removing unused methods.
type reportPage struct{ strings.Builder }

// writeMarkup appends markup, with each %s replaced by the corresponding value, escaped for HTML.
func (p *reportPage) writeMarkup(markup string, values ...any) {
	escaped := make([]any, len(values))
	for i, v := range values {
		escaped[i] = html.EscapeString(fmt.Sprint(v))
	}
	fmt.Fprintf(p, markup+"\n", escaped...)
}

// writeTable appends a table with a header row.
func (p *reportPage) writeTable(header []any, rows ...[]any) {
	p.writeMarkup(`<div class="scroll"><table><tr>`+strings.Repeat("<th>%s", len(header)), header...)
	for _, row := range rows {
		p.writeMarkup("<tr>"+strings.Repeat("<td>%s", len(row)), row...)
	}
	p.writeMarkup("</table></div>")
}

// writeResults appends the whole document, with one section for each result.
func (p *reportPage) writeResults(results []*Result) {
	scenario, m := &results[0].Scenario, &results[0].Machine
	p.writeMarkup(`<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>%s: load report</title>`, scenario.Name)
	p.WriteString("<style>\n" + reportStyle + "</style>\n")
	p.writeMarkup("<h1>%s</h1>\n<p>%s</p>", scenario.Name, scenario.About)
	machine := fmt.Sprintf("%s, %d cores, %.0f GiB, Linux %s, %s", m.CPU, m.Cores, math.Round(float64(m.Memory)/(1<<30)), m.Kernel, m.Go)
	if m.Commit != "" {
		machine += ", commit " + m.Commit
	}
	p.writeMarkup(`<p class="dim">%s</p>`, machine)
	for i, r := range results {
		title := r.title()
		if len(results) > 1 {
			title = fmt.Sprintf("%s, run %d", title, i+1)
		}
		p.writeResult(title, r)
	}
	p.writeMarkup(`<p class="dim">Latency is measured from each message's scheduled send time. Shaded areas are warm-up and drain, ` +
		`which are excluded from the results. The raw data is in <a href="results.json">results.json</a>.</p>` + "\n</html>")
}

func (p *reportPage) writeResult(title string, r *Result) {
	workers := "workers"
	if r.Workers == 1 {
		workers = "worker"
	}
	p.writeMarkup("<h2>%s</h2>", title)
	p.writeMarkup(`<p class="dim">%s, MQTT %s over %s, %s %s, load average at start %s</p>`,
		r.Began.UTC().Format("2006-01-02 15:04 MST"), r.Target.Version, r.Target.Transport, r.Workers, workers, r.Machine.Load)
	if r.Command != "" {
		p.writeMarkup("<p><code>%s</code></p>", r.Command)
	}
	if len(r.Problems) == 0 {
		p.writeMarkup(`<p class="good">No problems.</p>`)
	} else {
		p.writeMarkup(`<p class="bad">The results below are unreliable because of these failures:</p><ul class="bad">`)
		for _, problem := range r.Problems {
			p.writeMarkup("<li>%s</li>", problem)
		}
		p.writeMarkup("</ul>")
	}
	if c := r.Check; c.Expected != 0 {
		p.writeTable([]any{"check", "expected", "received", "lost", "duplicates", "out of order", "corrupt"},
			[]any{"deliveries", c.Expected, c.Received, c.Lost, c.Duplicates, c.Reordered, c.Corrupt})
	}
	if s := r.Setup; s.Established != 0 {
		p.writeTable(append([]any{"setup", "established", "failed"}, latencyColumns...),
			append([]any{"connections", s.Established, s.Failed}, formatLatencyCells(s.ConnectTime)...))
	}
	for i := range r.Stages {
		p.writeStage(&r.Stages[i])
	}
}

func (p *reportPage) writeStage(s *StageResult) {
	if s.Interrupted {
		p.writeMarkup(`<h3>%s <span class="bad">(interrupted)</span></h3>`, s.Name)
	} else {
		p.writeMarkup("<h3>%s</h3>", s.Name)
	}
	header := []any{s.Unit, "seconds", "per second", "connections open", "failed", "lost"}
	row := []any{s.Units, fmt.Sprintf("%.2f", s.Seconds), si(s.Rate()), s.Connected, s.Counts.Failed, s.Counts.Dropped}
	if s.BrokerCPU != 0 {
		header = append(header, "broker CPU-s per million", "broker RSS")
		row = append(row, si(s.BrokerPerM), mega(s.RSSAfter))
	}
	p.writeTable(append(header, "tool CPU-s per million"), append(row, si(s.ToolPerM)))
	var rows [][]any
	for _, l := range s.Summaries() {
		rows = append(rows, append([]any{l.Name, l.Count}, formatLatencyCells(l.LatencySummary)...))
	}
	if len(rows) > 0 {
		p.writeTable(append([]any{"latency", "count"}, latencyColumns...), rows...)
	}
	p.WriteString(`<div class="plots">` + strings.Join(s.plots(), "") + "</div>\n")
}

// latencyColumns are the headers for the cells that formatLatencyCells returns.
var latencyColumns = []any{"min", "mean", "p50", "p95", "p99", "p99.9", "max"}

func formatLatencyCells(l LatencySummary) []any {
	return []any{ms(l.Min), ms(int64(l.Mean)), ms(l.P50), ms(l.P95), ms(l.P99), ms(l.P999), ms(l.Max)}
}

// percentileTicks are the ticks of the percentile axis. The axis is logarithmic: 90% is at position
// 1, 99% at 2, 99.9% at 3, and so on.
var percentileTicks = []axisTick{{0, "0"}, {1, "90 %"}, {2, "99 %"}, {3, "99.9 %"}, {4, "99.99 %"}, {5, "99.999 %"}}

// milliseconds formats a value in milliseconds as an axis label.
func milliseconds(v float64) string { return ms(int64(v * 1e6)) }

func (s *StageResult) plots() []string {
	var all []string
	byPercentile := plot{
		title: "latency by percentile", x: axis{label: "percentile", ticks: percentileTicks}, y: axis{log: true, show: milliseconds},
	}
	for _, l := range s.Summaries() {
		if l.Histogram.Histogram == nil {
			continue
		}
		byPercentile.series = append(byPercentile.series, plotSeries{l.Name, percentiles(l.Histogram)})
	}
	if len(byPercentile.series) > 0 {
		all = append(all, byPercentile.svg())
	}
	if len(s.Series) < 2 {
		return all
	}
	over := func(title string, y axis, of ...timeSeries) {
		p := plot{title: title, x: axis{label: "seconds"}, y: y, bands: s.unmeasured()}
		for _, o := range of {
			line := plotSeries{name: o.name}
			some := false
			for _, q := range s.Series {
				v := o.value(q)
				some = some || v > 0
				line.points = append(line.points, [2]float64{q.At, v})
			}
			if some {
				p.series = append(p.series, line)
			}
		}
		if len(p.series) > 0 {
			all = append(all, p.svg())
		}
	}
	over("rate per second", axis{},
		timeSeries{"received", func(q TimeSeriesPoint) float64 { return q.Received }}, timeSeries{"sent", func(q TimeSeriesPoint) float64 { return q.Sent }},
		timeSeries{"acknowledged", func(q TimeSeriesPoint) float64 { return q.Acked }}, timeSeries{"connected", func(q TimeSeriesPoint) float64 { return q.Opened }})
	over("latency", axis{show: milliseconds},
		timeSeries{"p50", func(q TimeSeriesPoint) float64 { return float64(q.P50) / 1e6 }}, timeSeries{"p99", func(q TimeSeriesPoint) float64 { return float64(q.P99) / 1e6 }},
		timeSeries{"max", func(q TimeSeriesPoint) float64 { return float64(q.Max) / 1e6 }})
	over("connections", axis{}, timeSeries{"open", func(q TimeSeriesPoint) float64 { return float64(q.Connected) }})
	over("broker CPU usage (cores)", axis{show: func(v float64) string { return fmt.Sprintf("%.2g", v) }}, timeSeries{"cores", func(q TimeSeriesPoint) float64 { return q.Cores }})
	over("broker resident memory (MB)", axis{}, timeSeries{"RSS", func(q TimeSeriesPoint) float64 { return float64(q.RSS) / 1e6 }})
	return all
}

// timeSeries is one line of a plot over time.
type timeSeries struct {
	name  string
	value func(TimeSeriesPoint) float64
}

// unmeasured returns the time ranges of warm-up and drain, which are excluded from the results.
func (s *StageResult) unmeasured() []plotBand {
	var all []plotBand
	for _, q := range s.Series {
		if q.Measured {
			continue
		}
		from, to := q.At-q.Seconds/2, q.At+q.Seconds/2
		if n := len(all); n > 0 && from-all[n-1].to < 0.1 {
			all[n-1].to = to
			continue
		}
		all = append(all, plotBand{from, to, "not measured: warm-up or drain"})
	}
	first, last := s.Series[0].At, s.Series[len(s.Series)-1].At
	for i := range all {
		all[i].from, all[i].to = min(max(all[i].from, first), last), min(max(all[i].to, first), last)
	}
	return all
}

// percentiles returns the points of a latency curve. The x value is the percentile on the scale of
// percentileTicks, and the y value is the latency in milliseconds.
func percentiles(h histogram) [][2]float64 {
	var points [][2]float64
	nines := math.Min(5, math.Log10(float64(h.TotalCount())))
	for x := 0.0; x <= nines; x += 0.05 {
		v := h.ValueAtPercentile(100 * (1 - math.Pow(10, -x)))
		points = append(points, [2]float64{x, math.Max(float64(v), 1000) / 1e6})
	}
	return points
}
