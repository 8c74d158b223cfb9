package config

import (
	"regexp"
	"slices"
	"strings"
)

// These variables begin with MILLRACE_ but are not settings, so they must not be reported as
// misspelled settings. Some are read directly by the CLI commands. Kubernetes injects the rest for
// a Service whose name begins with millrace.
var (
	commandVariables          = []string{"CONFIG", "BROKER", "PASSWORD", "ADMIN_URL", "ADMIN_TOKEN"}
	kubernetesServiceVariable = regexp.MustCompile(`(^|_)(SERVICE_(HOST|PORT(_.+)?)|PORT(_\d+_[A-Z]+(_(PROTO|PORT|ADDR))?)?)$`)
)

// envVariable returns the name of the environment variable for the setting with the given key.
func envVariable(key string) string {
	return envPrefix + strings.ToUpper(strings.ReplaceAll(key, ".", "__"))
}

// suggestSetting returns the key of the setting that the variable MILLRACE_<name> was probably
// meant to set, or "" if it resembles no setting. name contains no double underscore.
func suggestSetting(name string) string {
	if slices.Contains(commandVariables, name) || kubernetesServiceVariable.MatchString(name) {
		return ""
	}
	word := strings.ToLower(name)
	// Index each key under two spellings: the full key with its dots replaced by underscores, and
	// its last component alone.
	byName := map[string]string{}
	var names []string
	forEachSetting(func(key string, f schemaField) {
		flat := strings.ReplaceAll(key, ".", "_")
		// A * in the key stands for a user-chosen entry name. If word matches the text before and
		// after the *, use the middle of word as that name.
		if before, after, ok := strings.Cut(flat, "*"); ok {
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
	return byName[closestMatch(word, names)]
}
