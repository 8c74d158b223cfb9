package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/chaos"
	"github.com/millrace-mq/millrace/internal/demo"
)

// demoOptions holds the flags of `millrace demo`.
type demoOptions struct {
	output  string
	rate    int
	lasting time.Duration
}

func demoCommand() *cobra.Command {
	o := new(demoOptions)
	c := &cobra.Command{
		Use:   "demo",
		Short: "Watch three nodes keep a queue while you kill them",
		Long: `Watch three nodes keep a queue while you kill them. They run on this machine, as processes of their own with a
temporary folder, under load; all of it is gone afterwards.

On a terminal there are keys to kill, pause and revive each node, and ? tells which. Elsewhere, or with --seconds or
-o json, one node is killed and started again, and a report says what came of it; the exit status is 1 if a message
that was acknowledged is lost.`,
		Example: `  millrace demo
  millrace demo --seconds 10
  millrace demo -o json`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	f := c.Flags()
	spanVar(f, &o.lasting, "seconds", "", 10*time.Second, "how long the load goes on without a person")
	f.IntVar(&o.rate, "rate", 1000, "messages per `second`")
	f.StringVarP(&o.output, "output", "o", "text", "`format` of the report: text or json")
	c.AddCommand(demoKeeperCommand())
	return c
}

func (o *demoOptions) run(c *cobra.Command) error {
	if err := textOrJSON(o.output); err != nil {
		return err
	}
	if o.rate < 1 || o.rate > 100_000 {
		return fmt.Errorf("--rate %d: 1 to 100000 are accepted", o.rate)
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	ctx, stop := interruptible(c)
	defer stop()
	told := c.OutOrStdout()
	if o.output == "json" {
		told = io.Discard
	}
	fmt.Fprintln(told, "Starting three nodes on this machine ...")
	d, err := demo.Start(ctx, demo.Options{Program: program, Rate: o.rate, Ask: askNode})
	if ctx.Err() != nil && err != nil {
		return errInterrupted
	}
	if err != nil {
		return err
	}
	var report *demo.ScriptReport
	if o.output == "text" && !c.Flags().Changed("seconds") && terminal(c.InOrStdin()) && terminal(c.OutOrStdout()) {
		if err = d.View(ctx); err == nil {
			fmt.Fprintln(told, "Counting the messages ...")
			report, err = d.Count(ctx)
		}
	} else {
		report, err = d.Script(ctx, o.lasting, told)
	}
	// by a signal, or by Ctrl-C where that is a key
	if ctx.Err() != nil || errors.Is(err, context.Canceled) {
		err = errInterrupted
	}
	if err := errors.Join(err, d.Close()); err != nil {
		return err
	}
	if o.output == "json" {
		err = writeJSON(c.OutOrStdout(), report)
	} else {
		err = report.Write(c.OutOrStdout())
	}
	return errors.Join(err, report.Err())
}

// askNode reads from the admin listener of a node on this machine.
func askNode(ctx context.Context, address, path string, into any) error {
	return (&adminFlags{url: address}).call(ctx, http.MethodGet, path, nil, into)
}

// demoKeeperCommand is what the demo starts beside its nodes.
func demoKeeperCommand() *cobra.Command {
	return &cobra.Command{
		Use: "keeper", Hidden: true, Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return chaos.Keep(c.InOrStdin(), c.OutOrStdout()) },
	}
}
