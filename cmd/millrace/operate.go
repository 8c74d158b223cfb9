package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	terminal "github.com/millrace-mq/millrace/internal/cli/screen"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// This file has the commands that inspect or reload all nodes of a cluster.

// withNode adds the node parameter to path, unless node is empty.
func withNode(path, node string) string {
	switch {
	case node == "":
		return path
	case strings.Contains(path, "?"):
		return path + "&node=" + url.QueryEscape(node)
	}
	return path + "?node=" + url.QueryEscape(node)
}

// warnIfPartial warns, once per command, that the given nodes did not respond.
func (a *adminFlags) warnIfPartial(missing []string) {
	if len(missing) > 0 && a.errs != nil && !a.warnedPartial {
		a.warnedPartial = true
		fmt.Fprintf(a.errs, "warning: the result is partial; no response from %s\n", strings.Join(missing, ", "))
	}
}

func reloadCommand() *cobra.Command {
	var q adminCommand
	var node string
	var all, ignoresEdits bool
	c := q.bind(&cobra.Command{
		Use:   "reload",
		Short: "Reload the configuration, users and certificates of a running node",
		Long: `Reload the configuration, users and TLS certificates of a running node. This is equivalent to
sending SIGHUP.

A standalone node applies its whole configuration. A cluster node applies only its node settings
and certificates; the cluster settings change only with "millrace config apply". Use --all to
reload every node.

The command prints the settings that it applied and those that require a restart. It exits with
status 1 if any changed setting is not in effect. If a file is invalid, the node keeps its
previous settings.`,
		Example: "  millrace reload\n  millrace reload --all",
		Args:    argRange(0, 0),
	}, func([]string) error {
		var r adminapi.Reloaded
		path := withNode(fmt.Sprintf("/api/v1/reload?all=%t&ignore_edits=%t", all, ignoresEdits), node)
		if err := q.call(q.ctx, http.MethodPost, path, nil, &r); err != nil {
			return err
		}
		if err := q.printResult(r, "%s", describeReload(&r)); err != nil {
			return err
		}
		switch r.Status {
		case "restart_required":
			return errors.New("some changed settings take effect only after you restart the node")
		case "unapplied":
			return errors.New(`a reload does not change the cluster settings; run "millrace config apply"`)
		case "incomplete":
			return errors.New("not all nodes have reloaded their whole configuration")
		}
		return nil
	})
	c.Flags().StringVar(&node, "node", "", "reload this `node` instead of the node at the --admin address")
	c.Flags().BoolVar(&all, "all", false, "reload all nodes of the cluster")
	c.Flags().BoolVar(&ignoresEdits, "ignore-edits", false, "stop reporting the current edits of cluster settings, without applying them")
	return c
}

// describeReload returns the lines that describe the result on each node.
func describeReload(r *adminapi.Reloaded) string {
	var lines []string
	for _, n := range r.Nodes {
		switch {
		case n.Error != "":
			lines = append(lines, n.Node+": failed: "+n.Error)
		case len(n.Applied)+len(n.RestartRequired)+len(n.Unapplied) == 0:
			lines = append(lines, n.Node+": reloaded its files; no settings changed")
		}
		if len(n.Applied) > 0 {
			lines = append(lines, n.Node+": applied "+strings.Join(n.Applied, ", "))
		}
		if len(n.RestartRequired) > 0 {
			lines = append(lines, n.Node+": restart required for "+strings.Join(n.RestartRequired, ", "))
		}
		if len(n.Unapplied) > 0 {
			lines = append(lines, n.Node+": not applied: "+strings.Join(n.Unapplied, ", "))
		}
		if n.KeptConnections > 0 {
			lines = append(lines, n.Node+": "+adminapi.DescribeKeptConnections(n.KeptConnections))
		}
		if n.Invalid != "" {
			lines = append(lines, n.Node+": invalid: "+n.Invalid)
		}
		if err := n.UnavailableError(); err != nil {
			lines = append(lines, n.Node+": unavailable: "+err.Error())
		}
	}
	for _, name := range r.Missing {
		lines = append(lines, name+": no response")
	}
	return strings.Join(lines, "\n")
}

func configShowCommand() *cobra.Command {
	var q adminCommand
	var node string
	var differing bool
	c := q.bind(&cobra.Command{
		Use: "show [PREFIX]", Short: "Show the settings in effect on a running node or cluster, with secrets masked", Args: argRange(0, 1),
		Example: "  millrace config show limits.\n  millrace config show --node n2",
	}, func(args []string) error {
		return q.printSettings(withNode("/api/v1/config", node), func(s *adminapi.Setting) bool {
			return strings.HasPrefix(s.Key, cmp.Or(args...)) && (s.Differs || !differing)
		})
	})
	c.Flags().BoolVar(&differing, "differing", false, "show only the settings that differ between nodes")
	c.Flags().StringVar(&node, "node", "", "show only this `node`")
	return c
}

// printSettings prints the selected settings with one column per node.
func (a *adminCommand) printSettings(path string, selected func(*adminapi.Setting) bool) error {
	var all adminapi.Settings
	if err := a.call(a.ctx, http.MethodGet, path, nil, &all); err != nil {
		return err
	}
	a.warnIfPartial(all.Missing)
	all.Items = slices.DeleteFunc(all.Items, func(s adminapi.Setting) bool { return !selected(&s) })
	var rows [][]string
	for _, s := range all.Items {
		if a.json() {
			if err := writeJSON(a.out, &s); err != nil {
				return err
			}
			continue
		}
		row := []string{s.Key, s.Scope}
		for _, node := range all.Nodes {
			value, set := s.Values[node]
			if !set {
				value = "(not set)"
			}
			row = append(row, printable(cmp.Or(value, `""`)))
		}
		rows = append(rows, row)
	}
	if len(rows) == 0 {
		return nil
	}
	return newTextTable(a.out, append([]string{"SETTING", "SCOPE"}, all.Nodes...)...).write(rows)
}

func statusCommand() *cobra.Command {
	var q adminCommand
	var node string
	c := q.bind(&cobra.Command{
		Use: "status", Short: "Show the load of each node and the active alarms", Args: argRange(0, 0),
		Example: "  millrace status\n  millrace status -o json | jq .alarms",
	}, func([]string) error {
		var o adminapi.Overview
		if err := q.call(q.ctx, http.MethodGet, withNode("/api/v1/overview", node), nil, &o); err != nil {
			return err
		}
		q.warnIfPartial(o.Missing)
		if q.json() {
			return writeJSON(q.out, &o)
		}
		return q.printStatus(&o)
	})
	c.Flags().StringVar(&node, "node", "", "show only this `node`")
	return c
}

func (a *adminCommand) printStatus(o *adminapi.Overview) error {
	if len(o.Nodes) == 0 {
		o.Nodes = []adminapi.NodeSummary{{
			Name: o.Node, Version: o.Version, Ready: o.Ready, Clients: o.Clients, Connections: o.Connections, MessagesIn: o.Rates["messages_in"], MessagesOut: o.Rates["messages_out"], Memory: o.Memory, Disk: o.Disk,
		}}
	}
	var rows [][]string
	for _, n := range o.Nodes {
		state := "ready"
		if !n.Ready {
			state = "not ready"
		}
		rows = append(rows, []string{
			n.Name, state, cmp.Or(n.Zone, "-"), fmt.Sprint(n.Connections), fmt.Sprintf("%.0f", n.MessagesIn), fmt.Sprintf("%.0f", n.MessagesOut),
			terminal.Size(float64(cmp.Or(n.Memory.Resident, n.Memory.Used))), terminal.Size(float64(n.Disk.Free)), n.Version,
		})
	}
	for _, name := range o.Missing {
		rows = append(rows, []string{name, "no response", "-", "-", "-", "-", "-", "-", "-"})
	}
	slices.SortFunc(rows, func(x, y []string) int { return cmp.Compare(x[0], y[0]) })
	if err := newTextTable(a.out, "NODE", "STATE", "ZONE", "CLIENTS", "IN/S", "OUT/S", "MEMORY", "FREE DISK", "VERSION").write(rows); err != nil {
		return err
	}
	if len(o.Standbys) > 0 {
		fmt.Fprintln(a.out)
		printStandbys(a.out, o.Standbys)
	}
	if len(o.Alarms) == 0 {
		_, err := fmt.Fprintln(a.out, "\nno alarms")
		return err
	}
	rows = nil
	for _, x := range o.Alarms {
		rows = append(rows, []string{x.Severity, x.Code, cmp.Or(printable(x.Subject), "-"), cmp.Or(strings.Join(x.Nodes, ","), o.Node), printable(x.Text)})
	}
	fmt.Fprintln(a.out)
	return newTextTable(a.out, "SEVERITY", "ALARM", "SUBJECT", "REPORTED BY", "DETAILS").write(rows)
}

func auditCommand() *cobra.Command {
	var q adminCommand
	var node string
	var limit int
	c := q.bind(&cobra.Command{
		Use: "audit", Short: "List recent changes made through the admin API, newest first", Args: argRange(0, 0),
		Example: "  millrace audit -n 20",
	}, func([]string) error {
		v := url.Values{}
		if node != "" {
			v.Set("node", node)
		}
		return printList(&q, "/api/v1/audit", v, limit, newTextTable(q.out, "TIME", "NODE", "CALLER", "ROLE", "STATUS", "REQUEST"), func(d *adminapi.Deed) []string {
			return []string{formatLocalDate(d.Time, "-"), cmp.Or(d.Node, "-"), printable(d.Who), d.Role, fmt.Sprint(d.Status), printable(strings.TrimSpace(d.Method + " " + d.Path + " " + d.Details))}
		})
	})
	c.Flags().StringVar(&node, "node", "", "list only the requests that this `node` received")
	c.Flags().IntVarP(&limit, "limit", "n", 100, "stop after this `number` of entries; 0 lists all")
	return c
}

func timelineCommand() *cobra.Command {
	var q adminCommand
	var kind string
	var limit int
	c := q.bind(&cobra.Command{
		Use: "timeline", Short: "List past alarms, node changes, settings changes and admin actions", Args: argRange(0, 0),
		Long: `List what happened to the cluster, newest first: alarms that were raised or cleared, nodes that
started, failed, joined or left, versions of the settings, and the actions of operators. The
last two need the admin role. An outage shows its duration and, where known, the clients that
were disconnected and the messages that were dropped.`,
		Example: "  millrace timeline\n  millrace timeline --kind alarm -n 0 -o json",
	}, func([]string) error {
		v := url.Values{}
		if kind != "" {
			v.Set("kind", kind)
		}
		return printList(&q, "/api/v1/timeline", v, limit, newTextTable(q.out, "TIME", "KIND", "SEVERITY", "SEEN BY", "SUBJECT", "EVENT"), func(e *adminapi.TimelineEvent) []string {
			text := e.Text
			if e.Code != "" {
				text = e.Code + ": " + text
			}
			if e.Impact != nil {
				text += " (" + e.Impact.Text + ")"
			}
			return []string{formatLocalDate(e.Time, "-"), e.Kind, cmp.Or(e.Severity, "-"), cmp.Or(printable(strings.Join(e.Nodes, ",")), "-"), cmp.Or(printable(e.Subject), "-"), printable(text)}
		})
	})
	c.Flags().StringVar(&kind, "kind", "", "list only events of this `kind`: alarm, node, backlog, config or admin")
	c.Flags().IntVarP(&limit, "limit", "n", 50, "stop after this `number` of events; 0 lists all")
	return c
}
