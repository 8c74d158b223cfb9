package main

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/connect"
)

const connectorsPath = "/api/v1/connectors"

func connectorCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "connector",
		Short: "Look after what a running node sends to other brokers and webhooks, and fetches",
		Long: `Look after what a running node sends to other brokers and webhooks, and fetches from them, over its admin listener. They are set up in the section connectors of the
settings; docs/connectors.md tells how.

What waits is in the queue connector.NAME, and what the other side refused for good in connector.NAME.dlq: millrace queue shows, sends again
and drops that.`,
		Example: "  millrace connector list\n  millrace connector test cloud",
		Args:    takes(0, 0),
		RunE:    func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(connectorListCommand(), connectorShowCommand(), connectorTryCommand(), connectorSyncCommand(), connectorPauseCommand(true), connectorPauseCommand(false))
	return c
}

func connectorListCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the connectors", Args: takes(0, 0),
		Example: "  millrace connector list\n  millrace connector list -o json | jq .waiting",
	}, func([]string) error {
		t := newTextTable(q.out, "NAME", "TO", "STATE", "BEHIND", "WAITING", "SET ASIDE", "ERROR")
		return eachPage(q.ctx, &q.adminFlags, connectorsPath, "after", nil, func(list []admin.ConnectorState) (bool, error) {
			var rows [][]string
			for i := range list {
				c := &list[i]
				if q.json() {
					if err := writeJSON(q.out, c); err != nil {
						return false, err
					}
					continue
				}
				state := c.State
				if len(c.Nodes) > 0 {
					state += " (" + strings.Join(c.Nodes, ", ") + ")"
				}
				rows = append(rows, []string{c.Name, c.To, state, behind(c), fmt.Sprint(c.Waiting), fmt.Sprint(c.SetAside), c.Error})
			}
			if q.json() {
				return true, nil
			}
			return true, t.write(rows)
		})
	})
}

func connectorShowCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use: "show CONNECTOR", Short: "Show a connector with its connections", Args: takes(1, 1),
		Example: "  millrace connector show cloud\n  millrace connector show cloud -o json | jq .connections",
	}, func(args []string) error {
		var d admin.ConnectorDetail
		if err := q.call(q.ctx, http.MethodGet, admin.PathOf(connectorsPath, args[0]), nil, &d); err != nil {
			return fmt.Errorf("connector %s: %w", args[0], err)
		}
		if q.json() {
			return writeJSON(q.out, &d)
		}
		fmt.Fprintf(q.out, "connector %s, %s, %s\n", d.Name, d.To, d.State)
		fmt.Fprintf(q.out, "%d sent, %d received, %d waiting, %s behind, %d set aside, %d dropped\n", d.Sent, d.Received, d.Waiting, behind(&d.ConnectorState), d.SetAside, d.Dropped)
		if d.Room > 0 {
			fmt.Fprintf(q.out, "room for %s at this rate\n", (time.Duration(d.Room) * time.Second).String())
		}
		fmt.Fprintln(q.out)
		var rows [][]string
		for _, l := range d.Connections {
			state := "up"
			if !l.Up {
				state = "down"
			}
			rows = append(rows, []string{l.Direction, fmt.Sprint(l.Partition), l.Node, state, l.Since, fmt.Sprint(l.Retries), l.Error})
		}
		return newTextTable(q.out, "WAY", "PARTITION", "NODE", "STATE", "SINCE", "RETRIES", "ERROR").write(rows)
	})
}

// behind is the age of the oldest message that waits.
func behind(c *admin.ConnectorState) string {
	at, err := time.Parse(time.RFC3339, c.Oldest)
	if c.Waiting == 0 || err != nil {
		return "-"
	}
	return max(0, time.Since(at)).Round(time.Second).String()
}

func connectorTryCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use: "test CONNECTOR", Aliases: []string{"try"}, Short: "Connect to the other side, and say how that went", Args: takes(1, 1), Example: "  millrace connector test cloud",
	}, func(args []string) error {
		var a admin.Tried
		if err := q.call(q.ctx, http.MethodPost, admin.PathOf(connectorsPath, args[0], "try"), nil, &a); err != nil {
			return fmt.Errorf("connector %s: %w", args[0], err)
		}
		return q.say(a, "%s", a.Answer)
	})
}

func connectorSyncCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use: "sync CONNECTOR", Short: "Send all that is retained, once more", Args: takes(1, 1), Example: "  millrace connector sync cloud",
	}, func(args []string) error {
		var s admin.Synced
		if err := q.call(q.ctx, http.MethodPost, admin.PathOf(connectorsPath, args[0], "sync"), nil, &s); err != nil {
			return fmt.Errorf("connector %s: %w", args[0], err)
		}
		return q.say(s, "%s sends %s", args[0], counted(uint64(s.Messages), "retained message"))
	})
}

func connectorPauseCommand(pause bool) *cobra.Command {
	var q queueOptions
	verb, done, short := "resume", "goes on", "Go on after a pause"
	if pause {
		verb, done, short = "pause", "is paused until it is resumed, or the node starts anew", "Send and fetch nothing; messages wait"
	}
	return q.run(&cobra.Command{
		Use: verb + " CONNECTOR", Short: short, Args: takes(1, 1), Example: "  millrace connector " + verb + " cloud",
	}, func(args []string) error {
		var s admin.Queue
		if err := q.ask(http.MethodPost, connect.QueueOf(args[0]), pathOf(connect.QueueOf(args[0]), verb), nil, &s); err != nil {
			return err
		}
		return q.say(s, "%s %s", args[0], done)
	})
}
