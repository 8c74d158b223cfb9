package main

import (
	"net/http"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func alarmCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "alarm",
		Short:   "Dismiss the alarms about lost messages",
		Long:    `Manage alarms. To list the active ones, run "millrace status".`,
		Example: "  millrace alarm dismiss",
		Args:    argRange(0, 0),
		RunE:    func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(alarmDismissCommand())
	return c
}

func alarmDismissCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "dismiss [SUBJECT]", Short: "End the messages_lost alarm of one subject, or of all", Args: argRange(0, 1),
		Long: `End a messages_lost alarm on all nodes. It otherwise stays for a day after the last loss, and a
later loss raises it again. Every other alarm ends with its cause.`,
		Example: "  millrace alarm dismiss\n  millrace alarm dismiss '$share/workers/jobs'",
	}, func(args []string) error {
		var in adminapi.Dismissal
		if len(args) > 0 {
			in.Subject = args[0]
		}
		var d adminapi.Dismissed
		if err := q.call(q.ctx, http.MethodPost, "/api/v1/alarms/dismiss", in, &d); err != nil {
			return err
		}
		return q.printResult(d, "dismissed %s", pluralize(d.Alarms, "alarm"))
	})
}
