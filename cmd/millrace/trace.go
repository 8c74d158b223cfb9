package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/config"
)

func traceCommand() *cobra.Command {
	var (
		q       queueOptions
		query   admin.TraceQuery
		lasting time.Duration
	)
	c := q.run(&cobra.Command{
		Use:   "trace [CLIENT|ADDRESS] [TOPIC]",
		Short: "Watch what a running node decides about a client, a topic or an address",
		Long: `Watch what a running node decides about a client, a topic or an address: who connects and who is refused, which
messages come, how many subscriptions they match, and for each subscriber whether a message is sent, waits, is
dropped or denied, and why. It costs the node next to nothing, and ends with --for or Ctrl-C.

A client's trace has what it does and gets, and what becomes of the messages that it sends. Where several are given,
all must fit.`,
		Example: `  millrace trace sensor-7
  millrace trace --topic 'factory/#' --for 1m
  millrace trace --address 10.0.0.0/8 -o json`,
		Args: takes(0, 2),
	}, func(args []string) error {
		for i, word := range args { // as explain takes them
			_, notAddress := netip.ParseAddr(word)
			switch {
			case i == 1:
				query.Topic = word
			case notAddress == nil:
				query.Address = word
			default:
				query.Client = word
			}
		}
		if query == (admin.TraceQuery{}) {
			return errors.New("say what to watch: a client, an address, or a topic with --topic")
		}
		return q.trace(admin.NewTrace{TraceQuery: query, Lasting: config.FormatDuration(lasting)})
	})
	f := c.Flags()
	f.StringVar(&query.Client, "client", "", "`identifier` of a client")
	f.StringVar(&query.Topic, "topic", "", "topic `filter`")
	f.StringVar(&query.Address, "address", "", "`address` of clients, or a network")
	spanVar(f, &lasting, "for", "", 5*time.Minute, "when it ends by itself, 1h at most")
	return c
}

// trace begins one, prints it until it ends, and has the node forget it.
func (q *queueOptions) trace(n admin.NewTrace) error {
	const path = "/api/v1/traces"
	var t admin.Trace
	if err := q.call(q.ctx, http.MethodPost, path, n, &t); err != nil {
		return err
	}
	own := fmt.Sprint(path, "/", t.ID)
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(q.ctx), 2*time.Second)
		defer cancel()
		_ = q.call(ctx, http.MethodDelete, own, nil, nil) // it ends by itself
	}()
	if !q.json() {
		fmt.Fprintf(q.out, "until %s, or Ctrl-C\n", clockOf(t.Ends))
	}
	for r := (admin.TraceRecords{}); !r.Ended; {
		after := r.Next
		r = admin.TraceRecords{}
		if err := q.call(q.ctx, http.MethodGet, fmt.Sprintf("%s/records?wait=10&limit=1000&after=%d", own, after), nil, &r); err != nil {
			if errors.Is(err, context.Canceled) {
				return nil
			}
			return err
		}
		if len(r.Items) > 0 && r.Items[0].Seq > after+1 && !q.json() {
			fmt.Fprintf(q.out, "%d are missing: they came too fast\n", r.Items[0].Seq-after-1)
		}
		for i := range r.Items {
			if err := q.say(&r.Items[i], "%s", lineOf(&r.Items[i])); err != nil {
				return err
			}
		}
	}
	return nil
}

// clockOf is a time of the API as people here read it.
func clockOf(date string) string {
	t, err := time.Parse(time.RFC3339, date)
	if err != nil {
		return date
	}
	return t.Local().Format("15:04:05.000")
}

// lineOf says a decision in a line: when, what, who, about what, and why.
func lineOf(r *admin.TraceRecord) string {
	words := []string{clockOf(r.Time), fmt.Sprintf("%-14s", strings.ReplaceAll(r.Event, "_", " "))}
	if r.Client != "" {
		words = append(words, visible(r.Client))
	}
	if r.Topic != "" {
		words = append(words, visible(r.Topic), fmt.Sprint("QoS ", r.QoS))
	}
	if r.PacketID != 0 {
		words = append(words, fmt.Sprint("#", r.PacketID))
	}
	var why []string
	for _, text := range []string{r.Reason, r.Detail} {
		if text != "" {
			why = append(why, visible(text))
		}
	}
	line := strings.Join(words, "  ")
	if len(why) > 0 {
		line += ": " + strings.Join(why, ", ")
	}
	if strings.HasSuffix(r.Event, "connected") || strings.HasSuffix(r.Event, "refused") {
		line += " (" + r.Address + ")"
	}
	return line
}
