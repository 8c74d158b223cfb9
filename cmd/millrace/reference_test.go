package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

//go:generate go test -run ^TestReferenceIsCurrent$ -update
var update = flag.Bool("update", false, "write docs/reference/cli.md")

const referenceIntro = `# Command-line (CLI) reference

<!-- Generated from cmd/millrace by "make docs". Change the help of the commands there. -->

One binary contains the broker, an MQTT client and the admin tools. This page lists every command with its flags
(options). The help of each command prints the same text in your terminal.

` + "```sh" + `
millrace serve                            # run the broker
millrace sub 'greetings/#'                # in a second terminal
millrace pub greetings/world hello        # in a third terminal
millrace queue create --help              # show the help of a command
millrace completion bash > millrace.bash  # shell completion; also for zsh, fish and powershell
` + "```" + `

For the settings of the broker, see the [configuration reference](configuration.md).
`

// minShared is the number of commands from which a flag is listed once, under "Shared flags".
const minShared = 10

// visibleCommands returns the descendants of c that appear in the help, each before its
// subcommands.
func visibleCommands(c *cobra.Command) []*cobra.Command {
	var all []*cobra.Command
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() {
			all = append(append(all, sub), visibleCommands(sub)...)
		}
	}
	return all
}

// cliReference returns the contents of docs/reference/cli.md. Help texts are formatted for a
// terminal, so they go into code blocks unchanged.
func cliReference() string {
	var page strings.Builder
	block := func(title, language, text string) {
		if text != "" {
			fmt.Fprintf(&page, "\n%s```%s\n%s\n```\n", title, language, strings.TrimRight(text, "\n"))
		}
	}
	page.WriteString(referenceIntro)
	commands := visibleCommands(rootCommand())
	shared := findSharedFlags(commands)
	page.WriteString("\n## Shared flags\n\nMany commands have these flags. Each command below lists the ones that it accepts.\n")
	block("", "text", shared.FlagUsagesWrapped(110))
	page.WriteString("\n## Commands\n\n| Command | Description |\n| --- | --- |\n")
	for _, c := range commands {
		fmt.Fprintf(&page, "| [`%s`](#%s) | %s |\n", c.CommandPath(), strings.ReplaceAll(c.CommandPath(), " ", "-"), c.Short)
	}
	for _, c := range commands {
		fmt.Fprintf(&page, "\n#%s %s\n\n%s.\n", strings.Repeat("#", strings.Count(c.CommandPath(), " ")), c.CommandPath(), c.Short)
		usage := "Usage: " + c.UseLine()
		if c.HasAvailableSubCommands() {
			usage += "\n       " + c.CommandPath() + " [command]"
		}
		if len(c.Aliases) > 0 {
			usage += "\nAliases: " + strings.Join(c.Aliases, ", ")
		}
		block("", "text", usage+"\n\n"+c.Long)
		block("Examples:\n\n", "sh", strings.ReplaceAll("\n"+c.Example, "\n  ", "\n")[1:])
		own := pflag.NewFlagSet("", pflag.PanicOnError)
		var names []string
		for _, f := range listFlags(c) {
			if s := shared.Lookup(f.Name); s != nil && describeFlag(s) == describeFlag(f) {
				names = append(names, "`--"+f.Name+"`")
			} else {
				own.AddFlag(f)
			}
		}
		block("Flags:\n\n", "text", own.FlagUsagesWrapped(110))
		if len(names) > 0 {
			fmt.Fprintf(&page, "\n[Shared flags](#shared-flags): %s\n", strings.Join(names, ", "))
		}
	}
	return page.String()
}

// listFlags returns the flags in a command's help.
func listFlags(c *cobra.Command) (all []*pflag.Flag) {
	add := func(f *pflag.Flag) {
		if !f.Hidden {
			showAsSwitch(f)
			all = append(all, f)
		}
	}
	c.LocalFlags().VisitAll(add)
	c.InheritedFlags().VisitAll(add)
	return all
}

// describeFlag returns a string that is equal for flags with the same help.
func describeFlag(f *pflag.Flag) string {
	return fmt.Sprintln(f.Name, f.Shorthand, f.Usage, f.DefValue)
}

// findSharedFlags returns the flags that at least minShared commands have with the same help.
func findSharedFlags(commands []*cobra.Command) *pflag.FlagSet {
	shared, counts := pflag.NewFlagSet("", pflag.PanicOnError), map[string]int{}
	for _, c := range commands {
		for _, f := range listFlags(c) {
			if counts[describeFlag(f)]++; counts[describeFlag(f)] == minShared && shared.Lookup(f.Name) == nil {
				shared.AddFlag(f)
			}
		}
	}
	return shared
}

// docs/reference/cli.md matches the command tree.
func TestReferenceIsCurrent(t *testing.T) {
	const page = "../../docs/reference/cli.md"
	want := cliReference()
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("%s is not current: make docs", page)
	}
}
