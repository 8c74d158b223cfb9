package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// The settings of a queue are described once, by the struct Queue: configuration files, the admin
// API, what a node stores of its queues and the flags of millrace queue all go by its fields, their
// comments and their tags.

// QueueSetting describes one setting of a queue, for help texts and flags.
type QueueSetting struct {
	Key  string // as in a file and in JSON
	Flag string // of millrace queue; empty: it has a command of its own
	Kind string // number, size, duration, text, list or true|false
	Help string // a line
}

// QueueSettings lists them in the order of the reference page.
func QueueSettings() []QueueSetting {
	var all []QueueSetting
	for _, f := range fields(reflect.ValueOf(Queue{})) {
		s := QueueSetting{Key: f.key, Flag: strings.ReplaceAll(f.key, "_", "-"), Kind: f.kind(), Help: f.help()}
		if name, differs := f.tag.Lookup("flag"); differs {
			s.Flag = name
		}
		all = append(all, s)
	}
	return all
}

// help is the first sentence of the comment, with the accepted words or what 0 means.
func (f schemaField) help() string {
	sentences := strings.Split(strings.TrimSuffix(f.doc, "."), ". ")
	help := strings.ToLower(sentences[0][:1]) + sentences[0][1:]
	if f.tag.Get("one") != "" {
		what, _, _ := strings.Cut(help, ": ")
		return what + ": " + f.accepted()
	}
	for _, s := range sentences[1:] {
		if strings.HasPrefix(s, "0: ") {
			help += "; " + s
		}
	}
	return help
}

// Get gives a setting as a file would have it, a list with spaces between its items.
func (q *Queue) Get(key string) string {
	for _, f := range fields(reflect.ValueOf(*q)) {
		if f.key == key {
			if list, ok := f.value.Interface().([]string); ok {
				return strings.Join(list, " ")
			}
			return format(f.value)
		}
	}
	return ""
}

// Set sets a setting from the text that a file would have. A list gets one more item, and none from
// an empty text.
func (q *Queue) Set(key, text string) error {
	for _, f := range fields(reflect.ValueOf(q).Elem()) {
		if f.key != key {
			continue
		}
		if list, ok := f.value.Interface().([]string); ok {
			if text == "" {
				list = nil
			} else {
				list = append(list, text)
			}
			f.value.Set(reflect.ValueOf(list))
			return nil
		}
		if err := assign(f.value, text); err != nil {
			return err
		}
		if reason := f.outOfBounds(); reason != "" {
			return errors.New(reason)
		}
		return nil
	}
	return fmt.Errorf("no such setting%s", nearestKey(key))
}

func nearestKey(key string) string {
	if near := nearestOf(key, keys(reflect.ValueOf(Queue{}))); near != "" {
		return "; nearest: " + near
	}
	return ""
}

// Clone gives the same settings, to be changed.
func (q *Queue) Clone() Queue {
	c := *q
	c.Capture, c.GroupPrefetch = slices.Clone(q.Capture), slices.Clone(q.GroupPrefetch)
	return c
}

// Check tells what is out of bounds and what contradicts itself, each with the name of the setting.
func (q *Queue) Check() error {
	ps := &errorCollector{places: map[string]settingOrigin{}}
	checkBounds(ps, "", reflect.ValueOf(*q))
	q.check(ps, "")
	return ps.err()
}

// MarshalJSON writes an object with all settings: durations as text, sizes as numbers of bytes. One
// that earlier builds do not know is left out while it says nothing, as they refuse it.
func (q Queue) MarshalJSON() ([]byte, error) {
	b := []byte{'{'}
	for _, f := range fields(reflect.ValueOf(q)) {
		if f.tag.Get("omit") == "empty" && f.value.IsZero() {
			continue
		}
		if len(b) > 1 {
			b = append(b, ',')
		}
		value := f.value.Interface()
		switch {
		case f.value.Type() == typeDuration:
			value = format(f.value)
		case f.value.Kind() == reflect.Slice && f.value.IsNil():
			value = []string{}
		}
		text, err := json.Marshal(value)
		if err != nil {
			return nil, err
		}
		b = append(fmt.Appendf(b, "%q:", f.key), text...)
	}
	return append(b, '}'), nil
}

// UnmarshalJSON sets what an object names and leaves the rest as it is. Durations and sizes may be
// texts like 10m and 1GiB.
func (q *Queue) UnmarshalJSON(b []byte) error {
	var given map[string]json.RawMessage
	if err := json.Unmarshal(b, &given); err != nil {
		return err
	}
	all := fields(reflect.ValueOf(q).Elem())
	for _, f := range all {
		raw, ok := given[f.key]
		delete(given, f.key)
		if !ok {
			continue
		}
		if err := f.fromJSON(raw); err != nil {
			return fmt.Errorf("%s: %w", f.key, err)
		}
	}
	for key := range given {
		return fmt.Errorf("%s: no such setting%s", key, nearestKey(key))
	}
	return nil
}

func (f schemaField) fromJSON(raw json.RawMessage) error {
	var text string
	if t := f.value.Type(); (t == typeDuration || t == typeSize) && json.Unmarshal(raw, &text) == nil {
		return assign(f.value, text)
	}
	if f.value.Type() == typeDuration || json.Unmarshal(raw, f.value.Addr().Interface()) != nil {
		return fmt.Errorf("%s does not fit: wanted is %s", raw, f.accepted())
	}
	return nil
}
