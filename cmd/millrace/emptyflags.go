package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// flagVariable finds the variable that the usage of a flag names.
var flagVariable = regexp.MustCompile(`\bMILLRACE_[A-Z_]+`)

// allowsEmpty reports whether the usage of a flag documents a meaning for an empty value.
func allowsEmpty(f *pflag.Flag) bool { return strings.Contains(f.Usage, `"" `) }

// checkEmptyFlags runs before every command. An empty value usually comes from an unset shell
// variable, and must not select all tenants, the default settings or the local node.
func checkEmptyFlags(c *cobra.Command, _ []string) error {
	var problems []error
	c.Flags().VisitAll(func(f *pflag.Flag) {
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		isBlank := func(value string) bool { return strings.TrimSpace(value) == "" }
		if f.Changed && !allowsEmpty(f) && (len(values) == 0 || slices.ContainsFunc(values, isBlank)) {
			problems = append(problems, fmt.Errorf("--%s is empty; give a value, or omit the flag", f.Name))
		}
		for _, name := range flagVariable.FindAllString(f.Usage, -1) {
			if value, isSet := os.LookupEnv(name); isSet && !f.Changed && isBlank(value) {
				problems = append(problems, fmt.Errorf("the variable %s is empty; give it a value, or unset it", name))
			}
		}
	})
	return errors.Join(problems...)
}
