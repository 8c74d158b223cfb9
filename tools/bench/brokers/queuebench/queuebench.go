// Package queuebench runs the queue scenarios of millrace bench against other brokers over their
// native protocols, with the same stages, payload headers, delivery checks and cost metrics. Each
// protocol has a program that implements [Broker] and calls [Main]. tools/bench/ratio starts that
// program alongside the broker and reads its result.
//
// The reported cost covers only the broker's processes, not the client library. The library still
// lowers throughput when both run on one machine, so the programs use each library in its most
// efficient mode.
package queuebench

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// Broker adapts a client library to the queue operations that the benchmark needs. Main never calls
// its methods concurrently.
type Broker interface {
	// Create creates empty durable queues, each with the given number of consumer groups. Queues
	// and groups are numbered from 0.
	Create(queues, groups int) error
	// Publisher opens a publishing connection. The connection calls the function confirmed once per
	// message, from a single goroutine. In that call, n is the zero-based index of the message's
	// Publish call, and err is nil if the message is on disk.
	Publisher(confirmed func(n uint64, err error)) (Publisher, error)
	// Consumer opens a connection that consumes from all queues as a member of the given group. The
	// callback may be called concurrently. Each message is acknowledged when the callback returns.
	Consumer(group int, take func(queue int, payload []byte)) (io.Closer, error)
	// Settled reports whether every group has consumed and acknowledged every message in every
	// queue.
	Settled() (bool, error)
}

// Publisher is a publishing connection. It is used by only one goroutine.
type Publisher interface {
	// Publish sends a message, or buffers it until Flush. It must not retain payload after it
	// returns.
	Publish(queue int, payload []byte) error
	Flush() error
	Close() error
}

// Main reads a bench.Scenario as JSON from standard input, runs it, and writes a bench.Result to
// standard output. dial receives the addresses from the -broker flag. For a cluster, the Broker
// must spread connections over the nodes in round-robin order and replicate every message to every
// node.
func Main(dial func(nodes []string) (Broker, error)) {
	addr := flag.String("broker", "", "broker address as HOST:PORT, or a comma-separated list of cluster nodes")
	pids := flag.String("pid", "", "comma-separated process IDs of the broker")
	stall := flag.Duration("stall", 15*time.Second, "fail the run after this long without progress")
	flag.Parse()
	if err := runScenario(dial, *addr, *pids, *stall); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runScenario(dial func(nodes []string) (Broker, error), addr, pids string, stall time.Duration) error {
	r := &run{stall: stall}
	for p := range strings.SplitSeq(pids, ",") {
		pid, err := strconv.Atoi(p)
		if err != nil {
			return fmt.Errorf("-pid: %w", err)
		}
		r.pids = append(r.pids, pid)
	}
	if err := json.NewDecoder(os.Stdin).Decode(&r.s); err != nil {
		return err
	}
	if err := r.s.Validate(); err != nil {
		return err
	}
	if r.s.Kind != bench.KindQueue || r.s.Subscribers > 0 && r.s.Members == 0 {
		return fmt.Errorf("scenario %s is not supported: it must use queues and consumer groups", r.s.Name)
	}
	b, err := dial(strings.Split(addr, ","))
	if err != nil {
		return err
	}
	r.broker = b
	r.result = &bench.Result{Scenario: r.s, Began: time.Now(), Machine: bench.ThisMachine()}
	if err := r.runStages(); err != nil {
		r.addProblem("%v", err)
	}
	r.checkResult()
	return bench.WriteResults(os.Stdout, r.result)
}
