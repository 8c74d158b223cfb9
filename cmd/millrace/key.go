package main

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

const keysPath = "/api/v1/keys"

func keyCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "key",
		Short: "Manage API keys for the admin API",
		Long: `Manage named API keys. A key is a bearer token with a role and an optional expiry. It is valid on
all nodes of a cluster, which store only its hash. These commands require the admin role.`,
		Example: "  millrace key create prometheus --role viewer --for 365d\n  millrace key revoke prometheus",
		Args:    argRange(0, 0),
		RunE:    func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(keyCreateCommand(), keyListCommand(), keyRevokeCommand())
	return c
}

func keyCreateCommand() *cobra.Command {
	var q adminCommand
	var role, tenant, user, prefix string
	var groups []string
	var lifetime time.Duration
	var c *cobra.Command
	c = q.bind(&cobra.Command{
		Use: "create KEY", Short: "Create an API key and print its token", Args: argRange(1, 1),
		Long: `Create an API key. With --user, the key publishes and reads as that user does over MQTT, and can do
nothing else. With the role provisioner, it only manages the users of its groups and its tenant.`,
		Example: `  millrace key create deploy --role operator --for 90d > deploy.token
  millrace key create portal --user backend
  millrace key create factory --role provisioner --group chargers`,
	}, func(args []string) error {
		if user != "" && !c.Flags().Changed("role") {
			role = "user"
		}
		request := adminapi.NewAPIKey{Role: role, User: user, Groups: groups, Prefix: prefix, Tenant: adminapi.TenantField(tenant), Duration: formatLifetime(c, lifetime)}
		var k adminapi.APIKey
		if err := q.call(q.ctx, http.MethodPost, adminapi.PathOf(keysPath, args[0]), request, &k); err != nil {
			return err
		}
		if !q.json() {
			fmt.Fprintf(q.errs, "created the key %s with the role %s; store the token now, because it cannot be shown again\n", k.Name, k.Role)
		}
		return q.printResult(k, "%s", k.Token)
	})
	c.Flags().StringVar(&role, "role", "viewer", "the key's `role`: viewer, operator, admin, user or provisioner")
	c.Flags().StringVar(&user, "user", "", "act as the user with this `name`; implies --role user")
	c.Flags().StringArrayVar(&groups, "group", nil, "a `group` whose users a provisioner manages (repeatable)")
	c.Flags().StringVar(&prefix, "user-prefix", "", "the `prefix` of a provisioner's usernames; required if clients also log in with tokens, certificates or an external service")
	c.Flags().StringVar(&tenant, "tenant", "", "limit the key to the clients, topics and queues of this `tenant`")
	durationVar(c.Flags(), &lifetime, "for", "", 0, "let the key expire after this duration (default: never)")
	return c
}

func keyListCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the API keys", Args: argRange(0, 0), Example: "  millrace key list",
	}, func([]string) error {
		return printList(&q, keysPath, nil, 0, newTextTable(q.out, "NAME", "ROLE", "CREATED", "BY", "EXPIRES", "TENANT", "USER OR GROUPS"), func(k *adminapi.APIKey) []string {
			return []string{k.Name, k.Role, formatLocalDate(k.Created, "-"), printable(k.By), formatLocalDate(k.Expires, "never"), k.Tenant, printable(k.User + strings.Join(k.Groups, ","))}
		})
	})
}

func keyRevokeCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "revoke KEY", Short: "Revoke an API key", Args: argRange(1, 1), Example: "  millrace key revoke deploy",
	}, func(args []string) error {
		if err := q.call(q.ctx, http.MethodDelete, adminapi.PathOf(keysPath, args[0]), nil, nil); err != nil {
			return err
		}
		return q.printResult(map[string]string{"revoked": args[0]}, "revoked the key %s", args[0])
	})
}
