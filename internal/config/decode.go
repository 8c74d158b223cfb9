package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/platform/yamlcheck"
)

// A decoder applies the settings of one YAML document to a Config.
type decoder struct {
	root   *Config
	source string
	*errorCollector
}

// decode applies the YAML in text to c and adds any errors to ps. source names the text in errors.
func decode(c *Config, source string, text []byte, ps *errorCollector) {
	d := &decoder{c, source, ps}
	text = []byte(textfile.Decode(string(text)))
	reader := yaml.NewDecoder(bytes.NewReader(text))
	var document yaml.Node
	switch err := reader.Decode(&document); {
	case errors.Is(err, io.EOF):
		return // an empty file sets nothing
	case err != nil:
		d.addSyntaxError(err, text)
		return
	}
	var second yaml.Node
	if err := reader.Decode(&second); err == nil {
		d.addAt(d.originOf(&second), "", "found a second YAML document; the file must contain only one")
	} else if !errors.Is(err, io.EOF) {
		d.addSyntaxError(err, text)
	}
	if n := resolveAlias(document.Content[0]); n.Kind != yaml.MappingNode && !isNull(n) {
		d.addAt(d.originOf(n), "", "not a Millrace configuration: expected YAML sections such as \"limits:\"; run `millrace config print --defaults` for an example")
		return
	}
	if d.refuseTags(document.Content[0]) || isNull(resolveAlias(document.Content[0])) {
		return
	}
	d.decodeSection(document.Content[0], reflect.ValueOf(c).Elem(), "")
}

// addSyntaxError records an error of the YAML parser, with its line number if it has one.
func (d *decoder) addSyntaxError(err error, text []byte) {
	line, reason := 0, err.Error()
	if e, ok := errors.AsType[*yaml.LoadError](err); ok {
		// The parser places an unexpected end of the text after its last line.
		lastLine := 1 + bytes.Count(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
		line, reason = min(e.Mark.Line, lastLine), e.Message
	}
	d.addAt(settingOrigin{d.source, line}, "", "invalid YAML: "+reason+yamlcheck.SyntaxHint(reason, text))
}

func (d *decoder) originOf(n *yaml.Node) settingOrigin { return settingOrigin{d.source, n.Line} }

func joinKey(above, key string) string {
	if above == "" {
		return key
	}
	return above + "." + key
}

// forEachPair calls visit with each key and value of a YAML mapping. It records an error if n is
// not a mapping, and for each duplicate or non-scalar key.
func (d *decoder) forEachPair(n *yaml.Node, path string, visit func(key string, at, value *yaml.Node)) {
	n = resolveAlias(n)
	if isNull(n) {
		return // an empty section, such as "limits:"
	}
	if n.Kind != yaml.MappingNode {
		d.addAt(d.originOf(n), path, "expected a section of key: value settings")
		return
	}
	seen := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		at, key := n.Content[i], n.Content[i].Value
		if at.Kind != yaml.ScalarNode {
			d.addAt(d.originOf(at), path, "a key must be a string, not a list or mapping")
			continue
		}
		if line, twice := seen[key]; twice {
			d.addAt(d.originOf(at), joinKey(path, key), fmt.Sprintf("duplicate key; first set on line %d", line))
			continue
		}
		seen[key] = at.Line
		visit(key, at, n.Content[i+1])
	}
}

// decodeSection decodes a YAML mapping into the struct v.
func (d *decoder) decodeSection(n *yaml.Node, v reflect.Value, path string) {
	d.setOrigin(path, d.originOf(n))
	known := fields(v)
	// Postpone the maps of named entries, such as queues.declared, until the other keys are
	// decoded. Declared queues inherit from queues.defaults, which may come later in the same
	// section.
	var entries []func()
	d.forEachPair(n, path, func(key string, at, value *yaml.Node) {
		if path == "" && key == contentsKey {
			d.decodeContents(value)
			return
		}
		for _, f := range known {
			if f.key == key {
				d.setOrigin(joinKey(path, key), d.originOf(at))
				if f.value.Kind() == reflect.Map {
					entries = append(entries, func() { d.decodeEntries(value, f.value, joinKey(path, key)) })
					return
				}
				before := len(d.all)
				d.decodeField(value, f, joinKey(path, key))
				if reason := f.givenProblem(); reason != "" && len(d.all) == before && !(d.allowsMasked && f.isMasked()) {
					d.addAt(d.originOf(at), joinKey(path, key), reason)
				}
				return
			}
		}
		d.addAt(d.originOf(at), joinKey(path, key), unknownKeyReason(key, path, v))
	})
	for _, decode := range entries {
		decode()
	}
}

func (d *decoder) decodeField(n *yaml.Node, f schemaField, path string) {
	switch {
	case f.value.Kind() == reflect.Struct:
		d.decodeSection(n, f.value, path)
	case f.tag.Get("routes") != "" && resolveAlias(n).Kind == yaml.SequenceNode:
		d.decodeRoutes(n, f.value, path)
	case f.tag.Get("pairs") != "" && resolveAlias(n).Kind == yaml.MappingNode:
		list := []string{}
		d.forEachPair(n, path, func(key string, at, value *yaml.Node) {
			value = resolveAlias(value)
			if value.Kind != yaml.ScalarNode || isNull(value) {
				d.addAt(d.originOf(at), joinKey(path, key), "wrong type; the value must be a string")
			}
			list = append(list, key+": "+value.Value)
		})
		f.value.Set(reflect.ValueOf(list))
	case f.tag.Get("list") != "" && resolveAlias(n).Kind == yaml.SequenceNode:
		var items []string // stored as one string, separated by commas
		d.decodeField(n, schemaField{value: reflect.ValueOf(&items).Elem()}, path)
		f.value.SetString(strings.Join(items, ","))
	case f.value.Kind() == reflect.Slice && resolveAlias(n).Kind == yaml.SequenceNode:
		list := []string{}
		for _, item := range resolveAlias(n).Content {
			item = resolveAlias(item)
			if item.Kind != yaml.ScalarNode || isNull(item) {
				d.addAt(d.originOf(item), path, "wrong type; every list item must be a string")
				return
			}
			d.refuseBoolean(item, path)
			list = append(list, item.Value)
		}
		f.value.Set(reflect.ValueOf(list))
	default:
		d.decodeScalar(n, f, path)
	}
}

func (d *decoder) decodeScalar(n *yaml.Node, f schemaField, path string) {
	n = resolveAlias(n)
	quoted := n.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle) != 0
	wantsPlain := f.value.Kind() == reflect.Bool || f.value.Kind() == reflect.Int && n.Value != autoText
	switch {
	case n.Kind != yaml.ScalarNode || f.value.Kind() == reflect.Slice:
		d.addAt(d.originOf(n), path, "wrong type; accepted: "+f.accepted())
	case isNull(n):
		d.addAt(d.originOf(n), path, "missing value; accepted: "+f.accepted())
	case quoted && wantsPlain:
		d.addAt(d.originOf(n), path, fmt.Sprintf("wrong type: %q is a quoted string; remove the quotes (accepted: %s)", n.Value, f.accepted()))
	case f.value.Kind() == reflect.String && !strings.Contains(f.tag.Get("one"), "true") && d.refuseBoolean(n, path):
	default:
		if err := assign(f.value, n.Value); err != nil {
			d.addAt(d.originOf(n), path, err.Error()+" (accepted: "+f.accepted()+")")
		}
	}
}

// refuseBoolean adds an error if n, which must be a name or other text, is a boolean. It reports
// whether it did. Helm and other tools for YAML 1.1 write a boolean for a name such as y or off.
func (d *decoder) refuseBoolean(n *yaml.Node, path string) bool {
	isBoolean := n.Kind == yaml.ScalarNode && n.ShortTag() == "!!bool"
	if isBoolean {
		d.addAt(d.originOf(n), path, "wrong type: "+n.Value+" is a boolean; put the text in quotes (Helm also reads y, n, yes, no, on and off as booleans)")
	}
	return isBoolean
}

// decodeEntries decodes a section whose keys are user-chosen names, such as listeners. It replaces
// all existing entries.
func (d *decoder) decodeEntries(n *yaml.Node, into reflect.Value, path string) {
	into.Set(reflect.MakeMap(into.Type()))
	if resolveAlias(n).Kind == yaml.SequenceNode {
		d.addAt(d.originOf(n), path, `expected named entries, not a list; write each entry as "NAME:" followed by its indented settings, without a leading "-"`)
		return
	}
	t := into.Type().Elem()
	d.forEachPair(n, path, func(name string, at, value *yaml.Node) {
		if v := resolveAlias(value); v.Kind == yaml.ScalarNode && v.Value == off {
			return
		}
		if reason := entryNameProblem(t, name); reason != "" {
			d.addAt(d.originOf(at), joinKey(path, name), reason)
			return
		}
		entry := d.root.newEntry(t)
		d.decodeSection(value, entry, joinKey(path, name))
		d.setOrigin(joinKey(path, name), d.originOf(at))
		into.SetMapIndex(reflect.ValueOf(name), entry)
	})
}

// off is the value that removes a listener when it is used in place of the listener's settings.
const off = "off"

// nameProblem returns the reason why name is not valid for a listener, quota, connector or history
// entry, or "" if it is valid. The first argument names the kind of entry for the message.
func nameProblem(what, name string) string {
	for _, r := range name {
		if !(r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '_' || r == '-') {
			name = ""
			break
		}
	}
	if name == "" || len(name) > 64 {
		return what + " name must be 1 to 64 characters from a-z 0-9 _ -"
	}
	return ""
}

// unknownKeyReason returns the error text for a key that the section does not have. The text
// suggests a similar key, or the same key in another section. If there is nothing to suggest, it
// lists the valid keys.
func unknownKeyReason(key, path string, section reflect.Value) string {
	if near := closestMatch(key, keys(section)); near != "" {
		return "unknown setting; closest match: " + near
	}
	if parts := strings.Split(path, "."); len(parts) == 3 && parts[0] == "quotas" {
		var scopes []string
		for _, s := range fields(reflect.ValueOf(&Quota{}).Elem()) {
			if s.value.Kind() == reflect.Struct && slices.Contains(keys(s.value), key) {
				scopes = append(scopes, "quotas."+parts[1]+"."+s.key)
			}
		}
		if len(scopes) > 0 {
			return "this setting is not valid in this section of the quota; move it to " + strings.Join(scopes, " or ")
		}
	}
	for _, s := range fields(reflect.ValueOf(Default()).Elem()) {
		if s.value.Kind() != reflect.Struct {
			continue
		}
		for _, k := range keys(s.value) {
			if k == key && s.key != path {
				return "unknown setting; closest match: " + s.key + "." + k
			}
		}
	}
	return "unknown setting; valid keys in this section: " + strings.Join(keys(section), ", ")
}

// resolveAlias follows YAML aliases and returns the node that they refer to.
func resolveAlias(n *yaml.Node) *yaml.Node {
	for n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	return n
}

func isNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == "!!null" }
