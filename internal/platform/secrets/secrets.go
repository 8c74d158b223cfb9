// Package secrets masks the secrets that the process has read, wherever they appear in a text.
// Logs, errors and alarms pass through Mask, so a library that quotes its input reveals nothing. It
// is safe for concurrent use.
package secrets

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
)

// Hidden is shown in place of a secret, unless a reference such as ${env:NAME} can be shown.
const Hidden = "<hidden>"

var known struct {
	sync.Mutex
	// values holds the current and the previous value for each source.
	values   map[string][2]string
	replacer atomic.Pointer[strings.Replacer]
}

// Register makes Mask replace a value. source names its setting, file or reference. A reference
// such as ${env:NAME} is shown in place of the value. Only the last two values of a source are
// masked.
func Register(source, value string) {
	known.Lock()
	defer known.Unlock()
	previous := known.values[source]
	if value == "" || slices.Contains(previous[:], value) {
		return
	}
	if known.values == nil {
		known.values = map[string][2]string{}
	}
	known.values[source] = [2]string{value, previous[0]}
	shown := map[string]string{}
	for _, source := range slices.Sorted(maps.Keys(known.values)) {
		for _, value := range known.values[source] {
			for _, form := range listForms(value) {
				if strings.HasPrefix(source, "${") && form == value {
					shown[form] = source
				} else if shown[form] == "" {
					shown[form] = Hidden
				}
			}
		}
	}
	var pairs []string
	// Replace the longest secrets first, because one secret can be a prefix of another.
	for _, form := range slices.SortedFunc(maps.Keys(shown), func(a, b string) int { return cmp.Or(len(b)-len(a), cmp.Compare(a, b)) }) {
		pairs = append(pairs, form, shown[form])
	}
	known.replacer.Store(strings.NewReplacer(pairs...))
}

// listForms returns the texts that reveal a value.
func listForms(value string) []string {
	quoted := strconv.Quote(value)
	forms := []string{value, quoted[1 : len(quoted)-1], url.QueryEscape(value)}
	if u, err := url.Parse(value); err == nil && u.Host != "" {
		password, _ := u.User.Password()
		forms = append(forms, password, u.Query().Get("password"))
	}
	return slices.DeleteFunc(forms, mayBeWord)
}

// mayBeWord reports whether a text can be part of an ordinary message. Masking it there would make
// the message unreadable, and would reveal the secret to anyone who knows the message.
func mayBeWord(text string) bool {
	const minLength, maxWord = 6, 10
	return len(text) < minLength || len(text) <= maxWord && strings.Trim(text, "abcdefghijklmnopqrstuvwxyz") == ""
}

// Mask returns text without the registered values, except for those that are ordinary words.
func Mask(text string) string {
	if r := known.replacer.Load(); r != nil {
		return r.Replace(text)
	}
	return text
}
