package config

import (
	"fmt"
	"reflect"
	"slices"
)

// An entry is what a section holds whose keys are names that the user chose: a listener, a quota, a
// queue. These functions know what differs between them.

// newEntry gives the entry that settings are laid over, of the type of a section's entries.
func (c *Config) newEntry(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	switch t {
	case reflect.TypeFor[Queue]():
		v.Set(reflect.ValueOf(c.Queues.Defaults.Clone()))
	case reflect.TypeFor[Listener]():
		v.Set(reflect.ValueOf(defaultListener("")))
	case reflect.TypeFor[Connector]():
		v.Set(reflect.ValueOf(defaultConnector()))
	}
	return v
}

// badEntry says why an entry may not be called so, or nothing.
func badEntry(t reflect.Type, name string) string {
	switch t {
	case reflect.TypeFor[Queue]():
		return badQueueName(name)
	case reflect.TypeFor[Quota]():
		return badName("a quota", name)
	case reflect.TypeFor[HistoryTopics]():
		return badName("an entry", name)
	case reflect.TypeFor[Connector]():
		return badName("a connector", name)
	}
	return badName("a listener", name)
}

// badQueueName says why a queue may not be called so, or nothing.
func badQueueName(name string) string {
	for _, r := range name {
		if !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '.' || r == '_' || r == '-') {
			name = ""
			break
		}
	}
	if name == "" || name == "." || name == ".." || len(name) > 128 {
		return "a queue's name is 1 to 128 of A-Z a-z 0-9 . _ -"
	}
	return ""
}

// entryNames gives the keys of a section of entries in a stable order.
func entryNames(v reflect.Value) []string {
	var names []string
	for _, k := range v.MapKeys() {
		names = append(names, k.String())
	}
	slices.Sort(names)
	return names
}

// check finds settings of queues that contradict each other, or that a node without a cluster
// cannot keep.
func (q *Queues) check(ps *errorCollector, alone bool) {
	q.Defaults.check(ps, "queues.defaults")
	if alone {
		q.Defaults.checkReplicas(ps, "queues.defaults")
	}
	all := reflect.ValueOf(q.Declared)
	for _, name := range entryNames(all) {
		key := "queues.declared." + name
		if reason := badQueueName(name); reason != "" {
			ps.with(key, reason)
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
			ps.with(join(key, setting), fmt.Sprintf("%d: a node without cluster.address is alone, and keeps one replica: leave this out, or see docs/clustering.md", n))
		}
	}
}

func (q *Queue) check(ps *errorCollector, key string) {
	if q.Retention == "log" && q.Overflow == "drop_oldest" {
		ps.with(join(key, "overflow"), "has no meaning with retention log, which always drops the oldest")
	}
	if q.MaxBackoff > 0 && q.MaxBackoff < q.Backoff {
		ps.with(join(key, "max_backoff"), "shorter than backoff")
	}
	if q.ReplicationFactor > 0 && q.MinISR > q.ReplicationFactor {
		ps.with(join(key, "min_isr"), fmt.Sprintf("%d is more than there are replicas, %d", q.MinISR, q.ReplicationFactor))
	}
}
