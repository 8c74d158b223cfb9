package main

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/top"
)

// topOptions holds the flags of `millrace top`.
type topOptions struct {
	adminFlags
	output string
	every  time.Duration
}

func topCommand() *cobra.Command {
	o := new(topOptions)
	c := &cobra.Command{
		Use:   "top",
		Short: "Watch what a running node does",
		Long: `Watch what a running node does: rates, connections, memory, what is dropped and refused, queues, and the busiest
clients and topics. ? shows the keys. With -o json it prints one sample, whose rates are of --interval.`,
		Example: `  millrace top
  millrace top -a 127.0.0.1:18081 --interval 5s
  millrace top -o json`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	f := c.Flags()
	o.flags(f)
	spanVar(f, &o.every, "interval", "", time.Second, "time between two looks at the node")
	f.StringVarP(&o.output, "output", "o", "text", "`format`: text, on a terminal, or json")
	return c
}

func (o *topOptions) run(c *cobra.Command) error {
	if o.every < 100*time.Millisecond {
		return errors.New("--interval: 100ms is the least")
	}
	if err := textOrJSON(o.output); err != nil {
		return err
	}
	ctx, stop := interruptible(c)
	defer stop()
	switch {
	case o.output == "json":
		return o.sample(ctx, c.OutOrStdout())
	case !terminal(c.InOrStdin()) || !terminal(c.OutOrStdout()):
		return errors.New("this is no terminal: -o json prints one sample")
	}
	// who cannot ask reads why, and no empty page
	if _, err := (&top.Sampler{Node: topAdminClient{&o.adminFlags}}).Look(ctx); err != nil {
		return err
	}
	if err := top.View(ctx, topAdminClient{&o.adminFlags}, o.every); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

func (o *topOptions) sample(ctx context.Context, out io.Writer) error {
	s := top.Sampler{Node: topAdminClient{&o.adminFlags}}
	if _, err := s.Look(ctx); err != nil {
		return err
	}
	due := time.After(o.every)
	busy, err := top.Count(ctx, s.Node, o.every)
	if err != nil {
		return err
	}
	select {
	case <-due:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	x, err := s.Look(ctx)
	if err != nil {
		return err
	}
	x.TopTalkers = busy
	return writeJSON(out, x)
}

// topAdminClient gives `millrace top` its access to the admin API.
type topAdminClient struct{ *adminFlags }

// Get reads the answer to a GET, which is JSON.
func (o topAdminClient) Get(ctx context.Context, path string, into any) error {
	return o.call(ctx, http.MethodGet, path, nil, into)
}

// Metrics gives what Prometheus gets.
func (o topAdminClient) Metrics(ctx context.Context) (io.ReadCloser, error) {
	answer, err := o.request(ctx, http.MethodGet, "/metrics", nil)
	if err != nil {
		return nil, err
	}
	return answer.Body, nil
}
