package config

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// A Document holds the cluster settings that were given explicitly, by key. Each value is JSON: a
// string, a list of strings, a number or a boolean. The key of an entry, such as quotas.NAME, has
// the value {}. A secret that came from a variable or a file is a reference; see Reference.
type Document map[string]string

// entryValue is the value of an entry's own key in a Document.
const entryValue = "{}"

// walk calls visit for each setting and entry below a section. The field's scope and reload are
// inherited from the enclosing sections. usual holds the setting's default, and is the zero Value
// for an entry. visit must not modify a setting of an entry.
func (c *Config) walk(visit func(key string, f schemaField, usual reflect.Value)) {
	var walk func(above string, parent schemaField, defaults reflect.Value)
	walk = func(above string, parent schemaField, defaults reflect.Value) {
		usual := fields(defaults)
		for i, f := range fields(parent.value) {
			f.inherit(parent)
			switch key := joinKey(above, f.key); f.value.Kind() {
			case reflect.Struct:
				walk(key, f, usual[i].value)
			case reflect.Map:
				for _, name := range entryNames(f.value) {
					entry := f
					entry.value = f.value.MapIndex(reflect.ValueOf(name))
					visit(joinKey(key, name), entry, reflect.Value{})
					walk(joinKey(key, name), entry, c.defaultsOf(name, entry.value))
				}
			default:
				visit(key, f, usual[i].value)
			}
		}
	}
	walk("", schemaField{value: reflect.ValueOf(c).Elem()}, reflect.ValueOf(Default().Completed()).Elem())
}

// Document returns the cluster settings of c that were given, or that differ from their defaults.
func (c *Config) Document() Document {
	d := Document{}
	c.walk(func(key string, f schemaField, usual reflect.Value) {
		given, isGiven := c.given[key]
		switch {
		case !f.isOfCluster:
		case !usual.IsValid():
			d[key] = entryValue
		case given.reference != "" && given.digest == digestOf(key, f.value):
			d[key] = encodeValue(reflect.ValueOf(given.reference))
		// Config.complete lowers max_connect_size to max_packet_size. Omit that derived value,
		// which differs from the default although it is not set.
		case key == "limits.max_connect_size" && !isGiven && c.Limits.MaxConnectSize == c.Limits.MaxPacketSize:
		case !equalValues(f.value, usual), isGiven && !f.isEmptyText():
			d[key] = encodeValue(f.value)
		}
	})
	return d
}

func encodeValue(v reflect.Value) string {
	var value any = format(v)
	switch {
	case v.Kind() == reflect.Bool, v.Kind() == reflect.Int:
		return format(v)
	case v.Kind() == reflect.Slice:
		value = append([]string{}, v.Convert(reflect.TypeFor[[]string]()).Interface().([]string)...)
	}
	text, _ := json.Marshal(value) // cannot fail for strings
	return string(text)
}

// decodeValue is the inverse of encodeValue.
func decodeValue(v reflect.Value, text string) error {
	if v.Kind() == reflect.Slice {
		var list []string
		err := json.Unmarshal([]byte(text), &list)
		v.Set(reflect.ValueOf(list))
		return err
	}
	_ = json.Unmarshal([]byte(text), &text) // a number or a boolean stays as it is
	return assign(v, text)
}

// decode returns the defaults with the settings of d. It neither resolves nor validates them.
func (d Document) decode(ps *errorCollector) *Config {
	c := Default()
	for _, key := range slices.Sorted(maps.Keys(d)) {
		f, store, found := c.find(key)
		switch {
		case !found:
			section, last, v := c.deepestSection(key)
			ps.add(key, unknownKeyReason(last, section, v))
			continue
		case !f.isOfCluster:
			ps.add(key, errNodeSetting)
			continue
		case f.value.Kind() == reflect.Struct && d[key] == entryValue:
		default:
			if err := decodeValue(f.value, d[key]); err != nil {
				ps.add(key, fmt.Sprintf("%v (accepted: %s)", err, f.accepted()))
			} else if reason := f.givenProblem(); reason != "" {
				ps.add(key, reason)
			}
		}
		ps.setOrigin(key, settingOrigin{})
		store()
	}
	c.inheritQueueDefaults(ps)
	c.complete()
	c.recordGiven(ps)
	return c
}

const errNodeSetting = "this setting belongs to each node; change it in the node's configuration file"

// Unresolved returns the defaults with the settings of d, whose secrets remain references. It skips
// invalid keys, and does not validate the result.
func (d Document) Unresolved() *Config { return d.decode(newErrorCollector()) }

// WithoutQueues returns d without its declared queues. There can be thousands, and they have no
// secret, file or listener.
func (d Document) WithoutQueues() Document {
	rest := maps.Clone(d)
	maps.DeleteFunc(rest, func(key, _ string) bool { return strings.HasPrefix(key, declaredPrefix) })
	return rest
}

// With returns the node settings of c together with the cluster settings of d. It resolves the
// references of d on this machine, and validates the result. The error joins one *Error for each
// problem, except for those of ListUnresolved.
func (c *Config) With(d Document) (*Config, error) {
	ps := newErrorCollector()
	whole := d.decode(ps)
	whole.lookUp, whole.isCombined = c.lookUp, true
	whole.resolve(ps)
	copyNodeSettings(reflect.ValueOf(whole).Elem(), reflect.ValueOf(c.Completed()).Elem(), schemaField{})
	whole.check(ps)
	return whole, ps.err()
}

// copyNodeSettings copies the node settings of a section.
func copyNodeSettings(to, from reflect.Value, parent schemaField) {
	source := fields(from)
	for i, f := range fields(to) {
		if f.inherit(parent); f.value.Kind() == reflect.Struct {
			copyNodeSettings(f.value, source[i].value, f)
		} else if !f.isOfCluster {
			f.value.Set(source[i].value)
		}
	}
}

// Set changes a cluster setting. The value has the syntax of the flag --set. The value {} adds an
// entry with its defaults.
func (d Document) Set(key, value string) error {
	c, ps := Default(), newErrorCollector()
	f, store, found := c.find(key)
	switch {
	case found && !f.isOfCluster:
		ps.add(key, errNodeSetting)
	case found && f.isEntry && value == entryValue:
		store()
	default:
		c.set(key, value, settingOrigin{}, ps)
	}
	if len(ps.all) == 0 {
		c.inheritQueueDefaults(ps)
		c.recordGiven(ps)
		delete(d, key) // c.Document omits an empty value, which must remove the old one
		maps.Copy(d, c.Document())
	}
	return ps.err()
}

// SetList changes a cluster setting that is a list. Unlike with Set, the items may contain commas.
// Masked items stay masked; see Unmask.
func (d Document) SetList(key string, items []string) error {
	if f, _, found := Default().find(key); !found || !f.isOfCluster {
		return d.CheckKey(key)
	} else if f.value.Kind() != reflect.Slice {
		return &Error{Key: key, Reason: "this setting is not a list (accepted: " + f.accepted() + ")"}
	}
	for at := range len(key) {
		if key[at] != '.' {
			continue
		}
		if f, _, _ := Default().find(key[:at]); f.isEntry && isWithin(key, key[:at]) {
			d[key[:at]] = entryValue
		}
	}
	if strings.HasPrefix(key, "connectors.") && strings.HasSuffix(key, ".out") {
		items = slices.Clone(items)
		for i := range items {
			var err error
			if items[i], err = normalizeRoute(items[i]); err != nil {
				return &Error{Key: fmt.Sprintf("%s[%d]", key, i), Reason: "invalid route: " + err.Error()}
			}
		}
	}
	d[key] = encodeValue(reflect.ValueOf(items))
	return nil
}

// Unset resets a setting to its default, or removes an entry or a section with all its settings. It
// reports whether d had any of them.
func (d Document) Unset(key string) bool {
	before := len(d)
	maps.DeleteFunc(d, func(other, _ string) bool { return other == key || isWithin(other, key) })
	return len(d) < before
}

// CheckKey returns an error unless key names a cluster setting or section, and d has the entry
// that the key names or is inside, if any.
func (d Document) CheckKey(key string) error {
	c, ps := Default(), newErrorCollector()
	if f, _, found := c.find(key); !found {
		section, last, v := c.deepestSection(key)
		ps.add(key, unknownKeyReason(last, section, v))
		return ps.err()
	} else if !f.isOfCluster {
		ps.add(key, errNodeSetting)
		return ps.err()
	}
	prefix := ""
	for _, part := range splitKey(key) {
		prefix = joinKey(prefix, part)
		if f, _, _ := c.find(prefix); f.isEntry && !d.includes(prefix) {
			return fmt.Errorf("%s does not exist; to list the settings, run `millrace config export`", prefix)
		}
	}
	return nil
}

// isWithin reports whether a key is inside a section or an entry. The queue a.b is not inside the
// queue a.
func isWithin(key, section string) bool {
	rest, ok := strings.CutPrefix(key, section+".")
	if ok && strings.HasPrefix(section, declaredPrefix) {
		return slices.Contains(keys(reflect.ValueOf(Queue{})), rest)
	}
	return ok
}

// includes reports whether d has the key, or a key within it.
func (d Document) includes(key string) bool {
	for other := range d {
		if other == key || isWithin(other, key) {
			return true
		}
	}
	return false
}

// A Change is a difference in one cluster setting, or an entry that is added or removed. Its values
// are for display, and have their secrets masked.
type Change struct {
	Key     string   `json:"key"`
	Action  string   `json:"action" enum:"add,change,remove"`
	Old     string   `json:"old,omitempty"`
	New     string   `json:"new,omitempty"`
	Restart bool     `json:"restart,omitempty" doc:"Whether the change takes effect only when a node restarts."`
	Lines   []string `json:"lines,omitempty" doc:"The ACL rules or usernames that change. Each begins with + (added), - (removed) or ~ (changed)."`
}

// listFields returns all cluster settings and entries with their values in d, by key.
func (d Document) listFields() map[string]schemaField {
	all := map[string]schemaField{}
	d.Unresolved().walk(func(key string, f schemaField, _ reflect.Value) {
		if f.isOfCluster {
			all[key] = f
		}
	})
	return all
}

// omitEqualEntries returns both documents without the quotas, connectors and declared queues that
// are the same in both. There can be thousands, and decoding them is most of the cost of a Diff.
func omitEqualEntries(a, b Document) (Document, Document) {
	entryOf := func(key string) string { // "" for any other setting
		switch parts := splitKey(key); {
		case len(parts) > 1 && (parts[0] == "quotas" || parts[0] == "connectors"):
			return parts[0] + "." + parts[1]
		case strings.HasPrefix(key, declaredPrefix):
			return declaredPrefix + strings.TrimSuffix(parts[2], DeadLetterSuffix) // it inherits
		}
		return ""
	}
	differs, hasNewDefaults := map[string]bool{"": true}, false
	for _, d := range []Document{a, b} {
		for key := range d {
			if a[key] != b[key] {
				differs[entryOf(key)] = true
				hasNewDefaults = hasNewDefaults || strings.HasPrefix(key, "queues.defaults.")
			}
		}
	}
	filter := func(d Document) Document {
		kept := Document{}
		for key, value := range d {
			if differs[entryOf(key)] || hasNewDefaults && strings.HasPrefix(key, declaredPrefix) {
				kept[key] = value
			}
		}
		return kept
	}
	return filter(a), filter(b)
}

// Diff returns the changes from d to next, sorted by key. They include the settings that a declared
// queue inherits. For an entry that is added or removed, they include only the given settings.
func (d Document) Diff(next Document) (all []Change) {
	show := func(f schemaField) string {
		if f.value.Kind() == reflect.Struct {
			return ""
		}
		return maskValue(f)
	}
	d, next = omitEqualEntries(d, next)
	before, after := d.listFields(), next.listFields()
	for key, f := range before {
		switch to, stays := after[key]; {
		case !stays && d[key] != "":
			all = append(all, Change{key, "remove", show(f), "", !f.isReloadable, nil})
		case stays && f.value.Kind() != reflect.Struct && !equalValues(f.value, to.value):
			all = append(all, Change{key, "change", show(f), show(to), !f.isReloadable, nil})
		}
	}
	for key, f := range after {
		if _, existed := before[key]; !existed && next[key] != "" {
			all = append(all, Change{key, "add", "", show(f), !f.isReloadable, nil})
		}
	}
	slices.SortFunc(all, func(a, b Change) int { return strings.Compare(a.Key, b.Key) })
	return all
}

// DeclareQueue returns the keys and values that change a declared queue from old to next.
func DeclareQueue(name string, old, next *Queue) Document {
	d, before := Document{}, fields(reflect.ValueOf(*old))
	for i, f := range fields(reflect.ValueOf(*next)) {
		if !equalValues(f.value, before[i].value) {
			d[declaredPrefix+name+"."+f.key] = encodeValue(f.value)
		}
	}
	return d
}
