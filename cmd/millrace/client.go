package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/admin"
)

const clientsPath, bansPath = "/api/v1/clients", "/api/v1/bans"

func clientCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "client",
		Short: "List, inspect, disconnect and ban clients",
		Long: `Manage the MQTT clients of a running node or cluster through the admin API. In a cluster, each
command covers all nodes.

With -o json, each command prints one JSON object per line.`,
		Example: "  millrace client list --connected\n  millrace client ban sensor-7 --for 1h",
		Args:    argRange(0, 0),
		RunE:    func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(clientListCommand(), clientShowCommand(), clientDisconnectCommand(), clientBanCommand(), clientUnbanCommand(), clientBansCommand())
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
			_, err := lines.WriteTo(a.out)
			return printed != limit || limit == 0, err
		}
		return printed != limit || limit == 0, table.write(rows)
	}
}

func clientListCommand() *cobra.Command {
	var q adminCommand
	var connected, offline bool
	var user, address, topic, node string
	var queued, limit int
	var offlineFor, offlineWithin time.Duration
	var c *cobra.Command
	c = q.bind(&cobra.Command{
		Use: "list [PREFIX]", Aliases: []string{"ls"}, Short: "List clients, sorted by client ID", Args: argRange(0, 1),
		Example: "  millrace client list sensor- --offline\n  millrace client list --offline-for 24h\n  millrace client list --min-queued 100",
	}, func(args []string) error {
		v := url.Values{"waiting": {fmt.Sprint(queued)}}
		for name, value := range map[string]string{"id": cmp.Or(args...), "user": user, "address": address, "topic": topic, "node": node} {
			if value != "" {
				v.Set(name, value)
			}
		}
		if c.Flags().Changed("offline-for") {
			v.Set("offline_for", config.FormatDuration(offlineFor))
		}
		if c.Flags().Changed("offline-within") {
			v.Set("offline_within", config.FormatDuration(offlineWithin))
		}
		if connected != offline {
			v.Set("connected", fmt.Sprint(connected))
		}
		table := newTextTable(q.out, "CLIENT", "STATE", "SINCE", "REASON", "USER", "ADDRESS", "NODE", "SUBSCRIPTIONS", "IN FLIGHT", "QUEUED")
		return q.eachClientBatch(v, newPagePrinter(&q, limit, table, func(c *admin.Client) []string {
			state := "offline"
			if c.Connected {
				state = "connected"
			}
			return []string{
				c.ID, state, formatLocalDate(c.Since, "-"), cmp.Or(c.Reason, "-"), cmp.Or(c.User, "-"), cmp.Or(c.Address, "-"), cmp.Or(c.Node, "-"),
				strconv.Itoa(c.Subscriptions), strconv.Itoa(c.InFlight), strconv.Itoa(c.Waiting),
			}
		}))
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
	f.IntVar(&queued, "min-queued", 0, "list only clients with at least this `number` of queued messages")
	f.IntVarP(&limit, "limit", "n", 0, "stop after this `number` of clients (default: list all)")
	return c
}

func clientShowCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "show CLIENT", Short: "Show a client's connection or last disconnect, subscriptions and recent errors", Args: argRange(1, 1),
		Example: "  millrace client show sensor-7",
	}, func(args []string) error {
		var d admin.ClientDetail
		if err := q.call(q.ctx, http.MethodGet, admin.PathOf(clientsPath, args[0]), nil, &d); err != nil {
			return err
		}
		q.warnIfPartial(d.Missing)
		if q.json() {
			return writeJSON(q.out, &d)
		}
		var x deliveryExplanation
		if err := q.fetchConnections(&x, args[0]); err != nil {
			return err
		}
		x.describeSession(&d)
		if d.HasSession() {
			x.addFinding("MQTT %s, user %s, listener %s, node %s. Messages in flight: %d, queued: %d.",
				d.Protocol, cmp.Or(printable(d.User), "-"), cmp.Or(d.Listener, "-"), cmp.Or(d.Node, "-"), d.InFlight, d.Waiting)
		} else {
			x.addFinding("User %s, node %s.", cmp.Or(printable(d.User), "-"), cmp.Or(d.Node, "-"))
		}
		x.describeRefusals(d.Refusals)
		for _, line := range x.Findings {
			fmt.Fprintln(q.out, line)
		}
		if len(d.Filters) == 0 {
			return nil
		}
		var rows [][]string
		for _, s := range d.Filters {
			rows = append(rows, []string{printable(s.Filter), fmt.Sprint(s.QoS)})
		}
		fmt.Fprintln(q.out)
		return newTextTable(q.out, "SUBSCRIPTION", "QOS").write(rows)
	})
}

func clientDisconnectCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "disconnect CLIENT", Aliases: []string{"kick"}, Short: "Disconnect a client and keep its session", Args: argRange(1, 1),
		Example: "  millrace client disconnect sensor-7",
	}, func(args []string) error {
		if err := q.call(q.ctx, http.MethodDelete, admin.PathOf(clientsPath, args[0]), nil, nil); err != nil {
			return err
		}
		return q.printResult(map[string]string{"disconnected": args[0]}, "disconnected %s; it can reconnect unless you ban it", printable(args[0]))
	})
}

// banTarget holds the flags that select a ban.
type banTarget struct{ user, address string }

func (b *banTarget) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&b.user, "user", "", "apply to this `user` instead of a client ID")
	c.Flags().StringVar(&b.address, "address", "", "apply to this IP `address` or CIDR range instead of a client ID")
}

// resolve returns the kind and the value of the ban.
func (b *banTarget) resolve(args []string) (kind, value string, err error) {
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
	var purge bool
	var c *cobra.Command
	c = q.bind(&cobra.Command{
		Use: "ban [CLIENT]", Short: "Ban a client ID, user or address range, and disconnect its clients", Args: argRange(0, 1),
		Long: `Ban a client ID, a user or an address range. Matching clients are disconnected, and refused with
Banned (0x8A). The ban applies to all nodes and survives restarts. Sessions are kept, and will
messages are not published.

Messages that the clients have already published are still delivered. With --purge, their retained
messages and their messages queued in sessions are deleted permanently. Messages in durable queues
and in the history always stay.`,
		Example: "  millrace client ban sensor-7 --for 1h --reason 'floods the broker'\n  millrace client ban --user anna --purge\n  millrace client ban --address 203.0.113.0/24",
	}, func(args []string) error {
		kind, value, err := target.resolve(args)
		var b admin.Ban
		if err == nil {
			err = q.call(q.ctx, http.MethodPut, admin.PathOf(bansPath, kind, value), admin.NewBan{Duration: formatLifetime(c, duration), Reason: reason, Purge: purge}, &b)
		}
		if err != nil {
			return err
		}
		return q.printResult(b, "banned %s %s until %s", b.Kind, printable(b.Value), formatLocalDate(b.Expires, "you unban it"))
	})
	target.addFlags(c)
	durationVar(c.Flags(), &duration, "for", "", 0, "end the ban after this duration (default: never)")
	c.Flags().StringVar(&reason, "reason", "", "a `note` for other operators")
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
	c := q.bind(&cobra.Command{
		Use: "unban [CLIENT]", Short: "Remove a ban", Args: argRange(0, 1),
		Example: "  millrace client unban sensor-7\n  millrace client unban --user anna",
	}, func(args []string) error {
		kind, value, err := target.resolve(args)
		if err == nil {
			err = q.call(q.ctx, http.MethodDelete, admin.PathOf(bansPath, kind, value), nil, nil)
		}
		if err != nil {
			return err
		}
		return q.printResult(map[string]string{"kind": kind, "value": value}, "unbanned %s %s", kind, printable(value))
	})
	target.addFlags(c)
	return c
}

func clientBansCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "bans", Short: "List the bans", Args: argRange(0, 0), Example: "  millrace client bans",
	}, func([]string) error {
		return printList(&q, bansPath, nil, 0, newTextTable(q.out, "KIND", "VALUE", "EXPIRES", "BY", "REASON"), func(b *admin.Ban) []string {
			return []string{b.Kind, printable(b.Value), formatLocalDate(b.Expires, "never"), printable(b.By), printable(b.Reason)}
		})
	})
}
