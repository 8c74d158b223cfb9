package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
)

// runConnectors runs the --connectors test, which exchanges messages with a second local broker
// while injecting faults.
func (o *verifyOptions) runConnectors(ctx context.Context, progress io.Writer) (r *chaos.Result, err error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(progress, "Starting three nodes and a second broker on this machine ...")
	b, err := chaos.StartBridge(ctx, program, o.rate, o.seed)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	limit, maximum := ctx, o.messages
	if maximum == 0 {
		var cancel context.CancelFunc
		limit, cancel = context.WithTimeout(ctx, time.Duration(o.minutes*float64(time.Minute)))
		defer cancel()
		maximum = math.MaxInt
	}
	began := time.Now()
	if err := b.Run(limit, maximum, o.rest, func(fault string) {
		fmt.Fprintf(progress, "%7.1f s  %-11s  %d messages acknowledged so far\n", time.Since(began).Seconds(), reportLabel(fault), b.Acknowledged())
	}); err != nil {
		return nil, err
	}
	fmt.Fprintln(progress, "Waiting for all messages to be delivered ...")
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()
	return b.Drain(end)
}

// writeConnectorFaults prints the faults that the --connectors test injected.
func (o *verifyOptions) writeConnectorFaults(w io.Writer, r *chaos.Result) error {
	rows := [][]string{}
	for _, f := range chaos.BridgeFaults {
		if n := r.Times(f.Name); n > 0 {
			rows = append(rows, []string{reportLabel(f.Name), fmt.Sprint(n), f.About})
		}
	}
	if err := newTextTable(w, "FAULT", "COUNT", "DESCRIPTION").write(rows); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "\nDuplicates are allowed at QoS 1, but not at QoS 2 (exactly_once). To repeat this fault sequence, use --seed %d.\n", o.seed)
	return err
}
