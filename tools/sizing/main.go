// Command sizing measures what nodes take for each thing that they serve, alone and in clusters,
// predicts by that what another cluster takes that it was not told of, and writes tables into
// docs/sizing.md and plots beside it:
//
//	go run ./tools/sizing -binary bin/millrace -doc docs/sizing.md
//
// With -before it measures only what messages cost three nodes, for two builds in turn.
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
	flag.StringVar(&o.binary, "binary", "bin/millrace", "the build to measure")
	flag.IntVar(&o.clients, "clients", 8000, "clients with a subscription each")
	flag.IntVar(&o.subscriptions, "subscriptions", 200_000, "subscriptions that come beside them")
	flag.IntVar(&o.retained, "retained", 100_000, "retained messages")
	flag.IntVar(&o.partitions, "partitions", 300, "partitions of a queue")
	flag.IntVar(&o.messages, "messages", 60_000, "messages of each kind in a round")
	flag.IntVar(&o.rounds, "rounds", 3, "rounds, of which the median counts")
	doc := flag.String("doc", "", "the page that gets the tables; default: standard output")
	before := flag.String("before", "", "another build: only compare what messages cost three nodes")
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
	if r.trial, err = try(ctx, o, 4); err != nil {
		return fmt.Errorf("the mixture: %w", err)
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
		return fmt.Errorf("%s has no place for the tables, between %q and %q", doc, begin, end)
	}
	if err := os.WriteFile(doc, []byte(before+begin+"\n"+r.text()+end+after), 0o644); err != nil {
		return err
	}
	for name, chart := range r.charts() {
		if err := os.WriteFile(filepath.Join(filepath.Dir(doc), "images", name), []byte(chart.svg()), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// What stands around the tables.
const begin, end = "<!-- measured: begin -->", "<!-- measured: end -->"
