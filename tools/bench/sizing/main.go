// Command sizing measures the memory and CPU cost of clients, subscriptions and messages, on single
// nodes and in clusters. It validates the resulting model against a cluster of a different size,
// then prints its tables and plots the CPU time per message:
//
//	make bench WORKLOAD=sizing
//
// With -before, it only compares the CPU cost per message of two builds on three nodes.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"time"

	"github.com/millrace-mq/millrace/tools/bench/chart"
)

type options struct {
	binary                                                 string
	clients, subscriptions, retained, partitions, messages int
	rounds                                                 int
}

func main() {
	o := options{}
	flag.StringVar(&o.binary, "binary", "bin/millrace", "Millrace binary to measure")
	flag.IntVar(&o.clients, "clients", 8000, "number of clients, each with one subscription")
	flag.IntVar(&o.subscriptions, "subscriptions", 200_000, "number of additional subscriptions")
	flag.IntVar(&o.retained, "retained", 100_000, "number of retained messages")
	flag.IntVar(&o.partitions, "partitions", 300, "number of queue partitions")
	flag.IntVar(&o.messages, "messages", 60_000, "number of messages per measurement and round")
	flag.IntVar(&o.rounds, "rounds", 3, "number of rounds; the median is reported")
	plot := flag.String("plot", "bin/sizing.svg", "`file` for the charts")
	before := flag.String("before", "", "older binary to compare with; measures only the CPU cost per message on three nodes")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	var err error
	if *before != "" {
		err = compare(ctx, o, *before)
	} else {
		err = run(ctx, &o, *plot)
	}
	if err != nil {
		log.Fatal("sizing: ", err)
	}
}

func run(ctx context.Context, o *options, plot string) error {
	began := time.Now()
	r := report{o: o}
	for _, nodes := range []int{1, 3, 5} {
		c, err := measure(ctx, o, nodes)
		if err != nil {
			return fmt.Errorf("%d nodes: %w", nodes, err)
		}
		log.Printf("%+v", *c)
		r.all = append(r.all, c)
	}
	var err error
	if r.trial, err = measureMixture(ctx, o, 4); err != nil {
		return fmt.Errorf("measuring the mixed workload: %w", err)
	}
	log.Printf("%+v, in %s", *r.trial, time.Since(began).Round(time.Second))
	fmt.Print(r.text())
	return os.WriteFile(plot, []byte(chart.Grid(r.charts())), 0o600)
}
