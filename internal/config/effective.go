package config

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"strings"
)

// Setting is one setting of a configuration, prepared for display and comparison.
type Setting struct {
	Key   string // full name, such as limits.max_inflight
	Scope string // cluster or node
	Value string // with secrets masked, or their references
	// Digest is a hash of the value, which allows secret values to be compared too. It must not be
	// shown, because a weak secret could be guessed from it.
	Digest string
	// Changed reports whether the value differs from the default, which is then in Default. The
	// default of a declared queue's setting is its value in queues.defaults.
	Changed bool
	Default string
	Items   []string // of a list, with secrets masked
}

// ListSettings returns all settings of c, in the order of the schema.
func (c *Config) ListSettings() (list []Setting) {
	c.walk(func(key string, f schemaField, usual reflect.Value) {
		if !usual.IsValid() {
			return
		}
		s := Setting{Key: key, Scope: f.scope(), Value: maskValue(f), Digest: digestOf(key, f.value), Changed: format(f.value) != format(usual)}
		if given := c.given[key]; given.digest == s.Digest {
			s.Value = given.reference
		}
		switch items := f.value.Interface().(type) {
		case []string:
			s.Items = items
		case SecretPairs:
			s.Items = items.masked()
		}
		if s.Changed {
			s.Default = maskValue(schemaField{value: usual})
		}
		list = append(list, s)
	})
	return list
}

func digestOf(key string, v reflect.Value) string {
	digest := sha256.Sum256([]byte(key + "=" + format(v)))
	return hex.EncodeToString(digest[:8])
}

// defaultsOf returns the default settings of an entry. Those of a listener depend on its type.
func (c *Config) defaultsOf(name string, entry reflect.Value) reflect.Value {
	switch e := entry.Interface().(type) {
	case Listener:
		e = defaultListener(e.Type)
		e.Type = TypeMQTT
		return reflect.ValueOf(e)
	case Queue:
		return reflect.ValueOf(c.Queues.inheritedBy(name))
	}
	return c.newEntry(entry.Type())
}

// maskValue formats a setting with its secrets masked.
func maskValue(f schemaField) string {
	switch x := f.value.Interface().(type) {
	case Secret, URL, SecretPairs:
		return fmt.Sprint(x)
	}
	return format(f.value)
}

// A Description documents a setting.
type Description struct {
	Key      string   `json:"key" doc:"A * stands for the name of an entry."`
	Scope    string   `json:"scope" enum:"cluster,node"`
	Restart  bool     `json:"restart,omitempty" doc:"Whether a change takes effect only when a node restarts."`
	Kind     string   `json:"kind" enum:"number,size,duration,text,list,true|false"`
	Choices  []string `json:"choices,omitempty"`
	Accepted string   `json:"accepted"`
	Default  string   `json:"default,omitempty"`
	Text     string   `json:"text" doc:"The complete reference text."`
	Label    string   `json:"label,omitempty" doc:"Readable name. Only common settings and those of connectors have one."`
	Help     string   `json:"help" doc:"One line that explains the setting."`
	Example  string   `json:"example,omitempty"`
	Common   bool     `json:"common,omitempty" doc:"Whether the setting is one of those that are changed most often."`
}

// Describe returns the descriptions of all settings, in the order of the schema.
func Describe() (all []Description) {
	forEachSetting(func(key string, f schemaField) { all = append(all, f.describe(key)) })
	return all
}

func (f schemaField) describe(key string) Description {
	choices := strings.FieldsFunc(cmp.Or(f.tag.Get("one"), f.tag.Get("choices")), func(r rune) bool { return r == '|' })
	firstSentence, _, _ := strings.Cut(f.doc, ". ")
	return Description{
		Key: key, Scope: f.scope(), Restart: !f.isReloadable, Kind: f.kind(), Choices: choices, Accepted: f.accepted(), Default: maskValue(f), Text: f.doc,
		Label: f.tag.Get("label"), Help: cmp.Or(f.tag.Get("help"), strings.TrimSuffix(firstSentence, ".")+"."), Example: f.tag.Get("example"),
		Common: f.tag.Get("label") != "" && !strings.Contains(key, "*"),
	}
}

func (f schemaField) scope() string {
	if f.isOfCluster {
		return "cluster"
	}
	return "node"
}
