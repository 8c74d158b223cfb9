package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace/internal/config"
)

// textOrJSON is nil for what -o may say.
func textOrJSON(output string) error {
	if output == "text" || output == "json" {
		return nil
	}
	return fmt.Errorf("--output %s: accepted are text and json", output)
}

// takes has a command take from least to most words, and say what to write instead of others.
func takes(least, most int) cobra.PositionalArgs {
	return func(c *cobra.Command, words []string) error {
		n := len(words)
		if n >= least && n <= most {
			return nil
		}
		if n > 0 && c.HasSubCommands() {
			c.SuggestionsMinimumDistance = 2
			return fmt.Errorf("%s has no command %q; %s", c.CommandPath(), words[0], meant(c, c.SuggestionsFor(words[0])))
		}
		if most == 0 && c.Flags().Lookup("config") != nil {
			if _, err := os.Stat(words[0]); err == nil || filepath.Ext(words[0]) != "" {
				return fmt.Errorf("a configuration file is given with -c: %s -c %s", c.CommandPath(), words[0])
			}
		}
		text := "write %s; --help tells more"
		if n > most {
			text = fmt.Sprintf("%q is a word too many: ", words[most]) + text
		}
		return fmt.Errorf(text, strings.TrimSuffix(c.UseLine(), " [flags]"))
	}
}

// nearest gives the names that are close to one that is none, by the measure that mistyped commands
// have.
func nearest(name string, names []string) []string {
	all := &cobra.Command{SuggestionsMinimumDistance: 2}
	for _, n := range names {
		all.AddCommand(&cobra.Command{Use: n, Run: func(*cobra.Command, []string) {}})
	}
	return all.SuggestionsFor(name)
}

// meant asks for the nearest names, or says where all are.
func meant(c *cobra.Command, names []string) string {
	if len(names) == 0 {
		return c.CommandPath() + " --help lists them"
	}
	slices.Sort(names) // one that is near in two ways is there twice
	return "did you mean " + strings.Join(slices.Compact(names), " or ") + "?"
}

// foreignFlagHints are flags of other programs that a command answers with its own way to say the
// same, by what is typed: -s or --quiet.
type foreignFlagHints map[string]string

// answer has the errors about a command's flags name them.
func (h foreignFlagHints) answer(c *cobra.Command) {
	c.Annotations = h
}

// wrongFlag says what is wrong with a flag in words that help. -h alone is a call for help where it
// is the host.
func wrongFlag(c *cobra.Command, err error) error {
	var (
		unknown *pflag.NotExistError
		missing *pflag.ValueRequiredError
		wrong   *pflag.InvalidValueError
	)
	switch {
	case errors.As(err, &missing) && missing.GetSpecifiedName() == "h":
		return pflag.ErrHelp
	case errors.As(err, &missing):
		flag := typed(missing)
		return fmt.Errorf("%s: a value is missing: %s", flag, join(missing.GetFlag().Usage, c.Annotations[flag]))
	case errors.As(err, &wrong):
		f := wrong.GetFlag()
		return fmt.Errorf("--%s %q: %s", f.Name, wrong.GetValue(), join(wanted(f, wrong.Unwrap()), c.Annotations["-"+f.Shorthand]))
	case errors.As(err, &unknown):
		flag := typed(unknown)
		if instead := c.Annotations[flag]; instead != "" {
			return fmt.Errorf("there is no flag %s here: %s", flag, instead)
		}
		var names []string
		if strings.HasPrefix(flag, "--") {
			c.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, "--"+f.Name) })
		}
		return fmt.Errorf("there is no flag %s; %s", flag, meant(c, nearest(flag, names)))
	}
	return err
}

// join puts sentences together that there are.
func join(said, more string) string {
	if more != "" {
		said += "; " + more
	}
	return said
}

// typed is a flag as it was written.
func typed(err interface {
	GetSpecifiedName() string
	GetSpecifiedShortnames() string
}) string {
	if err.GetSpecifiedShortnames() != "" {
		return "-" + err.GetSpecifiedName()
	}
	return "--" + err.GetSpecifiedName()
}

// together puts into our words what cobra says of flags that are missing, or do not go together. It
// has no types for these errors.
func together(c *cobra.Command, err error) error {
	if err == nil {
		return nil
	}
	for text, said := range map[string]string{
		`required flag(s) "`:                       "%s is missing",
		"at least one of the flags in the group [": "one of %s is wanted",
		"if any flags in the group [":              "only one of %s can be given",
	} {
		if rest, ok := strings.CutPrefix(err.Error(), text); ok {
			names, _, _ := strings.Cut(strings.NewReplacer(`"`, "]", " ", ", --").Replace(rest), "]")
			return fmt.Errorf(said+"; %s --help tells more", "--"+names, c.CommandPath())
		}
	}
	return err
}

// wanted says what a flag takes.
func wanted(f *pflag.Flag, err error) string {
	var number *strconv.NumError
	if !errors.As(err, &number) {
		return err.Error()
	}
	switch f.Value.Type() {
	case "uint8":
		return "a number from 0 to 255 is wanted"
	case "uint16":
		return "a number from 0 to 65535 is wanted"
	case "bool":
		return "true or false is wanted"
	}
	return "a number is wanted"
}

// durationFlag is a duration as a flag: with a unit, as in the configuration, or in seconds, as
// other MQTT programs take it.
type durationFlag time.Duration

func spanVar(f *pflag.FlagSet, d *time.Duration, name, short string, value time.Duration, help string) {
	*d = value
	f.VarP((*durationFlag)(d), name, short, help)
}

func (s *durationFlag) String() string { return config.FormatDuration(time.Duration(*s)) }

func (s *durationFlag) Type() string { return "duration" }

func (s *durationFlag) Set(text string) error {
	if _, err := strconv.ParseUint(text, 10, 32); err == nil {
		text += "s"
	}
	d, err := config.ParseDuration(text)
	if err != nil {
		return errors.New("write seconds, or a number and a unit, like 500ms, 10s, 5m, 12h or 7d")
	}
	*s = durationFlag(d)
	return nil
}
