package config

import (
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
)

// Source lists the inputs of Load. Env overrides File, and Flags override both.
type Source struct {
	File  string   // path of a YAML file; empty for none
	Env   []string // in the format of os.Environ; only MILLRACE_ variables are read
	Flags []Flag   // in command-line order
}

// Flag is one setting from the command line.
type Flag struct {
	Name string // flag name for error messages, such as --mqtt
	// Key is section.key or listeners.NAME.key. The key listeners.NAME with the value "off" removes
	// that listener.
	Key   string
	Value string
}

// Load applies src to the defaults, validates the result and returns it. The error joins one *Error
// for each problem, unless the file cannot be read.
func Load(src Source) (*Config, error) {
	ps := newErrorCollector()
	c, err := src.read(ps)
	if err != nil {
		return nil, err
	}
	return c.finish(ps)
}

// LoadForNode is like Load, but tolerates what may not concern a node. Those are the errors of
// ListUnresolved and, if cluster.address is set, all errors in the cluster settings.
// ValidateByScope returns the latter.
func LoadForNode(src Source) (*Config, error) {
	ps := newErrorCollector()
	c, err := src.read(ps)
	if err != nil {
		return nil, err
	}
	c.completeAndCheck(ps)
	if c.invalid = ps.takeClusterErrors(); len(ps.all) == 0 && (c.Cluster.Address != "" || c.invalid == nil) {
		return c, nil
	}
	ps.all = slices.Concat(ps.all, c.invalid, c.unresolved)
	return nil, ps.err()
}

// LoadDocument is like LoadUnresolved, but returns only the cluster settings and the result of
// Config.FileContents.
func LoadDocument(src Source) (Document, map[string]string, error) {
	c, err := LoadUnresolved(src)
	if c == nil {
		return nil, nil, err
	}
	return c.Document(), c.contents, err
}

// LoadUnresolved is like Load, but resolves no references, accepts masked secrets, and checks only
// that each value has the right type. An empty file is an error.
func LoadUnresolved(src Source) (*Config, error) {
	ps := newErrorCollector()
	ps.allowsMasked = true
	c, err := src.read(ps)
	if err != nil {
		return nil, err
	} else if src.File != "" && len(ps.all) == 0 && !ps.isPresent("") {
		return nil, fmt.Errorf("%s is empty; restore its content, or write {} to reset all cluster settings", src.File)
	}
	c.inheritQueueDefaults(ps)
	c.recordGiven(ps)
	return c, ps.err()
}

// read applies the sources to the defaults.
func (src Source) read(ps *errorCollector) (*Config, error) {
	c := Default()
	if src.File != "" {
		text, err := os.ReadFile(src.File)
		if err != nil {
			return nil, err // the error includes the file name
		}
		decode(c, src.File, text, ps)
	}
	c.applyEnvironment(src.Env, ps)
	for _, f := range src.Flags {
		c.set(f.Key, f.Value, settingOrigin{source: f.Name}, ps)
	}
	c.lookUp = func(name string) string {
		for _, assignment := range slices.Backward(src.Env) {
			if value, ok := strings.CutPrefix(assignment, name+"="); ok {
				return value
			}
		}
		return os.Getenv(name)
	}
	return c, nil
}

// Parse returns the settings from the defaults and the YAML in text. name identifies the text in
// errors. The error joins one *Error for each problem.
func Parse(name string, text []byte) (*Config, error) {
	c, ps := Default(), newErrorCollector()
	decode(c, name, text, ps)
	return c.finish(ps)
}

// finish completes and validates settings that have been read.
func (c *Config) finish(ps *errorCollector) (*Config, error) {
	c.completeAndCheck(ps)
	ps.all = append(ps.all, c.unresolved...)
	if err := ps.err(); err != nil {
		return nil, err
	}
	return c, nil
}

func (c *Config) completeAndCheck(ps *errorCollector) {
	c.inheritQueueDefaults(ps)
	c.complete()
	c.recordGiven(ps)
	c.resolve(ps)
	c.check(ps)
	c.requireListener(ps)
}

// Completed returns a copy of c with derived defaults filled in, such as listener addresses and the
// node name. A Config returned by Load is already complete.
func (c *Config) Completed() *Config {
	whole := *c
	whole.Listeners = maps.Clone(c.Listeners)
	whole.Queues.Declared = maps.Clone(c.Queues.Declared)
	whole.complete()
	return &whole
}

// complete fills in the defaults that depend on other settings or on the host.
func (c *Config) complete() {
	for name, l := range c.Listeners {
		l.complete()
		c.Listeners[name] = l
	}
	if c.Node.Name == "" {
		c.Node.Name, _ = os.Hostname() // on failure the name stays empty, and check reports it
	}
	c.Limits.MaxConnectSize = min(c.Limits.MaxConnectSize, c.Limits.MaxPacketSize)
}

const envPrefix = "MILLRACE_"

// applyEnvironment applies the MILLRACE_SECTION__KEY variables to c, in the order of their names.
// It adds an error to ps for each variable whose name resembles a setting but has no double
// underscore.
func (c *Config) applyEnvironment(env []string, ps *errorCollector) {
	for _, assignment := range slices.Sorted(slices.Values(env)) {
		name, value, _ := strings.Cut(assignment, "=")
		rest, ok := strings.CutPrefix(name, envPrefix)
		if !ok {
			continue
		}
		if !strings.Contains(rest, "__") {
			if key := suggestSetting(rest); key != "" {
				ps.addAt(settingOrigin{source: name}, "", "unknown setting; closest match: "+envVariable(key)+"; write two underscores for each dot in "+key)
			}
			continue
		}
		key := strings.ToLower(strings.ReplaceAll(rest, "__", "."))
		at := settingOrigin{source: name}
		// A secret becomes a reference, so that the cluster does not store it.
		secret, isFile := strings.CutSuffix(key, "_file")
		if f, _, found := c.find(secret); found && f.mayBeReference() {
			key = secret
			switch {
			case strings.TrimSpace(value) == "" && isFile:
				ps.addAt(at, key, errEmptyValue)
				continue
			case isFile:
				value = "${file:" + value + "}"
			case strings.TrimSpace(value) == "", strings.Contains(value, hidden), referenceSyntax.MatchString(value):
			case f.value.Type() == typeSecret || URL(value).String() != value:
				value = "${env:" + name + "}"
			}
		}
		c.set(key, value, at, ps)
	}
}

// set parses value and assigns it to the setting with the dotted key. It adds any error to ps.
func (c *Config) set(key, value string, at settingOrigin, ps *errorCollector) {
	if name, ok := strings.CutPrefix(key, "listeners."); ok && !strings.Contains(name, ".") && value == off {
		delete(c.Listeners, name)
		return
	}
	f, store, found := c.find(key)
	if found && f.isEntry && strings.HasPrefix(key, declaredPrefix) && strings.Count(key, ".") > 2 {
		section, last, _ := strings.CutLast(key, ".")
		ps.addAt(at, key, unknownKeyReason(last, section, f.value))
		return
	}
	if !found {
		section, last, v := c.deepestSection(key)
		ps.addAt(at, key, unknownKeyReason(last, section, v))
		return
	}
	if strings.TrimSpace(value) == "" && !f.allowsEmpty() { // an empty list is written []
		ps.addAt(at, key, errEmptyValue)
		return
	}
	if f.tag.Get("routes") != "" && routesHaveTag(value) {
		ps.addAt(at, key, errTag)
		return
	}
	if routes, ok := splitRoutes(value); ok && f.tag.Get("routes") != "" {
		f.value.Set(reflect.ValueOf(routes))
	} else if err := assign(f.value, value); err != nil {
		ps.addAt(at, key, fmt.Sprintf("%v (accepted: %s)", err, f.accepted()))
		return
	}
	if reason := f.givenProblem(); reason != "" {
		ps.addAt(at, key, reason)
	}
	ps.setOrigin(key, at)
	store()
}

// find returns the setting with the dotted key. After modifying the setting, the caller must call
// store. If the setting is inside a map entry, find returns a field of a copy of that entry, and
// store writes the copy back to the map.
func (c *Config) find(key string) (f schemaField, store func(), ok bool) {
	v, store := reflect.ValueOf(c).Elem(), func() {}
	for _, part := range splitKey(key) {
		if v.Kind() == reflect.Map {
			t := v.Type().Elem()
			if entryNameProblem(t, part) != "" {
				return schemaField{}, nil, false
			}
			entry := c.newEntry(t)
			if existing := v.MapIndex(reflect.ValueOf(part)); existing.IsValid() {
				entry.Set(existing)
			}
			all := v
			store = func() {
				if all.IsNil() {
					all.Set(reflect.MakeMap(all.Type()))
				}
				all.SetMapIndex(reflect.ValueOf(part), entry)
			}
			f, v = schemaField{value: entry, isOfCluster: f.isOfCluster, isReloadable: f.isReloadable, isEntry: true}, entry
			continue
		}
		if v.Kind() != reflect.Struct {
			return schemaField{}, nil, false
		}
		all := fields(v)
		at := slices.IndexFunc(all, func(f schemaField) bool { return f.key == part })
		if at < 0 {
			return schemaField{}, nil, false
		}
		all[at].inherit(f)
		f = all[at]
		v = f.value
	}
	return f, store, true
}

// deepestSection resolves as much as possible of a key that find rejected. It returns the path of
// the last valid section, the key component that failed, and the section's value.
func (c *Config) deepestSection(key string) (section, word string, v reflect.Value) {
	v = reflect.ValueOf(c).Elem()
	rest := key
	for {
		word, after, more := strings.Cut(rest, ".")
		f, _, ok := c.find(joinKey(section, word))
		if !ok || !more || f.value.Kind() != reflect.Struct && f.value.Kind() != reflect.Map {
			return section, word, v
		}
		section, rest = joinKey(section, word), after
		v = f.value
		if v.Kind() == reflect.Map {
			v = c.newEntry(v.Type().Elem())
		}
	}
}

const declaredPrefix = "queues.declared."

// splitKey returns the components of a key. The name of a queue may contain dots.
func splitKey(key string) []string {
	parts := strings.Split(key, ".")
	if len(parts) < 4 || !strings.HasPrefix(key, declaredPrefix) {
		return parts
	}
	last := len(parts) - 1
	if slices.Contains(keys(reflect.ValueOf(Queue{})), parts[last]) {
		return []string{parts[0], parts[1], strings.Join(parts[2:last], "."), parts[last]}
	}
	return []string{parts[0], parts[1], strings.Join(parts[2:], ".")}
}
