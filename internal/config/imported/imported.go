// Package imported holds a configuration that was converted from another broker's, and writes it as
// YAML.
package imported

import (
	"fmt"
	"slices"
	"strings"
)

// Result is a converted configuration, with notes on what could not be converted.
type Result struct {
	From     string // what it is made of
	settings []setting
	// Notes are about what was left out or is otherwise, each as FILE:LINE: word: why.
	Notes []string
}

// setting is a key and its value, as YAML has it.
type setting struct{ key, value string }

// Set gives a setting its value, the last one if there are several.
func (r *Result) Set(key, value string) {
	if i := r.find(key); i >= 0 {
		r.settings[i].value = value
		return
	}
	r.settings = append(r.settings, setting{key, value})
}

// Has tells whether a setting was given a value.
func (r *Result) Has(key string) bool { return r.find(key) >= 0 }

func (r *Result) find(key string) int {
	return slices.IndexFunc(r.settings, func(s setting) bool { return s.key == key })
}

// Note says what has become of a word of the file.
func (r *Result) Note(place, word, format string, a ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf("%s: %s: %s", place, word, fmt.Sprintf(format, a...)))
}

// YAML is the file for a node. What has no equal stands in comments at its head.
func (r *Result) YAML() string {
	var b strings.Builder
	fmt.Fprintf(&b, "# Made of %s by `millrace config import`. docs/configuration.md has all settings.\n", r.From)
	for _, n := range r.Notes {
		fmt.Fprintf(&b, "#   %s\n", n)
	}
	all := slices.Clone(r.settings)
	slices.SortStableFunc(all, func(x, y setting) int { return strings.Compare(section(x.key), section(y.key)) })
	var open []string
	for _, s := range all {
		levels := strings.Split(s.key, ".")
		shared := 0
		for shared < len(open) && shared < len(levels)-1 && open[shared] == levels[shared] {
			shared++
		}
		for i := shared; i < len(levels)-1; i++ {
			fmt.Fprintf(&b, "%s%s:\n", strings.Repeat("  ", i), levels[i])
		}
		open = levels[:len(levels)-1]
		fmt.Fprintf(&b, "%s%s: %s\n", strings.Repeat("  ", len(levels)-1), levels[len(levels)-1], s.value)
	}
	return b.String()
}

// section is all of a key but its last level.
func section(key string) string { return key[:strings.LastIndexByte(key, '.')+1] }
