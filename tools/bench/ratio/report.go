package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// report is the output of -report: README.md with tables, results.json with the values from every
// round, and bar charts.
type report struct {
	*table
	dir  string
	runs []invocation
}

// invocation describes one execution of this command. A report extended with -add has several.
type invocation struct {
	Began    time.Time         `json:"began"`
	Command  string            `json:"command"`
	Rounds   int               `json:"rounds"` // completed rounds only
	Seconds  float64           `json:"seconds"`
	Machine  bench.MachineInfo `json:"machine"`
	Brokers  []string          `json:"brokers"`
	Versions map[string]string `json:"versions"`
}

// resultsFile is the content of results.json.
type resultsFile struct {
	Runs []invocation `json:"runs"`
	Rows []*row       `json:"rows"`
}

// loadResults reads results.json from dir, for -add. It returns empty results if the file does not
// exist.
func loadResults(dir string) (resultsFile, error) {
	var s resultsFile
	b, err := os.ReadFile(filepath.Join(dir, "results.json"))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	return s, err
}

// add merges previously saved results into the table.
func (t *table) add(s resultsFile) {
	for _, run := range s.Runs {
		for _, b := range run.Brokers {
			if !slices.Contains(t.brokers, b) {
				t.brokers = append(t.brokers, b)
			}
		}
	}
	figures := map[string]figure{}
	for _, w := range t.suite.workloads() {
		for _, f := range w.figures {
			figures[f.name] = f
		}
	}
	for _, x := range s.Rows {
		if f, ok := figures[x.Name]; ok {
			x.figure = f
			t.rows = append(t.rows, x)
		}
	}
	for _, x := range t.rows {
		x.base = t.find(x.against)
	}
}

// sortRows sorts the rows in the order in which the suite defines its workloads.
func (t *table) sortRows() {
	place := map[string]int{}
	for _, w := range t.suite.workloads() {
		for _, f := range w.figures {
			place[f.name] = len(place)
		}
	}
	slices.SortStableFunc(t.rows, func(a, b *row) int { return place[a.Name] - place[b.Name] })
}

func (r *report) write() error {
	if err := os.MkdirAll(r.dir, 0o755); err != nil {
		return err
	}
	r.sortRows()
	files := map[string]string{"README.md": r.page()}
	for _, p := range r.suite.parts {
		if p.file != "" {
			files[p.file] = r.bars(p.chart, p.units[0])
		}
	}
	data, err := json.MarshalIndent(resultsFile{r.runs, r.rows}, "", " ")
	if err != nil {
		return err
	}
	files["results.json"] = string(data) + "\n"
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func (r *report) page() string {
	var b strings.Builder
	m := r.runs[0].Machine
	fmt.Fprintf(&b, "# %s\n\n%s\nMachine: %s, %d cores, %.0f GiB, Linux %s.\n", r.suite.title, r.suite.about, m.CPU, m.Cores, math.Round(float64(m.Memory)/(1<<30)), m.Kernel)
	for _, run := range r.runs {
		length := ""
		if r.suite.seconds > 0 { // otherwise the suite's runs have no fixed duration
			length = fmt.Sprintf(" of %g s each, after a warm-up", run.Seconds)
		}
		fmt.Fprintf(&b, "\nStarted %s with load averages %s; %d rounds%s:\n\n```sh\n%s\n```\n\n| broker | version |\n| --- | --- |\n",
			run.Began.UTC().Format("2006-01-02 15:04 MST"), run.Machine.Load, run.Rounds, length, run.Command)
		for _, name := range run.Brokers {
			fmt.Fprintf(&b, "| %s | %s |\n", name, run.Versions[name])
		}
	}
	b.WriteString("\nThe settings of each broker are in tools/bench/brokers/settings.go.\n")
	for _, p := range r.suite.parts {
		r.writeSection(&b, p)
	}
	r.writeShortfalls(&b)
	r.writeFailures(&b)
	return b.String()
}

// writeSection writes one section of the report, with a table of the rows that have one of the
// section's units.
func (r *report) writeSection(b *strings.Builder, p part) {
	fmt.Fprintf(b, "\n## %s\n\n", p.title)
	if p.text != "" {
		b.WriteString(p.text + "\n\n")
	}
	if p.file != "" {
		fmt.Fprintf(b, "![bar chart](%s)\n\n", p.file)
	}
	some := &table{brokers: r.brokers}
	for _, x := range r.rows {
		if slices.Contains(p.units, x.unitOf()) {
			some.rows = append(some.rows, x)
		}
	}
	some.write(b, "| %s |\n", " | ", true)
}

// writeShortfalls lists the rows in which Millrace misses its target or another broker is more than
// 3% better.
func (r *report) writeShortfalls(b *strings.Builder) {
	b.WriteString("\n## Where Millrace is behind\n\n")
	var lines []string
	for _, x := range r.rows {
		mine := bench.Median(x.Values["millrace"])
		if math.IsNaN(mine) {
			if len(x.Failed["millrace"]) > 0 {
				lines = append(lines, fmt.Sprintf("| %s | no result: %s | |\n", x.Name, x.Failed["millrace"][0]))
			}
			continue
		}
		mine /= x.divisor("millrace")
		var better []string
		for _, p := range r.brokers {
			v := bench.Median(x.Values[p]) / x.divisor(p)
			if p == "floor" || p == "millrace" || math.IsNaN(v) || x.against != "" {
				continue
			}
			if x.higherIsBetter() && v > mine*1.03 || !x.higherIsBetter() && v < mine/1.03 {
				better = append(better, fmt.Sprintf("%s %s", p, formatNumber(v)))
			}
		}
		target := ""
		if x.missesTarget(mine) {
			target = "misses " + x.formatTarget()
		}
		if target != "" || len(better) > 0 {
			lines = append(lines, fmt.Sprintf("| %s | %s %s %s | %s |\n", x.Name, formatNumber(mine), x.unitOf(), target, strings.Join(better, ", ")))
		}
	}
	if len(lines) == 0 {
		b.WriteString("In these runs, Millrace met every target and no other broker was more than 3 % better.\n")
		return
	}
	b.WriteString("In these workloads, Millrace misses its target or another broker is more than 3 % better:\n\n| workload | Millrace | better brokers |\n| --- | --- | --- |\n" + strings.Join(lines, ""))
}

// writeFailures writes the section that lists failed runs.
func (r *report) writeFailures(b *strings.Builder) {
	b.WriteString("\n## Failed runs\n\n")
	lines := failures(r.table)
	if len(lines) == 0 {
		b.WriteString("Every broker completed every workload.\n")
	}
	for _, l := range lines {
		fmt.Fprintf(b, "- %s\n", l)
	}
}

// failures returns one line for each broker and workload with a failed run, stating the first
// error.
func failures(t *table) []string {
	var all []string
	for _, x := range t.rows {
		for _, p := range t.brokers {
			if why := x.Failed[p]; len(why) > 0 {
				if l := fmt.Sprintf("%s, %s: %s", p, x.About, why[0]); !slices.Contains(all, l) {
					all = append(all, l)
				}
			}
		}
	}
	return all
}
