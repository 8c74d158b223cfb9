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

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/cli/demo"
)

// demoOptions holds the flags of `millrace demo`.
type demoOptions struct {
	output   string
	rate     int
	duration time.Duration
}

func demoCommand() *cobra.Command {
	o := new(demoOptions)
	c := &cobra.Command{
		Use:   "demo",
		Short: "Run an interactive failover demo with three local nodes",
		Long: `Start a three-node cluster on this machine, send messages through a replicated queue, and
watch it fail over. Each node is a separate process. All processes and temporary files are
removed on exit.

On a terminal, you can kill, pause and restart each node from the keyboard. Press ? for help.

Without a terminal, or with --seconds or -o json, the demo kills and restarts one node
automatically and prints a report. The exit status is 1 if an acknowledged message was lost.`,
		Example: `  millrace demo
  millrace demo --seconds 10
  millrace demo -o json`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	f := c.Flags()
	durationVar(f, &o.duration, "seconds", "", 10*time.Second, "run non-interactively for this `number` of seconds, or for a duration such as 2m")
	f.IntVar(&o.rate, "rate", 1000, "`number` of messages to publish per second")
	f.StringVarP(&o.output, "output", "o", "text", "report `format`: text or json")
	c.AddCommand(demoKeeperCommand())
	return c
}

func (o *demoOptions) run(c *cobra.Command) error {
	if err := validateOutputFormat(o.output); err != nil {
		return err
	}
	if o.rate < 1 || o.rate > 100_000 {
		return fmt.Errorf("invalid --rate %d: must be between 1 and 100000", o.rate)
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	ctx, stop := interruptible(c)
	defer stop()
	progress := c.OutOrStdout()
	if o.output == "json" {
		progress = io.Discard
	}
	fmt.Fprintln(progress, "Starting three nodes on this machine ...")
	d, err := demo.Start(ctx, demo.Options{Program: program, Rate: o.rate, GetJSON: getFromNode})
	if ctx.Err() != nil && err != nil {
		return errInterrupted
	}
	if err != nil {
		return err
	}
	var report *demo.ScriptReport
	if o.output == "text" && !c.Flags().Changed("seconds") && isTerminal(c.InOrStdin()) && isTerminal(c.OutOrStdout()) {
		err = d.View(ctx)
		if err == nil {
			fmt.Fprintln(progress, "Checking for lost messages ...")
			report, err = d.Finish(ctx)
		}
	} else {
		report, err = d.Script(ctx, o.duration, progress)
	}
	// Both conditions mean that the user interrupted the demo. A signal cancels ctx. The
	// interactive view reads Ctrl-C as a key press instead of a signal, and then returns
	// context.Canceled.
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

// getFromNode sends a GET request to the admin API at address and decodes the JSON response.
func getFromNode(ctx context.Context, address, path string, into any) error {
	return (&adminFlags{url: address}).call(ctx, http.MethodGet, path, nil, into)
}

// demoKeeperCommand returns the hidden command for the helper process that cleans up the demo's
// nodes and files, even if the demo is killed.
func demoKeeperCommand() *cobra.Command {
	return &cobra.Command{
		Use: "keeper", Hidden: true, Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return chaos.Supervise(c.InOrStdin(), c.OutOrStdout()) },
	}
}
