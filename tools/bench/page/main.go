// Command page writes benchmark results into the documentation. It replaces the text between each
// pair of markers such as <!-- throughput: begin --> and <!-- throughput: end -->.
//
//	make bench WORKLOAD=page                  measure, then run this command
//	go run ./tools/bench/page RESULTS PAGE... format the directory RESULTS
package main

//go:generate go run . ../../../docs/benchmarks/results ../../../README.md ../../../docs/benchmarks/README.md

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/cli/chaos"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) < 3 {
		log.Fatal("usage: page RESULTS PAGE...")
	}
	sections, err := formatSections(os.Args[1])
	if err != nil {
		log.Fatal("page: ", err)
	}
	for _, path := range os.Args[2:] {
		text, err := os.ReadFile(path)
		if err == nil {
			text, err = replaceSections(text, sections)
		}
		if err == nil {
			err = os.WriteFile(path, text, 0o644)
		}
		if err != nil {
			log.Fatalf("page: %s: %v", path, err)
		}
	}
}

// suiteResults is the part of a results.json of tools/bench/ratio that the page shows.
type suiteResults struct {
	Runs []struct {
		Began    time.Time
		Rounds   int
		Seconds  float64
		Machine  bench.MachineInfo
		Versions map[string]string // by broker
	}
	Rows []measurement
}

// measurement holds the values of all valid runs, and the errors of the invalid runs, by broker.
type measurement struct {
	Name, About string
	Values      map[string][]float64
	Failed      map[string][]string
}

// results holds the results of each suite of tools/bench/ratio, by the suite's name.
type results map[string]*suiteResults

var suiteNames = []string{"pubsub", "memory", "durable", "cluster", "rankings", "history"}

func readJSON(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, into); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// formatSections returns the Markdown of each section, by the name in its markers. It fails unless
// all results are from the same version of Millrace.
func formatSections(dir string) (map[string]string, error) {
	all, sections := results{}, map[string]string{}
	for _, name := range suiteNames {
		all[name] = new(suiteResults)
		if err := readJSON(filepath.Join(dir, name+".json"), all[name]); err != nil {
			return nil, err
		}
		if len(all[name].Runs) != 1 {
			return nil, fmt.Errorf("%s.json must hold exactly one run of tools/bench/ratio", name)
		}
		if got, want := all.findVersion(name, "millrace"), all.findVersion(suiteNames[0], "millrace"); got != want {
			return nil, fmt.Errorf("%s.json is from commit %s, but %s.json is from %s; measure both with one binary", name, got, suiteNames[0], want)
		}
	}
	// These tools print Markdown themselves.
	for _, name := range []string{"fleet", "production-peers", "bridge"} {
		text, err := os.ReadFile(filepath.Join(dir, name+".txt"))
		if err != nil {
			return nil, err
		}
		if commit := all.findVersion(suiteNames[0], "millrace"); !strings.Contains(string(text), commit) {
			return nil, fmt.Errorf("%s.txt is not from commit %s; measure everything with one binary", name, commit)
		}
		sections[name] = string(text[max(0, strings.Index(string(text), "| ")):])
	}
	goodput, err := os.ReadFile(filepath.Join(dir, "goodput.txt"))
	if err != nil {
		return nil, err
	}
	sections["goodput"] = "```text\n" + strings.TrimSpace(string(goodput)) + "\n```"
	if err := formatPopulations(dir, sections); err != nil {
		return nil, err
	}
	var failovers chaos.Result
	if err := readJSON(filepath.Join(dir, "failover.json"), &failovers); err != nil {
		return nil, err
	}
	sections["failover"] = fmt.Sprintf("| Kills | Median | p99 | Maximum | Acknowledged messages | Lost |\n|%s\n| %d | %.0f ms | %.0f ms | %.0f ms | %d | %d |\n",
		strings.Repeat(" ---: |", 6), failovers.Times("kill"), failovers.Quantile("kill", 50), failovers.Quantile("kill", 99),
		failovers.Quantile("kill", 100), failovers.Acknowledged, failovers.Lost)
	sections["setup"], sections["invalid"], sections["noise"] = all.formatSetup(), all.formatInvalidRuns(), all.formatNoise()
	for _, t := range tables {
		text, err := t.format(all[t.suite])
		if err != nil {
			return nil, err
		}
		sections[t.section] += text + "\n"
	}
	return sections, nil
}

func (all results) findVersion(suite, broker string) string {
	return strings.TrimPrefix(all[suite].Runs[0].Versions[broker], "v")
}

func (all results) formatSetup() string {
	run := all["pubsub"].Runs[0]
	m := run.Machine
	text := fmt.Sprintf("Measured on %s at commit %s, on %d cores (%s) with %.0f GiB of memory and Linux %s.\n",
		run.Began.Format(time.DateOnly), run.Versions["millrace"], m.Cores, m.CPU, float64(m.Memory)/(1<<30), m.Kernel)
	text += fmt.Sprintf("Values are medians of %d runs, which last %g seconds unless they send a fixed number of messages.\n", run.Rounds, run.Seconds)
	var peers []string
	for _, broker := range []string{"mosquitto", "nats", "mochi", "rabbitmq"} {
		peers = append(peers, brokerTitles[broker]+" "+all.findVersion("pubsub", broker))
	}
	return text + "The other brokers are " + strings.Join(peers, ", ") + ".\n"
}

// formatInvalidRuns returns a table of the workloads in which a broker had an invalid run.
func (all results) formatInvalidRuns() string {
	var lines []string
	for _, name := range suiteNames {
		for _, m := range all[name].Rows {
			for broker, problems := range m.Failed {
				lines = append(lines, fmt.Sprintf("| %s | %s: %s | %d | `%s` |\n", brokerTitles[broker], name, m.About, len(problems), problems[0]))
			}
		}
	}
	if len(lines) == 0 {
		return "All runs were valid.\n"
	}
	slices.Sort(lines)
	return "| Broker | Workload | Invalid runs | First problem |\n| --- | --- | ---: | --- |\n" + strings.Join(slices.Compact(lines), "")
}

// formatNoise returns a table of how far the best and the worst run of a value are apart.
func (all results) formatNoise() string {
	text := "| Suite | Typical spread of rates, CPU times and sizes | Typical spread of latencies |\n| --- | ---: | ---: |\n"
	for _, name := range suiteNames {
		var latencies, others []float64
		for _, m := range all[name].Rows {
			spreads := &others
			if strings.HasSuffix(m.Name, " p50") || strings.HasSuffix(m.Name, " p99") {
				spreads = &latencies
			}
			for _, values := range m.Values {
				if len(values) > 1 {
					*spreads = append(*spreads, (slices.Max(values)-slices.Min(values))/bench.Median(values))
				}
			}
		}
		text += fmt.Sprintf("| %s | %s | %s |\n", name, formatMedianPercent(others), formatMedianPercent(latencies))
	}
	return text
}

func formatMedianPercent(shares []float64) string {
	if len(shares) == 0 {
		return "-"
	}
	return fmt.Sprintf("%.0f%%", 100*bench.Median(shares))
}

var sectionPattern = regexp.MustCompile(`(?s)<!-- ([a-z-]+): begin -->.*?<!-- [a-z-]+: end -->`)

// replaceSections returns the page with the new text of each section that it marks.
func replaceSections(page []byte, sections map[string]string) (_ []byte, err error) {
	page = sectionPattern.ReplaceAllFunc(page, func(old []byte) []byte {
		name := string(sectionPattern.FindSubmatch(old)[1])
		text, ok := sections[name]
		if !ok {
			err = fmt.Errorf("there are no results for the section %q", name)
		}
		return fmt.Appendf(nil, "<!-- %s: begin -->\n\n%s\n\n<!-- %[1]s: end -->", name, strings.TrimSpace(text))
	})
	return page, err
}
