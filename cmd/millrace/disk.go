package main

import (
	"cmp"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func diskCommand() *cobra.Command {
	var q adminCommand
	var node string
	var limit int
	c := q.bind(&cobra.Command{
		Use: "disk", Short: "Show what uses the disk of each node", Args: argRange(0, 0),
		Long: `Show the used and free disk space of each node, and what uses it: each queue, backlog and
connector, the sessions, the retained messages and the message history. The sizes are estimates.

Reclaimable space holds deleted data that waits to be freed, and log space that is allocated for
reuse. A node rejects new data while its free space is below the reserve, storage.min_free.`,
		Example: "  millrace disk\n  millrace disk -o json | jq '.nodes[].kinds'",
	}, func([]string) error {
		var u adminapi.DiskUsage
		if err := q.call(q.ctx, http.MethodGet, withNode(fmt.Sprint("/api/v1/disk?limit=", limit), node), nil, &u); err != nil {
			return err
		}
		q.warnIfPartial(u.Missing)
		if q.json() {
			return writeJSON(q.out, &u)
		}
		return q.printDiskUsage(&u)
	})
	c.Flags().StringVar(&node, "node", "", "show only this `node`")
	c.Flags().IntVarP(&limit, "limit", "n", 20, "list this `number` of the largest items for each node, up to 1000")
	return c
}

func (a *adminCommand) printDiskUsage(u *adminapi.DiskUsage) error {
	var nodes, items [][]string
	for _, n := range u.Nodes {
		state := "ok"
		if n.Full {
			state = "full"
		}
		nodes = append(nodes, []string{n.Node, state, formatBytes(n.Used), formatBytes(int64(n.Free)), formatBytes(int64(n.MinFree))})
		rest := n.Used
		for _, item := range n.Items {
			rest -= item.Bytes
			items = append(items, []string{n.Node, item.Kind, cmp.Or(item.Name, "-"), formatBytes(item.Bytes), cmp.Or(item.Command, "-")})
		}
		if n.Omitted > 0 {
			items = append(items, []string{n.Node, fmt.Sprintf("(%d more)", n.Omitted), "-", formatBytes(rest), "-"})
		}
	}
	for _, name := range u.Missing {
		nodes = append(nodes, []string{name, "no response", "-", "-", "-"})
	}
	if err := newTextTable(a.out, "NODE", "STATE", "USED", "FREE", "RESERVE").write(nodes); err != nil {
		return err
	}
	fmt.Fprintln(a.out)
	return newTextTable(a.out, "NODE", "KIND", "NAME", "SIZE", "PURGE COMMAND").write(items)
}
