package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func connectorPreviewCommand() *cobra.Command {
	var q adminCommand
	var request adminapi.PreviewRequest
	var file string
	var routes []string
	var rows int
	c := q.bind(&cobra.Command{
		Use: "preview CONNECTOR", Short: "Show the rows that a connector's routes produce from recent messages", Args: argRange(1, 1),
		Long: `Apply the outbound routes of a connector to the most recent messages in the message history, and
print the resulting rows and errors. For PostgreSQL, also print a CREATE TABLE statement. Nothing
is written, and the remote endpoint is not contacted. See docs/integrations/transformations.md.`,
		Example: `  millrace connector preview rooms
  millrace connector preview rooms --file millrace.yaml
  millrace connector preview rooms --route '{from: sensors/+, to: low, where: payload.alarm == true}'`,
	}, func(args []string) error {
		if file != "" {
			settings, err := config.Load(config.Source{File: file})
			if err != nil {
				return err
			}
			k, ok := settings.Connectors[args[0]]
			if !ok {
				return fmt.Errorf("%s has no connector named %s", file, args[0])
			}
			scheme, _, _ := strings.Cut(string(k.URL), ":")
			request.Routes, request.Scheme, request.Format = config.FormatRoutes(k.Out), strings.ToLower(scheme), k.Format
		}
		if len(routes) > 0 {
			request.Routes = config.FormatRoutes(routes)
		}
		var preview adminapi.ConnectorPreview
		if err := q.call(q.ctx, http.MethodPost, adminapi.PathOf(connectorsPath, args[0], "preview"), &request, &preview); err != nil {
			return fmt.Errorf("connector %s: %w", args[0], err)
		}
		if q.json() {
			return writeJSON(q.out, &preview)
		}
		if len(preview.Routes) == 0 {
			fmt.Fprintf(q.out, "connector %s has no outbound routes\n", args[0])
		}
		for i := range preview.Routes {
			if i > 0 {
				fmt.Fprintln(q.out)
			}
			if err := printRoutePreview(q.out, &preview.Routes[i], max(rows, 0)); err != nil {
				return err
			}
		}
		return nil
	})
	c.Flags().StringVar(&file, "file", "", "read the connector's settings from this configuration `FILE` instead of from the running node")
	c.Flags().StringArrayVar(&routes, "route", nil, "use this `ROUTE` instead of the connector's configured routes (repeatable)")
	c.Flags().IntVar(&request.Limit, "limit", 100, "number of recent messages to examine for each route, up to 1000")
	c.Flags().IntVar(&rows, "rows", 10, "number of rows and errors to print for each route")
	return c
}

// printRoutePreview prints a summary, and at most limit rows and limit errors.
func printRoutePreview(out io.Writer, p *connector.RoutePreview, limit int) error {
	fmt.Fprintf(out, "%s -> %s: %s, %d filtered out, %s\n", p.From, p.To, pluralize(uint64(p.Messages), "message"), p.Filtered, pluralize(uint64(len(p.Errors)), "error"))
	if p.Messages == 0 {
		fmt.Fprintln(out, "no message in the message history matches this route's topic filter; publish a matching message and try again")
	}
	heads, rows := append([]string{"MESSAGE TOPIC"}, p.Columns...), [][]string(nil)
	for _, r := range p.Rows[:min(len(p.Rows), limit)] {
		cells := []string{r.Topic}
		for _, v := range r.Values {
			cells = append(cells, formatPreviewValue(v))
		}
		if r.Line != "" {
			heads, cells = []string{"MESSAGE TOPIC", "LINE"}, []string{r.Topic, r.Line}
		}
		rows = append(rows, cells)
	}
	if len(rows) > 0 {
		fmt.Fprintln(out)
		if err := newTextTable(out, heads...).write(rows); err != nil {
			return err
		}
	}
	rows = nil
	for _, e := range p.Errors[:min(len(p.Errors), limit)] {
		rows = append(rows, []string{e.Topic, e.Error})
	}
	if len(rows) > 0 {
		fmt.Fprintln(out)
		if err := newTextTable(out, "MESSAGE TOPIC", "ERROR").write(rows); err != nil {
			return err
		}
	}
	if p.CreateTable != "" {
		fmt.Fprintf(out, "\n%s\n", p.CreateTable)
	}
	return nil
}

// formatPreviewValue returns a value for a table cell, cut to 60 characters.
func formatPreviewValue(v any) string {
	text, isString := v.(string)
	if v == nil {
		return "NULL"
	} else if !isString {
		encoded, _ := json.Marshal(v) // v was decoded from JSON
		text = string(encoded)
	}
	if runes := []rune(text); len(runes) > 60 {
		return string(runes[:57]) + "..."
	}
	return text
}
