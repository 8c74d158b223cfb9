package config

import "reflect"

// queueSettingLevels maps every queue setting to the feature level that introduced it (see package
// feature). When you add a setting, give it a level that has not been released yet. The zero value
// of the new setting must be its default, and must select the behavior of earlier versions.
var queueSettingLevels = map[string]int{
	"partitions": 0, "partition_key": 0, "replication_factor": 0, "min_isr": 0, "replica_sync": 0, "capture": 0,
	"retention": 0, "max_age": 0, "max_bytes": 0, "max_depth": 0, "overflow": 0, "prefetch": 0, "group_prefetch": 0,
	"group_expiry": 0, "lease": 0, "max_deliveries": 0, "backoff": 0, "max_backoff": 0, "dispatch": 0,
	"dedup_window": 0, "max_message_size": 0, "paused": 0, "record_publisher": 0,
}

// QueueSettingLevel returns the feature level that introduced the queue setting with the given key.
// ok is false if the setting has not been assigned one.
func QueueSettingLevel(key string) (level int, ok bool) {
	level, ok = queueSettingLevels[key]
	return level, ok
}

// QueueKeys returns the keys of all queue settings.
func QueueKeys() []string {
	var list []string
	// Use reflection directly instead of calling fields(), whose first call is slow because it
	// parses the schema source.
	for f := range reflect.TypeFor[Queue]().Fields() {
		list = append(list, f.Tag.Get("yaml"))
	}
	return list
}

// NonZeroKeys returns the keys of the settings that are neither zero nor an empty list.
func (q *Queue) NonZeroKeys() []string {
	var list []string
	for _, f := range fields(reflect.ValueOf(*q)) {
		if !f.isEmpty() {
			list = append(list, f.key)
		}
	}
	return list
}

// isEmpty reports whether the field is zero or an empty list.
func (f schemaField) isEmpty() bool {
	return f.value.IsZero() || f.value.Kind() == reflect.Slice && f.value.Len() == 0
}
