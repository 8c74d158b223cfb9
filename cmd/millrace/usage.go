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

// validateOutputFormat returns an error unless output is "text" or "json".
func validateOutputFormat(output string) error {
	if output == "text" || output == "json" {
		return nil
	}
	return fmt.Errorf("invalid --output %s: must be text or json", output)
}

// argRange returns a validator for the number of positional arguments, which must be within the
// given inclusive range. Its errors show the correct usage or suggest a subcommand.
func argRange(least, limit int) cobra.PositionalArgs {
	return func(c *cobra.Command, words []string) error {
		n := len(words)
		if n >= least && n <= limit {
			return nil
		}
		if n > 0 && c.HasSubCommands() {
			c.SuggestionsMinimumDistance = 2
			subject := "there is" // the error is printed after "millrace:"
			if c.HasParent() {
				subject = strings.TrimPrefix(c.CommandPath(), "millrace ") + " has"
			}
			return fmt.Errorf("%s no command %q; %s", subject, words[0], suggestion(c, c.SuggestionsFor(words[0])))
		}
		if limit == 0 && c.Flags().Lookup("config") != nil {
			if _, err := os.Stat(words[0]); err == nil || filepath.Ext(words[0]) != "" {
				return fmt.Errorf("pass the configuration file with -c: %s -c %s", c.CommandPath(), words[0])
			}
		}
		text := "usage: %s (see --help for details)"
		if n > limit {
			text = fmt.Sprintf("unexpected argument %q; ", words[limit]) + text
		}
		return fmt.Errorf(text, strings.TrimSuffix(c.UseLine(), " [flags]"))
	}
}

// similarNames returns the names that are close to a mistyped name, using cobra's matching for
// mistyped commands.
func similarNames(name string, names []string) []string {
	all := &cobra.Command{SuggestionsMinimumDistance: 2}
	for _, n := range names {
		all.AddCommand(&cobra.Command{Use: n, Run: func(*cobra.Command, []string) {}})
	}
	return all.SuggestionsFor(name)
}

// suggestion returns a "did you mean" hint for names, or a pointer to --help if names is empty.
func suggestion(c *cobra.Command, names []string) string {
	if len(names) == 0 {
		return "run " + c.CommandPath() + " --help for usage"
	}
	slices.Sort(names) // sort to remove duplicate suggestions below
	return "did you mean " + strings.Join(slices.Compact(names), " or ") + "?"
}

// foreignFlagHints maps a flag of another program, such as mosquitto_pub, to a hint about the
// Millrace equivalent. Keys include the dashes, as in "-s" or "--quiet".
type foreignFlagHints map[string]string

// attachTo stores the hints in c, where describeFlagError finds them.
func (h foreignFlagHints) attachTo(c *cobra.Command) {
	c.Annotations = h
}

// describeFlagError rewrites a flag parsing error to include a fix. In commands where -h is the
// host, -h without a value shows the help.
func describeFlagError(c *cobra.Command, err error) error {
	var (
		unknown *pflag.NotExistError
		missing *pflag.ValueRequiredError
		invalid *pflag.InvalidValueError
	)
	switch {
	case errors.As(err, &missing) && missing.GetSpecifiedName() == "h":
		return pflag.ErrHelp
	case errors.As(err, &missing):
		flag := flagAsTyped(missing)
		return fmt.Errorf("%s requires a value: %s", flag, appendHint(missing.GetFlag().Usage, c.Annotations[flag]))
	case errors.As(err, &invalid):
		f := invalid.GetFlag()
		return invalidValueError(f.Name, invalid.GetValue(), appendHint(expectedValue(f, invalid.Unwrap()), c.Annotations["-"+f.Shorthand]))
	case errors.As(err, &unknown):
		flag := flagAsTyped(unknown)
		if instead := c.Annotations[flag]; instead != "" {
			return fmt.Errorf("unknown flag %s; %s", flag, instead)
		}
		var names []string
		if strings.HasPrefix(flag, "--") {
			c.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, "--"+f.Name) })
		}
		return fmt.Errorf("unknown flag %s; %s", flag, suggestion(c, similarNames(flag, names)))
	}
	return err
}

// invalidValueError returns the error for a flag value. The error quotes the value only once, even
// if the reason begins with it, as the reasons from package config do.
func invalidValueError(flag, value, reason string) error {
	quoted := strconv.Quote(value)
	if accepted, ok := strings.CutPrefix(reason, quoted+" is not valid (accepted: "); ok {
		reason = "must be one of " + strings.Replace(accepted, ")", "", 1)
	}
	if strings.HasPrefix(reason, quoted) {
		return fmt.Errorf("invalid --%s: %s", flag, reason)
	}
	return fmt.Errorf("invalid --%s %s: %s", flag, quoted, reason)
}

// appendHint appends a hint to a message, unless the hint is empty.
func appendHint(message, more string) string {
	if more != "" {
		message += "; " + more
	}
	return message
}

// flagAsTyped returns the flag in err as the user typed it, including the dashes.
func flagAsTyped(err interface {
	GetSpecifiedName() string
	GetSpecifiedShortnames() string
}) string {
	if err.GetSpecifiedShortnames() != "" {
		return "-" + err.GetSpecifiedName()
	}
	return "--" + err.GetSpecifiedName()
}

// describeFlagGroupError rewrites cobra's errors for required and mutually exclusive flags. It
// matches the error text because cobra has no types for these errors.
func describeFlagGroupError(c *cobra.Command, err error) error {
	if err == nil {
		return nil
	}
	for text, message := range map[string]string{
		`required flag(s) "`:                       "%s is required",
		"at least one of the flags in the group [": "one of %s is required",
		"if any flags in the group [":              "only one of %s can be used",
	} {
		if rest, ok := strings.CutPrefix(err.Error(), text); ok {
			names, _, _ := strings.Cut(strings.NewReplacer(`"`, "]", " ", ", --").Replace(rest), "]")
			return fmt.Errorf(message+"; run %s --help for usage", "--"+names, c.CommandPath())
		}
	}
	return err
}

// expectedValue describes the values that flag f accepts, given its parse error.
func expectedValue(f *pflag.Flag, err error) string {
	switch f.Value.Type() {
	case "uint8":
		return "must be an integer from 0 to 255"
	case "uint16":
		return "must be an integer from 0 to 65535"
	}
	return err.Error()
}

// durationFlag is a flag value for a duration. It accepts a number with a unit, like the
// configuration file, or plain seconds, like other MQTT tools.
type durationFlag time.Duration

func durationVar(f *pflag.FlagSet, d *time.Duration, name, short string, value time.Duration, help string) {
	*d = value
	f.VarP((*durationFlag)(d), name, short, help)
}

func (f *durationFlag) String() string { return config.FormatDuration(time.Duration(*f)) }

func (f *durationFlag) Type() string { return "duration" }

func (f *durationFlag) Set(text string) error {
	if _, err := strconv.ParseUint(text, 10, 32); err == nil {
		text += "s"
	}
	d, err := config.ParseDuration(text)
	if err != nil {
		return errors.New("must be a number of seconds or a duration, such as 500ms, 10s, 5m, 12h or 7d")
	}
	*f = durationFlag(d)
	return nil
}

// showAsSwitch makes the help list a flag that is off by default as --yes, instead of
// --yes[=true|false]. Package pflag adds that suffix for a value with the method IsBoolFlag.
func showAsSwitch(f *pflag.Flag) {
	if f.Value.Type() == "bool" && f.DefValue == "false" {
		f.Value = struct{ pflag.Value }{f.Value}
	}
}
