// Package queuebench takes brokers that do not speak MQTT, or do not speak it best, through the
// queue scenarios of millrace bench: the same stages, stamps, checks and costs, with the broker's
// own protocol below. A program for each protocol implements [Broker] and calls [Main]; tools/ratio
// starts it beside the broker and reads the result.
//
// The client library's share of the processor is not in the figures: the broker's cost is that of
// its processes. It does lower rates on a machine that both share, so the libraries are used in
// their cheapest way.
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

	"github.com/millrace-mq/millrace/internal/bench"
)

// Broker is a broker's queues, as a client library shows them. Main calls its methods one at a
// time.
type Broker interface {
	// Create makes empty durable queues, numbered from 0, each with consumer groups numbered from
	// 0.
	Create(queues, groups int) error
	// Publisher opens a connection. confirmed is called, by one goroutine, for each message that is
	// on disk, with its place in the order of the calls of Publish, or with the reason why it is
	// not.
	Publisher(confirmed func(n uint64, err error)) (Publisher, error)
	// Consumer opens a connection that takes messages of a group from all queues. take may be
	// called by several goroutines; a message is settled when it returns.
	Consumer(group int, take func(queue int, payload []byte)) (io.Closer, error)
	// Settled says whether nothing is left to consume or to settle in any queue and group.
	Settled() (bool, error)
}

// Publisher is used by one goroutine.
type Publisher interface {
	// Publish may keep a message back until Flush, and keeps payload no longer than the call.
	Publish(queue int, payload []byte) error
	Flush() error
	Close() error
}

// Main reads a bench.Scenario as JSON from standard input, runs it and writes a bench.Result to
// standard output. dial connects to the addresses of -broker: connections take the nodes of a
// cluster in turn, and each of them is to keep each message.
func Main(dial func(nodes []string) (Broker, error)) {
	addr := flag.String("broker", "", "address, HOST:PORT; those of a cluster's nodes comma separated")
	pids := flag.String("pid", "", "process numbers of the broker, comma separated")
	stall := flag.Duration("stall", 15*time.Second, "how long nothing may happen")
	flag.Parse()
	if err := work(dial, *addr, *pids, *stall); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func work(dial func(nodes []string) (Broker, error), addr, pids string, stall time.Duration) error {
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
		return fmt.Errorf("scenario %s is not one of queues and groups", r.s.Name)
	}
	b, err := dial(strings.Split(addr, ","))
	if err != nil {
		return err
	}
	r.broker = b
	r.result = &bench.Result{Scenario: r.s, Began: time.Now(), Machine: bench.ThisMachine()}
	if err := r.stages(); err != nil {
		r.problem("%v", err)
	}
	r.judge()
	return bench.WriteResults(os.Stdout, r.result)
}
