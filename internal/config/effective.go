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
}

// ListSettings returns all settings of c, in the order of the schema.
func (c *Config) ListSettings() []Setting { return appendSettings(nil, reflect.ValueOf(c).Elem(), "") }

func appendSettings(list []Setting, section reflect.Value, above string) []Setting {
	for _, f := range fields(section) {
		switch key := joinKey(above, f.key); f.value.Kind() {
		case reflect.Struct:
			list = appendSettings(list, f.value, key)
		case reflect.Map:
			for _, name := range entryNames(f.value) {
				list = appendSettings(list, f.value.MapIndex(reflect.ValueOf(name)), joinKey(key, name))
			}
		default:
			digest := sha256.Sum256([]byte(key + "=" + format(f.value)))
			list = append(list, Setting{key, maskValue(f), hex.EncodeToString(digest[:8])})
		}
	}
	return list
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
