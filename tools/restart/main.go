// Command restart measures how long a node takes to come back, and with how much memory, after many
// small messages were spread over queues or over sessions that are away. Run it as `make
// bench-restart`, or
//
//	go run ./tools/restart -messages 100000,1000000 -over 1,1000,sessions \
//		-binary new=bin/millrace,old=/usr/bin/millrace
//
// For each build, number and kind it makes a new data folder, publishes messages of -size bytes
// with QoS 1 and 1,000 on their way for each client, ends the node (in order, or with -kill at
// once), starts it again and waits until /readyz answers 200, for -limit at most. Then a hundred of
// the sessions must find a message. The table that it prints is that of docs/performance.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"time"
)

func main() {
	var o options
	messages := flag.String("messages", "100000,1000000", "how many, one row for each")
	over := flag.String("over", "1,100,1000,sessions", "what they are spread over: a number of queues, sessions, or both (1,000 queues and the sessions)")
	builds := flag.String("binary", "millrace=bin/millrace", "NAME=FILE of each build to measure")
	flag.DurationVar(&o.limit, "limit", time.Minute, "how long a start may take")
	flag.IntVar(&o.sessions, "sessions", 1000, "how many kept sessions wait, with a subscription each")
	flag.IntVar(&o.size, "size", 10, "of each message, in bytes")
	flag.IntVar(&o.clients, "publishers", 1, "how many clients publish")
	flag.BoolVar(&o.kill, "kill", false, "end the node with SIGKILL instead of SIGTERM")
	flag.Parse()
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt)
	defer cancel()
	fmt.Println("| messages | over | build | published in, with processor | memory before | ready after | most memory until then | processor |")
	fmt.Println("| --- | --- | --- | --- | --- | --- | --- | --- |")
	for _, n := range strings.Split(*messages, ",") {
		for _, kind := range strings.Split(*over, ",") {
			for _, b := range strings.Split(*builds, ",") {
				if err := row(ctx, o, n, kind, b); err != nil {
					fmt.Fprintln(os.Stderr, "restart:", err)
					os.Exit(1)
				}
			}
		}
	}
}

type options struct {
	clients  int
	sessions int
	size     int
	limit    time.Duration
	kill     bool
}

// row measures one build with one load, and prints what came out.
func row(ctx context.Context, o options, messages, over, build string) error {
	n, err := strconv.Atoi(messages)
	if err != nil {
		return err
	}
	name, file, ok := strings.Cut(build, "=")
	if !ok {
		return fmt.Errorf("-binary %s: want NAME=FILE", build)
	}
	l, err := newLoad(over, o.sessions)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "millrace-restart-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	node, err := startNode(ctx, file, dir, time.Minute)
	if err != nil {
		return err
	}
	began := time.Now()
	if err := l.publish(node.mqtt, n, &o); err != nil {
		return errors.Join(err, node.end(true))
	}
	took := time.Since(began)
	before, used := node.memory("VmRSS"), node.processor()
	if err := node.end(o.kill); err != nil {
		return err
	}
	if node, err = startNode(ctx, file, dir, o.limit); err != nil && !errors.Is(err, errLimit) {
		return err
	}
	ready := fmt.Sprintf("%.2f s", node.took.Seconds())
	late := err != nil
	if late {
		ready = "not within " + o.limit.String()
	}
	fmt.Printf("| %d | %s | %s | %.0f s, %.1f s | %d MiB | %s | %d MiB | %.1f s |\n",
		n, l.name, name, took.Seconds(), used.Seconds(), before, ready, node.memory("VmHWM"), node.processor().Seconds())
	if late {
		return node.end(true)
	}
	return errors.Join(l.check(node.mqtt, n/o.clients), node.end(true))
}
