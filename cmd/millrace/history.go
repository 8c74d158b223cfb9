package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

const historyPath = "/api/v1/history/messages"

const timeFlagHelp = "a duration ago (10m, 2h), a time in the last 24 hours (14:32), or a date ('2026-12-24 14:32')"

// pastTimeFlag is a flag value for a time in the past. The zero time means that the flag is not
// set.
type pastTimeFlag struct{ time.Time }

// String implements pflag.Value.
func (f *pastTimeFlag) String() string {
	if f.IsZero() {
		return ""
	}
	return f.Format(time.RFC3339Nano)
}

// Type implements pflag.Value.
func (*pastTimeFlag) Type() string { return "time" }

// Set implements pflag.Value.
func (f *pastTimeFlag) Set(text string) (err error) {
	f.Time, err = parsePastTime(text, time.Now())
	return err
}

func parsePastTime(text string, now time.Time) (time.Time, error) {
	if d, err := config.ParseDuration(text); err == nil {
		return now.Add(-d), nil
	}
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02 15:04:05", "2006-01-02 15:04", "2006-01-02"} {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, nil
		}
	}
	for _, layout := range []string{"15:04:05", "15:04"} {
		t, err := time.Parse(layout, text)
		if err != nil {
			continue
		}
		year, month, day := now.Date()
		at := time.Date(year, month, day, t.Hour(), t.Minute(), t.Second(), t.Nanosecond(), now.Location())
		if at.After(now) {
			at = at.AddDate(0, 0, -1)
		}
		return at, nil
	}
	return time.Time{}, errors.New("must be " + timeFlagHelp)
}

func historyCommand() *cobra.Command {
	q := adminCommand{csv: true}
	var since, until, at pastTimeFlag
	var last int
	c := &cobra.Command{
		Use: "history FILTER", Short: "Query the message history", Args: argRange(1, 1),
		Long: `Print previously published messages that match a topic filter, oldest first. By default, the
command shows the last hour. Use --since, --until and --last to choose another range.

A node keeps message history for one day by default. See docs/messaging/history.md for retention settings.

In CSV, binary data is written as "base64:" and its encoding. Text that a spreadsheet would run as
a formula, or that begins with "base64:" or an apostrophe, gets a leading apostrophe.

Specify a time as ` + timeFlagHelp + `.`,
		Example: `  millrace history 'sensors/#'
  millrace history sensors/1/temperature --since 2h --until 14:32
  millrace history 'sensors/#' --at 5m
  millrace history 'sensors/#' --last 10 -o json
  millrace history '+/temperature' --since 7d -o csv > temperatures.csv`,
	}
	f := c.Flags()
	f.Var(&since, "since", "start of the time range (default: one hour before its end). With --last, the default is the start of the history")
	f.Var(&until, "until", "end of the time range (exclusive)")
	f.IntVarP(&last, "last", "n", 0, "show only this many of the newest messages (0 means all)")
	f.Var(&at, "at", "show the last message on each topic as of this time")
	c.AddCommand(historyForgetCommand())
	return q.bindWithTenant(c, func(args []string) (err error) {
		defer func() {
			if err == nil && q.printed == 0 {
				q.suggestWildcard(args[0])
			}
			if err == nil {
				err = q.reportOmittedTenants(historyPath, args[0], q.printed > 0)
			}
		}()
		if last < 0 {
			return fmt.Errorf("invalid --last %d: must not be negative", last)
		}
		if !at.IsZero() {
			if !since.IsZero() || !until.IsZero() || last > 0 {
				return errors.New("--at cannot be combined with --since, --until or --last")
			}
			return q.historyAt(args[0], &at)
		}
		if since.IsZero() && last == 0 {
			since.Time = cmp.Or(until.Time, time.Now()).Add(-time.Hour)
		}
		return q.printHistory(args[0], &since, &until, last)
	}, globalFilter)
}

// suggestWildcard prints a hint to add a wildcard if subtopics of filter have messages. It is
// called after a query that returned no messages.
func (a *adminCommand) suggestWildcard(filter string) {
	if strings.HasSuffix(filter, "#") {
		return
	}
	below := strings.TrimSuffix(filter, "/") + "/+/#"
	var page adminapi.Page[adminapi.PastMessage]
	v := url.Values{"filter": {below}, "limit": {"1"}, "order": {"newest"}}
	if a.call(a.ctx, http.MethodGet, historyPath+"?"+v.Encode(), nil, &page) == nil && len(page.Items) > 0 {
		fmt.Fprintf(a.errs, "millrace: no messages on %s, but there are messages on subtopics such as %s; try '%s'\n",
			printable(filter), printable(page.Items[0].Topic), printable(strings.TrimSuffix(below, "+/#")+"#"))
	}
}

func historyForgetCommand() *cobra.Command {
	var q adminCommand
	var yes bool
	c := &cobra.Command{
		Use: "forget FILTER", Short: "Delete messages from the history", Args: argRange(1, 1),
		Long: `Delete all messages published so far on matching topics from the history. They disappear
from queries and new backups at once, and each node erases them from its disk within about
two minutes. See docs/messaging/history.md for details.

New messages are still recorded unless history.exclude matches their topic. Retained messages,
sessions and queues are not affected.`,
		Example: "  millrace history forget 'people/#'",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	return q.bindWithTenant(c, func(args []string) error {
		if err := q.checkForgottenFilter(args[0]); err != nil {
			return err
		}
		if err := confirm(c, yes, "this permanently removes all messages matching %s from the history", args[0]); err != nil {
			return err
		}
		if err := q.call(q.ctx, http.MethodDelete, historyPath+"?filter="+url.QueryEscape(args[0]), nil, nil); err != nil {
			return err
		}
		return q.printResult(map[string]string{"forgotten": args[0]}, "removed messages matching %s from the history", args[0])
	}, globalFilter)
}

// checkForgottenFilter returns an error if a filter to delete matches only messages that it would
// omit, because they belong to tenants.
func (a *adminCommand) checkForgottenFilter(filter string) error {
	return a.reportOmittedTenants(historyPath, filter, a.findMessageTopic(historyPath, filter) != "")
}

func retainedCommand() *cobra.Command {
	q := adminCommand{csv: true}
	var at pastTimeFlag
	c := &cobra.Command{
		Use: "retained [FILTER]", Short: "List current or past retained messages", Args: argRange(0, 1),
		Long: `List the retained messages that match a topic filter, with their times and payloads. The default
filter is #, which omits tenants and topics that begin with $. The list is sorted by topic, in parts
of 16 MiB. Use --at to see the retained messages at an earlier time; that list is limited to 16 MiB.
See docs/messaging/history.md for details.

Specify a time as ` + timeFlagHelp + `.`,
		Example: `  millrace retained 'lights/#'
  millrace retained 'lights/#' --at 14:32`,
	}
	c.Flags().Var(&at, "at", "show the retained messages as of this time")
	return q.bindWithTenant(c, func(args []string) error {
		filter := cmp.Or(cmp.Or(args...), q.tenant.Filter("#"))
		list := q.printRetained
		if !at.IsZero() {
			list = func(filter string) error { return q.retainedAt(filter, &at) }
		}
		if err := list(filter); err != nil {
			return err
		}
		return q.reportOmittedTenants("/api/v1/retained/messages", filter, q.printed > 0)
	}, globalFilter)
}

// printHistory prints the history messages that match filter in the given time range. If last is
// not 0, it prints only that many of the newest messages.
func (a *adminCommand) printHistory(filter string, since, until *pastTimeFlag, last int) error {
	v := url.Values{"filter": {filter}}
	for name, at := range map[string]*pastTimeFlag{"since": since, "until": until} {
		if !at.IsZero() {
			v.Set(name, at.String())
		}
	}
	asked := v.Encode()
	const pageSize = 1000
	v.Set("limit", strconv.Itoa(min(cmp.Or(last, pageSize), pageSize)))
	hide := showElapsed(a.errs, "searching the history")
	defer hide()
	if last == 0 {
		err := eachPage(a.ctx, &a.adminFlags, historyPath, "after", v, func(list []adminapi.PastMessage) (bool, error) {
			if len(list) > 0 {
				hide()
			}
			return true, a.printMessages(list)
		})
		hide()
		if err == nil {
			a.warnAboutGaps(asked)
		}
		return err
	}
	v.Set("order", "newest")
	var all []adminapi.PastMessage
	err := eachPage(a.ctx, &a.adminFlags, historyPath, "after", v, func(list []adminapi.PastMessage) (bool, error) {
		all = append(all, list[:min(len(list), last-len(all))]...)
		return len(all) < last, nil
	})
	hide()
	slices.Reverse(all)
	err = errors.Join(err, a.printMessages(all))
	if err == nil {
		v, _ = url.ParseQuery(asked)
		if len(all) == last { // older gaps do not affect the result
			v.Set("since", all[0].Time)
		}
		a.warnAboutGaps(v.Encode())
	}
	return err
}

// gapQueryTimeout limits the query for history gaps, which can be slow because it involves every
// node.
const gapQueryTimeout = 20 * time.Second

// warnAboutGaps prints to standard error the time ranges in which the result of a history query may
// be incomplete.
func (a *adminCommand) warnAboutGaps(query string) {
	ctx, cancel := context.WithTimeout(a.ctx, gapQueryTimeout)
	defer cancel()
	var gaps adminapi.Page[adminapi.Gap]
	if err := a.call(ctx, http.MethodGet, "/api/v1/history/gaps?"+query, nil, &gaps); err != nil {
		fmt.Fprintln(a.errs, "millrace: messages may be missing: failed to check the history for gaps:", err)
	}
	for _, g := range gaps.Items {
		fmt.Fprintf(a.errs, "millrace: messages from %s to %s may be missing: %s\n",
			parseAPITime(g.Since).Local().Format(time.DateTime), parseAPITime(g.Until).Local().Format(time.DateTime), printable(g.Detail))
	}
}

// printMessages prints history messages in the selected output format, one per line.
func (a *adminCommand) printMessages(list []adminapi.PastMessage) error {
	a.printed += len(list)
	table := bufio.NewWriter(a.out)
	for i := range list {
		m := new(list[i])
		m.Topic, m.Client = a.localName(m.Topic), a.localName(m.Client)
		payload := payloadText(m.Payload, m.PayloadBase64)
		if m.Sparkplug != nil {
			payload = m.Sparkplug.String()
		}
		var err error
		switch a.output {
		case "json":
			err = writeJSON(a.out, m)
		case "csv":
			err = writeCSVRow(table, m.Time, m.Topic, m.Client, payload)
		default:
			words := []string{printable(m.Topic), printable(payload)}
			if at, unknown := time.Parse(time.RFC3339, m.Time); unknown == nil {
				words = append([]string{at.Local().Format("2006-01-02 15:04:05.000")}, words...)
			}
			_, err = fmt.Fprintln(a.out, strings.Join(words, "  "))
		}
		if err != nil {
			return err
		}
	}
	return table.Flush()
}
