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

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
)

// adminCommand holds the flags and state shared by commands that call the admin API, such as queue,
// cluster and history.
type adminCommand struct {
	adminFlags
	tenant  tenant.ID // see bindWithTenant
	output  string
	csv     bool // whether -o csv is supported
	out     io.Writer
	ctx     context.Context
	printed int                // number of history messages printed
	unknown []history.GapCause // causes of the unknown values that were printed
}

func queueCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "queue",
		Short: "Manage durable queues",
		Long: `Manage the durable queues of a running node through its admin API. See docs/messaging/queues.md for how
to publish to and consume from queues.

With -o json, each command prints one JSON object per line.`,
		Example: `  millrace queue create orders --partitions 10
  millrace queue list
  millrace queue show orders`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(
		queueCreateCommand(), queueSetCommand(), queueListCommand(), queueShowCommand(), queueDeleteCommand(), queuePurgeCommand(),
		queuePauseCommand(true), queuePauseCommand(false), queuePublishCommand(), queueCancelCommand(), queuePeekCommand(),
		queueGroupsCommand(), queueSeekCommand(), queueRedriveCommand(), queueDiscardCommand(),
	)
	return c
}

// bind adds the admin API and output flags to c and returns c. When c runs, it calls runCommand
// with the command's arguments.
func (a *adminCommand) bind(c *cobra.Command, runCommand func(args []string) error) *cobra.Command {
	a.addFlags(c.Flags())
	a.addConfigFlag(c)
	formats := "text or json"
	if a.csv {
		formats = "text, json or csv"
	}
	c.Flags().StringVarP(&a.output, "output", "o", "text", "output `format`: "+formats)
	if strings.Contains(c.Use, " NAME") && c.Name() != "create" {
		c.ValidArgsFunction = a.complete
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := validateOutputFormat(a.output); err != nil && !(a.csv && a.output == "csv") {
			return err
		}
		ctx, stop := interruptible(c)
		defer stop()
		a.ctx, a.out, a.errs = ctx, c.OutOrStdout(), c.ErrOrStderr()
		return runCommand(args)
	}
	return c
}

// complete provides shell completion of queue names for the first argument.
func (a *adminCommand) complete(c *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	// Use a short timeout, so that tab completion does not block the shell.
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	a.ctx = ctx
	return a.queueNames(), cobra.ShellCompDirectiveNoFileComp
}

// json reports whether the output format is JSON.
func (a *adminCommand) json() bool { return a.output == "json" }

const queuesPath = "/api/v1/queues"

// queuePath returns the admin API path of a queue, or of one of its subresources.
func queuePath(name string, below ...string) string {
	return adminapi.PathOf(queuesPath, append([]string{name}, below...)...)
}

// callQueue sends an admin API request for the named queue and wraps errors with queueError.
func (a *adminCommand) callQueue(method, name, path string, in, out any) error {
	return a.queueError(name, a.call(a.ctx, method, path, in, out))
}

// queueError prefixes an admin API error with the queue name. For an unknown queue or consumer
// group, it adds a hint.
func (a *adminCommand) queueError(name string, err error) error {
	switch f, ok := errors.AsType[*apiError](err); {
	case !ok || f.Code == "":
		return err
	case f.Message == "no such queue":
		if t := a.findQueueInTenants(name); t != "" {
			return fmt.Errorf("queue %s: %w; the tenant %s has one of that name, so add --tenant %s", name, err, t, t)
		}
		if near := a.suggestQueues(name); len(near) > 0 {
			return fmt.Errorf("queue %s: %w; did you mean %s?", name, err, strings.Join(near, " or "))
		}
		return fmt.Errorf("queue %s: %w; run millrace queue list to list the queues", name, err)
	case f.Message == "no such group":
		return fmt.Errorf("queue %s: %w; run millrace queue groups %s to list its groups", name, err, name)
	case strings.HasPrefix(f.Message, catalog.ErrReplicas.Error()+": replication_factor"):
		return fmt.Errorf("queue %s: invalid --replicas: %w", name, err)
	}
	return fmt.Errorf("queue %s: %w", name, err)
}

// suggestQueues returns existing queue names that are similar to a mistyped name.
func (a *adminCommand) suggestQueues(name string) []string {
	return similarNames(name, slices.DeleteFunc(a.queueNames(), func(n string) bool {
		// Do not suggest a dead-letter queue for a regular queue, or vice versa.
		return catalog.IsDeadLetterQueue(n) != catalog.IsDeadLetterQueue(name)
	}))
}

// queueNames returns the names of the first 1000 queues, or nil if the request fails.
func (a *adminCommand) queueNames() (names []string) {
	var page adminapi.Page[adminapi.Queue]
	if a.call(a.ctx, http.MethodGet, queuesPath+"?limit=1000", nil, &page) != nil {
		return nil
	}
	for i := range page.Items {
		names = append(names, page.Items[i].Name)
	}
	return names
}

// printResult prints value as JSON with -o json, and the formatted line otherwise.
func (a *adminCommand) printResult(value any, format string, args ...any) error {
	if a.json() {
		return writeJSON(a.out, value)
	}
	_, err := fmt.Fprintf(a.out, format+"\n", args...)
	return err
}

// confirm prompts the user before an irreversible action, unless yes is true. It returns an error
// if the user declines or standard input is not a terminal.
func confirm(c *cobra.Command, yes bool, format string, args ...any) error {
	what := fmt.Sprintf(format, args...)
	switch {
	case yes:
		return nil
	case !isTerminal(c.InOrStdin()):
		return fmt.Errorf("%s; pass --yes to confirm", what)
	}
	fmt.Fprintf(c.ErrOrStderr(), "Warning: %s. Continue? [y/N] ", what)
	text, _ := bufio.NewReader(c.InOrStdin()).ReadString('\n') // EOF counts as no
	text = strings.ToLower(strings.TrimSpace(text))
	if text != "y" && text != "yes" {
		return errors.New("canceled")
	}
	return nil
}

func queueListCommand() *cobra.Command {
	var q adminCommand
	return q.bindQueue(&cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List queues", Args: argRange(0, 0),
		Example: "  millrace queue list\n  millrace queue list -o json | jq -r .name",
	}, func([]string) error {
		t := newTextTable(q.out, "QUEUE", "PARTITIONS", "GROUPS", "CONSUMERS", "MESSAGES", "DEPTH", "SIZE", "IN FLIGHT", "DEAD LETTERS", "STATE")
		printPage := newPagePrinter(&q, 0, t, func(s *adminapi.Queue) []string {
			return []string{
				s.Name, fmt.Sprint(s.Partitions), fmt.Sprint(s.Groups), fmt.Sprint(s.Consumers), fmt.Sprint(s.Messages), fmt.Sprint(s.Depth), formatBytes(int64(s.Bytes)),
				fmt.Sprint(s.InFlight), fmt.Sprint(s.DeadLetters), stateOf(s),
			}
		})
		if err := q.checkTenantExists(); err != nil {
			return err
		}
		return eachPage(q.ctx, &q.adminFlags, queuesPath, "after", url.Values{"limit": {"1000"}}, func(list []adminapi.Queue) (bool, error) {
			return printPage(q.selectQueues(list))
		})
	})
}

// selectQueues returns the queues of the selected tenant with their local names, or all queues.
func (a *adminCommand) selectQueues(list []adminapi.Queue) (selected []adminapi.Queue) {
	if a.tenant == "" {
		return list
	}
	for _, q := range list {
		if t, local := tenant.SplitQueue(q.Name); t == a.tenant {
			q.Name = local
			selected = append(selected, q)
		}
	}
	return selected
}

func stateOf(s *adminapi.Queue) string {
	state := "open"
	if s.Paused {
		state = "paused"
	}
	if s.Leaderless > 0 {
		state += ", " + pluralize(s.Leaderless, "partition") + " without a leader"
	}
	return state
}

func queueDeleteCommand() *cobra.Command {
	var q adminCommand
	var yes bool
	c := &cobra.Command{
		Use: "delete NAME", Short: "Delete a queue with its messages and consumer groups", Args: argRange(1, 1),
		Long: `Delete a queue with all its messages and consumer groups. Its dead-letter queue, NAME.dlq, is
not deleted.

If a client keeps publishing to the queue, it is created again unless queues.auto_create is off.`,
		Example: "  millrace queue delete orders\n  millrace queue delete orders --yes",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	return q.bindQueue(c, func(args []string) error {
		name := args[0]
		var s adminapi.Queue
		if err := q.callQueue(http.MethodGet, name, queuePath(name), nil, &s); err != nil {
			return err
		}
		if err := confirm(c, yes, "this permanently deletes queue %s and its %s", name, pluralize(s.Messages, "message")); err != nil {
			return err
		}
		if err := q.callQueue(http.MethodDelete, name, queuePath(name), nil, nil); err != nil {
			return err
		}
		return q.printResult(map[string]string{"deleted": name}, "deleted queue %s", name)
	})
}

func queuePurgeCommand() *cobra.Command {
	var q adminCommand
	var yes, unmatched bool
	c := &cobra.Command{
		Use: "purge NAME", Short: "Delete all messages in a queue", Args: argRange(1, 1),
		Example: "  millrace queue purge orders.dlq --yes\n  millrace queue purge orders --unmatched",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	c.Flags().BoolVar(&unmatched, "unmatched", false, "delete only the messages that no consumer group matches")
	return q.bindQueue(c, func(args []string) error {
		name := args[0]
		var s adminapi.Queue
		if err := q.callQueue(http.MethodGet, name, queuePath(name), nil, &s); err != nil {
			return err
		}
		count, path := pluralize(s.Messages, "message"), queuePath(name, "purge")
		if unmatched {
			count, path = pluralize(s.Unmatched, "unmatched message"), path+"?unmatched=true"
		}
		if err := confirm(c, yes, "this permanently deletes %s from queue %s", count, name); err != nil {
			return err
		}
		var p adminapi.Purged
		if err := q.callQueue(http.MethodPost, name, path, nil, &p); err != nil {
			return err
		}
		return q.printResult(p, "purged %s from %s", pluralize(p.Dropped, "message"), name)
	})
}

func queuePauseCommand(pause bool) *cobra.Command {
	var q adminCommand
	verb, done, short := "resume", "no longer paused", "Resume delivery from a paused queue"
	if pause {
		verb = "pause"
		done = "paused"
		short = "Pause delivery from a queue; publishing continues"
	}
	return q.bindQueue(&cobra.Command{
		Use: verb + " NAME", Short: short, Args: argRange(1, 1), Example: "  millrace queue " + verb + " orders",
	}, func(args []string) error {
		var s adminapi.Queue
		if err := q.callQueue(http.MethodPost, args[0], queuePath(args[0], verb), nil, &s); err != nil {
			return err
		}
		return q.printResult(s, "%s is %s", s.Name, done)
	})
}

func queueRedriveCommand() *cobra.Command {
	var q adminCommand
	var limit int
	var chosen []string
	c := &cobra.Command{
		Use: "redrive NAME", Short: "Move dead letters back to their source queue", Args: argRange(1, 1),
		Long: `Move messages from a dead-letter queue (DLQ) back to their source queue, oldest first. NAME is
either the source queue or its dead-letter queue, NAME.dlq.

By default, the command redrives all dead letters that exist when it starts. Use --letter to
select specific ones.

Each message is stored in the source queue before it is removed from the dead-letter queue. It
is redelivered only to the consumer group that failed to process it. A message whose expiry has
passed is reported, and stays in the dead-letter queue.

If the source queue has no room, the command waits and reports its progress on standard error.
You can interrupt it and run it again without losing messages.`,
		Example: "  millrace queue redrive orders\n  millrace queue peek orders.dlq\n  millrace queue redrive orders --letter 0:17 --letter 0:21",
	}
	c.Flags().IntVar(&limit, "limit", 0, "maximum number of dead letters to redrive (0 means all)")
	c.Flags().StringArrayVar(&chosen, "letter", nil, "redrive only the message at this `PARTITION:OFFSET` of the dead-letter queue (repeatable)")
	return q.bindQueue(c, func(args []string) error {
		if limit < 0 {
			return fmt.Errorf("invalid --limit %d: must not be negative", limit)
		}
		letters, err := parseLetters(chosen)
		if err != nil {
			return err
		}
		source := strings.TrimSuffix(args[0], catalog.DeadLetterSuffix)
		p := newProgressLine(c.ErrOrStderr(), "redrive")
		total, err := q.redrive(source+catalog.DeadLetterSuffix, limit, letters, p)
		p.erase()
		if total.Stuck > 0 {
			fmt.Fprintf(c.ErrOrStderr(), "skipped %s whose consumer group no longer exists or has another filter; subscribe with that group name and a matching filter, or purge the dead-letter queue\n", pluralize(total.Stuck, "dead letter"))
		}
		reportExpiredLetters(c.ErrOrStderr(), total.Expired)
		if total.Moved+total.Dropped > 0 || err == nil {
			text := "moved %s back to %s; %s left"
			err = errors.Join(err, q.printResult(total, text, pluralize(total.Moved, "message"), source, pluralize(total.Left, "dead letter")))
		}
		return err
	})
}

// reportExpiredLetters explains why a redrive has left expired dead letters, if there are any.
func reportExpiredLetters(w io.Writer, count int) {
	if count > 0 {
		fmt.Fprintf(w, "skipped %s whose Message Expiry Interval has passed; to deliver one anyway, consume it and publish it again\n", pluralize(count, "dead letter"))
	}
}

// redriveBatchSize is the maximum number of dead letters to redrive per request.
const redriveBatchSize = 1000

// redriveReportInterval is the minimum time between two progress lines that are not written to a
// terminal.
const redriveReportInterval = 5 * time.Second

// parseLetters parses message positions in the form PARTITION:OFFSET. It returns nil if texts is
// empty.
func parseLetters(texts []string) (letters []queues.MessageID, err error) {
	for _, text := range texts {
		var l queues.MessageID
		partition, offset, ok := strings.Cut(text, ":")
		l.Partition, err = strconv.Atoi(partition)
		if ok && err == nil {
			l.Offset, err = strconv.ParseUint(offset, 10, 64)
		}
		if !ok || err != nil {
			return nil, fmt.Errorf("invalid dead letter %q: must be PARTITION:OFFSET, as shown by millrace queue peek", text)
		}
		letters = append(letters, l)
	}
	return letters, nil
}

// redrive moves messages from the named dead-letter queue back to its source queue. If the chosen
// slice is not nil, it moves only the messages listed there. Otherwise it moves up to limit of the
// existing dead letters, or all of them if limit is 0. After an interrupt, it completes the
// current request, so that the totals are exact.
func (a *adminCommand) redrive(name string, limit int, chosen []queues.MessageID, p *progressLine) (total adminapi.Redriven, err error) {
	var s adminapi.Queue
	if err := a.callQueue(http.MethodGet, name, queuePath(name), nil, &s); err != nil {
		source := strings.TrimSuffix(name, catalog.DeadLetterSuffix)
		// The dead-letter queue may not exist yet. That is not an error if the source queue exists.
		return total, a.callQueue(http.MethodGet, source, queuePath(source), nil, &s)
	}
	total.Left = s.Messages
	if limit == 0 || uint64(limit) > s.Messages {
		limit = int(s.Messages)
	}
	if chosen != nil {
		limit = len(chosen)
	}
	for left, reported := limit, (time.Time{}); left > 0; {
		if a.ctx.Err() != nil {
			return total, errors.New("the redrive was interrupted; run the command again to move the remaining dead letters")
		}
		var step adminapi.Redriven
		body := map[string]any{"limit": min(left, redriveBatchSize)}
		if chosen != nil {
			body["letters"] = chosen[limit-left:]
		}
		err := a.queueError(name, a.call(context.WithoutCancel(a.ctx), http.MethodPost, queuePath(name, "redrive"), body, &step))
		if f, ok := errors.AsType[*apiError](err); ok && f.Done != nil {
			err = errors.Join(err, f.decodePartialResult(&step))
		}
		did := step.Moved + step.Dropped
		if chosen != nil { // the next request omits the skipped dead letters
			did += step.Stuck + step.Expired
			step.Stuck, step.Expired = total.Stuck+step.Stuck, total.Expired+step.Expired
		}
		total.Stuck, total.Expired, total.Waiting = step.Stuck, step.Expired, step.Waiting
		total.Moved += step.Moved
		total.Dropped += step.Dropped
		if err == nil || did > 0 {
			total.Left = step.Left
		}
		if err != nil || did == 0 && !step.Waiting {
			return total, err
		}
		left -= did
		text := fmt.Sprintf("redrive: %d of %d", limit-left, limit)
		if step.Waiting {
			text += ", waiting for room in the source queue"
		}
		p.showText("%s", text)
		if !p.terminal && step.Waiting && time.Since(reported) >= redriveReportInterval {
			reported = time.Now()
			fmt.Fprintln(p.w, text)
		}
	}
	return total, nil
}
