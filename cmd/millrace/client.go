package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

const clientsPath, bansPath = "/api/v1/clients", "/api/v1/bans"

func clientCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "client",
		Short: "List, inspect, disconnect, purge and ban clients",
		Long: `Manage the MQTT clients of a running node or cluster through the admin API. In a cluster, each
command covers all nodes.

With -o json, each command prints one JSON object per line.`,
		Example: "  millrace client list --connected\n  millrace client ban sensor-7 --for 1h",
		Args:    argRange(0, 0),
		RunE:    func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(clientListCommand(), clientShowCommand(), clientDisconnectCommand(), clientPurgeCommand(), clientMessagesCommand(), clientCancelCommand(), clientBanCommand(), clientUnbanCommand(), clientBansCommand())
	return c
}

// printList prints the first limit items of a paginated list, or all if limit is 0, as a table or
// as JSON. row returns the cells of an item.
func printList[T any](a *adminCommand, path string, parameters url.Values, limit int, table *textTable, row func(*T) []string) error {
	return eachPage(a.ctx, &a.adminFlags, path, "after", parameters, newPagePrinter(a, limit, table, row))
}

// newPagePrinter returns the function that prints each page for printList.
func newPagePrinter[T any](a *adminCommand, limit int, table *textTable, row func(*T) []string) func([]T) (more bool, err error) {
	printed := 0
	return func(list []T) (bool, error) {
		if limit > 0 {
			list = list[:min(len(list), limit-printed)]
		}
		printed += len(list)
		rows := make([][]string, 0, len(list))
		var lines bytes.Buffer
		for i := range list {
			if !a.json() {
				rows = append(rows, row(&list[i]))
			} else if err := writeJSON(&lines, &list[i]); err != nil {
				return false, err
			}
		}
		if a.json() {
			return printed != limit || limit == 0, writeJSONLines(a.out, lines.Bytes())
		}
		return printed != limit || limit == 0, table.write(rows)
	}
}

func clientListCommand() *cobra.Command {
	var q adminCommand
	var connected, offline bool
	var user, address, topic, node, issuer string
	var queued, limit int
	var offlineFor, offlineWithin, expiresWithin time.Duration
	var c *cobra.Command
	c = q.bindWithTenant(&cobra.Command{
		Use: "list [PREFIX]", Aliases: []string{"ls"}, Short: "List clients, sorted by client ID", Args: argRange(0, 1),
		Example: "  millrace client list sensor- --offline\n  millrace client list --offline-for 24h\n  millrace client list --min-queued 100\n  millrace client list --tenant acme --issuer 'Old CA'",
	}, func(args []string) error {
		v := url.Values{"waiting": {fmt.Sprint(queued)}}
		for name, value := range map[string]string{
			"id": q.tenant.Qualify(cmp.Or(args...)), "user": user, "address": address, "topic": globalFilter(q.tenant, topic), "node": node, "issuer": issuer,
		} {
			if value != "" {
				v.Set(name, value)
			}
		}
		for flag, d := range map[string]time.Duration{"offline-for": offlineFor, "offline-within": offlineWithin, "expires-within": expiresWithin} {
			if c.Flags().Changed(flag) {
				v.Set(strings.ReplaceAll(flag, "-", "_"), config.FormatDuration(d))
			}
		}
		if connected != offline {
			v.Set("connected", fmt.Sprint(connected))
		}
		return q.listClients(v, limit)
	})
	f := c.Flags()
	f.BoolVar(&connected, "connected", false, "list only connected clients")
	f.BoolVar(&offline, "offline", false, "list only offline clients")
	durationVar(f, &offlineFor, "offline-for", "", 0, "list only clients that have been offline for at least this duration")
	durationVar(f, &offlineWithin, "offline-within", "", 0, "list only offline clients that disconnected at most this duration ago")
	c.MarkFlagsMutuallyExclusive("connected", "offline-for")
	c.MarkFlagsMutuallyExclusive("connected", "offline-within")
	f.StringVar(&user, "user", "", "list only the clients of this `user`")
	f.StringVar(&address, "address", "", "list only clients from this IP `address` or CIDR range")
	f.StringVar(&topic, "topic", "", "list only clients that subscribe to this `topic`")
	f.StringVar(&node, "node", "", "list only the clients whose sessions are on this `node`")
	f.StringVar(&issuer, "issuer", "", "list only clients with a certificate whose issuer contains this `text`")
	durationVar(f, &expiresWithin, "expires-within", "", 0, "list only clients with a certificate that expires within this duration")
	f.IntVar(&queued, "min-queued", 0, "list only clients with at least this `number` of queued messages")
	f.IntVarP(&limit, "limit", "n", 0, "stop after this `number` of clients (default: list all)")
	return c
}

// listClients prints up to limit clients that match the query, or all if limit is 0.
func (a *adminCommand) listClients(query url.Values, limit int) error {
	headings := []string{"CLIENT", "STATE", "SINCE", "REASON", "USER", "ADDRESS", "NODE", "SUBSCRIPTIONS", "IN FLIGHT", "QUEUED", "CERTIFICATE EXPIRES", "ISSUER"}
	if !query.Has("issuer") && !query.Has("expires_within") {
		headings = headings[:len(headings)-2]
	}
	printPage := newPagePrinter(a, limit, newTextTable(a.out, headings...), func(c *adminapi.Client) []string {
		state := "offline"
		if c.Connected {
			state = "connected"
		}
		return []string{
			c.ID, state, formatLocalDate(c.Since, "-"), cmp.Or(c.Reason, "-"), cmp.Or(c.User, "-"), cmp.Or(c.Address, "-"), cmp.Or(c.Node, "-"),
			strconv.Itoa(c.Subscriptions), strconv.Itoa(c.InFlight), strconv.Itoa(c.Waiting), formatLocalDate(c.CertificateExpires, "-"), c.Issuer,
		}[:len(headings)]
	})
	found := 0
	err := a.eachClientBatch(query, func(list []adminapi.Client) (bool, error) {
		found += len(list)
		for i := range list {
			list[i].ID = a.localName(list[i].ID)
		}
		return printPage(list)
	})
	if err != nil || found > 0 {
		return err
	}
	return a.explainEmptyClientList(query)
}

// explainEmptyClientList returns an error if a missing or wrong tenant made the list empty.
func (a *adminCommand) explainEmptyClientList(query url.Values) error {
	prefix := query.Get("id")
	if a.tenant != "" || prefix == "" {
		return a.checkTenantExists()
	}
	query.Del("id")
	query.Set("local_id", prefix)
	query.Set("limit", "1")
	var page adminapi.Page[adminapi.Client]
	if a.call(a.ctx, http.MethodGet, clientsPath+"?"+query.Encode(), nil, &page) != nil || len(page.Items) == 0 {
		return nil
	}
	if t, _ := tenant.Split(page.Items[0].ID); t != "" {
		return fmt.Errorf("no client ID outside the tenants starts with %s, but one in the tenant %s does; add --tenant %s", printable(prefix), t, t)
	}
	return nil
}

func clientShowCommand() *cobra.Command {
	var q adminCommand
	return q.bindWithTenant(&cobra.Command{
		Use: "show CLIENT", Short: "Show a client's connection or last disconnect, subscriptions and recent errors", Args: argRange(1, 1),
		Example: "  millrace client show sensor-7",
	}, func(args []string) error {
		var d adminapi.ClientDetail
		if err := q.call(q.ctx, http.MethodGet, adminapi.PathOf(clientsPath, args[0]), nil, &d); err != nil {
			return err
		}
		q.warnIfPartial(d.Missing)
		if q.json() {
			return writeJSON(q.out, &d)
		}
		findings, err := q.newExplainer().Describe(&d)
		if err != nil {
			return err
		}
		for _, line := range findings {
			fmt.Fprintln(q.out, q.localText(line))
		}
		if len(d.Filters) == 0 {
			return nil
		}
		var rows [][]string
		for _, s := range d.Filters {
			rows = append(rows, []string{printable(q.localName(s.Filter)), fmt.Sprint(s.QoS)})
		}
		fmt.Fprintln(q.out)
		return newTextTable(q.out, "SUBSCRIPTION", "QOS").write(rows)
	}, globalClient)
}

func clientDisconnectCommand() *cobra.Command {
	var q adminCommand
	return q.bindWithTenant(&cobra.Command{
		Use: "disconnect CLIENT", Aliases: []string{"kick"}, Short: "Disconnect a client and keep its session", Args: argRange(1, 1),
		Example: "  millrace client disconnect sensor-7",
	}, func(args []string) error {
		if err := q.call(q.ctx, http.MethodDelete, adminapi.PathOf(clientsPath, args[0]), nil, nil); err != nil {
			return err
		}
		return q.printResult(map[string]string{"disconnected": args[0]}, "disconnected %s; it can reconnect unless you ban it", printable(q.localName(args[0])))
	}, globalClient)
}

// banTarget holds the flags that select a ban.
type banTarget struct{ user, address string }

func (b *banTarget) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&b.user, "user", "", "apply to this `user` instead of a client ID")
	c.Flags().StringVar(&b.address, "address", "", "apply to this IP `address` or CIDR range instead of a client ID")
}

// resolve returns the kind and the value of the ban.
func (b *banTarget) resolve(t tenant.ID, args []string) (kind, value string, err error) {
	if t != "" && len(args) == 0 {
		return "", "", errors.New(`--tenant needs a client ID, because a ban of a user or an address spans all tenants; to refuse a whole tenant, run "millrace tenant suspend"`)
	}
	given := 0
	for k, v := range map[string]string{"client": cmp.Or(args...), "user": b.user, "address": b.address} {
		if v != "" {
			kind = k
			value = v
			given = given + 1
		}
	}
	if given != 1 {
		return "", "", errors.New("specify exactly one of the following: a client ID, --user or --address")
	}
	return kind, value, nil
}

// formatLifetime formats d, the value of the --for flag, for the admin API. It returns an empty
// string, which means no limit, only if the flag is not set.
func formatLifetime(c *cobra.Command, d time.Duration) string {
	if !c.Flags().Changed("for") {
		return ""
	}
	return config.FormatDuration(d)
}

func clientBanCommand() *cobra.Command {
	var q adminCommand
	var target banTarget
	var duration time.Duration
	var reason string
	var purge, force, yes bool
	var c *cobra.Command
	c = q.bindWithTenant(&cobra.Command{
		Use: "ban [CLIENT]", Short: "Ban a client ID, user or address range, and disconnect its clients", Args: argRange(0, 1),
		Long: `Ban a client ID, a user or an address range. Matching clients are disconnected, and refused with
Banned (0x8A). The ban applies to all nodes and survives restarts. Sessions are kept, and will
messages are not published.

Messages that the clients have already published are still delivered. With --purge, their retained
messages and their messages queued in sessions are deleted permanently. Messages in durable queues
and in the history always stay.`,
		Example: "  millrace client ban sensor-7 --for 1h --reason 'floods the broker'\n  millrace client ban --user anna --purge\n  millrace client ban --address 203.0.113.0/24",
	}, func(args []string) error {
		kind, value, err := target.resolve(q.tenant, args)
		var b adminapi.Ban
		if err == nil {
			err = q.callConfirmed(c, yes, http.MethodPut, adminapi.PathOf(bansPath, kind, value), adminapi.NewBan{Duration: formatLifetime(c, duration), Reason: reason, Purge: purge, Force: force}, &b)
		}
		if err != nil {
			return err
		}
		return q.printResult(b, "banned %s %s until %s", b.Kind, printable(q.localName(b.Value)), formatLocalDate(b.Expires, "you unban it"))
	}, globalClient)
	target.addFlags(c)
	durationVar(c.Flags(), &duration, "for", "", 0, "end the ban after this duration (default: never)")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask before a permanent ban is replaced with one that expires")
	c.Flags().StringVar(&reason, "reason", "", "a `note` for other operators")
	c.Flags().BoolVar(&force, "force", false, "ban the client ID outside the tenants, even if only tenants have such a client")
	c.Flags().BoolVar(&purge, "purge", false, "also delete the clients' retained and undelivered messages")
	return c
}

// formatLocalDate formats an admin API timestamp as a local date and time. It returns fallback for
// an empty or invalid timestamp.
func formatLocalDate(date, fallback string) string {
	t, err := time.Parse(time.RFC3339, date)
	if err != nil {
		return fallback
	}
	return t.Local().Format(time.DateTime)
}

func clientUnbanCommand() *cobra.Command {
	var q adminCommand
	var target banTarget
	c := q.bindWithTenant(&cobra.Command{
		Use: "unban [CLIENT]", Short: "Remove a ban", Args: argRange(0, 1),
		Example: "  millrace client unban sensor-7\n  millrace client unban --user anna",
	}, func(args []string) error {
		kind, value, err := target.resolve(q.tenant, args)
		if err == nil {
			err = q.call(q.ctx, http.MethodDelete, adminapi.PathOf(bansPath, kind, value), nil, nil)
		}
		if err != nil {
			return err
		}
		return q.printResult(map[string]string{"kind": kind, "value": value}, "unbanned %s %s", kind, printable(q.localName(value)))
	}, globalClient)
	target.addFlags(c)
	return c
}

func clientBansCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "bans", Short: "List the bans", Args: argRange(0, 0), Example: "  millrace client bans",
	}, func([]string) error {
		return printList(&q, bansPath, nil, 0, newTextTable(q.out, "KIND", "VALUE", "EXPIRES", "BY", "REASON"), func(b *adminapi.Ban) []string {
			return []string{b.Kind, printable(b.Value), formatLocalDate(b.Expires, "never"), printable(b.By), printable(b.Reason)}
		})
	})
}
