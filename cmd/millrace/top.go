package main

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cli/top"
)

// topOptions holds the flags of `millrace top`.
type topOptions struct {
	adminFlags
	output   string
	node     string
	interval time.Duration
}

func topCommand() *cobra.Command {
	o := new(topOptions)
	c := &cobra.Command{
		Use:   "top",
		Short: "Monitor a running node or cluster in the terminal",
		Long: `Show live metrics of a node or cluster: message rates, connections, memory usage, dropped messages,
refused requests, queues, and the busiest clients and topics. Press ? for keyboard shortcuts.

With -o json, the command measures rates over one --interval, prints the sample and exits.`,
		Example: `  millrace top
  millrace top -a 127.0.0.1:18081 --interval 5s
  millrace top -o json`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	f := c.Flags()
	o.addFlags(f)
	o.addConfigFlag(c)
	durationVar(f, &o.interval, "interval", "", time.Second, "refresh interval")
	f.StringVar(&o.node, "node", "", "show only this `node` (default: the whole cluster)")
	f.StringVarP(&o.output, "output", "o", "text", "output `format`: text (requires a terminal) or json")
	return c
}

func (o *topOptions) run(c *cobra.Command) error {
	if o.interval < 100*time.Millisecond {
		return errors.New("--interval must be at least 100ms")
	}
	if err := validateOutputFormat(o.output); err != nil {
		return err
	}
	ctx, stop := interruptible(c)
	defer stop()
	switch {
	case o.output == "json":
		return o.sample(ctx, c.OutOrStdout())
	case !isTerminal(c.InOrStdin()) || !isTerminal(c.OutOrStdout()):
		return errors.New("top requires a terminal; use -o json to print a single sample")
	}
	// Take one sample first, so that an unreachable node produces an error instead of an empty
	// screen.
	if _, err := (&top.Sampler{Node: topAdminClient{&o.adminFlags, o.node}}).Sample(ctx); err != nil {
		return err
	}
	if err := top.View(ctx, topAdminClient{&o.adminFlags, o.node}, o.interval); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

func (o *topOptions) sample(ctx context.Context, out io.Writer) error {
	s := top.Sampler{Node: topAdminClient{&o.adminFlags, o.node}}
	if _, err := s.Sample(ctx); err != nil {
		return err
	}
	due := time.After(o.interval)
	busy, err := top.MeasureTopTalkers(ctx, s.Node, o.interval)
	if err != nil {
		return err
	}
	select {
	case <-due:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	x, err := s.Sample(ctx)
	if err != nil {
		return err
	}
	x.TopTalkers = busy
	return writeJSON(out, x)
}

// topAdminClient implements top.AdminClient using the admin API flags.
type topAdminClient struct {
	*adminFlags
	node string // if set, measurements cover only this node
}

// Get sends a GET request and decodes the JSON response.
func (c topAdminClient) Get(ctx context.Context, path string, into any) error {
	if strings.HasPrefix(path, "/api/v1/overview") || strings.HasPrefix(path, "/api/v1/busiest") {
		path = withNode(path, c.node)
	}
	return c.call(ctx, http.MethodGet, path, nil, into)
}

// Metrics returns the node's metrics in the Prometheus text format.
func (c topAdminClient) Metrics(ctx context.Context) (io.ReadCloser, error) {
	answer, err := c.request(ctx, http.MethodGet, "/metrics", nil)
	if err != nil {
		return nil, err
	}
	return answer.Body, nil
}
