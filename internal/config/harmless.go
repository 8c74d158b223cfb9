package config

import (
	"path"
	"reflect"
	"slices"
	"strings"
)

// ListRisky returns the changes from d to next that are not known to be harmless, sorted by key.
// For an entry that is added or removed, it lists at most the entry itself, and none of its
// settings.
func (d Document) ListRisky(next Document) []Change {
	d, next = omitEqualEntries(d, next)
	before, after := d.listFields(), next.listFields()
	var entry string // key of the last entry that is added or removed
	return slices.DeleteFunc(d.Diff(next), func(c Change) bool {
		switch {
		case c.Action == "change":
			return isHarmless(c.Key, before[c.Key], after[c.Key])
		case d[c.Key] != entryValue && next[c.Key] != entryValue && entry != "":
			return true
		}
		entry = c.Key
		return c.Action == "add" && (featureOf(c.Key) == c.Key || strings.HasPrefix(c.Key, declaredPrefix))
	})
}

// harmlessSettings are patterns for the keys that only tune speed or monitoring.
var harmlessSettings = []string{"connectors.*.timeout", "connectors.*.concurrency", "sys.interval", "queues.*.prefetch", "queues.*.backoff*"}

// isHarmless reports whether a new value cannot lose, refuse, expose or redirect a message.
func isHarmless(key string, old, next schemaField) bool {
	isLimit := strings.HasPrefix(old.key, "max_") || strings.HasSuffix(old.key, "rate") || strings.HasSuffix(old.key, "_maximum")
	switch {
	case strings.HasPrefix(key, "access."):
		return false
	case isLimit && old.value.CanInt():
		zeroIsUnlimited := strings.Contains(old.doc, "0: no limit") || strings.Contains(old.doc, "0: limited only")
		from, to := old.value.Int(), next.value.Int()
		return from > 0 && (to > from || to == Auto) || (from > 0 || from == Auto) && to == 0 && zeroIsUnlimited
	// The order of these lists matters, so only appending to them is harmless.
	case old.key == "capture" || old.key == "out" || old.key == "in":
		from, to := old.value.Interface().([]string), next.value.Interface().([]string)
		return len(to) >= len(from) && slices.Equal(from, to[:len(from)])
	case old.key == "paused" && old.value.Kind() == reflect.Bool:
		return !next.value.Bool()
	}
	return slices.ContainsFunc(harmlessSettings, func(pattern string) bool {
		matches, _ := path.Match(pattern, key) // the patterns are valid
		return matches
	})
}
