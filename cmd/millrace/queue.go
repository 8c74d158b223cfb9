package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/queues"
)

// queueOptions is what the commands below `millrace queue` have in common.
type queueOptions struct {
	adminFlags
	output  string
	csv     bool // may be the output, too
	out     io.Writer
	errs    io.Writer
	ctx     context.Context
	printed int // messages of the past
}

func queueCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "queue",
		Short: "Look after the durable queues of a running node",
		Long: `Look after the durable queues of a running node, over its admin listener. docs/queues.md tells how queues are used.

With -o json each command prints its answer for programs, an object for each line.`,
		Example: `  millrace queue create orders --partitions 10
  millrace queue list
  millrace queue show orders`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(
		queueCreateCommand(), queueSetCommand(), queueListCommand(), queueShowCommand(), queueDeleteCommand(), queuePurgeCommand(),
		queuePauseCommand(true), queuePauseCommand(false), queuePublishCommand(), queuePeekCommand(),
		queueGroupsCommand(), queueSeekCommand(), queueRedriveCommand(),
	)
	return c
}

// run completes a command with its flags and what it does.
func (q *queueOptions) run(c *cobra.Command, do func(args []string) error) *cobra.Command {
	q.flags(c.Flags())
	formats := "text or json"
	if q.csv {
		formats = "text, json or csv"
	}
	c.Flags().StringVarP(&q.output, "output", "o", "text", "`format` of what is printed: "+formats)
	if strings.Contains(c.Use, " NAME") && c.Name() != "create" {
		c.ValidArgsFunction = q.complete
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := textOrJSON(q.output); err != nil && !(q.csv && q.output == "csv") {
			return err
		}
		ctx, stop := interruptible(c)
		defer stop()
		q.ctx, q.out, q.errs = ctx, c.OutOrStdout(), c.ErrOrStderr()
		return do(args)
	}
	return c
}

// complete gives the names of queues to a shell, for the first argument.
func (q *queueOptions) complete(c *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second) // a person waits
	defer cancel()
	q.ctx = ctx
	return q.names(), cobra.ShellCompDirectiveNoFileComp
}

// json tells whether the answer is for a program.
func (q *queueOptions) json() bool { return q.output == "json" }

const queuesPath = "/api/v1/queues"

// pathOf is the path of a queue, and of what is below it.
func pathOf(name string, below ...string) string {
	return admin.PathOf(queuesPath, append([]string{name}, below...)...)
}

// ask is call for a queue, whose name is put before errors.
func (q *queueOptions) ask(method, name, path string, in, out any) error {
	return q.named(name, q.call(q.ctx, method, path, in, out))
}

// named puts the name of a queue before an error, and says what to do about it.
func (q *queueOptions) named(name string, err error) error {
	var f *apiError
	switch {
	case !errors.As(err, &f) || f.Code == "":
		return err
	case f.Message == "no such queue":
		if near := q.near(name); len(near) > 0 {
			return fmt.Errorf("queue %s: %w; did you mean %s?", name, err, strings.Join(near, " or "))
		}
		return fmt.Errorf("queue %s: %w; see millrace queue list", name, err)
	case f.Message == "no such group":
		return fmt.Errorf("queue %s: %w; see millrace queue groups %s", name, err, name)
	}
	return fmt.Errorf("queue %s: %w", name, err)
}

// near gives the queues whose names are close to one that is none.
func (q *queueOptions) near(name string) []string {
	return nearest(name, slices.DeleteFunc(q.names(), func(n string) bool {
		// nobody who means orders means what died there
		return catalog.IsDeadLetterQueue(n) != catalog.IsDeadLetterQueue(name)
	}))
}

// names are those of the first queues, none if the node does not tell.
func (q *queueOptions) names() (names []string) {
	var page admin.Page[admin.Queue]
	if q.call(q.ctx, http.MethodGet, queuesPath+"?limit=1000", nil, &page) != nil {
		return nil
	}
	for i := range page.Items {
		names = append(names, page.Items[i].Name)
	}
	return names
}

// say prints a line for a person, or a value for a program.
func (q *queueOptions) say(value any, format string, args ...any) error {
	if q.json() {
		return writeJSON(q.out, value)
	}
	_, err := fmt.Fprintf(q.out, format+"\n", args...)
	return err
}

// confirm asks before something is lost that nobody can bring back. Without a person to ask, it
// takes --yes.
func confirm(c *cobra.Command, yes bool, format string, args ...any) error {
	what := fmt.Sprintf(format, args...)
	switch {
	case yes:
		return nil
	case !terminal(c.InOrStdin()):
		return fmt.Errorf("%s: not done without --yes", what)
	}
	fmt.Fprintf(c.ErrOrStderr(), "%s. Go on? [y/N] ", what)
	text, _ := bufio.NewReader(c.InOrStdin()).ReadString('\n') // an end of the input is a no
	if text = strings.ToLower(strings.TrimSpace(text)); text != "y" && text != "yes" {
		return errors.New("not done")
	}
	return nil
}

func queueListCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the queues", Args: takes(0, 0),
		Example: "  millrace queue list\n  millrace queue list -o json | jq -r .name",
	}, func([]string) error {
		t := newTextTable(q.out, "QUEUE", "PARTITIONS", "GROUPS", "MESSAGES", "DEPTH", "SIZE", "IN FLIGHT", "DEAD LETTERS", "STATE")
		return eachPage(q.ctx, &q.adminFlags, queuesPath, "after", url.Values{"limit": {"1000"}}, func(list []admin.Queue) (bool, error) {
			var rows [][]string
			for i := range list {
				s := &list[i]
				if q.json() {
					if err := writeJSON(q.out, s); err != nil {
						return false, err
					}
					continue
				}
				rows = append(rows, []string{
					s.Name, fmt.Sprint(s.Partitions), fmt.Sprint(s.Groups), fmt.Sprint(s.Messages), fmt.Sprint(s.Depth), readable(int64(s.Bytes)),
					fmt.Sprint(s.InFlight), fmt.Sprint(s.DeadLetters), stateOf(s),
				})
			}
			if q.json() {
				return true, nil
			}
			return true, t.write(rows)
		})
	})
}

func stateOf(s *admin.Queue) string {
	if s.Paused {
		return "paused"
	}
	return "open"
}

func queueDeleteCommand() *cobra.Command {
	var q queueOptions
	var yes bool
	c := &cobra.Command{
		Use: "delete NAME", Short: "Delete a queue with all its messages and groups", Args: takes(1, 1),
		Long: `Delete a queue with all its messages and groups. Its dead-letter queue, NAME.dlq, is another queue and stays. A client that goes on
publishing makes the queue again, unless queues.auto_create is off.`,
		Example: "  millrace queue delete orders\n  millrace queue delete orders --yes",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask")
	return q.run(c, func(args []string) error {
		name := args[0]
		var s admin.Queue
		if err := q.ask(http.MethodGet, name, pathOf(name), nil, &s); err != nil {
			return err
		}
		if err := confirm(c, yes, "deletes queue %s with %s", name, counted(s.Messages, "message")); err != nil {
			return err
		}
		if err := q.ask(http.MethodDelete, name, pathOf(name), nil, nil); err != nil {
			return err
		}
		return q.say(map[string]string{"deleted": name}, "deleted %s", name)
	})
}

func queuePurgeCommand() *cobra.Command {
	var q queueOptions
	var yes bool
	c := &cobra.Command{
		Use: "purge NAME", Short: "Drop every message that a queue has now", Args: takes(1, 1),
		Example: "  millrace queue purge orders.dlq --yes",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask")
	return q.run(c, func(args []string) error {
		name := args[0]
		var s admin.Queue
		if err := q.ask(http.MethodGet, name, pathOf(name), nil, &s); err != nil {
			return err
		}
		if err := confirm(c, yes, "drops %s of queue %s", counted(s.Messages, "message"), name); err != nil {
			return err
		}
		var p admin.Purged
		if err := q.ask(http.MethodPost, name, pathOf(name, "purge"), nil, &p); err != nil {
			return err
		}
		return q.say(p, "dropped %s of %s", counted(p.Dropped, "message"), name)
	})
}

func queuePauseCommand(pause bool) *cobra.Command {
	var q queueOptions
	verb, done, short := "resume", "open", "Deliver again after a pause"
	if pause {
		verb, done, short = "pause", "paused", "Stop deliveries; publishes go on"
	}
	return q.run(&cobra.Command{
		Use: verb + " NAME", Short: short, Args: takes(1, 1), Example: "  millrace queue " + verb + " orders",
	}, func(args []string) error {
		var s admin.Queue
		if err := q.ask(http.MethodPost, args[0], pathOf(args[0], verb), nil, &s); err != nil {
			return err
		}
		return q.say(s, "%s is %s", s.Name, done)
	})
}

func queueRedriveCommand() *cobra.Command {
	var q queueOptions
	var limit int
	var chosen []string
	c := &cobra.Command{
		Use: "redrive NAME", Short: "Send dead letters back to the queue that they came from", Args: takes(1, 1),
		Long: `Send dead letters back to the queue that they came from, the oldest first: those that are there when it begins, or those that --letter names. NAME
is that queue, or its dead-letter queue, NAME.dlq. A message is stored there before it leaves the dead letters. It comes to the consumer group that
failed at it, and to no other.`,
		Example: "  millrace queue redrive orders\n  millrace queue peek orders.dlq\n  millrace queue redrive orders --letter 0:17 --letter 0:21",
	}
	c.Flags().IntVar(&limit, "limit", 0, "messages at most; 0: all")
	c.Flags().StringArrayVar(&chosen, "letter", nil, "a letter to send back, as `PARTITION:OFFSET` of the dead-letter queue; may be repeated")
	return q.run(c, func(args []string) error {
		if limit < 0 {
			return fmt.Errorf("--limit %d: less than none", limit)
		}
		letters, err := parseLetters(chosen)
		if err != nil {
			return err
		}
		source := strings.TrimSuffix(args[0], catalog.DeadLetterSuffix)
		p := newProgressLine(c.ErrOrStderr(), "redrive")
		total, err := q.redrive(source+catalog.DeadLetterSuffix, limit, letters, p)
		p.end()
		if total.Stuck > 0 {
			fmt.Fprintf(c.ErrOrStderr(), "%s not sent back, since the group that failed is gone: subscribe with it again, or drop them\n", counted(total.Stuck, "dead letter"))
		}
		if total.Moved+total.Dropped > 0 || err == nil {
			text := "sent %s back to %s; %s left"
			err = errors.Join(err, q.say(total, text, counted(total.Moved, "message"), source, counted(total.Left, "dead letter")))
		}
		return err
	})
}

// redriveStep is how many dead letters are sent back with one request.
const redriveStep = 1000

// parseLetters reads places written as PARTITION:OFFSET; nil for none.
func parseLetters(texts []string) (letters []queues.MessageID, err error) {
	for _, text := range texts {
		var l queues.MessageID
		partition, offset, ok := strings.Cut(text, ":")
		if l.Partition, err = strconv.Atoi(partition); ok && err == nil {
			l.Offset, err = strconv.ParseUint(offset, 10, 64)
		}
		if !ok || err != nil {
			return nil, fmt.Errorf("--letter %q: write PARTITION:OFFSET, as millrace queue peek shows them", text)
		}
		letters = append(letters, l)
	}
	return letters, nil
}

// redrive sends back the dead letters that are there now, limit at most unless it is 0, or the
// chosen ones.
func (q *queueOptions) redrive(name string, limit int, chosen []queues.MessageID, p *progressLine) (total admin.Redriven, err error) {
	var s admin.Queue
	if err := q.ask(http.MethodGet, name, pathOf(name), nil, &s); err != nil {
		source := strings.TrimSuffix(name, catalog.DeadLetterSuffix)
		// nil: it has had none yet
		return total, q.ask(http.MethodGet, source, pathOf(source), nil, &s)
	}
	if total.Left = s.Messages; limit == 0 || uint64(limit) > s.Messages {
		limit = int(s.Messages)
	}
	for left := limit; left > 0; {
		var step admin.Redriven
		body := map[string]any{"limit": min(left, redriveStep)}
		if chosen != nil {
			body["letters"], left = chosen, 0 // with one request
		}
		err := q.ask(http.MethodPost, name, pathOf(name, "redrive"), body, &step)
		if f, ok := errors.AsType[*apiError](err); ok && f.Done != nil {
			err = errors.Join(err, f.done(&step))
		}
		did := step.Moved + step.Dropped
		total.Stuck = step.Stuck
		total.Moved += step.Moved
		total.Dropped += step.Dropped
		if err == nil || did > 0 {
			total.Left = step.Left
		}
		if err != nil || did == 0 {
			return total, err
		}
		left -= did
		p.count(int64(limit-left), int64(limit))
	}
	return total, nil
}
