package config

import (
	"regexp"
	"slices"
	"strings"
)

// Variables that begin as ours do and are no settings: those that the commands read themselves, and
// those that Kubernetes makes for a service whose name begins with millrace.
var (
	commandVariables  = []string{"CONFIG", "BROKER", "PASSWORD", "ADMIN_URL", "ADMIN_TOKEN"}
	serviceOfACluster = regexp.MustCompile(`(^|_)(SERVICE_(HOST|PORT(_.+)?)|PORT(_\d+_[A-Z]+(_(PROTO|PORT|ADDR))?)?)$`)
)

// variable is the name of the environment variable of a setting.
func variable(key string) string {
	return envPrefix + strings.ToUpper(strings.ReplaceAll(key, ".", "__"))
}

// meant gives the key of the setting that whoever wrote MILLRACE_ and name without two underscores
// most likely meant; nothing when it looks like none.
func meant(name string) string {
	if slices.Contains(commandVariables, name) || serviceOfACluster.MatchString(name) {
		return ""
	}
	word := strings.ToLower(name)
	// keys, by how they look with single underscores, with their section or without
	byName := map[string]string{}
	var names []string
	everySetting(func(key string, f schemaField) {
		flat := strings.ReplaceAll(key, ".", "_")
		if before, after, ok := strings.Cut(flat, "*"); ok { // the user's own name is between them
			if middle, ok := strings.CutPrefix(word, before); ok && strings.HasSuffix(middle, after) && len(middle) > len(after) {
				flat, key = word, strings.Replace(key, "*", strings.TrimSuffix(middle, after), 1)
			}
		}
		for _, n := range []string{flat, f.key} {
			if _, taken := byName[n]; !taken && strings.Contains(n, "_") {
				byName[n] = key
				names = append(names, n)
			}
		}
	})
	if key, ok := byName[word]; ok {
		return key
	}
	return byName[nearestOf(word, names)]
}
