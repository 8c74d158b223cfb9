package demo

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/millrace-mq/millrace/internal/chaos"
)

// ScriptReport is what came of a Script.
type ScriptReport struct {
	Nodes      int     `json:"nodes"`
	Partitions int     `json:"partitions"`
	Seconds    float64 `json:"seconds"` // under load
	*chaos.Result
}

// drainTime is how long the script waits at its end for what was not delivered yet.
const drainTime = 30 * time.Second

// Script has the cluster work for a while, in which it kills the node that leads most, and starts
// it again. It says on w what it does.
func (d *Demo) Script(ctx context.Context, lasting time.Duration, w io.Writer) (*ScriptReport, error) {
	began := d.began
	say := func(format string, args ...any) {
		fmt.Fprintf(w, "%5.1f s  "+format+"\n", append([]any{time.Since(began).Seconds()}, args...)...)
	}
	say("%d publishers send %d messages/s to a queue, %d consumers take them", publishers, d.o.Rate, consumers)
	if err := pause(ctx, lasting/4); err != nil {
		return nil, err
	}
	places := d.places(ctx)
	victim := d.busiest(places)
	outage := d.load.Outage("kill " + victim.Name)
	if err := victim.Kill(); err != nil {
		return nil, err
	}
	say("%s is killed (SIGKILL), which led %d of %d partitions", victim.Name, leads(places, victim.Name), partitions)
	select {
	case <-outage.Over():
		say("all partitions take messages again, %d ms after the kill", outage.Took().Milliseconds())
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if err := pause(ctx, time.Until(began.Add(lasting/2))); err != nil {
		return nil, err
	}
	if err := victim.Start(ctx); err != nil {
		return nil, err
	}
	say("%s is back", victim.Name)
	if err := pause(ctx, time.Until(began.Add(lasting))); err != nil {
		return nil, err
	}
	say("the end")
	return d.Count(ctx)
}

// Count ends the load, and holds what was acknowledged against what was delivered. Nodes that are
// away are started for it.
func (d *Demo) Count(ctx context.Context) (*ScriptReport, error) {
	limit, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	r := &ScriptReport{Nodes: nodes, Partitions: partitions, Seconds: time.Since(d.began).Seconds()}
	if err := d.cluster.Revive(limit); err != nil {
		return nil, err
	}
	r.Result = d.load.Drain(limit)
	return r, nil
}

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Write prints the report for people.
func (r *ScriptReport) Write(w io.Writer) error {
	_, err := fmt.Fprintf(w, `
acknowledged  %9d messages
delivered     %9d, %d of them again, as happens when a node dies
lost          %9d
`, r.Acknowledged, r.Delivered, r.Redelivered, r.Lost)
	return err
}
