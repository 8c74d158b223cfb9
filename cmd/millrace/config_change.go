package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/configuration"
)

// This file has the commands that read and change the versions of the cluster settings.

const configPath = "/api/v1/config"

// configChangeCommand holds the flags of a command that changes the cluster settings.
type configChangeCommand struct {
	adminCommand
	change           adminapi.ConfigChange
	isConfirmed      bool
	skipsUnconfirmed bool
}

// bindChange is like bind. prepare fills in the change, which the command then previews and
// applies.
func (a *configChangeCommand) bindChange(c *cobra.Command, prepare func(args []string) error) *cobra.Command {
	f := c.Flags()
	f.BoolVarP(&a.isConfirmed, "yes", "y", false, "apply the change without asking, even if it deletes messages")
	f.BoolVar(&a.change.ConfirmRisks, "confirm-risks", false, "apply the change without asking, unless it deletes messages")
	f.BoolVar(&a.change.DryRun, "dry-run", false, "validate and preview the change without applying it")
	f.StringVarP(&a.change.Comment, "message", "m", "", "`note` for the history")
	version := f.Uint64("if-version", 0, "fail unless this `number` is the current version")
	return a.bind(c, func(args []string) error {
		if f.Changed("if-version") {
			a.change.Version = version
		}
		if err := prepare(args); err != nil {
			return err
		}
		return a.apply(c)
	})
}

// preview validates the change on all nodes, and prints what it would do unless the output is JSON.
func (a *configChangeCommand) preview() (result adminapi.ConfigResult, err error) {
	change := a.change
	change.DryRun = true
	if err := a.call(a.ctx, http.MethodPost, configPath, &change, &result); err != nil || a.json() {
		return result, err
	}
	for _, c := range result.Changes {
		fmt.Fprintln(a.out, describeChange(&c))
		for _, line := range c.Lines {
			fmt.Fprintln(a.out, "   ", printable(line))
		}
	}
	for _, warning := range result.Warnings {
		fmt.Fprintln(a.out, "warning:", warning)
	}
	for _, loss := range result.Losses {
		fmt.Fprintln(a.out, "!", loss)
	}
	return result, nil
}

func (a *configChangeCommand) apply(c *cobra.Command) error {
	preview, err := a.preview()
	switch {
	case err != nil:
		return err
	case a.change.DryRun:
		a.warnIfPartial(preview.Missing)
		return a.printResult(preview, "%s; nothing was applied", pluralize(len(preview.Changes), "change"))
	}
	given := adminapi.ConfirmsNothing
	if a.change.ConfirmRisks {
		given = adminapi.ConfirmsRisks
	}
	if question := preview.Unconfirmed(given); question != "" {
		if a.skipsUnconfirmed && !a.isConfirmed {
			return a.printResult(preview, "the change needs a confirmation; nothing was applied")
		}
		if err := confirm(c, a.isConfirmed, "%s", question); err != nil && len(preview.Losses) == 0 {
			return errors.New(strings.Replace(err.Error(), "pass --yes", "pass --confirm-risks or --yes", 1))
		} else if err != nil {
			return err
		}
	}
	// The user has confirmed only what the preview showed. The node must reject the change if the
	// version has changed since, or if there are losses although the preview had none, unless --yes
	// was given.
	a.change.Version, a.change.ConfirmRisks, a.change.Confirm = &preview.Previous, true, a.isConfirmed || len(preview.Losses) > 0
	var result adminapi.ConfigResult
	if err := a.call(a.ctx, http.MethodPost, configPath, &a.change, &result); err != nil {
		return err
	}
	lines := []string{fmt.Sprintf("applied version %d", result.Version)}
	if result.Version == result.Previous {
		lines[0] = fmt.Sprintf("no changes; version %d stays in effect", result.Version)
	}
	var failures []error
	for _, n := range result.Nodes {
		if len(n.RestartRequired) > 0 {
			lines = append(lines, n.Node+": restart required for "+strings.Join(n.RestartRequired, ", "))
		}
		for _, feature := range slices.Sorted(maps.Keys(n.Unavailable)) {
			lines = append(lines, n.Node+": unavailable: "+n.Unavailable[feature])
		}
		if n.Error != "" {
			failures = append(failures, fmt.Errorf("version %d is not in effect on %s: %s", result.Version, n.Node, n.Error))
		}
	}
	for _, name := range result.Missing {
		lines = append(lines, name+": no response; it applies the version when it catches up")
	}
	return cmp.Or(a.printResult(result, "%s", strings.Join(lines, "\n")), errors.Join(failures...))
}

// describeChange returns one line of a preview.
func describeChange(c *config.Change) string {
	var line string
	switch c.Action {
	case "add":
		line = strings.TrimSuffix("+ "+c.Key+": "+c.New, ": ")
	case "remove":
		line = strings.TrimSuffix("- "+c.Key+": "+c.Old, ": ")
	default:
		if line = "~ " + c.Key + ": the content of " + c.New; c.Old == c.New && c.Lines != nil {
			break
		}
		line = fmt.Sprintf("~ %s: %s -> %s", c.Key, cmp.Or(c.Old, "(unset)"), cmp.Or(c.New, "(unset)"))
		if c.Old == c.New && strings.Contains(c.New, "<hidden>") {
			line = "~ " + c.Key + ": the hidden part of " + c.New
		}
	}
	if c.Restart {
		line += " (needs a restart)"
	}
	return printable(line)
}

// readFile makes the change replace all cluster settings with those of the configuration file in
// args. If args is empty, the node reads its own configuration instead.
func (a *configChangeCommand) readFile(args []string) error {
	if len(args) == 0 {
		a.change.Own = true
		return nil
	}
	file, err := config.LoadUnresolved(config.Source{File: args[0]})
	if err != nil {
		return err
	}
	settings, contents := file.Document(), file.FileContents()
	a.change.Settings, a.change.RunWithout = map[string]any{}, file.Node.RunWithout
	for key, value := range settings {
		a.change.Settings[key] = json.RawMessage(value)
	}
	return a.attachFiles(settings, contents)
}

// attachFiles adds the content of the password file and the ACL file that the settings name.
func (a *configChangeCommand) attachFiles(settings config.Document, contents map[string]string) error {
	content, err := configuration.ReadContent(settings, contents)
	if f, ok := content.Files[configuration.UsersKey]; ok {
		a.change.Users = &f.Text
	}
	if f, ok := content.Files[configuration.RulesKey]; ok {
		a.change.Rules = &f.Text
	}
	for _, key := range slices.Sorted(maps.Keys(content.Files)) {
		if content.Clone().CompareInline(key, contents) != nil {
			fmt.Fprintf(os.Stderr, "warning: the change uses the copy in file_contents, which differs from %s; to use the file, remove %s from file_contents\n", content.Files[key].Name, key)
		}
	}
	return err
}

func configApplyCommand() *cobra.Command {
	a := new(configChangeCommand)
	c := a.bindChange(&cobra.Command{
		Use: "apply [FILE]", Short: "Replace the cluster settings with those of a file", Args: argRange(0, 1),
		Long: `Replace the cluster settings with those of a configuration file, including the password file and
the ACL rules that it names. Settings that the file omits return to their defaults. To omit a
protection that is in effect, such as access.rules, list it in the file's node.run_without. The
file's other node settings are ignored. Without FILE, the node at the --admin address uses its
own file, variables and flags.

Every node validates the change first. Either all of it is applied, or nothing. Each node also
reads its secrets again.

The command asks unless the change is known to be harmless. In a script, pass --confirm-risks to
confirm everything but a loss of messages.`,
		Example: "  millrace config apply millrace.yaml\n  millrace config apply millrace.yaml --confirm-risks -m 'raise the limits'",
	}, a.readFile)
	c.Flags().BoolVar(&a.skipsUnconfirmed, "skip-unconfirmed", false, "if the change needs a confirmation, apply nothing and exit with status 0")
	return c
}

func configDiffCommand() *cobra.Command {
	a := new(configChangeCommand)
	return a.bind(&cobra.Command{
		Use: "diff [FILE]", Short: "Show what applying a file would change", Args: argRange(0, 1),
		Long: `Validate a configuration file on all nodes, and show what "millrace config apply" would change
and delete. The exit status is 1 if there are differences.`,
		Example: "  millrace config diff millrace.yaml",
	}, func(args []string) error {
		if err := a.readFile(args); err != nil {
			return err
		}
		result, err := a.preview()
		if err != nil {
			return err
		}
		a.warnIfPartial(result.Missing)
		if len(result.Changes) == 0 {
			return a.printResult(result, "no differences from version %d", result.Version)
		}
		if a.json() {
			err = writeJSON(a.out, result)
		}
		return cmp.Or(err, fmt.Errorf("%s from version %d", pluralize(len(result.Changes), "difference"), result.Version))
	})
}

func configSetCommand() *cobra.Command {
	a := new(configChangeCommand)
	return a.bindChange(&cobra.Command{
		Use: "set KEY=VALUE...", Short: "Change single cluster settings", Args: argRange(1, math.MaxInt),
		Long: `Change cluster settings in one step. The next "millrace config apply" replaces the change unless
its file has it too. What the file of a standalone node sets cannot be changed.`,
		Example: "  millrace config set limits.max_inflight=100\n  millrace config set access.rules=rules.yaml",
	}, func(assignments []string) error {
		a.change.Set = map[string]string{}
		given := config.Document{}
		for _, assignment := range assignments {
			key, value, ok := strings.Cut(assignment, "=")
			if !ok {
				return fmt.Errorf("invalid argument %s: must be section.key=value", assignment)
			}
			if err := given.Set(key, value); err != nil {
				return err
			}
			a.change.Set[key] = value
		}
		return a.attachFiles(given, nil)
	})
}

func configUnsetCommand() *cobra.Command {
	a := new(configChangeCommand)
	return a.bindChange(&cobra.Command{
		Use: "unset KEY...", Short: "Reset cluster settings to their defaults, or remove entries", Args: argRange(1, math.MaxInt),
		Example: "  millrace config unset limits.max_inflight\n  millrace config unset connectors.warehouse",
	}, func(keys []string) error {
		a.change.Unset = keys
		return nil
	})
}

func parseConfigVersion(text string) (uint64, error) {
	number, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("invalid version %s: must be a number from \"millrace config history\"", text)
	}
	return number, nil
}

func configRollbackCommand() *cobra.Command {
	a := new(configChangeCommand)
	return a.bindChange(&cobra.Command{
		Use: "rollback [VERSION]", Short: "Restore an earlier version of the cluster settings", Args: argRange(0, 1),
		Long: `Make a new version with the settings, password file and ACL rules of an earlier one. The default
is the version before the current one. Messages that were dropped do not return.`,
		Example: "  millrace config rollback\n  millrace config rollback 12",
	}, func(args []string) error {
		if len(args) > 0 {
			number, err := parseConfigVersion(args[0])
			a.change.Rollback = &number
			return err
		}
		var history adminapi.Page[adminapi.ConfigVersion]
		if err := a.call(a.ctx, http.MethodGet, configPath+"/history", nil, &history); err != nil {
			return err
		}
		if len(history.Items) == 0 {
			return errors.New("the cluster settings have never been changed")
		}
		current := history.Items[0].Version
		a.change.Version, a.change.Rollback = cmp.Or(a.change.Version, &current), new(current-1)
		return nil
	})
}

func configHistoryCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "history", Short: "List the recent versions of the cluster settings, newest first", Args: argRange(0, 0),
		Example: "  millrace config history",
	}, func([]string) error {
		return printList(&q, configPath+"/history", nil, 0, newTextTable(q.out, "VERSION", "TIME", "AUTHOR", "CHANGED", "NOTE"), func(v *adminapi.ConfigVersion) []string {
			return []string{fmt.Sprint(v.Version), formatLocalDate(v.Time, "-"), v.Author, summarizeChanges(v.Changes), v.Comment}
		})
	})
}

// summarizeChanges lists the keys of the first two changes, and counts the others.
func summarizeChanges(all []config.Change) string {
	const maxKeys = 2
	var keys []string
	for _, c := range all[:min(len(all), maxKeys)] {
		keys = append(keys, c.Key)
	}
	if len(all) > maxKeys {
		return fmt.Sprintf("%s and %d more", strings.Join(keys, ", "), len(all)-maxKeys)
	}
	return cmp.Or(strings.Join(keys, ", "), "-")
}

func configExportCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use: "export [VERSION]", Short: "Print the cluster settings as YAML", Args: argRange(0, 1),
		Long: `Print the cluster settings that were given explicitly, in the format of "millrace config apply".
Applying the output changes nothing.

The output includes the ACL rules and the password file, so it contains password hashes. Secrets
are masked unless they are references, such as ${env:NAME}. A masked secret keeps its current value
when you apply it. Users from the admin API are not cluster settings, and are not included.`,
		Example: "  millrace config export > millrace.yaml",
	}, func(args []string) error {
		number, err := parseConfigVersion(cmp.Or(cmp.Or(args...), "0"))
		if err != nil {
			return err
		}
		var export adminapi.ConfigExport
		if err := q.call(q.ctx, http.MethodGet, fmt.Sprint(configPath, "/export?version=", number), nil, &export); err != nil {
			return err
		}
		if export.HasHashes {
			fmt.Fprintln(os.Stderr, "warning: the export contains password hashes; store it securely")
		}
		return q.printResult(export, "%s", strings.TrimSuffix(export.Text, "\n"))
	})
}
