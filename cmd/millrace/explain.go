package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/explain"
)

func explainCommand() *cobra.Command {
	var q adminCommand
	var query adminapi.ExplainQuery
	var at pastTimeFlag
	c := &cobra.Command{
		Use:   "explain [CLIENT|ADDRESS [TOPIC]]",
		Short: "Troubleshoot a refused client or a missing message",
		Long: `Explain why a client was refused, why it disconnected or why messages do not reach it. The
diagnosis uses the client's session, its subscriptions, its recent connections, and the
operations that any node rejected in the last hour. Pass an IP address to cover all clients
that connect from it. To watch live events instead, use "millrace trace".

With --topic, --at or --payload, the command looks up a message in the message history. It
shows the publisher and the delivery outcome for each subscriber, or only for CLIENT. Each
finding states whether it was recorded, observed in the session, or inferred.

To list the messages that were dropped for a destination other than a client, pass one of
these names instead of CLIENT: $queue/NAME, $share/GROUP, $connector/NAME, $node/NUMBER,
$retained or $subscribers.`,
		Example: `  millrace explain sensor-7
  millrace explain 10.0.0.7
  millrace explain '$queue/jobs'
  millrace explain dashboard factory/1/temperature
  millrace explain --topic factory/1/temperature --at 14:32
  millrace explain dashboard --payload order-4711`,
		Args: func(c *cobra.Command, words []string) error {
			if query.Filter != "" || query.Payload != "" || !at.IsZero() {
				return argRange(0, 1)(c, words)
			}
			return argRange(1, 2)(c, words)
		},
	}
	c.Flags().StringVarP(&query.Filter, "topic", "t", "", "explain the latest message that matches this topic `filter`")
	c.Flags().Var(&at, "at", "explain the message published closest to this time: "+timeFlagHelp)
	c.Flags().StringVar(&query.Payload, "payload", "", "explain the latest message whose payload contains this `text`")
	c.Flags().StringVar(&query.Node, "node", "", "list only the rejected requests and dropped messages recorded on this `node`")
	return q.bindWithTenant(c, func(args []string) error {
		args = append(args, "", "")
		query.Client, query.Topic, query.At = args[0], args[1], at.Time
		if query.SelectsMessage() {
			query.Filter = globalFilter(q.tenant, cmp.Or(query.Filter, "#"))
		}
		x, err := q.newExplainer().Explain(&query)
		switch {
		case err != nil:
		case query.SelectsMessage() && x.Message == nil && q.findMessageTopic(historyPath, query.Filter) == "":
			err = q.reportOmittedTenants(historyPath, query.Filter, false)
		case !query.SelectsMessage() && x.Client == nil:
			err = q.checkTenantExists()
		}
		if err != nil {
			return err
		}
		for i, finding := range x.Findings {
			x.Findings[i] = q.localText(finding)
		}
		if q.json() {
			return writeJSON(q.out, x)
		}
		_, err = fmt.Fprintln(q.out, strings.Join(x.Findings, "\n"))
		return err
	}, globalClientOrAddress, globalFilter)
}

// newExplainer returns an Explainer that sends its requests to the selected node.
func (a *adminCommand) newExplainer() *explain.Explainer {
	return &explain.Explainer{Zone: time.Local, Tenant: a.tenant, Get: func(path string, result any) error {
		err := a.call(a.ctx, http.MethodGet, path, nil, result)
		if f, ok := errors.AsType[*apiError](err); ok && f.Code != "" {
			return &adminapi.Failure{Message: f.Message, Code: f.Code, Missing: f.Missing}
		}
		return err
	}}
}

// parseAPITime parses a timestamp from the admin API. It returns the zero time if text is empty or
// invalid.
func parseAPITime(text string) time.Time {
	date, _ := time.Parse(time.RFC3339, text)
	return date
}
