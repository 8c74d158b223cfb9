// Command testreport reads the output of go test -json. It prints one line for each package and the
// output of failed tests, as go test does, and then lists the skipped tests with their reasons.
//
// The go command replays the events of cached results, so the list also covers cached packages.
// Test failures do not affect the exit status; scripts/test returns that of go test.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

const module = "github.com/millrace-mq/millrace/"

func main() {
	if err := writeReport(os.Stdout, os.Stdin); err != nil {
		fmt.Fprintln(os.Stderr, "testreport:", err)
		os.Exit(1)
	}
}

// An event is one line of go test -json.
type event struct {
	Action, Package, Test, Output string
}

// A report collects the events of one run.
type report struct {
	out io.Writer
	// output holds the lines of failed and unfinished tests, by package and test. The lines of the
	// package itself have the test name "".
	output map[string]map[string][]string
	// skipped holds the names of the skipped tests, by "package: reason".
	skipped map[string][]string
}

func writeReport(out io.Writer, in io.Reader) error {
	r := &report{out: out, output: map[string]map[string][]string{}, skipped: map[string][]string{}}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 1<<24)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			fmt.Fprintln(out, lines.Text())
			continue
		}
		r.handleEvent(e)
	}
	for _, pkg := range slices.Sorted(maps.Keys(r.output)) { // go test was interrupted
		r.printPackage(pkg, true)
	}
	r.printSkipped()
	return lines.Err()
}

var (
	progressLine = regexp.MustCompile(`^=== (RUN|PAUSE|CONT|NAME) `)
	logLine      = regexp.MustCompile(`(?m)^\s+\S+\.go:\d+: (.*)`)
)

func (r *report) handleEvent(e event) {
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "output":
		if r.output[e.Package] == nil {
			r.output[e.Package] = map[string][]string{}
		}
		if !progressLine.MatchString(e.Output) {
			r.output[e.Package][e.Test] = append(r.output[e.Package][e.Test], e.Output)
		}
	case "pass", "fail", "skip":
		if e.Test == "" {
			r.printPackage(e.Package, e.Action == "fail")
			return
		}
		if e.Action == "skip" {
			r.recordSkip(e)
		}
		if e.Action != "fail" {
			delete(r.output[e.Package], e.Test)
		}
	}
}

// recordSkip records a skipped test. The reason is the first line of its last log message.
func (r *report) recordSkip(e event) {
	reason := "no reason given"
	if logs := logLine.FindAllStringSubmatch(strings.Join(r.output[e.Package][e.Test], ""), -1); logs != nil {
		reason = logs[len(logs)-1][1]
	}
	key := strings.TrimPrefix(e.Package, module) + ": " + reason
	r.skipped[key] = append(r.skipped[key], e.Test)
}

// printPackage prints the result line of a package, preceded by its other output if it failed.
func (r *report) printPackage(pkg string, failed bool) {
	tests := r.output[pkg]
	delete(r.output, pkg)
	own := tests[""]
	delete(tests, "")
	if failed {
		for _, name := range slices.Sorted(maps.Keys(tests)) {
			fmt.Fprint(r.out, strings.Join(tests[name], ""))
		}
	} else if len(own) > 0 {
		own = own[len(own)-1:]
	}
	fmt.Fprint(r.out, strings.Join(own, ""))
}

func (r *report) printSkipped() {
	if len(r.skipped) == 0 {
		fmt.Fprintln(r.out, "\nNo tests were skipped.")
		return
	}
	fmt.Fprintln(r.out, "\nSkipped tests (run `make deps` to see how to install missing programs):")
	for _, key := range slices.Sorted(maps.Keys(r.skipped)) {
		tests := r.skipped[key]
		names := slices.Min(tests)
		if len(tests) > 1 {
			names += fmt.Sprintf(" and %d more", len(tests)-1)
		}
		fmt.Fprintf(r.out, "  %s [%s]\n", key, names)
	}
}
