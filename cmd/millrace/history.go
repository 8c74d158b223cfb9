package main

import (
	"cmp"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/config"
)

const momentHelp = "how long ago, as 10m or 2h, a time of the last 24 hours, as 14:32, or a date, as '2026-12-24 14:32'"

// pastTimeFlag is a flag that says a time in the past; zero: none.
type pastTimeFlag struct{ time.Time }

// String implements pflag.Value.
func (m *pastTimeFlag) String() string {
	if m.IsZero() {
		return ""
	}
	return m.Format(time.RFC3339Nano)
}

// Type implements pflag.Value.
func (*pastTimeFlag) Type() string { return "time" }

// Set implements pflag.Value.
func (m *pastTimeFlag) Set(text string) (err error) {
	m.Time, err = parseMoment(text, time.Now())
	return err
}

func parseMoment(text string, now time.Time) (time.Time, error) {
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
	return time.Time{}, errors.New("write " + momentHelp)
}

func historyCommand() *cobra.Command {
	q := queueOptions{csv: true}
	var since, until, at pastTimeFlag
	var last int
	c := &cobra.Command{
		Use: "history FILTER", Short: "Show what was published before", Args: takes(1, 1),
		Long: `Show messages that were published before, the oldest first, of topics that match a filter: those of the last hour, or as --since, --until and
--last say. A node remembers them for a day, unless its settings say otherwise; docs/history.md tells more.

A time is ` + momentHelp + `.`,
		Example: `  millrace history 'sensors/#'
  millrace history sensors/1/temperature --since 2h --until 14:32
  millrace history 'sensors/#' --at 5m
  millrace history 'sensors/#' --last 10 -o json
  millrace history '+/temperature' --since 7d -o csv > temperatures.csv`,
	}
	f := c.Flags()
	f.Var(&since, "since", "the oldest that is shown (default: an hour before --until, or now; with --last: no matter how old)")
	f.Var(&until, "until", "only what came before")
	f.IntVarP(&last, "last", "n", 0, "only so many, the newest; 0: all")
	f.Var(&at, "at", "the last message of each topic as of then")
	c.AddCommand(historyForgetCommand())
	return q.run(c, func(args []string) (err error) {
		defer func() {
			if err == nil && q.printed == 0 {
				q.hintBelow(args[0])
			}
		}()
		if last < 0 {
			return fmt.Errorf("--last %d: less than none", last)
		}
		if !at.IsZero() {
			if !since.IsZero() || !until.IsZero() || last > 0 {
				return errors.New("--at says one moment: leave out --since, --until and --last")
			}
			return q.historyAt(args[0], &at)
		}
		if since.IsZero() && last == 0 {
			since.Time = cmp.Or(until.Time, time.Now()).Add(-time.Hour)
		}
		return q.history(args[0], &since, &until, last)
	})
}

// hintBelow tells who has named a topic and got nothing that there are topics below it.
func (q *queueOptions) hintBelow(filter string) {
	if strings.HasSuffix(filter, "#") {
		return
	}
	below := strings.TrimSuffix(filter, "/") + "/+/#"
	var page admin.Page[admin.PastMessage]
	v := url.Values{"filter": {below}, "limit": {"1"}, "order": {"newest"}}
	if q.call(q.ctx, http.MethodGet, "/api/v1/history/messages?"+v.Encode(), nil, &page) == nil && len(page.Items) > 0 {
		fmt.Fprintf(q.errs, "millrace: %s itself has nothing to show, but topics below it have, such as %s: write '%s'\n",
			visible(filter), visible(page.Items[0].Topic), visible(strings.TrimSuffix(below, "+/#")+"#"))
	}
}

func historyForgetCommand() *cobra.Command {
	var q queueOptions
	var yes bool
	c := &cobra.Command{
		Use: "forget FILTER", Short: "Have nobody see any more what was published", Args: takes(1, 1),
		Long: `Have nobody see any more what was published until now to topics that match a filter. What is published from now on is remembered, unless
history.exclude has the topics; what is retained stays. It leaves the disk some time after history.max_age.`,
		Example: "  millrace history forget 'people/#'",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask")
	return q.run(c, func(args []string) error {
		if err := confirm(c, yes, "forgets all that was published to %s", args[0]); err != nil {
			return err
		}
		if err := q.call(q.ctx, http.MethodDelete, "/api/v1/history/messages?filter="+url.QueryEscape(args[0]), nil, nil); err != nil {
			return err
		}
		return q.say(map[string]string{"forgotten": args[0]}, "forgot %s", args[0])
	})
}

func retainedCommand() *cobra.Command {
	q := queueOptions{csv: true}
	var at pastTimeFlag
	c := &cobra.Command{
		Use: "retained [FILTER]", Short: "Show what is retained, or was", Args: takes(0, 1),
		Long: `Show retained messages by topic, those that match a filter or all: of now, or with --at as they were.
docs/history.md tells more.

A time is ` + momentHelp + `.`,
		Example: `  millrace retained 'lights/#'
  millrace retained 'lights/#' --at 14:32`,
	}
	c.Flags().Var(&at, "at", "show what was retained then")
	return q.run(c, func(args []string) error {
		v := url.Values{"filter": append(args, "#")[:1]}
		if !at.IsZero() {
			v.Set("at", at.String())
		}
		return eachPage(q.ctx, &q.adminFlags, "/api/v1/history/retained", "after", v, func(list []admin.PastMessage) (bool, error) { return true, q.print(list) })
	})
}

// history prints what a node remembers, the last messages of it unless that is 0.
func (q *queueOptions) history(filter string, since, until *pastTimeFlag, last int) error {
	v := url.Values{"filter": {filter}}
	for name, at := range map[string]*pastTimeFlag{"since": since, "until": until} {
		if !at.IsZero() {
			v.Set(name, at.String())
		}
	}
	const path = "/api/v1/history/messages"
	asked := v.Encode()
	v.Set("limit", "1000")
	if last == 0 {
		err := eachPage(q.ctx, &q.adminFlags, path, "after", v, func(list []admin.PastMessage) (bool, error) { return true, q.print(list) })
		if err == nil {
			q.noteGaps(asked)
		}
		return err
	}
	v.Set("order", "newest")
	var all []admin.PastMessage
	err := eachPage(q.ctx, &q.adminFlags, path, "after", v, func(list []admin.PastMessage) (bool, error) {
		all = append(all, list[:min(len(list), last-len(all))]...)
		return len(all) < last, nil
	})
	slices.Reverse(all)
	return errors.Join(err, q.print(all))
}

// gapPatience is how long the answer about gaps is waited for: every node takes part in it.
const gapPatience = 3 * time.Second

// noteGaps says on standard error of which times messages may be missing in the answer to a query.
func (q *queueOptions) noteGaps(query string) {
	ctx, cancel := context.WithTimeout(q.ctx, gapPatience)
	defer cancel()
	var gaps admin.Page[admin.Gap] // none after an error: the messages are shown all the same
	_ = q.call(ctx, http.MethodGet, "/api/v1/history/gaps?"+query, nil, &gaps)
	for _, g := range gaps.Items {
		fmt.Fprintf(q.errs, "millrace: messages from %s to %s may be missing: %s\n",
			dateOf(g.Since).Local().Format(time.DateTime), dateOf(g.Until).Local().Format(time.DateTime), visible(g.Detail))
	}
}

// print prints messages of the past, a line each.
func (q *queueOptions) print(list []admin.PastMessage) error {
	q.printed += len(list)
	table := csv.NewWriter(q.out)
	for i := range list {
		m := &list[i]
		payload := string(m.PayloadBase64)
		if m.Payload != nil {
			payload = *m.Payload
		}
		if m.Sparkplug != nil {
			payload = m.Sparkplug.String()
		}
		var err error
		switch q.output {
		case "json":
			err = writeJSON(q.out, m)
		case "csv":
			err = table.Write([]string{m.Time, m.Topic, m.Client, payload})
		default:
			words := []string{visible(m.Topic), visible(payload)}
			if at, unknown := time.Parse(time.RFC3339, m.Time); unknown == nil {
				words = append([]string{at.Local().Format("2006-01-02 15:04:05.000")}, words...)
			}
			_, err = fmt.Fprintln(q.out, strings.Join(words, "  "))
		}
		if err != nil {
			return err
		}
	}
	table.Flush()
	return table.Error()
}
