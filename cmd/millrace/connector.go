package main

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

const connectorsPath = "/api/v1/connectors"

func connectorCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "connector",
		Short: "Manage connectors (MQTT bridges, Kafka, webhooks and databases)",
		Long: `Manage the connectors of a running node through its admin API. Connectors exchange messages
with remote systems. Define them in the connectors section of the configuration; see
docs/integrations/connectors.md.

A connector's backlog is stored in the queue connector.NAME. Messages that the remote system
rejects permanently go to the dead-letter queue connector.NAME.dlq. Use "millrace queue" to
inspect, redrive or purge these queues.`,
		Example: "  millrace connector list\n  millrace connector test cloud",
		Args:    argRange(0, 0),
		RunE:    func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(connectorListCommand(), connectorShowCommand(), connectorTestCommand(), connectorPreviewCommand(), connectorSyncCommand(), connectorPauseCommand(true), connectorPauseCommand(false))
	return c
}

func connectorListCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List connectors", Args: argRange(0, 0),
		Example: "  millrace connector list\n  millrace connector list -o json | jq .waiting",
	}, func([]string) error {
		t := newTextTable(q.out, "NAME", "ENDPOINT", "STATE", "LAG", "QUEUED", "DEAD LETTERS", "ERROR")
		return printList(&q, connectorsPath, nil, 0, t, func(c *adminapi.ConnectorState) []string {
			state := c.State
			if len(c.Nodes) > 0 {
				state += " (" + strings.Join(c.Nodes, ", ") + ")"
			}
			return []string{c.Name, c.To, state, formatLag(c), fmt.Sprint(c.Waiting), fmt.Sprint(c.SetAside), c.Error}
		})
	})
}

func connectorShowCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "show CONNECTOR", Short: "Show the status and connections of a connector", Args: argRange(1, 1),
		Example: "  millrace connector show cloud\n  millrace connector show cloud -o json | jq .connections",
	}, func(args []string) error {
		var d adminapi.ConnectorDetail
		if err := q.call(q.ctx, http.MethodGet, adminapi.PathOf(connectorsPath, args[0]), nil, &d); err != nil {
			return fmt.Errorf("connector %s: %w", args[0], err)
		}
		if q.json() {
			return writeJSON(q.out, &d)
		}
		fmt.Fprintf(q.out, "connector %s, %s, %s\n", d.Name, d.To, d.State)
		fmt.Fprintf(q.out, "%d sent, %d received, %d queued, lag %s, %d dead-lettered, %d dropped, %d filtered out\n", d.Sent, d.Received, d.Waiting, formatLag(&d.ConnectorState), d.SetAside, d.Dropped, d.Filtered)
		for _, route := range d.Out {
			fmt.Fprintln(q.out, "out:", route)
		}
		for _, route := range d.In {
			fmt.Fprintln(q.out, "in:", route)
		}
		if d.Note != "" {
			fmt.Fprintln(q.out, "note:", d.Note)
		}
		if d.SecondsUntilFull > 0 {
			fmt.Fprintf(q.out, "the queue will be full in %s at the current rate\n", (time.Duration(d.SecondsUntilFull) * time.Second).String())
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
		return newTextTable(q.out, "DIRECTION", "PARTITION", "NODE", "STATE", "SINCE", "RETRIES", "ERROR").write(rows)
	})
}

// formatLag returns the age of the connector's oldest queued message, or "-" if there is none.
func formatLag(c *adminapi.ConnectorState) string {
	at, err := time.Parse(time.RFC3339, c.Oldest)
	if c.Waiting == 0 || err != nil {
		return "-"
	}
	return max(0, time.Since(at)).Round(time.Second).String()
}

func connectorTestCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "test CONNECTOR", Short: "Test the connection to a connector's remote endpoint", Args: argRange(1, 1), Example: "  millrace connector test cloud",
	}, func(args []string) error {
		var a adminapi.Tried
		if err := q.call(q.ctx, http.MethodPost, adminapi.PathOf(connectorsPath, args[0], "try"), nil, &a); err != nil {
			return fmt.Errorf("connector %s: %w", args[0], err)
		}
		return q.printResult(a, "%s", a.Answer)
	})
}

func connectorSyncCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "sync CONNECTOR", Short: "Resend all retained messages through a connector", Args: argRange(1, 1), Example: "  millrace connector sync cloud",
	}, func(args []string) error {
		var s adminapi.Synced
		if err := q.call(q.ctx, http.MethodPost, adminapi.PathOf(connectorsPath, args[0], "sync"), nil, &s); err != nil {
			return fmt.Errorf("connector %s: %w", args[0], err)
		}
		return q.printResult(s, "%s is resending %s", args[0], pluralize(uint64(s.Messages), "retained message"))
	})
}

func connectorPauseCommand(pause bool) *cobra.Command {
	var q adminCommand
	verb, done, short := "resume", "resumed", "Resume a paused connector"
	if pause {
		verb = "pause"
		done = "is paused until you resume it"
		short = "Pause a connector; outgoing messages stay queued"
	}
	return q.bind(&cobra.Command{
		Use: verb + " CONNECTOR", Short: short, Args: argRange(1, 1), Example: "  millrace connector " + verb + " cloud",
	}, func(args []string) error {
		var s adminapi.Queue
		if err := q.callQueue(http.MethodPost, connector.QueueOf(args[0]), queuePath(connector.QueueOf(args[0]), verb), nil, &s); err != nil {
			return err
		}
		return q.printResult(s, "%s %s", args[0], done)
	})
}
