package main

import (
	"fmt"
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
)

func queueGroupsCommand() *cobra.Command {
	var q queueOptions
	var forget string
	var yes bool
	c := &cobra.Command{
		Use: "groups NAME", Short: "List the consumer groups of a queue, or delete one", Args: takes(1, 1),
		Long: `List the consumer groups of a queue, and the cursors of those who read it as a stream, or delete one with --delete: it does not keep
messages from going any more. Consumers of the group that are there make it again when they subscribe.`,
		Example: "  millrace queue groups orders\n  millrace queue groups orders --delete billing",
	}
	c.Flags().StringVar(&forget, "delete", "", "`group` to delete")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask before a group is deleted")
	return q.run(c, func(args []string) error {
		name := args[0]
		if c.Flags().Changed("delete") {
			if err := confirm(c, yes, "deletes group %s of queue %s", forget, name); err != nil {
				return err
			}
			if err := q.ask(http.MethodDelete, name, pathOf(name, "groups", forget), nil, nil); err != nil {
				return err
			}
			return q.say(map[string]string{"deleted": forget}, "deleted group %s of %s", forget, name)
		}
		list, err := q.groupList(name)
		if err != nil {
			return q.named(name, err)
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

// groupList gives the groups of a queue, of which there are few.
func (q *queueOptions) groupList(name string) (all []admin.Group, err error) {
	err = eachPage(q.ctx, &q.adminFlags, pathOf(name, "groups"), "after", url.Values{"limit": {"1000"}}, func(list []admin.Group) (bool, error) {
		all = append(all, list...)
		return true, nil
	})
	return all, err
}

func (q *queueOptions) printGroups(list []admin.Group) error {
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
	return newTextTable(q.out, "GROUP", "KIND", "FILTER", "MEMBERS", "LAG", "IN FLIGHT", "WAITING", "SETTLED", "DEAD LETTERS", "EXPIRES").write(rows)
}

func queueSeekCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use: "seek NAME GROUP PLACE", Short: "Move a consumer group forward or back", Args: takes(3, 3),
		Long: `Move a consumer group forward or back, in every partition. PLACE is earliest (the oldest message kept), latest (the next one to come),
offset:N, or time:T with T like 2006-01-02T15:04:05Z. From there on everything counts as not settled. A queue with retention work
has nothing older than what its slowest group has not settled; one with retention log has.`,
		Example: "  millrace queue seek audit reports earliest\n  millrace queue seek audit reports time:2026-01-02T15:04:05Z",
	}, func(args []string) error {
		var g admin.Group
		if err := q.ask(http.MethodPost, args[0], pathOf(args[0], "groups", args[1], "seek"), map[string]string{"to": args[2]}, &g); err != nil {
			return err
		}
		return q.say(g, "moved group %s of %s: %s to go", args[1], args[0], counted(g.Lag, "message"))
	})
}
