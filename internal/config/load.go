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
	c := Default()
	ps := &errorCollector{origins: map[string]settingOrigin{}}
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
	c.inheritQueueDefaults(ps)
	c.complete()
	c.check(ps)
	c.requireListener(ps)
	c.rejectEmptyTenants(ps)
	if err := ps.err(); err != nil {
		return nil, err
	}
	return c, nil
}

// Parse returns the settings from the defaults and the YAML in text. name identifies the text in
// errors. The error joins one *Error for each problem.
func Parse(name string, text []byte) (*Config, error) {
	c := Default()
	ps := &errorCollector{origins: map[string]settingOrigin{}}
	decode(c, name, text, ps)
	c.complete()
	c.check(ps)
	c.requireListener(ps)
	c.rejectEmptyTenants(ps)
	if err := ps.err(); err != nil {
		return nil, err
	}
	return c, nil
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
		if secret, ok := strings.CutSuffix(key, "_file"); ok {
			if f, _, found := c.find(secret); found && (f.value.Type() == typeSecret || f.value.Type() == typeURL) {
				text, err := readSecretFile(value)
				if err != nil {
					ps.addAt(at, secret, err.Error())
					continue
				}
				key, value = secret, text
			}
		}
		if value == "" && strings.HasPrefix(key, "access.") {
			ps.addAt(at, key, "the variable is empty, which could turn off a protection; give it a value, or remove it")
			continue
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
	if !found {
		section, last, v := c.deepestSection(key)
		ps.addAt(at, key, unknownKeyReason(last, section, v))
		return
	}
	if routes, ok := splitRoutes(value); ok && f.tag.Get("routes") != "" {
		f.value.Set(reflect.ValueOf(routes))
	} else if err := assign(f.value, value); err != nil {
		ps.addAt(at, key, fmt.Sprintf("%v (accepted: %s)", err, f.accepted()))
		return
	}
	if reason := f.secretProblem(); reason != "" {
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
	for part := range strings.SplitSeq(key, ".") {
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
			f, v = schemaField{value: entry}, entry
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

// rejectEmptyTenants reports the tenant settings that are present but empty, as an unset variable
// in a template leaves them.
func (c *Config) rejectEmptyTenants(ps *errorCollector) {
	check := func(key, value string) {
		if ps.isPresent(key) && value == "" {
			ps.add(key, "the tenant is empty; give a value, or remove the setting")
		}
	}
	check("access.tenant", c.Access.Tenant)
	for name, l := range c.Listeners {
		check("listeners."+name+".tenant", l.Tenant)
	}
}
