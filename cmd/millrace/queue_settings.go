package main

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// queueSettings collects the queue settings that were set with flags.
type queueSettings struct {
	config.Queue
	given []string // keys of the settings that were set
}

// addFlags adds a flag for each queue setting. The fresh argument is true for a new queue. Only
// then does addFlags add --partitions, because the partition count is fixed when a queue is
// created. The help for a new queue also shows the built-in defaults.
func (s *queueSettings) addFlags(f *pflag.FlagSet, fresh bool) {
	f.SortFlags = false
	defaults := config.Default().Queues.Defaults
	for _, setting := range config.QueueSettings() {
		if value := defaults.Get(setting.Key); fresh && !slices.Contains([]string{"", "0", "0s", "false"}, value) {
			setting.Help += " (built-in default: " + value + ")"
		}
		if !fresh && (setting.Kind == "list" || setting.Key == "partition_key") {
			setting.Help += `; "" removes the setting`
		}
		if setting.Flag != "" && (fresh || setting.Key != "partitions") {
			f.Var(settingFlag{s, setting}, setting.Flag, setting.Help)
		}
	}
}

// MarshalJSON encodes only the settings that were set with flags.
func (s *queueSettings) MarshalJSON() ([]byte, error) { return s.MarshalKeys(s.given) }

// settingFlag is the flag value for one queue setting. The flag of a list setting can be repeated.
type settingFlag struct {
	settings *queueSettings
	config.QueueSetting
}

// Set implements pflag.Value.
func (f settingFlag) Set(text string) error {
	f.settings.given = append(f.settings.given, f.Key)
	return f.settings.Queue.Set(f.Key, text)
}

// String implements pflag.Value. It returns "" unless the flag is set, because the defaults come
// from the node.
func (f settingFlag) String() string {
	if !slices.Contains(f.settings.given, f.Key) {
		return ""
	}
	return f.settings.Get(f.Key)
}

// Type implements pflag.Value.
func (f settingFlag) Type() string { return f.Kind }

func queueCreateCommand() *cobra.Command {
	var q adminCommand
	var s queueSettings
	c := &cobra.Command{
		Use: "create NAME", Short: "Create a queue", Args: argRange(1, 1),
		Long: `Create a durable queue. Settings that you omit come from queues.defaults in the node's
configuration. The built-in defaults below apply unless the node overrides them there. If a
setting shows no default, its built-in default is 0, false or empty.`,
		Example: `  millrace queue create orders --partitions 10 --max-deliveries 3
  millrace queue create audit --retention log --max-age 30d --capture 'orders/#' --capture 'payments/#'`,
	}
	s.addFlags(c.Flags(), true)
	yes := c.Flags().BoolP("yes", "y", false, "do not ask, even if a capture filter shows topics to consumers that may not read them")
	return q.bindQueue(c, func(args []string) error {
		var made adminapi.Queue
		if err := q.changeQueue(c, *yes, http.MethodPost, args[0], queuesPath, map[string]any{"name": args[0], "settings": &s}, &made); err != nil {
			return err
		}
		if n := made.Settings.MinISR; n > 1 {
			fmt.Fprintf(c.ErrOrStderr(), "%s accepts messages only while at least %d replicas are in sync\n", made.Name, n)
		}
		return q.printResult(made, "created %s: %s", made.Name, pluralize(made.Partitions, "partition"))
	})
}

// changeQueue is like callQueue. If the node needs a confirmation, it asks for one unless yes is
// set, and repeats the request.
func (a *adminCommand) changeQueue(c *cobra.Command, yes bool, method, name, path string, body any, result *adminapi.Queue) error {
	return a.queueError(name, a.callConfirmed(c, yes, method, path, body, result))
}

// pluralize formats a count with a singular or plural noun, such as "1 message" or "2 messages".
func pluralize[N int | uint64](n N, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}

func queueSetCommand() *cobra.Command {
	var q adminCommand
	var s queueSettings
	c := &cobra.Command{
		Use: "set NAME", Aliases: []string{"alter"}, Short: "Change the settings of a queue", Args: argRange(1, 1),
		Long: `Change the settings of a queue. Settings that you omit stay unchanged. The number of partitions
cannot be changed. The command asks before it drops messages.

If the configuration declares the queue, the command makes a new version of the cluster settings.
What the file of a standalone node sets cannot be changed.`,
		Example: "  millrace queue set orders --max-depth 1000000 --overflow drop_oldest\n  millrace queue set audit --capture ''   # stop capturing topics",
	}
	s.addFlags(c.Flags(), false)
	yes := c.Flags().BoolP("yes", "y", false, "do not ask, even if the change drops messages or shows captured topics to consumers that may not read them")
	return q.bindQueue(c, func(args []string) error {
		if len(s.given) == 0 {
			return fmt.Errorf("queue %s: nothing to set; pass at least one setting flag (see --help)", args[0])
		}
		var now adminapi.Queue
		if err := q.changeQueue(c, *yes, http.MethodPatch, args[0], queuePath(args[0]), &s, &now); err != nil {
			return err
		}
		return q.printResult(now, "updated %s", now.Name)
	})
}

// queueDetail is the output of `millrace queue show`: a queue with its partitions and consumer
// groups.
type queueDetail struct {
	adminapi.Queue
	PartitionList []adminapi.Partition `json:"partition_list"`
	GroupList     []adminapi.Group     `json:"group_list"`
}

func queueShowCommand() *cobra.Command {
	var q adminCommand
	return q.bindQueue(&cobra.Command{
		Use: "show NAME", Short: "Show the settings, partitions and consumer groups of a queue", Args: argRange(1, 1),
		Example: "  millrace queue show orders\n  millrace queue show orders -o json | jq .settings",
	}, func(args []string) error {
		name := args[0]
		var d queueDetail
		if err := q.callQueue(http.MethodGet, name, queuePath(name), nil, &d.Queue); err != nil {
			return err
		}
		err := eachPage(q.ctx, &q.adminFlags, queuePath(name, "partitions"), "after", url.Values{"limit": {"1000"}}, func(list []adminapi.Partition) (bool, error) {
			d.PartitionList = append(d.PartitionList, list...)
			return true, nil
		})
		if err == nil {
			d.GroupList, err = q.groupList(name)
		}
		if err != nil {
			return q.queueError(name, err)
		}
		if q.json() {
			return writeJSON(q.out, d)
		}
		return q.printQueue(&d)
	})
}

// printQueue prints the details of a queue as text.
func (a *adminCommand) printQueue(d *queueDetail) error {
	fmt.Fprintf(a.out, "queue %s, %s\n", d.Name, stateOf(&d.Queue))
	fmt.Fprintf(a.out, "%s (%s), %d in flight, %s, %d dropped\n",
		pluralize(d.Messages, "message"), formatBytes(int64(d.Bytes)), d.InFlight, pluralize(d.DeadLetters, "dead letter"), d.Dropped)
	if d.Unmatched > 0 {
		fmt.Fprintf(a.out, "%s that no consumer group matches\n", pluralize(d.Unmatched, "message"))
	}
	if d.DiskShare > 0 {
		fmt.Fprintf(a.out, "may grow to %s, its share of the disk\n", formatBytes(d.DiskShare))
	}
	fmt.Fprintln(a.out)
	var rows [][]string
	for _, setting := range config.QueueSettings() {
		rows = append(rows, []string{setting.Key, d.Settings.Get(setting.Key)})
	}
	if err := newTextTable(a.out, "SETTING", "VALUE").write(rows); err != nil {
		return err
	}
	fmt.Fprintln(a.out)
	rows = nil
	headings := []string{"PARTITION", "START", "END", "DEPTH", "SIZE", "IN FLIGHT"}
	shared := slices.ContainsFunc(d.PartitionList, func(p adminapi.Partition) bool { return p.Leader != 0 })
	if shared {
		headings = append(headings, "LEADER", "IN SYNC", "BEHIND")
	}
	for _, p := range d.PartitionList {
		row := []string{
			fmt.Sprint(p.Partition), fmt.Sprint(p.Start), fmt.Sprint(p.End), fmt.Sprint(p.Depth), formatBytes(int64(p.Bytes)), fmt.Sprint(p.InFlight),
		}
		if shared {
			row = append(row, replicaCells(&p)...)
		}
		rows = append(rows, row)
	}
	if err := newTextTable(a.out, headings...).write(rows); err != nil {
		return err
	}
	if len(d.GroupList) == 0 {
		return nil
	}
	fmt.Fprintln(a.out)
	return a.printGroups(d.GroupList)
}

// replicaCells returns three table cells for a partition: its leader, its in-sync replicas, and its
// lagging replicas with their lag in bytes.
func replicaCells(p *adminapi.Partition) []string {
	if p.Leader == 0 {
		return []string{"none", "", ""}
	}
	var up, behind []string
	for _, r := range p.Replicas {
		if r.InSync {
			up = append(up, printable(r.Name))
		} else {
			behind = append(behind, fmt.Sprintf("%s (%s)", printable(r.Name), formatBytes(r.LagBytes)))
		}
	}
	return []string{printable(p.LeaderName), strings.Join(up, " "), strings.Join(behind, " ")}
}
