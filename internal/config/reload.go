package config

import (
	"reflect"
	"slices"
)

// Reloaded returns the settings in effect after a node that runs with c reloads the given
// configuration. It does not modify c.
//
// It also returns two lists of changed keys. The first holds the keys that were applied, which are
// the ones with the reload tag. The second holds the keys that keep their old value until the node
// restarts.
func (c *Config) Reloaded(next *Config) (now *Config, taken, restart []string) {
	whole := *c
	reloadSection(reflect.ValueOf(&whole).Elem(), reflect.ValueOf(next).Elem(), "", &taken, &restart)
	whole.given, whole.lookUp, whole.unresolved = next.given, next.lookUp, next.unresolved
	return &whole, taken, restart
}

// reloadSection compares a section with its new version, the argument next. For each changed
// setting that is reloadable, it copies the new value into section and appends the key to *taken.
// It appends the keys of all other changed settings to *restart.
func reloadSection(section, next reflect.Value, path string, taken, restart *[]string) {
	after := fields(next)
	for i, f := range fields(section) {
		key, value := joinKey(path, f.key), after[i].value
		switch {
		case f.value.Kind() == reflect.Struct && f.tag.Get("reload") == "":
			reloadSection(f.value, value, key, taken, restart)
		case f.value.Kind() == reflect.Map && f.tag.Get("reload") == "":
			reloadEntries(f.value, value, key, taken, restart)
		case equalValues(f.value, value):
		case f.tag.Get("reload") != "":
			f.value.Set(value)
			*taken = append(*taken, key)
		default:
			*restart = append(*restart, key)
		}
	}
}

// reloadEntries is like reloadSection for a map whose entries cannot be added or removed without a
// restart. It replaces the map instead of modifying it.
func reloadEntries(old, next reflect.Value, path string, taken, restart *[]string) {
	names := append(entryNames(old), entryNames(next)...)
	slices.Sort(names)
	now, before := reflect.MakeMap(old.Type()), len(*taken)
	for _, name := range slices.Compact(names) {
		a, b := old.MapIndex(reflect.ValueOf(name)), next.MapIndex(reflect.ValueOf(name))
		if !a.IsValid() || !b.IsValid() {
			*restart = append(*restart, joinKey(path, name))
			now.SetMapIndex(reflect.ValueOf(name), a)
			continue
		}
		entry := reflect.New(a.Type()).Elem() // map elements are not settable, so use a copy
		entry.Set(a)
		reloadSection(entry, b, joinKey(path, name), taken, restart)
		now.SetMapIndex(reflect.ValueOf(name), entry)
	}
	if len(*taken) > before {
		old.Set(now)
	}
}

func equalValues(a, b reflect.Value) bool {
	if a.Kind() == reflect.Slice && a.Len() == 0 && b.Len() == 0 {
		return true
	}
	if a.Kind() == reflect.Struct {
		others := fields(b)
		for i, f := range fields(a) {
			if !equalValues(f.value, others[i].value) {
				return false
			}
		}
		return true
	}
	if a.Kind() == reflect.Map {
		names := entryNames(a)
		return slices.Equal(names, entryNames(b)) && !slices.ContainsFunc(names, func(name string) bool {
			return !equalValues(a.MapIndex(reflect.ValueOf(name)), b.MapIndex(reflect.ValueOf(name)))
		})
	}
	return reflect.DeepEqual(a.Interface(), b.Interface())
}
