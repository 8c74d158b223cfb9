package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/chaos"
)

// bridge has messages go through connectors.
func (o *verifyOptions) bridge(ctx context.Context, told io.Writer) (r *chaos.Result, err error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(told, "Starting three nodes and another broker on this machine ...")
	b, err := chaos.StartBridge(ctx, program, o.rate, o.seed)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	limit, most := ctx, o.messages
	if most == 0 {
		var cancel context.CancelFunc
		limit, cancel = context.WithTimeout(ctx, time.Duration(o.minutes*float64(time.Minute)))
		defer cancel()
		most = math.MaxInt
	}
	began := time.Now()
	if err := b.Run(limit, most, o.rest, func(fault string) {
		fmt.Fprintf(told, "%7.1f s  %-10s  %d messages acknowledged so far\n", time.Since(began).Seconds(), fault, b.Acknowledged())
	}); err != nil {
		return nil, err
	}
	fmt.Fprintln(told, "Waiting until everything has come ...")
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTime)
	defer cancel()
	return b.Drain(end)
}

// writeBridge prints what the brokers went through.
func (o *verifyOptions) writeBridge(w io.Writer, r *chaos.Result) error {
	rows := [][]string{}
	for _, f := range chaos.BridgeFaults {
		if n := r.Times(f.Name); n > 0 {
			rows = append(rows, []string{f.Name, fmt.Sprint(n), f.About})
		}
	}
	if err := newTextTable(w, "DONE", "TIMES", "WHICH IS").write(rows); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "\nAt QoS 1 a message may come again, at QoS 2 (exactly_once) it may not. What was done, in which order: --seed %d.\n", o.seed)
	return err
}
