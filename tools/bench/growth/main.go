// Command growth runs the admin endpoints, the commands and the Go API on a loopback cluster of two
// sizes, and flags each operation whose CPU time grows faster than its result.
//
//	make bench WORKLOAD=growth ARGS="-devices 2000 -only queue"
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"time"
)

const (
	sizeFactor = 10
	// An operation is flagged if its cost grows toleratedFactor times as much as its result, and by
	// at least minGrowth. Less than that is noise.
	toleratedFactor = 3
	minGrowth       = time.Millisecond
)

func main() {
	log.SetFlags(0)
	binary := flag.String("bin", "bin/millrace", "the millrace binary")
	devices := flag.Int("devices", 2000, "devices of the smaller cluster, each with a user, a rule, a session and a retained message")
	only := flag.String("only", "", "measure only the operations that match this regular `expression`")
	flag.Parse()
	if err := run(*binary, *devices, *only); err != nil {
		log.Fatal("growth: ", err)
	}
}

func run(binary string, devices int, only string) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	s, err := startSite(ctx, binary)
	if err != nil {
		return err
	}
	defer s.close()
	lines, _ := readOperations()
	lines = slices.DeleteFunc(lines, func(line string) bool { return !pattern.MatchString(line) })
	var costs [2][]cost
	for i, size := range [...]int{devices, sizeFactor * devices} {
		log.Printf("filling the cluster with %d devices", size)
		if err := s.fill(ctx, size); err != nil {
			return err
		}
		log.Printf("measuring %d operations", len(lines))
		for _, line := range lines {
			costs[i] = append(costs[i], s.measure(ctx, line))
		}
	}
	return report(lines, costs[0], costs[1])
}

// outgrows reports whether the cost has grown faster than the result since before.
func (c cost) outgrows(before cost) bool {
	resultFactor := max(1, float64(c.bytes)/float64(max(1, before.bytes)))
	return c.cpu-before.cpu >= minGrowth && float64(c.cpu) > toleratedFactor*resultFactor*float64(before.cpu)
}

// report prints the table, and returns an error if an operation has failed or is flagged.
func report(lines []string, small, large []cost) error {
	flagged := 0
	fmt.Printf("%9s %9s %9s %9s  %s\n", "CPU MS", "TENFOLD", "BYTES", "TENFOLD", "OPERATION")
	for i, line := range lines {
		a, b, verdict := small[i], large[i], ""
		switch {
		case a.err != nil:
			verdict = "FAILS: " + a.err.Error()
		case b.err != nil:
			verdict = "FAILS: " + b.err.Error()
		case b.outgrows(a):
			verdict = "GROWS"
		}
		if verdict != "" {
			flagged++
		}
		fmt.Printf("%9.2f %9.2f %9d %9d  %.70s  %s\n", a.cpu.Seconds()*1000, b.cpu.Seconds()*1000, a.bytes, b.bytes, line, verdict)
	}
	if flagged > 0 {
		return fmt.Errorf("%d of %d operations are flagged", flagged, len(lines))
	}
	return nil
}
