package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/config"
)

// queueSettings are the settings that flags were given for.
type queueSettings struct {
	config.Queue
	given []string // their keys
}

// add adds a flag for each setting; partitions among them where they can be chosen.
func (s *queueSettings) add(f *pflag.FlagSet, fresh bool) {
	f.SortFlags = false
	for _, setting := range config.QueueSettings() {
		if setting.Flag != "" && (fresh || setting.Key != "partitions") {
			f.Var(settingFlag{s, setting}, setting.Flag, setting.Help)
		}
	}
}

// MarshalJSON writes the given settings alone.
func (s *queueSettings) MarshalJSON() ([]byte, error) {
	all, err := s.Queue.MarshalJSON()
	if err != nil {
		return nil, err
	}
	values := map[string]json.RawMessage{}
	if err := json.Unmarshal(all, &values); err != nil {
		return nil, err
	}
	maps.DeleteFunc(values, func(key string, _ json.RawMessage) bool { return !slices.Contains(s.given, key) })
	return json.Marshal(values)
}

// settingFlag is the flag of one setting. That of a list may be repeated.
type settingFlag struct {
	of *queueSettings
	config.QueueSetting
}

// Set implements pflag.Value.
func (f settingFlag) Set(text string) error {
	f.of.given = append(f.of.given, f.Key)
	return f.of.Queue.Set(f.Key, text)
}

// String implements pflag.Value: no flag has a default of its own.
func (f settingFlag) String() string { return "" }

// Type implements pflag.Value.
func (f settingFlag) Type() string { return f.Kind }

func queueCreateCommand() *cobra.Command {
	var q queueOptions
	var s queueSettings
	c := &cobra.Command{
		Use: "create NAME", Short: "Make a queue", Args: takes(1, 1),
		Long: "Make a queue. What no flag sets is as in queues.defaults of the node's configuration.",
		Example: `  millrace queue create orders --partitions 10 --max-deliveries 3
  millrace queue create audit --retention log --max-age 30d --capture 'orders/#' --capture 'payments/#'`,
	}
	s.add(c.Flags(), true)
	return q.run(c, func(args []string) error {
		var made admin.Queue
		if err := q.ask(http.MethodPost, args[0], queuesPath, map[string]any{"name": args[0], "settings": &s}, &made); err != nil {
			return err
		}
		if n := made.Settings.MinISR; n > 1 {
			fmt.Fprintf(c.ErrOrStderr(), "%s takes messages only while %d replicas are in sync\n", made.Name, n)
		}
		return q.say(made, "created %s: %s", made.Name, counted(made.Partitions, "partition"))
	})
}

// counted is a number of things.
func counted[N int | uint64](n N, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}

func queueSetCommand() *cobra.Command {
	var q queueOptions
	var s queueSettings
	c := &cobra.Command{
		Use: "set NAME", Aliases: []string{"alter"}, Short: "Change settings of a queue", Args: takes(1, 1),
		Long: `Change settings of a queue: those that flags are given for. The number of partitions cannot be changed. A queue that the node's
configuration declares gets what is written there again when the node starts.`,
		Example: "  millrace queue set orders --max-depth 1000000 --overflow drop_oldest\n  millrace queue set audit --capture ''   # captures nothing more",
	}
	s.add(c.Flags(), false)
	return q.run(c, func(args []string) error {
		if len(s.given) == 0 {
			return fmt.Errorf("queue %s: nothing to set: no flag says so", args[0])
		}
		var now admin.Queue
		if err := q.ask(http.MethodPatch, args[0], pathOf(args[0]), &s, &now); err != nil {
			return err
		}
		return q.say(now, "changed %s", now.Name)
	})
}

// queueDetail is everything of a queue.
type queueDetail struct {
	admin.Queue
	PartitionList []admin.Partition `json:"partition_list"`
	GroupList     []admin.Group     `json:"group_list"`
}

func queueShowCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use: "show NAME", Short: "Show the settings, partitions and groups of a queue", Args: takes(1, 1),
		Example: "  millrace queue show orders\n  millrace queue show orders -o json | jq .settings",
	}, func(args []string) error {
		name := args[0]
		var d queueDetail
		if err := q.ask(http.MethodGet, name, pathOf(name), nil, &d.Queue); err != nil {
			return err
		}
		err := eachPage(q.ctx, &q.adminFlags, pathOf(name, "partitions"), "after", url.Values{"limit": {"1000"}}, func(list []admin.Partition) (bool, error) {
			d.PartitionList = append(d.PartitionList, list...)
			return true, nil
		})
		if err == nil {
			d.GroupList, err = q.groupList(name)
		}
		if err != nil {
			return q.named(name, err)
		}
		if q.json() {
			return writeJSON(q.out, d)
		}
		return q.printQueue(&d)
	})
}

// printQueue prints a queue for people.
func (q *queueOptions) printQueue(d *queueDetail) error {
	fmt.Fprintf(q.out, "queue %s, %s\n", d.Name, stateOf(&d.Queue))
	fmt.Fprintf(q.out, "%s in %s, %d in flight, %s, %d dropped\n\n",
		counted(d.Messages, "message"), readable(int64(d.Bytes)), d.InFlight, counted(d.DeadLetters, "dead letter"), d.Dropped)
	var rows [][]string
	for _, setting := range config.QueueSettings() {
		rows = append(rows, []string{setting.Key, d.Settings.Get(setting.Key)})
	}
	if err := newTextTable(q.out, "SETTING", "VALUE").write(rows); err != nil {
		return err
	}
	fmt.Fprintln(q.out)
	rows = nil
	headings := []string{"PARTITION", "START", "END", "DEPTH", "SIZE", "IN FLIGHT"}
	shared := slices.ContainsFunc(d.PartitionList, func(p admin.Partition) bool { return p.Leader != 0 })
	if shared {
		headings = append(headings, "LEADER", "IN SYNC", "BEHIND")
	}
	for _, p := range d.PartitionList {
		row := []string{
			fmt.Sprint(p.Partition), fmt.Sprint(p.Start), fmt.Sprint(p.End), fmt.Sprint(p.Depth), readable(int64(p.Bytes)), fmt.Sprint(p.InFlight),
		}
		if shared {
			row = append(row, replicasOf(&p)...)
		}
		rows = append(rows, row)
	}
	if err := newTextTable(q.out, headings...).write(rows); err != nil {
		return err
	}
	if len(d.GroupList) == 0 {
		return nil
	}
	fmt.Fprintln(q.out)
	return q.printGroups(d.GroupList)
}

// replicasOf names the node that leads a partition, those that keep up with it, and those that do
// not, with what they lack.
func replicasOf(p *admin.Partition) []string {
	if p.Leader == 0 {
		return []string{"none", "", ""}
	}
	var up, behind []string
	for _, r := range p.Replicas {
		if r.InSync {
			up = append(up, fmt.Sprint(r.Node))
		} else {
			behind = append(behind, fmt.Sprintf("%d (%s)", r.Node, readable(r.LagBytes)))
		}
	}
	return []string{fmt.Sprint(p.Leader), strings.Join(up, " "), strings.Join(behind, " ")}
}
