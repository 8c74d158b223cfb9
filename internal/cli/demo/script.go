package demo

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// ScriptReport is the result of a demo run.
type ScriptReport struct {
	Nodes      int     `json:"nodes"`
	Partitions int     `json:"partitions"`
	Seconds    float64 `json:"seconds"` // time under load
	*chaos.Result
}

// drainTime is how long Finish waits for outstanding deliveries.
const drainTime = 30 * time.Second

// Script runs the demo non-interactively for the given duration. It kills the node that leads the
// most partitions and later restarts it. Progress is written to w.
func (d *Demo) Script(ctx context.Context, duration time.Duration, w io.Writer) (*ScriptReport, error) {
	began := d.began
	say := func(format string, args ...any) {
		fmt.Fprintf(w, "%5.1f s  "+format+"\n", append([]any{time.Since(began).Seconds()}, args...)...)
	}
	say("%d publishers are sending %d messages/s to a queue with %d consumers", publishers, d.o.Rate, consumers)
	if !clock.Sleep(ctx, duration/4) {
		return nil, context.Cause(ctx)
	}
	places := d.fetchReplicas(ctx)
	victim := d.busiest(places)
	outage := d.load.Outage("kill " + victim.Name)
	if err := victim.Kill(); err != nil {
		return nil, err
	}
	say("killed %s with SIGKILL (leader of %d of %d partitions)", victim.Name, countLedBy(places, victim.Name), partitions)
	select {
	case <-outage.Over():
		say("all partitions recovered %d ms after the kill", outage.Took().Milliseconds())
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if !clock.Sleep(ctx, time.Until(began.Add(duration/2))) {
		return nil, context.Cause(ctx)
	}
	if err := victim.Start(ctx); err != nil {
		return nil, err
	}
	say("restarted %s", victim.Name)
	if !clock.Sleep(ctx, time.Until(began.Add(duration))) {
		return nil, context.Cause(ctx)
	}
	say("stopping the load")
	return d.Finish(ctx)
}

// Finish restarts or resumes any stopped nodes, stops the load, and compares the acknowledged
// messages with the delivered ones.
func (d *Demo) Finish(ctx context.Context) (*ScriptReport, error) {
	limit, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	r := &ScriptReport{Nodes: nodes, Partitions: partitions, Seconds: time.Since(d.began).Seconds()}
	if err := d.cluster.Revive(limit); err != nil {
		return nil, err
	}
	r.Result = d.load.Drain(limit)
	return r, nil
}

// Write prints the report as text.
func (r *ScriptReport) Write(w io.Writer) error {
	_, err := fmt.Fprintf(w, `
acknowledged  %9d messages
delivered     %9d, including %d redeliveries (expected after a node failure)
lost          %9d
`, r.Acknowledged, r.Delivered, r.Redelivered, r.Lost)
	return err
}
