package config

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"
)

// The settings that name a file whose content belongs to the cluster settings.
const (
	UsersKey = "access.users"
	RulesKey = "access.rules"
)

// contentsKey is the section of an export that has the content of those files, by their keys.
const contentsKey = "file_contents"

// FileContents returns the content that the configuration file has for UsersKey and RulesKey. It
// replaces the files that those settings name. The caller must not modify it.
func (c *Config) FileContents() map[string]string { return c.contents }

func (d *decoder) decodeContents(n *yaml.Node) {
	d.root.contents = map[string]string{}
	d.forEachPair(n, contentsKey, func(key string, at, value *yaml.Node) {
		var text string
		if key != UsersKey && key != RulesKey {
			d.addAt(d.originOf(at), joinKey(contentsKey, key), "unknown file; accepted: "+UsersKey+", "+RulesKey)
		} else if isNull(resolveAlias(value)) || value.Decode(&text) != nil {
			d.addAt(d.originOf(at), joinKey(contentsKey, key), "wrong type; the content must be a string, such as a block that begins with |")
		}
		d.root.contents[key] = text
	})
}

// WriteYAML writes d and the contents of its files in the format that LoadDocument reads. Secrets
// that are not references are masked; see Unmask.
func (d Document) WriteYAML(w io.Writer, contents map[string]string) error {
	p := &yamlPrinter{w: bufio.NewWriter(w), only: map[string]bool{}}
	for key := range d {
		section := ""
		for _, part := range splitKey(key) {
			section = joinKey(section, part)
			p.only[section] = true
		}
	}
	if p.section(reflect.ValueOf(d.Unresolved()).Elem(), "", 0); len(d) == 0 {
		p.w.WriteString("{}\n") // an empty file is an error
	}
	if len(contents) > 0 {
		p.w.WriteString("# This content is used instead of the named files. Remove an entry to read its file.\n")
		p.w.Write(encodeContents(contents))
	}
	return p.w.Flush()
}

// encodeContents uses block scalars, except for texts that those would alter.
func encodeContents(contents map[string]string) []byte {
	text := []byte(contentsKey + ":\n")
	for _, key := range slices.Sorted(maps.Keys(contents)) {
		var decoded map[string]string
		entry, err := yaml.Marshal(map[string]string{key: contents[key]})
		if err != nil || yaml.Unmarshal(entry, &decoded) != nil || decoded[key] != contents[key] || strings.HasSuffix(contents[key], "\n\n") || contents[key] == "\n" {
			entry = fmt.Appendf(nil, "%s: %q\n", key, contents[key])
		}
		for line := range strings.Lines(string(entry)) {
			text = append(append(text, "  "...), line...)
		}
	}
	return text
}

// Unmask replaces the masked secrets of d with their values in current. It leaves a secret masked
// if current has none that would be masked in the same way. Config.With rejects those.
func (d Document) Unmask(current Document) {
	known := current.WithoutQueues().listFields()
	for key, f := range d.WithoutQueues().listFields() {
		old, exists := known[key]
		if !exists || !f.isMasked() {
			continue
		}
		if pairs, ok := f.value.Interface().(SecretPairs); ok {
			values := old.value.Interface().(SecretPairs)
			masked := values.masked()
			for i, item := range pairs {
				if j := slices.Index(masked, item); j >= 0 {
					pairs[i], masked[j] = values[j], ""
				}
			}
			d[key] = encodeValue(f.value)
		} else if maskValue(old) == f.value.String() {
			d[key] = current[key]
		}
	}
}

var secretName = regexp.MustCompile(`(?i)^[^:=]*(authorization|key|token|secret|password)`)

// ListLiteralSecrets returns the sorted keys whose new values in next contain a secret instead of a
// reference.
func (d Document) ListLiteralSecrets(next Document) (keys []string) {
	isSecretPair := func(item string) bool { return secretName.MatchString(item) && !strings.Contains(item, "${") }
	for key, f := range next.WithoutQueues().listFields() {
		isLiteral := false
		switch value := f.value.Interface().(type) {
		case Secret:
			isLiteral = value.String() == hidden
		case SecretPairs:
			isLiteral = slices.ContainsFunc(value, isSecretPair)
		case URL:
			if u, err := url.Parse(string(value)); err == nil {
				_, isLiteral = u.User.Password()
				isLiteral = isLiteral || slices.ContainsFunc(strings.Split(u.RawQuery, "&"), func(item string) bool {
					return isSecretPair(item) && !strings.HasPrefix(item, "sslkey=")
				})
			}
		}
		if isLiteral && d[key] != next[key] {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}
