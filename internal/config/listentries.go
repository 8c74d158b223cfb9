package config

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// An entry is an element of a section whose keys are user-chosen names, such as a listener, a quota
// or a declared queue. The functions in this file handle the differences between entry types.

// newEntry returns a settable entry of type t that holds the defaults for that type.
func (c *Config) newEntry(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	switch t {
	case reflect.TypeFor[Queue]():
		v.Set(reflect.ValueOf(c.Queues.Defaults.Clone()))
	case reflect.TypeFor[Listener]():
		v.Set(reflect.ValueOf(defaultListener("")))
	case reflect.TypeFor[Connector]():
		v.Set(reflect.ValueOf(DefaultConnector()))
	}
	return v
}

// inheritQueueDefaults gives each declared queue the final queues.defaults for the settings that it
// omits. A variable or a flag may have changed them since newEntry. A dead-letter queue derives
// them from its source instead.
func (c *Config) inheritQueueDefaults(ps *errorCollector) {
	// In sorted order, a source queue is complete before its dead-letter queue inherits from it.
	for _, name := range slices.Sorted(maps.Keys(c.Queues.Declared)) {
		q, defaults := c.Queues.Declared[name], fields(reflect.ValueOf(c.Queues.inheritedBy(name)))
		for i, f := range fields(reflect.ValueOf(&q).Elem()) {
			if !ps.isPresent("queues.declared." + name + "." + f.key) {
				f.value.Set(defaults[i].value)
			}
		}
		c.Queues.Declared[name] = q
	}
}

// inheritedBy returns the defaults of a declared queue.
func (q *Queues) inheritedBy(name string) Queue {
	source, isDeadLetterQueue := strings.CutSuffix(name, DeadLetterSuffix)
	if declared, ok := q.Declared[source]; isDeadLetterQueue && ok {
		return declared.ForDeadLetters()
	} else if isDeadLetterQueue {
		return q.Defaults.ForDeadLetters()
	}
	return q.Defaults.Clone()
}

// entryNameProblem returns the reason why name is not valid for an entry of type t, or "" if it is
// valid.
func entryNameProblem(t reflect.Type, name string) string {
	switch t {
	case reflect.TypeFor[Queue]():
		return queueNameProblem(name)
	case reflect.TypeFor[Quota]():
		return nameProblem("a quota", name)
	case reflect.TypeFor[HistoryTopics]():
		return nameProblem("an entry", name)
	case reflect.TypeFor[Connector]():
		return nameProblem("a connector", name)
	}
	return nameProblem("a listener", name)
}

// queueNameProblem returns the reason why name is not a valid queue name, or "" if it is valid.
// queueNameProblem is like localNameProblem, but also allows the form TENANT:NAME.
func queueNameProblem(name string) string {
	if owner, local, ok := strings.Cut(name, ":"); ok {
		return cmp.Or(localNameProblem(owner), localNameProblem(local))
	}
	return localNameProblem(name)
}

func localNameProblem(name string) string {
	for _, r := range name {
		if !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '.' || r == '_' || r == '-') {
			name = ""
			break
		}
	}
	if name == "" || name == "." || name == ".." || len(name) > 128 {
		return "a queue name must be 1 to 128 characters from A-Z a-z 0-9 . _ -"
	}
	return ""
}

// entryNames returns the keys of the map v, sorted.
func entryNames(v reflect.Value) []string {
	var names []string
	for _, k := range v.MapKeys() {
		names = append(names, k.String())
	}
	slices.Sort(names)
	return names
}

// check validates the queue defaults and the declared queues. If the node is standalone, it also
// rejects settings that require more than one replica.
func (q *Queues) check(ps *errorCollector, alone bool) {
	q.Defaults.check(ps, "queues.defaults")
	if alone {
		q.Defaults.checkReplicas(ps, "queues.defaults")
	}
	all := reflect.ValueOf(q.Declared)
	for _, name := range entryNames(all) {
		key := "queues.declared." + name
		if reason := queueNameProblem(name); reason != "" {
			ps.add(key, reason)
		}
		d := q.Declared[name]
		checkBounds(ps, key, reflect.ValueOf(d))
		d.check(ps, key)
		if alone {
			d.checkReplicas(ps, key)
		}
	}
}

func (q *Queue) checkReplicas(ps *errorCollector, key string) {
	for setting, n := range map[string]int{"replication_factor": q.ReplicationFactor, "min_isr": q.MinISR} {
		if n > 1 {
			ps.add(joinKey(key, setting), fmt.Sprintf("%d replicas require a cluster, but cluster.address is not set; remove this setting, or see docs/high-availability/clustering.md", n))
		}
	}
}

func (q *Queue) check(ps *errorCollector, key string) {
	if q.Retention == "log" && q.Overflow == "drop_oldest" {
		ps.add(joinKey(key, "overflow"), "does not apply when 'retention' is 'log', because such a queue always drops the oldest messages; remove this setting")
	}
	if q.MaxBackoff > 0 && q.MaxBackoff < q.Backoff {
		ps.add(joinKey(key, "max_backoff"), "must not be shorter than the 'backoff' setting")
	}
	if q.ReplicationFactor > 0 && q.MinISR > q.ReplicationFactor {
		ps.add(joinKey(key, "min_isr"), fmt.Sprintf("%d must not exceed replication_factor (%d)", q.MinISR, q.ReplicationFactor))
	}
}
