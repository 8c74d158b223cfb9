package main

import (
	"fmt"
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func queueGroupsCommand() *cobra.Command {
	var q adminCommand
	var forget string
	var yes bool
	c := &cobra.Command{
		Use: "groups NAME", Short: "List or delete the consumer groups of a queue", Args: argRange(1, 1),
		Long: `List the consumer groups of a queue and the cursors of its stream readers.

Use --delete to delete a group, so that the queue no longer keeps messages for it. The group
is created again when one of its consumers subscribes.`,
		Example: "  millrace queue groups orders\n  millrace queue groups orders --delete billing",
	}
	c.Flags().StringVar(&forget, "delete", "", "delete this consumer `group`")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt for --delete")
	return q.bindQueue(c, func(args []string) error {
		name := args[0]
		if c.Flags().Changed("delete") {
			if err := confirm(c, yes, "this permanently deletes consumer group %s of queue %s", forget, name); err != nil {
				return err
			}
			if err := q.callQueue(http.MethodDelete, name, queuePath(name, "groups", forget), nil, nil); err != nil {
				return err
			}
			return q.printResult(map[string]string{"deleted": forget}, "deleted consumer group %s of queue %s", forget, name)
		}
		list, err := q.groupList(name)
		if err != nil {
			return q.queueError(name, err)
		}
		if !q.json() {
			return q.printGroups(list)
		}
		for _, g := range list {
			if err := writeJSON(q.out, g); err != nil {
				return err
			}
		}
		return nil
	})
}

// groupList returns all consumer groups of a queue. The list is small enough to hold in memory.
func (a *adminCommand) groupList(name string) (all []adminapi.Group, err error) {
	err = eachPage(a.ctx, &a.adminFlags, queuePath(name, "groups"), "after", url.Values{"limit": {"1000"}}, func(list []adminapi.Group) (bool, error) {
		all = append(all, list...)
		return true, nil
	})
	return all, err
}

func (a *adminCommand) printGroups(list []adminapi.Group) error {
	var rows [][]string
	for _, g := range list {
		kind := "group"
		if g.Stream {
			kind = "stream"
		}
		rows = append(rows, []string{
			g.Name, kind, g.Filter, fmt.Sprint(g.Members), fmt.Sprint(g.Lag), fmt.Sprint(g.InFlight), fmt.Sprint(g.Waiting),
			fmt.Sprint(g.Settled), fmt.Sprint(g.DeadLetters), g.Expires,
		})
	}
	return newTextTable(a.out, "GROUP", "KIND", "FILTER", "MEMBERS", "LAG", "IN FLIGHT", "DEFERRED", "SETTLED", "DEAD LETTERS", "EXPIRES").write(rows)
}

func queueSeekCommand() *cobra.Command {
	var q adminCommand
	return q.bindQueue(&cobra.Command{
		Use: "seek NAME GROUP POSITION", Short: "Reset a consumer group's offset to replay or skip messages", Args: argRange(3, 3),
		Long: `Move a consumer group to a new position in every partition. All messages from that position
on are treated as unacknowledged. POSITION is one of:

  earliest   the oldest stored message
  latest     the next message to be published
  offset:N   offset N
  time:T     time T in RFC 3339 format, such as 2006-01-02T15:04:05Z

A queue with retention "work" deletes messages once all groups have acknowledged them. To
replay acknowledged messages, use a queue with retention "log".`,
		Example: "  millrace queue seek audit reports earliest\n  millrace queue seek audit reports time:2026-01-02T15:04:05Z",
	}, func(args []string) error {
		var g adminapi.Group
		if err := q.callQueue(http.MethodPost, args[0], queuePath(args[0], "groups", args[1], "seek"), map[string]string{"to": args[2]}, &g); err != nil {
			return err
		}
		return q.printResult(g, "moved group %s of queue %s; its lag is now %s", args[1], args[0], pluralize(g.Lag, "message"))
	})
}
