package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func traceCommand() *cobra.Command {
	var (
		q        adminCommand
		query    adminapi.TraceQuery
		duration time.Duration
		node     string
	)
	c := q.bindWithTenant(&cobra.Command{
		Use:   "trace [CLIENT|ADDRESS] [TOPIC]",
		Short: "Trace live events for a client, topic or IP address",
		Long: `Stream the decisions that a running node or cluster makes for a client, topic or IP address:

  - accepted and refused connections
  - incoming messages, and how many subscriptions each one matches
  - for each subscriber, whether a message is sent, queued, dropped or denied, and why

A client trace covers the client's actions, the messages it receives, and the delivery of the
messages it publishes. If you set several filters, an event must match all of them.

Tracing has negligible overhead. It stops after --for, or when you press Ctrl-C.`,
		Example: `  millrace trace sensor-7
  millrace trace --topic 'factory/#' --for 1m
  millrace trace --address 10.0.0.0/8 -o json`,
		Args: argRange(0, 2),
	}, func(args []string) error {
		for i, word := range args { // same positional arguments as explain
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
		query.Client, query.Topic = globalClient(q.tenant, query.Client), globalFilter(q.tenant, query.Topic)
		if query == (adminapi.TraceQuery{}) && q.tenant != "" {
			query.Topic = q.tenant.Filter("#")
		}
		if query == (adminapi.TraceQuery{}) {
			return errors.New("nothing to trace: specify a client ID, an IP address or --topic")
		}
		if duration < time.Second || duration > time.Hour {
			return fmt.Errorf("invalid --for %s: must be between 1s and 1h", config.FormatDuration(duration))
		}
		if err := q.checkTracedClient(query.Client); err != nil {
			return err
		}
		return q.trace(adminapi.NewTrace{TraceQuery: query, Node: node, Duration: config.FormatDuration(duration)})
	})
	f := c.Flags()
	f.StringVar(&query.Client, "client", "", "trace this client `ID`")
	f.StringVar(&query.Topic, "topic", "", "trace messages that match this topic `filter`")
	f.StringVar(&query.Address, "address", "", "trace clients from this IP `address` or CIDR range")
	f.StringVar(&node, "node", "", "trace only on this `node` (default: all nodes)")
	durationVar(f, &duration, "for", "", 5*time.Minute, "stop tracing after this duration (maximum 1h)")
	return c
}

// checkTracedClient warns if a client ID, which may be empty, exists only in tenants. That is no
// error, because a client outside them may be about to connect.
func (a *adminCommand) checkTracedClient(id string) error {
	if id == "" || a.tenant != "" {
		return a.checkTenantExists()
	}
	err := a.call(a.ctx, http.MethodGet, adminapi.PathOf(clientsPath, id), nil, nil)
	if f, ok := errors.AsType[*apiError](err); ok && f.Code == "in_tenant" {
		fmt.Fprintln(a.errs, "warning:", f.Message)
	}
	return nil
}

// trace starts a trace on the node, prints its records until it ends, and then deletes it.
func (a *adminCommand) trace(n adminapi.NewTrace) error {
	const path = "/api/v1/traces"
	var t adminapi.Trace
	if err := a.call(a.ctx, http.MethodPost, path, n, &t); err != nil {
		return err
	}
	own := fmt.Sprint(path, "/", t.ID)
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(a.ctx), 2*time.Second)
		defer cancel()
		_ = a.call(ctx, http.MethodDelete, own, nil, nil) // best effort; the trace expires anyway
	}()
	if !a.json() {
		fmt.Fprintf(a.out, "tracing until %s; press Ctrl-C to stop\n", formatLocalTime(t.Ends))
	}
	a.warnIfPartial(t.Missing)
	for r := (adminapi.TraceRecords{}); !r.Ended; {
		query := "wait=10&limit=1000"
		if r.Cursor != "" { // the first request has no cursor
			query += "&cursor=" + r.Cursor
		}
		r = adminapi.TraceRecords{}
		if err := a.call(a.ctx, http.MethodGet, own+"/records?"+query, nil, &r); err != nil {
			if errors.Is(err, context.Canceled) {
				return nil
			}
			return err
		}
		a.warnIfPartial(r.Missing)
		if r.Skipped > 0 && !a.json() {
			fmt.Fprintf(a.out, "skipped %d events that arrived too fast to read\n", r.Skipped)
		}
		for i := range r.Items {
			record := &r.Items[i]
			record.Client, record.Topic = a.localName(record.Client), a.localName(record.Topic)
			if err := a.printResult(record, "%s", formatTraceRecord(record)); err != nil {
				return err
			}
		}
	}
	return nil
}

// formatLocalTime formats an admin API timestamp as a local time of day, with the date unless it is
// today. An invalid timestamp is returned unchanged.
func formatLocalTime(date string) string {
	t, err := time.Parse(time.RFC3339, date)
	if err != nil {
		return date
	}
	t = t.Local()
	if t.Format(time.DateOnly) != time.Now().Format(time.DateOnly) {
		return t.Format(time.DateTime + ".000")
	}
	return t.Format("15:04:05.000")
}

// formatTraceRecord formats a trace record as one line. The line has the time and the event,
// followed by the client ID, topic, QoS, packet ID, reason and detail if they are present.
// Connects, disconnects and refusals also show the client's address.
func formatTraceRecord(r *adminapi.TraceRecord) string {
	words := []string{formatLocalTime(r.Time), fmt.Sprintf("%-14s", strings.ReplaceAll(r.Event, "_", " "))}
	if r.Node != "" {
		words = slices.Insert(words, 1, r.Node)
	}
	if r.Client != "" {
		words = append(words, printable(r.Client))
	}
	if r.Topic != "" {
		words = append(words, printable(r.Topic), fmt.Sprint("QoS ", r.QoS))
	}
	if r.PacketID != 0 {
		words = append(words, fmt.Sprint("#", r.PacketID))
	}
	var why []string
	for _, text := range []string{r.Reason, r.Detail} {
		if text != "" {
			why = append(why, printable(text))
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
