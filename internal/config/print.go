package config

import (
	"bufio"
	"fmt"
	"io"
	"reflect"
	"strings"

	"go.yaml.in/yaml/v4"
)

// WriteYAML writes all settings in the format that Load reads. If comments is true, each setting is
// preceded by its documentation. Secrets are masked, or omitted if they are not set.
func (c *Config) WriteYAML(w io.Writer, comments bool) error {
	p := &yamlPrinter{w: bufio.NewWriter(w), comments: comments}
	p.section(reflect.ValueOf(c).Elem(), "", 0)
	return p.w.Flush()
}

type yamlPrinter struct {
	w        *bufio.Writer // write errors are sticky and returned by Flush
	comments bool
	only     map[string]bool // selects the keys and sections, unless it is nil
}

func (p *yamlPrinter) section(v reflect.Value, path string, depth int) {
	indent := strings.Repeat("  ", depth)
	for i, f := range fields(v) {
		key := joinKey(path, f.key)
		if p.only != nil && !p.only[key] {
			continue
		}
		if p.comments && (i > 0 || depth > 0) {
			p.w.WriteByte('\n')
		}
		if p.comments {
			p.comment(f, indent)
		}
		switch f.value.Kind() {
		case reflect.Struct:
			fmt.Fprintf(p.w, "%s%s:\n", indent, f.key)
			p.section(f.value, key, depth+1)
		case reflect.Map:
			fmt.Fprintf(p.w, "%s%s:\n", indent, f.key)
			p.entries(f.value, key, depth+1)
		default:
			if !f.isEmptyText() || f.allowsEmpty() {
				fmt.Fprintf(p.w, "%s%s: %s\n", indent, f.key, scalar(f))
			} else if p.comments {
				// Print the key as a comment, because Load would reject the empty value.
				fmt.Fprintf(p.w, "%s# %s:\n", indent, f.key)
			}
		}
	}
}

func (p *yamlPrinter) entries(all reflect.Value, path string, depth int) {
	for _, name := range entryNames(all) {
		fmt.Fprintf(p.w, "%s%s:\n", strings.Repeat("  ", depth), name)
		p.section(all.MapIndex(reflect.ValueOf(name)), joinKey(path, name), depth+1)
	}
}

func (p *yamlPrinter) comment(f schemaField, indent string) {
	for _, line := range wrap(f.doc, 100-len(indent)) {
		fmt.Fprintf(p.w, "%s# %s\n", indent, line)
	}
	if f.value.Kind() != reflect.Struct && f.value.Kind() != reflect.Map {
		fmt.Fprintf(p.w, "%s# Accepted: %s.\n", indent, f.accepted())
	}
}

// scalar formats the value of a setting as YAML, quoting it where necessary. Secrets are redacted.
func scalar(f schemaField) string {
	var value any = maskValue(f)
	switch {
	case f.value.Kind() == reflect.Slice:
		text, err := yaml.Marshal(&yaml.Node{Kind: yaml.SequenceNode, Style: yaml.FlowStyle, Content: items(f)})
		if err != nil {
			panic(err) // unreachable: a list of scalars always marshals
		}
		return strings.TrimSpace(string(text))
	case f.value.Kind() == reflect.String:
	default:
		return format(f.value)
	}
	text, err := yaml.Marshal(value)
	if err != nil {
		panic(err) // unreachable: a string always marshals
	}
	return strings.TrimSpace(string(text))
}

func items(list schemaField) []*yaml.Node {
	nodes := []*yaml.Node{}
	all, _ := list.value.Interface().([]string)
	if pairs, ok := list.value.Interface().(SecretPairs); ok {
		all = pairs.masked()
	}
	for _, s := range all {
		n := &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: s}
		if mapping := parseRouteMapping(s); mapping != nil && list.tag.Get("routes") != "" {
			n = mapping
		}
		nodes = append(nodes, n)
	}
	return nodes
}

// wrap breaks text into lines of at most width bytes.
func wrap(text string, width int) []string {
	var lines []string
	line := ""
	for word := range strings.FieldsSeq(text) {
		if line != "" && len(line)+1+len(word) > width {
			lines = append(lines, line)
			line = ""
		}
		if line != "" {
			line += " "
		}
		line += word
	}
	if line != "" {
		lines = append(lines, line)
	}
	return lines
}
