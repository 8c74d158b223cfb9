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

	"github.com/millrace-mq/millrace/internal/bench"
)

// report is what -report writes: README.md with tables, results.json with every figure of every
// round, and bar charts.
type report struct {
	*table
	dir  string
	runs []invocation
}

// invocation is one run of this program that the report is made of; -add makes several.
type invocation struct {
	Began    time.Time         `json:"began"`
	Command  string            `json:"command"`
	Rounds   int               `json:"rounds"` // whole ones
	Seconds  float64           `json:"seconds"`
	Machine  bench.MachineInfo `json:"machine"`
	Brokers  []string          `json:"brokers"`
	Versions map[string]string `json:"versions"`
}

// stored is the content of results.json.
type stored struct {
	Runs []invocation `json:"runs"`
	Rows []*row       `json:"rows"`
}

// earlier reads what the folder holds, for -add. It is nothing when there is no folder.
func earlier(dir string) (stored, error) {
	var s stored
	b, err := os.ReadFile(filepath.Join(dir, "results.json"))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	return s, err
}

// add takes over the rows of an earlier run.
func (t *table) add(s stored) {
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

// order sorts the rows as the workloads stand.
func (t *table) order() {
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
	r.order()
	files := map[string]string{"README.md": r.page()}
	for _, p := range r.suite.parts {
		if p.file != "" {
			files[p.file] = r.bars(p.chart, p.units[0])
		}
	}
	data, err := json.MarshalIndent(stored{r.runs, r.rows}, "", " ")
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
		fmt.Fprintf(&b, "\nBegan %s, load averages %s, %d rounds of %g s each after a warm-up:\n\n    %s\n\n| broker | version |\n| --- | --- |\n",
			run.Began.UTC().Format("2006-01-02 15:04 MST"), run.Machine.Load, run.Rounds, run.Seconds, run.Command)
		for _, name := range run.Brokers {
			fmt.Fprintf(&b, "| %s | %s |\n", name, run.Versions[name])
		}
	}
	b.WriteString("\nSettings of each: tools/brokers/settings.go.\n")
	for _, p := range r.suite.parts {
		r.part(&b, p)
	}
	r.behind(&b)
	r.failures(&b)
	return b.String()
}

// part is the table of the rows with its units.
func (r *report) part(b *strings.Builder, p part) {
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

// behind lists where Millrace misses its target or a peer does better.
func (r *report) behind(b *strings.Builder) {
	b.WriteString("\n## Where Millrace is behind\n\n")
	var lines []string
	for _, x := range r.rows {
		mine := bench.Median(x.Values["millrace"])
		if math.IsNaN(mine) {
			if len(x.Failed["millrace"]) > 0 {
				lines = append(lines, fmt.Sprintf("| %s | no figure: %s | |\n", x.Name, x.Failed["millrace"][0]))
			}
			continue
		}
		mine /= x.by("millrace")
		var better []string
		for _, p := range r.brokers {
			v := bench.Median(x.Values[p]) / x.by(p)
			if p == "floor" || p == "millrace" || math.IsNaN(v) || x.against != "" {
				continue
			}
			if x.higher() && v > mine*1.03 || !x.higher() && v < mine/1.03 {
				better = append(better, fmt.Sprintf("%s %s", p, number(v)))
			}
		}
		target := ""
		if x.misses(mine) {
			target = "misses " + x.aim()
		}
		if target != "" || len(better) > 0 {
			lines = append(lines, fmt.Sprintf("| %s | %s %s %s | %s |\n", x.Name, number(mine), x.unitOf(), target, strings.Join(better, ", ")))
		}
	}
	if len(lines) == 0 {
		b.WriteString("Nowhere in these runs.\n")
		return
	}
	b.WriteString("By more than 3 %, or of a target:\n\n| row | Millrace | better |\n| --- | --- | --- |\n" + strings.Join(lines, ""))
}

// failures lists who did not do the work.
func (r *report) failures(b *strings.Builder) {
	b.WriteString("\n## No figure\n\n")
	lines := failures(r.table)
	if len(lines) == 0 {
		b.WriteString("Everybody did all of the work.\n")
	}
	for _, l := range lines {
		fmt.Fprintf(b, "- %s\n", l)
	}
}

// failures says once per broker and workload why there is no figure.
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
