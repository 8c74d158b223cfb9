package main

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

const sharedGroupsPath = "/api/v1/shared-groups"

func groupCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "group",
		Short: "Show, purge, delete and redrive the backlogs of shared subscriptions",
		Long: `Manage the backlogs of shared subscription groups. A group has one if a persistent session has
subscribed to it with QoS 1 or 2. See docs/messaging/shared-subscriptions.md.

For the consumer groups of a durable queue, see "millrace queue".`,
		Example: "  millrace group list\n  millrace group purge '$share/workers/jobs'",
		Args:    argRange(0, 0),
		RunE:    func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(groupListCommand(), groupPeekCommand(), groupPurgeCommand(), groupDeleteCommand(), groupRedriveCommand())
	return c
}

func groupListCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "list [TEXT]", Aliases: []string{"ls"}, Short: "List the groups with their members and backlogs", Args: argRange(0, 1),
		Example: "  millrace group list\n  millrace group list workers -o json",
	}, func(args []string) error {
		query := url.Values{"limit": {"1000"}}
		if len(args) > 0 {
			query.Set("search", args[0])
		}
		table := newTextTable(q.out, "GROUP", "MEMBERS", "CONNECTED", "DEPTH", "IN FLIGHT", "SIZE", "DROPPED", "OLDEST", "EXPIRES")
		return printList(&q, sharedGroupsPath, query, 0, table, func(g *adminapi.SharedGroup) []string {
			return []string{
				printable(g.Name), fmt.Sprint(g.Members), fmt.Sprint(g.Connected), fmt.Sprint(g.Depth), fmt.Sprint(g.InFlight),
				formatBytes(int64(g.Bytes)), fmt.Sprint(g.Dropped), formatLocalDate(g.Oldest, "-"), formatLocalDate(g.Expires, "-"),
			}
		})
	})
}

func groupPeekCommand() *cobra.Command {
	var q adminCommand
	var count uint
	c := &cobra.Command{
		Use: "peek GROUP", Short: "Browse a group's backlog or dead letters without consuming them", Args: argRange(1, 1),
		Example: "  millrace group peek '$share/workers/jobs'\n  millrace group peek '$share/workers$dlq/jobs' -n 100 -o json",
	}
	c.Flags().UintVarP(&count, "count", "n", 10, "maximum number of messages to show (0 means all)")
	return q.bind(c, func(args []string) error {
		partitions := 1 // the node reports an unknown group below
		err := eachPage(q.ctx, &q.adminFlags, sharedGroupsPath, "after", url.Values{"search": args}, func(list []adminapi.SharedGroup) (bool, error) {
			i := slices.IndexFunc(list, func(g adminapi.SharedGroup) bool { return g.Name == args[0] })
			if i >= 0 {
				partitions = list[i].Partitions
			}
			return i < 0, nil
		})
		if err != nil {
			return err
		}
		return q.peekPartitions(sharedGroupsPath+"/messages", url.Values{"name": args}, 0, partitions-1, int(count))
	})
}

func groupPurgeCommand() *cobra.Command {
	var q adminCommand
	var yes bool
	c := &cobra.Command{
		Use: "purge GROUP", Short: "Delete all messages in a group's backlog", Args: argRange(1, 1),
		Example: "  millrace group purge '$share/workers/jobs' --yes",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	return q.bind(c, func(args []string) error {
		if err := confirm(c, yes, "this permanently deletes the backlog of %s", args[0]); err != nil {
			return err
		}
		var p adminapi.Purged
		if err := q.call(q.ctx, http.MethodPost, sharedGroupsPath+"/purge", adminapi.SharedGroupName{Name: args[0]}, &p); err != nil {
			return err
		}
		return q.printResult(p, "purged %s from %s", pluralize(p.Dropped, "message"), args[0])
	})
}

func groupDeleteCommand() *cobra.Command {
	var q adminCommand
	var yes bool
	c := &cobra.Command{
		Use: "delete GROUP", Short: "Delete the backlog of a group that is no longer needed", Args: argRange(1, 1),
		Long: `Delete the backlog of a group with its messages. Until then, the backlog keeps storing new messages
for the next subscriber. The group must have no subscriber, connected or offline.`,
		Example: "  millrace group delete '$share/workers/jobs' --yes",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	return q.bind(c, func(args []string) error {
		if err := confirm(c, yes, "this permanently deletes the backlog of %s, and stores no further messages for it", args[0]); err != nil {
			return err
		}
		var p adminapi.Purged
		if err := q.call(q.ctx, http.MethodPost, sharedGroupsPath+"/delete", adminapi.SharedGroupName{Name: args[0]}, &p); err != nil {
			return err
		}
		return q.printResult(p, "deleted %s with %s", args[0], pluralize(p.Dropped, "message"))
	})
}

func groupRedriveCommand() *cobra.Command {
	var q adminCommand
	c := &cobra.Command{
		Use: "redrive GROUP", Short: "Move a group's dead letters back to its backlog", Args: argRange(1, 1),
		Long: `Move up to 10,000 dead letters of a group back to its backlog, oldest first. A message becomes a
dead letter if workers keep losing their connections while they process it.

The dead letters of $share/GROUP/FILTER are the backlog of $share/GROUP$dlq/FILTER. To read
them, pass that name to "millrace group peek".`,
		Example: "  millrace group redrive '$share/workers/jobs'",
	}
	return q.bind(c, func(args []string) error {
		var r adminapi.Redriven
		if err := q.call(q.ctx, http.MethodPost, sharedGroupsPath+"/redrive", adminapi.SharedGroupName{Name: args[0]}, &r); err != nil {
			return err
		}
		reportExpiredLetters(c.ErrOrStderr(), r.Expired)
		return q.printResult(r, "moved %s back to %s; %s left", pluralize(r.Moved, "message"), catalog.SourceOf(args[0]), pluralize(r.Left, "dead letter"))
	})
}
