// Command sizing measures the memory and CPU cost of clients, subscriptions and messages, on single
// nodes and in clusters. It validates the resulting model against a cluster of a different size,
// then writes tables to docs/benchmarks/README.md and charts to docs/images:
//
//	go run ./tools/bench/sizing -binary bin/millrace -doc docs/benchmarks/README.md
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
	"path/filepath"
	"strings"
	"time"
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
	doc := flag.String("doc", "", "Markdown file whose tables to update (default: print to standard output)")
	before := flag.String("before", "", "older binary to compare with; measures only the CPU cost per message on three nodes")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	var err error
	if *before != "" {
		err = compare(ctx, o, *before)
	} else {
		err = run(ctx, &o, *doc)
	}
	if err != nil {
		log.Fatal("sizing: ", err)
	}
}

func run(ctx context.Context, o *options, doc string) error {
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
	if doc == "" {
		fmt.Print(r.text())
		return nil
	}
	page, err := os.ReadFile(doc)
	if err != nil {
		return err
	}
	before, rest, ok := strings.Cut(string(page), begin)
	_, after, ok2 := strings.Cut(rest, end)
	if !ok || !ok2 {
		return fmt.Errorf("%s must contain the markers %q and %q around the generated tables", doc, begin, end)
	}
	if err := os.WriteFile(doc, []byte(before+begin+"\n"+r.text()+end+after), 0o644); err != nil {
		return err
	}
	for name, plot := range r.charts() {
		if err := os.WriteFile(filepath.Join(filepath.Dir(doc), "..", "images", name), []byte(plot.SVG()), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// Markers that enclose the generated tables in the Markdown file.
const begin, end = "<!-- begin of the sizing tool's output -->", "<!-- end of the sizing tool's output -->"
