package main

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// step is the part of a result of tools/bench/population that the page shows.
type step struct {
	Name     string  `json:"step"`
	Observed float64 `json:"observed_seconds"`
	Longest  float64 `json:"longest_wait_ms"`
	Online   float64 `json:"multiplexed_online"`
	Overdue  int     `json:"acknowledged_undelivered"`
	Probes   []probe `json:"probes"`
	Nodes    []struct {
		CPU      float64 `json:"cpu_seconds"`
		Resident float64 `json:"resident_bytes"`
	} `json:"nodes"`
}

// probe describes one kind of message during a step.
type probe struct {
	Name      string  `json:"name"`
	Completed float64 `json:"completed"`
	P50       float64 `json:"p50_ms"`
	P99       float64 `json:"p99_ms"`
	Closed    int     `json:"closed_connections"`
}

// run holds the steps of one run by name. A repeated step replaces its warm-up.
type run map[string]step

func readRun(path string) (run, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for r, d := (run{}), jsontext.NewDecoder(f); ; {
		var s step
		if err := json.UnmarshalDecode(d, &s); errors.Is(err, io.EOF) {
			return r, nil
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		r[s.Name] = s
	}
}

// formatPopulations adds the sections about large fleets.
func formatPopulations(dir string, sections map[string]string) error {
	runs := map[string]run{}
	for _, name := range []string{"one-node", "three-nodes", "million"} {
		r, err := readRun(filepath.Join(dir, name+".json"))
		if err != nil {
			return err
		}
		runs[name] = r
	}
	var err [3]error
	sections["production"], err[0] = formatSteadyState("| Production profile | One node | Three nodes |", "telemetry", runs["one-node"], runs["three-nodes"])
	sections["million"], err[1] = formatSteadyState("| Anonymous clients | One node |", "multiplexed", runs["million"])
	sections["fleet-failover"], err[2] = formatFailover(runs["three-nodes"])
	return errors.Join(err[:]...)
}

// formatSteadyState returns a table with a column for the step "quiet" of each run. It describes
// the messages of the named probe.
func formatSteadyState(header, probeName string, runs ...run) (string, error) {
	lines := []string{
		"| Connected devices |", "| Messages per second |", "| Median latency, ms |", "| p99 latency, ms |",
		"| Cores in use, all nodes |", "| Resident memory of the largest node, MiB |",
	}
	for _, r := range runs {
		s := r["quiet"]
		i := slices.IndexFunc(s.Probes, func(p probe) bool { return p.Name == probeName })
		if i < 0 {
			return "", fmt.Errorf("a run has no step quiet with the probe %s", probeName)
		}
		var cpu, resident float64
		for _, n := range s.Nodes {
			cpu, resident = cpu+n.CPU, max(resident, n.Resident)
		}
		p := s.Probes[i]
		for row, v := range []float64{s.Online, p.Completed / s.Observed, p.P50, p.P99, cpu / s.Observed, resident / (1 << 20)} {
			lines[row] += " " + formatNumber(v) + " |"
		}
	}
	return fmt.Sprintf("%s\n| --- |%s\n%s\n", header, strings.Repeat(" ---: |", len(runs)), strings.Join(lines, "\n")), nil
}

// formatFailover returns a table of what the clients of the healthy nodes noticed.
func formatFailover(r run) (string, error) {
	text := "| Event | Longest wait, ms | Connections closed | Acknowledged messages not delivered |\n| --- | ---: | ---: | ---: |\n"
	for _, event := range []row{{"A node is killed", "kill"}, {"Its devices reconnect", "connect"}, {"It returns", "return"}} {
		s, ok := r[event.name]
		if !ok {
			return "", fmt.Errorf("the run of three nodes has no step %s", event.name)
		}
		closed := 0
		for _, p := range s.Probes {
			closed += p.Closed
		}
		text += fmt.Sprintf("| %s | %s | %d | %d |\n", event.label, formatNumber(s.Longest), closed, s.Overdue)
	}
	return text, nil
}
