package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/admin"
)

// errEmptyTenant keeps an unset shell variable from granting access to all tenants.
var errEmptyTenant = errors.New("--tenant is empty; give the name of a tenant, or omit the flag")

// checkTenantFlag runs before every command. An unset shell variable must not select all tenants.
func checkTenantFlag(c *cobra.Command, _ []string) error {
	f := c.Flags().Lookup("tenant")
	if f != nil && f.Changed && f.Value.String() == "" {
		return errEmptyTenant
	}
	return nil
}

func tenantCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "tenant",
		Short: "Show tenants and their traffic",
		Long: `Show tenants and their traffic. A tenant has its own topics, client IDs and queues. It exists as
soon as a client is assigned to it, for example with "millrace user add --tenant".`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	var q adminCommand
	c.AddCommand(q.bind(&cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the tenants that have connected or have queues", Args: argRange(0, 0), Example: "  millrace tenant list",
	}, func([]string) error {
		table := newTextTable(q.out, "TENANT", "CLIENTS", "QUEUES", "MESSAGES IN", "MESSAGES OUT", "BYTES IN", "BYTES OUT")
		return printList(&q, "/api/v1/tenants", nil, 0, table, func(t *admin.Tenant) []string {
			return []string{t.Name, fmt.Sprint(t.Clients), fmt.Sprint(t.Queues), fmt.Sprint(t.MessagesIn), fmt.Sprint(t.MessagesOut), formatBytes(t.BytesIn), formatBytes(t.BytesOut)}
		})
	}))
	return c
}
