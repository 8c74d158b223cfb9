package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// The Queue struct is the only definition of the queue settings. Configuration files, the admin
// API, stored queue settings and the flags of `millrace queue` are all derived from its fields,
// comments and tags.

// QueueSetting describes one setting of a queue, for help texts and flags.
type QueueSetting struct {
	Key  string // key in YAML and JSON
	Flag string // flag of `millrace queue`; empty if the setting has its own subcommand
	Kind string // number, size, duration, text, list or true|false
	Help string // one-line description
}

// QueueSettings returns all queue settings in the order of the configuration reference.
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

// help returns a one-line description of the setting. The description starts with the first
// sentence of the field comment. It continues with either the accepted values or the comment's
// sentences about the values 0 and auto, which begin with "0: " and "auto: ".
func (f schemaField) help() string {
	sentences := strings.Split(strings.TrimSuffix(f.doc, "."), ". ")
	help := strings.ToLower(sentences[0][:1]) + sentences[0][1:]
	if f.tag.Get("one") != "" {
		what, _, _ := strings.Cut(help, ": ")
		return what + ": " + f.accepted()
	}
	for _, s := range sentences[1:] {
		if strings.HasPrefix(s, "0: ") || strings.HasPrefix(s, "auto: ") {
			help += "; " + s
		}
	}
	return help
}

// Get returns the value of a setting in configuration file syntax, or "" for an unknown key. List
// items are separated by spaces.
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

// Set parses text in configuration file syntax, assigns it to a setting and checks its range. For a
// list, Set appends text as one item, or clears the list if text is empty.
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
		if reason := f.rangeProblem(); reason != "" {
			return errors.New(reason)
		}
		return nil
	}
	return fmt.Errorf("unknown setting%s", queueKeySuggestion(key))
}

func queueKeySuggestion(key string) string {
	if near := closestMatch(key, keys(reflect.ValueOf(Queue{}))); near != "" {
		return "; closest match: " + near
	}
	return ""
}

// DeadLetterSuffix is appended to a queue's name to form the name of its dead-letter queue.
const DeadLetterSuffix = ".dlq"

// ForDeadLetters returns the settings for this queue's dead-letter queue. It inherits only the
// replication settings, the limits on bytes and RecordPublisher. Dead letters must stay until an
// operator handles them, so they do not expire and are not displaced by later ones.
func (q *Queue) ForDeadLetters() Queue {
	d := Default().Queues.Defaults
	d.ReplicationFactor = q.ReplicationFactor
	d.MinISR = q.MinISR
	d.ReplicaSync = q.ReplicaSync
	d.MaxMessageSize = q.MaxMessageSize
	if d.MaxBytes = q.MaxBytes; q.MaxBytes > 0 {
		// Dead letters accumulate for longer than the queue's own messages, so a small max_bytes of
		// the queue must not cause them to be rejected.
		d.MaxBytes = max(q.MaxBytes, 16*MiB)
	}
	// Record the publisher in the dead-letter queue too. Otherwise a client could publish there
	// with forged publisher properties, and a redrive would carry them into this queue.
	d.RecordPublisher = q.RecordPublisher
	return d
}

// Clone returns a deep copy of the settings.
func (q *Queue) Clone() Queue {
	c := *q
	c.Capture, c.GroupPrefetch = slices.Clone(q.Capture), slices.Clone(q.GroupPrefetch)
	return c
}

// Check reports out-of-range values and contradictory settings. The error joins one *Error for each
// problem.
func (q *Queue) Check() error {
	ps := newErrorCollector()
	checkBounds(ps, "", reflect.ValueOf(*q))
	q.check(ps, "")
	return ps.err()
}

// MaxBytesAutoKey is the JSON key that marks a max_bytes of 0 as auto. The size thus stays a
// number.
const MaxBytesAutoKey = "max_bytes_auto"

// MarshalJSON encodes the settings as an object, with durations as strings and sizes in bytes. A
// setting that was added after feature level 0 (see queueSettingLevels) is omitted if its value is
// zero, because earlier versions reject unknown keys.
func (q Queue) MarshalJSON() ([]byte, error) {
	return q.marshalFields(func(f schemaField) bool {
		level, ok := QueueSettingLevel(f.key)
		return ok && level == 0 || !f.isEmpty()
	})
}

// MarshalKeys is like MarshalJSON, but encodes exactly the settings with the given keys.
func (q *Queue) MarshalKeys(keys []string) ([]byte, error) {
	return q.marshalFields(func(f schemaField) bool { return slices.Contains(keys, f.key) })
}

func (q *Queue) marshalFields(include func(schemaField) bool) ([]byte, error) {
	b := []byte{'{'}
	for _, f := range fields(reflect.ValueOf(*q)) {
		if !include(f) {
			continue
		}
		if len(b) > 1 {
			b = append(b, ',')
		}
		value := f.value.Interface()
		switch {
		case f.value.Type() == typeDuration:
			value = format(f.value)
		case f.isAuto():
			value, b = 0, fmt.Appendf(b, "%q:true,", MaxBytesAutoKey)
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

// UnmarshalJSON sets the settings that are present in the JSON object and leaves the rest
// unchanged. Durations are strings such as "10m". Sizes are byte counts or strings such as "1GiB".
// An unknown key is an error.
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
	if raw, ok := given[MaxBytesAutoKey]; ok {
		var isAuto bool
		if delete(given, MaxBytesAutoKey); json.Unmarshal(raw, &isAuto) != nil {
			return fmt.Errorf("%s: invalid value %s (accepted: true, false)", MaxBytesAutoKey, raw)
		}
		if q.MaxBytes = Or(q.MaxBytes, 0); isAuto && q.MaxBytes == 0 {
			q.MaxBytes = Auto
		}
	}
	for key := range given {
		return fmt.Errorf("%s: unknown setting%s", key, queueKeySuggestion(key))
	}
	return nil
}

func (f schemaField) fromJSON(raw json.RawMessage) error {
	var text string
	if t := f.value.Type(); (t == typeDuration || t == typeSize) && json.Unmarshal(raw, &text) == nil {
		return assign(f.value, text)
	}
	if f.value.Type() == typeDuration || json.Unmarshal(raw, f.value.Addr().Interface()) != nil {
		return fmt.Errorf("invalid value %s (accepted: %s)", raw, f.accepted())
	}
	return nil
}
