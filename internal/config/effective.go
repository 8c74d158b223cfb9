package config

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"path"
	"reflect"
	"slices"
)

// Setting is one setting of a configuration, prepared for display and comparison.
type Setting struct {
	Key   string // full name, such as limits.max_inflight
	Value string // with secrets masked
	// Digest is a hash of the value, which allows secret values to be compared too. It must not be
	// shown, because a weak secret could be guessed from it.
	Digest string
	// Changed reports whether the value differs from the default, which is then in Default. The
	// default of a declared queue's setting is its value in queues.defaults.
	Changed bool
	Default string
}

// ListSettings returns all settings of c, in the order of the schema.
func (c *Config) ListSettings() []Setting {
	return c.appendSettings(nil, reflect.ValueOf(c).Elem(), reflect.ValueOf(Default().Completed()).Elem(), "")
}

// appendSettings appends the settings of a section. defaults has the same type as section.
func (c *Config) appendSettings(list []Setting, section, defaults reflect.Value, above string) []Setting {
	usual := fields(defaults)
	for i, f := range fields(section) {
		switch key := joinKey(above, f.key); f.value.Kind() {
		case reflect.Struct:
			list = c.appendSettings(list, f.value, usual[i].value, key)
		case reflect.Map:
			for _, name := range entryNames(f.value) {
				entry := f.value.MapIndex(reflect.ValueOf(name))
				list = c.appendSettings(list, entry, c.defaultsOf(entry), joinKey(key, name))
			}
		default:
			digest := sha256.Sum256([]byte(key + "=" + format(f.value)))
			s := Setting{Key: key, Value: maskValue(f), Digest: hex.EncodeToString(digest[:8])}
			s.Changed = format(f.value) != format(usual[i].value)
			if s.Changed {
				s.Default = maskValue(usual[i])
			}
			list = append(list, s)
		}
	}
	return list
}

// defaultsOf returns the default settings of a list entry. Those of a listener depend on its type.
func (c *Config) defaultsOf(entry reflect.Value) reflect.Value {
	l, ok := entry.Interface().(Listener)
	if !ok {
		return c.newEntry(entry.Type())
	}
	l = defaultListener(l.Type)
	l.Type = TypeMQTT
	return reflect.ValueOf(l)
}

// maskValue formats a setting with its secrets masked.
func maskValue(f schemaField) string {
	switch x := f.value.Interface().(type) {
	case Secret, URL, SecretPairs:
		return fmt.Sprint(x)
	}
	return format(f.value)
}

// perNodeSettings holds patterns for the settings that normally differ between the nodes of a
// cluster: names, addresses, file locations and sizing.
var perNodeSettings = []string{
	"node.*", "log.*", "network.*", "telemetry.*", "cluster.address", "cluster.advertise", "cluster.join", "admin.address", "admin.pprof",
	"admin.oidc.url", "*.address", "*.cert", "*.key", "*.ca", "*.client_ca", "*.max_connections", "*_file", "*_files", "access.users", "access.rules",
	"access.crl", "access.jwt.keys", "mqtt.server_reference", "queues.read_cache",
	"quotas.*", // the catalog replicates them
}

// IsPerNode reports whether a setting normally differs between the nodes of a cluster.
func IsPerNode(key string) bool {
	return slices.ContainsFunc(perNodeSettings, func(pattern string) bool {
		matched, _ := path.Match(pattern, key) // the patterns are valid
		return matched
	})
}
