package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

const tenantsPath = "/api/v1/tenants"

func tenantCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "tenant",
		Short: "Show, suspend and delete tenants",
		Long: `Manage the tenants of a running node or cluster. A tenant has its own topics, client IDs and queues.
It exists as soon as a user or a client is assigned to it, for example with "millrace user add --tenant".
See docs/security/tenants.md.

With -o json, each command prints one JSON object per line.`,
		Example: "  millrace tenant list\n  millrace tenant suspend acme --reason 'unpaid invoice'",
		Args:    argRange(0, 0),
		RunE:    func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(tenantListCommand(), tenantShowCommand(), tenantSuspendCommand(), tenantResumeCommand(), tenantDeleteCommand())
	return c
}

func tenantListCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Short: "List the tenants with their traffic and storage", Args: argRange(0, 0),
		Example: "  millrace tenant list\n  millrace tenant list -o json > usage.jsonl",
	}, func([]string) error {
		table := newTextTable(q.out, "TENANT", "STATE", "CLIENTS", "QUEUES", "MESSAGES IN", "MESSAGES OUT", "BYTES IN", "BYTES OUT", "STORED")
		return printList(&q, tenantsPath, url.Values{"limit": {"1000"}}, 0, table, func(t *adminapi.Tenant) []string {
			stored := t.Storage.RetainedBytes + t.Storage.QueuedBytes + t.Storage.QueueBytes
			return []string{
				t.Name, t.State, fmt.Sprint(t.Clients), fmt.Sprint(t.Queues), fmt.Sprint(t.MessagesIn), fmt.Sprint(t.MessagesOut),
				formatBytes(t.BytesIn), formatBytes(t.BytesOut), formatBytes(stored),
			}
		})
	})
}

// callTenant sends a request for a tenant, or for one of its subresources.
func (a *adminCommand) callTenant(method, name, below string, in any) (t adminapi.TenantDetail, err error) {
	err = a.call(a.ctx, method, adminapi.PathOf(tenantsPath, name)+below, in, &t)
	a.warnIfPartial(t.Missing)
	return t, err
}

func tenantShowCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "show TENANT", Short: "Show a tenant's state, traffic, storage and quotas", Args: argRange(1, 1),
		Example: "  millrace tenant show acme\n  millrace tenant show acme -o json | jq .messages_in",
	}, func(args []string) error {
		t, err := q.callTenant(http.MethodGet, args[0], "", nil)
		if err != nil {
			return err
		}
		if q.json() {
			return writeJSON(q.out, &t)
		}
		fmt.Fprintf(q.out, "tenant %s, %s\n", t.Name, describeTenantState(&t))
		fmt.Fprintf(q.out, "  %-14s %s, %s\n", "received:", pluralize(uint64(t.MessagesIn), "message"), formatBytes(t.BytesIn))
		fmt.Fprintf(q.out, "  %-14s %s, %s\n", "sent:", pluralize(uint64(t.MessagesOut), "message"), formatBytes(t.BytesOut))
		printTenantData(q.out, &t.Tenant)
		return printTenantLimits(q.out, t.Limits)
	})
}

func describeTenantState(t *adminapi.TenantDetail) string {
	text := t.State
	if t.Since != "" {
		text += " since " + formatLocalDate(t.Since, t.Since)
	}
	if t.By != "" {
		text += " by " + printable(t.By)
	}
	if t.Reason != "" {
		text += ": " + printable(t.Reason)
	}
	if t.Deletion != nil {
		text += "; " + describeDeletion(t)
	}
	return text
}

// printTenantData prints what a tenant has.
func printTenantData(w io.Writer, t *adminapi.Tenant) {
	s := &t.Storage
	messages := func(count, bytes int64) string {
		return pluralize(uint64(count), "message") + ", " + formatBytes(bytes)
	}
	for _, line := range [][2]string{
		{"logins:", pluralize(t.Users, "user") + ", " + pluralize(t.Keys, "API key")},
		{"sessions:", fmt.Sprintf("%d, of which %d connected, with %s", s.Sessions, t.Clients, pluralize(uint64(s.Subscriptions), "subscription"))},
		{"queued:", messages(s.QueuedMessages, s.QueuedBytes)},
		{"retained:", messages(s.RetainedMessages, s.RetainedBytes)},
		{"queues:", fmt.Sprintf("%d, with %s", t.Queues, messages(s.QueueMessages, s.QueueBytes))},
	} {
		fmt.Fprintf(w, "  %-14s %s\n", line[0], line[1])
	}
}

func printTenantLimits(w io.Writer, limits []adminapi.TenantLimit) error {
	if len(limits) == 0 {
		return nil
	}
	var rows [][]string
	for _, l := range limits {
		format, used := func(n int64) string { return strconv.FormatInt(n, 10) }, "-"
		if strings.Contains(l.Setting, "byte") {
			format = formatBytes
		}
		if l.Used != nil {
			used = format(*l.Used)
		}
		rows = append(rows, []string{l.Setting, format(l.Limit), used, l.Quota})
	}
	fmt.Fprintln(w)
	return newTextTable(w, "LIMIT", "VALUE", "USED", "QUOTA").write(rows)
}

func tenantSuspendCommand() *cobra.Command {
	var q adminCommand
	var reason string
	c := q.bind(&cobra.Command{
		Use: "suspend TENANT", Short: "Disconnect and refuse a tenant's clients and API keys, and keep its data", Args: argRange(1, 1),
		Long: `Suspend a tenant on all nodes. Its clients are disconnected without their wills, and refused with
Banned (0x8A), however they log in. Its API keys can only read its state and usage.

Its data stays, but sessions and messages still expire. Backends and connectors can still reach its topics.`,
		Example: "  millrace tenant suspend acme --reason 'unpaid invoice'",
	}, func(args []string) error {
		t, err := q.callTenant(http.MethodPost, args[0], "/suspend", adminapi.Suspension{Reason: reason})
		if err != nil {
			return err
		}
		return q.printResult(t, "suspended %s; to undo that, run: millrace tenant resume %s", t.Name, t.Name)
	})
	c.Flags().StringVar(&reason, "reason", "", "a `note` for other operators")
	return c
}

func tenantResumeCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "resume TENANT", Short: "End the suspension of a tenant", Args: argRange(1, 1), Example: "  millrace tenant resume acme",
	}, func(args []string) error {
		t, err := q.callTenant(http.MethodPost, args[0], "/resume", nil)
		if err != nil {
			return err
		}
		return q.printResult(t, "resumed %s; its clients can connect again", t.Name)
	})
}

func tenantDeleteCommand() *cobra.Command {
	var q adminCommand
	var yes, keepSuspended bool
	c := &cobra.Command{
		Use: "delete TENANT", Short: "Delete a tenant with all its data", Args: argRange(1, 1),
		Long: `Delete a tenant's users, API keys, sessions, wills, retained messages, presence, queues, history,
connector backlogs, diagnostics and traffic counters. The command shows what the tenant has, and asks
for confirmation. The cluster finishes the deletion even if this command or a node is interrupted.

Afterwards, the name stays suspended, so that a device whose token, certificate or database row is
still valid cannot create the tenant again. To free the name, run "millrace tenant resume".

Backups keep the tenant's data, and so do the logs on disk until they are compacted. See
docs/security/tenants.md.`,
		Example: "  millrace tenant delete acme\n  millrace tenant delete acme --yes --keep-suspended=false    # and free the name",
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	c.Flags().BoolVar(&keepSuspended, "keep-suspended", true, "refuse the tenant's clients until it is resumed")
	return q.bind(c, func(args []string) error {
		t, err := q.callTenant(http.MethodGet, args[0], "", nil)
		if err != nil {
			return err
		}
		fmt.Fprintf(q.errs, "tenant %s has:\n", t.Name)
		printTenantData(q.errs, &t.Tenant)
		if err := confirm(c, yes, "this permanently deletes all that, with the history, connector backlogs and traffic counters of %s", t.Name); err != nil {
			return err
		}
		t, err = q.callTenant(http.MethodDelete, t.Name, fmt.Sprint("?wait=1s&keep_suspended=", keepSuspended), nil)
		if err == nil {
			err = q.awaitDeletion(&t)
		}
		if err != nil {
			return err
		}
		return q.printResult(t, "deleted %s%s", t.Name, stateAfterDeletion[t.State])
	})
}

// stateAfterDeletion explains the states other than adminapi.TenantDeleted.
var stateAfterDeletion = map[string]string{
	adminapi.TenantSuspended: `; the name stays suspended until you run "millrace tenant resume"`,
	adminapi.TenantActive:    ", but a client or a backend is already using the name again",
}

// deletionPollInterval is how often `tenant delete` asks for the progress.
const deletionPollInterval = 500 * time.Millisecond

// awaitDeletion prints the progress of a deletion until it has finished, and updates t.
func (a *adminCommand) awaitDeletion(t *adminapi.TenantDetail) error {
	for shown := ""; t.State == adminapi.TenantDeleting; {
		if progress := describeDeletion(t); progress != shown {
			shown = progress
			fmt.Fprintln(a.errs, progress)
		}
		clock.Sleep(a.ctx, deletionPollInterval)
		next, err := a.callTenant(http.MethodGet, t.Name, "", nil)
		if f, ok := errors.AsType[*apiError](err); ok && f.Code == "not_found" {
			next, err = adminapi.TenantDetail{Tenant: adminapi.Tenant{Name: t.Name, State: adminapi.TenantDeleted}, Limits: []adminapi.TenantLimit{}}, nil
		}
		if err != nil {
			return fmt.Errorf("%w; the deletion continues, and \"millrace tenant show %s\" shows its progress", err, t.Name)
		}
		*t = next
	}
	return nil
}

func describeDeletion(t *adminapi.TenantDetail) string {
	text := fmt.Sprintf("deleting %s: %s, %s and %s left", t.Deletion.Step,
		pluralize(uint64(t.Storage.Sessions), "session"), pluralize(uint64(t.Storage.RetainedMessages), "retained message"), pluralize(t.Queues, "queue"))
	if t.Deletion.Error != "" {
		text += "; retrying after an error: " + printable(t.Deletion.Error)
	}
	return text
}
