// Command fleet prints the device fleet table of docs/benchmarks/README.md. It runs each workload
// against the current build, an older build, Mosquitto and the bare loop, in a new process each
// time.
//
//	make bench WORKLOAD=fleet
//	make bench WORKLOAD=fleet OLD=/path/to/millrace ARGS="-only broadcast,cpu"
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

var (
	binary     = flag.String("millrace", "bin/millrace", "`binary` of the current build, which also generates the load")
	before     = flag.String("before", "", "`commit or binary` of the older build")
	brokerList = flag.String("brokers", "millrace,before,mosquitto,floor", "comma-separated `names` of the brokers to measure")
	only       = flag.String("only", strings.Join(listWorkloadNames(), ","), "comma-separated `names` of the workloads to run")
	scale      = flag.Float64("scale", 1, "`factor` for the number of clients")
	rounds     = flag.Int("rounds", 1, "`number` of runs per workload and broker; the table shows medians")
	stormLimit = flag.Duration("storm-limit", time.Minute, "`time` after which the devices of a storm stop retrying")
	jsonFile   = flag.String("json", "", "write the full results of millrace bench to this `file`")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := compareBrokers(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "fleet:", err)
		os.Exit(1)
	}
}

// parseNames splits the value of a flag and checks each element.
func parseNames(flagName, list string, known []string) ([]string, error) {
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("invalid -%s %q: use one or more of %s", flagName, name, strings.Join(known, ", "))
		}
	}
	return names, nil
}

// comparison is the state of one invocation.
type comparison struct {
	builder *brokers.Builder
	brokers []string
	values  map[cell][]float64
	results []*bench.Result
	notes   []string // problems of individual runs
}

func compareBrokers(ctx context.Context) error {
	selected, err := parseNames("only", *only, listWorkloadNames())
	if err != nil {
		return err
	}
	c := &comparison{values: map[cell][]float64{}}
	if c.brokers, err = parseNames("brokers", *brokerList, []string{"millrace", "before", "mosquitto", "floor"}); err != nil {
		return err
	}
	if c.builder, err = brokers.NewBuilder(); err != nil {
		return err
	}
	defer c.builder.Close()
	if err := c.prepareBinaries(ctx); err != nil {
		return err
	}
	if slices.Contains(c.brokers, "floor") {
		if err := c.builder.Build(ctx, "floor"); err != nil {
			return err
		}
	}
	bench.DescriptorLimit() // the brokers inherit the raised limit
	began := time.Now()
	chosen := slices.DeleteFunc(slices.Clone(workloads), func(w workload) bool { return !slices.Contains(selected, w.name) })
	if len(chosen) > 1 && chosen[0].name == "broadcast" && chosen[1].name == "disconnect" {
		// Connecting the devices takes most of the time, so merge the two workloads into one run.
		a, b := &chosen[0], chosen[1]
		a.name, a.events, a.rows = a.name+","+b.name, a.events+","+b.events, slices.Concat(a.rows, b.rows)
		chosen = slices.Delete(chosen, 1, 2)
	}
	runs := *rounds * len(chosen) * len(c.brokers)
	for i := 0; i < runs && ctx.Err() == nil; i++ {
		w, broker := &chosen[i/len(c.brokers)%len(chosen)], c.brokers[i%len(c.brokers)]
		fmt.Fprintf(os.Stderr, "run %d of %d, after %s: %s, %s\n", i+1, runs, time.Since(began).Round(time.Second), w.name, broker)
		if err = c.runWorkload(ctx, w, broker); err != nil {
			err = fmt.Errorf("%s, %s: %w", w.name, broker, err)
			break
		}
	}
	fmt.Print(c.formatTable(chosen))
	if err != nil || *jsonFile == "" {
		return err
	}
	var text bytes.Buffer
	if err := bench.WriteResults(&text, c.results...); err != nil {
		return err
	}
	return os.WriteFile(*jsonFile, text.Bytes(), 0o644)
}

// prepareBinaries finds the two Millrace binaries, and builds the older one if it is a commit.
func (c *comparison) prepareBinaries(ctx context.Context) (err error) {
	b := c.builder
	b.Binary, err = filepath.Abs(*binary)
	if err != nil || !slices.Contains(c.brokers, "before") {
		return err
	}
	if info, statErr := os.Stat(*before); statErr == nil && !info.IsDir() {
		b.Before, err = filepath.Abs(*before)
	} else if *before != "" {
		fmt.Fprintln(os.Stderr, "building", *before)
		b.Before, err = b.BuildCommit(ctx, *before)
	}
	if err != nil {
		return err
	}
	return b.Build(ctx, "before") // reports a missing binary
}
