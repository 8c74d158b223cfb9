package main

import (
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// Every workload has a valid scenario and unique metric names, and each metric appears in a section
// of the report.
func TestWorkloadsAreValid(t *testing.T) {
	for _, suite := range suites {
		o := options{suite: suite, seconds: 1}
		seen := map[string]bool{}
		for _, w := range choose(o) {
			scenarios := []bench.Scenario{w.scenario}
			if w.measure != nil {
				scenarios = nil
				for _, b := range []string{"millrace", "jetstream"} {
					for _, q := range []queueVariant{{}, {single: true}, {both: true}, {partitions: 10}, {groups: 10}} {
						scenarios = append(scenarios, q.scenario(o, b))
					}
				}
			}
			for _, s := range scenarios {
				if err := s.Validate(); err != nil {
					t.Errorf("%s: %v", w.name, err)
				}
			}
			// Metrics must not panic on a result without stages.
			_ = formatRun(w, &bench.Result{Problems: []string{"it did not start"}})
			for _, f := range w.figures {
				if seen[f.name] {
					t.Errorf("duplicate metric name %s", f.name)
				}
				if seen[f.name] = true; f.against != "" && !seen[f.against] {
					t.Errorf("%s is a multiple of %s, which no earlier workload has", f.name, f.against)
				}
				shown := (&row{figure: f, Unit: f.unit}).unitOf()
				if !slices.ContainsFunc(suite.parts, func(p part) bool { return slices.Contains(p.units, shown) }) {
					t.Errorf("%s is in %q, which no section of the report shows", f.name, shown)
				}
			}
		}
	}
	if n := len(choose(options{suite: suites[0], only: "pairs-qos"})); n != 2 {
		t.Errorf("%d workloads match pairs-qos, want 2", n)
	}
}

// sampleTable returns a table with two rows. In the first, Millrace misses its target and one
// broker fails. In the second, another broker beats Millrace.
func sampleTable() *table {
	t := &table{suite: suites[0], brokers: []string{"floor", "millrace", "nats", "mochi"}}
	add := func(name, unit string, ratio bool, target float64, values map[string]float64) {
		w := workload{name: name, figures: []figure{{name: name, unit: unit, ratio: ratio, target: target, of: func(r *bench.Result) float64 { return r.Seconds }}}}
		w.scenario.About = "about " + name
		for round := range 3 {
			for _, b := range t.brokers {
				r := &bench.Result{Seconds: values[b] + float64(round)*0.1*values[b]}
				if values[b] == 0 {
					r.Problems = []string{"3 lost"}
				}
				t.record(w, b, r)
			}
		}
	}
	add("pairs", "CPU-s/M", true, 1.5, map[string]float64{"floor": 0.5, "millrace": 1, "nats": 4})
	add("idle", "B each", false, 500, map[string]float64{"floor": 100, "millrace": 400, "nats": 300, "mochi": 9000})
	return t
}

func TestTable(t *testing.T) {
	var b strings.Builder
	sampleTable().write(&b, "%s\n", "|", false)
	for _, want := range []string{
		"0.55 (0.50-0.60)", // the floor in its own unit
		"2.00 (1.82-2.18)", // Millrace's median and range, divided by the floor's median
		"no result", "<= 1.50", "440 (400-480)",
	} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, b.String())
		}
	}
	if got := failures(sampleTable()); len(got) != 1 || got[0] != "mochi, about pairs: 3 lost" {
		t.Errorf("failures %q", got)
	}
}

func TestReport(t *testing.T) {
	run := invocation{Began: time.Now(), Brokers: []string{"nats"}, Versions: map[string]string{"nats": "v9"}}
	r := &report{table: sampleTable(), dir: t.TempDir(), runs: []invocation{run}}
	if err := r.write(); err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile(filepath.Join(r.dir, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"| nats | v9 |", "| pairs | 2.00 x floor misses <= 1.50 |  |", "| idle | 440 B each  | nats 330 |", "mochi, about pairs: 3 lost"} {
		if !strings.Contains(string(page), want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
	for _, file := range []string{"README.md", "cost.svg", "memory.svg", "stores.svg", "results.json"} {
		text, err := os.ReadFile(filepath.Join(r.dir, file))
		if err != nil || strings.Contains(string(text), "NaN") || strings.Contains(string(text), "Inf") {
			t.Errorf("%s: %v", file, err)
		}
	}
	// four legend entries and three bars
	if svg := r.bars("x", "x floor"); strings.Count(svg, "<rect") != 4+3 {
		t.Errorf("%d rectangles in %s", strings.Count(svg, "<rect"), svg)
	}
}

// With -add, saved results are loaded and merged with the new rounds.
func TestAddMergesSavedResults(t *testing.T) {
	first := &table{suite: suites[0], brokers: []string{"floor", "rabbitmq"}}
	w := choose(options{suite: suites[0], only: "pairs-64", seconds: 1})[0]
	result := func(cost float64) *bench.Result {
		return &bench.Result{Stages: []bench.StageResult{{Name: "flow", BrokerPerM: cost}}}
	}
	first.record(w, "floor", result(0.5))
	first.record(w, "rabbitmq", result(50))
	dir := t.TempDir()
	if err := (&report{table: first, dir: dir, runs: []invocation{{Brokers: first.brokers, Rounds: 1}}}).write(); err != nil {
		t.Fatal(err)
	}
	before, err := loadResults(dir)
	if err != nil || len(before.Runs) != 1 {
		t.Fatalf("%+v, %v", before, err)
	}
	second := &table{suite: suites[0], brokers: []string{"floor", "millrace"}}
	second.add(before)
	second.record(w, "floor", result(0.7))
	second.record(w, "millrace", result(0.9))
	var b strings.Builder
	second.write(&b, "%s\n", "|", false)
	for _, want := range []string{"0.60 (0.50-0.70)", "1.50", "83.3"} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, b.String())
		}
	}
	if none, err := loadResults(t.TempDir()); err != nil || len(none.Rows) != 0 {
		t.Errorf("an empty directory returned %+v, %v", none, err)
	}
}

// A row can be shown as a multiple of another row of the same broker, and for rates a higher value
// is better.
func TestRelativeRowsAndRateTargets(t *testing.T) {
	tab := &table{suite: suites[1], brokers: []string{"millrace", "quorum"}}
	record := func(f figure, v map[string]float64) {
		f.of = func(r *bench.Result) float64 { return r.Seconds }
		for b := range v {
			tab.record(workload{figures: []figure{f}}, b, &bench.Result{Seconds: v[b]})
		}
	}
	record(figure{name: "enqueue", unit: "CPU-s/M", target: 8}, map[string]float64{"millrace": 2, "quorum": 40})
	record(figure{name: "ten", unit: "x one", target: 1.5, against: "enqueue"}, map[string]float64{"millrace": 5, "quorum": 30})
	record(figure{name: "rate", unit: "/s", target: 1000}, map[string]float64{"millrace": 900, "quorum": 2000})
	record(figure{name: "alone", unit: "x one", against: "nothing"}, map[string]float64{"millrace": 5})
	r := &report{table: tab, dir: t.TempDir(), runs: []invocation{{Brokers: tab.brokers}}}
	page := regexp.MustCompile(" +").ReplaceAllString(r.page(), " ")
	for _, want := range []string{
		"| ten | x one | <= 1.50 | 2.50 | 0.75 |", "| rate | /s | >= 1000 | 900 | 2000 |", "| alone | x one | - | - | - |",
		"| ten | 2.50 x one misses <= 1.50 | |", "| rate | 900 /s misses >= 1000 | quorum 2000 |",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
}

func TestNumbers(t *testing.T) {
	for v, want := range map[float64]string{0.123: "0.12", 1.5: "1.50", 12.34: "12.3", 999.4: "999", 54321: "54321", 123456: "123K", 2.5e6: "2.50M"} {
		if got := formatNumber(v); got != want {
			t.Errorf("%v: %s, want %s", v, got, want)
		}
	}
	if m := bench.Median([]float64{3, 1, 2, 10}); m != 2.5 {
		t.Errorf("median %v", m)
	}
	if !math.IsNaN(bench.Median(nil)) {
		t.Error("the median of an empty list is not NaN")
	}
}

// A binary flag resolves to an absolute path, and a missing binary is reported during flag parsing.
func TestBinaryFlagResolvesAbsolutePath(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("old", nil, 0o700); err != nil {
		t.Fatal(err)
	}
	var path string
	if binaryFlag(&path)("./older") == nil {
		t.Error("a missing binary was accepted")
	}
	if err := binaryFlag(&path)("./old"); err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	if _, err := os.Stat(path); err != nil {
		t.Error(err)
	}
}
