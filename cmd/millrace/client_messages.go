package main

import (
	"net/http"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func clientMessagesCommand() *cobra.Command {
	var q adminCommand
	return q.bindWithTenant(&cobra.Command{
		Use: "messages CLIENT", Short: "List the unacknowledged messages of a session", Args: argRange(1, 1),
		Long:    "List the oldest 10,000 messages that a client has not acknowledged, with their payloads.",
		Example: "  millrace client messages charger-7",
	}, func(args []string) error {
		table := newTextTable(q.out, "ID", "STATE", "EXPIRES", "TOPIC", "PAYLOAD")
		return printList(&q, adminapi.PathOf("/api/v1/sessions", args[0], "messages"), nil, 0, table, func(m *adminapi.SessionMessage) []string {
			return []string{m.ID, m.State, formatLocalDate(m.Expires, "never"), printable(q.localName(m.Topic)), printable(payloadText(m.Payload, m.PayloadBase64))}
		})
	}, globalClient)
}

func clientCancelCommand() *cobra.Command {
	var q adminCommand
	return q.bindWithTenant(&cobra.Command{
		Use: "cancel CLIENT ID", Short: "Delete one waiting message of a session", Args: argRange(2, 2),
		Long:    `Delete a message that has not been sent to the client yet. "millrace client messages" lists the IDs.`,
		Example: "  millrace client cancel charger-7 12-5f3a09c1",
	}, func(args []string) error {
		if err := q.call(q.ctx, http.MethodDelete, adminapi.PathOf("/api/v1/sessions", args[0], "messages", args[1]), nil, nil); err != nil {
			return err
		}
		return q.printResult(map[string]string{"canceled": args[1]}, "canceled the message %s", printable(args[1]))
	}, globalClient)
}
