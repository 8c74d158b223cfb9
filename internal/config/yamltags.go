package config

import (
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
	"github.com/millrace-mq/millrace/internal/platform/yamlcheck"
)

// YAML tags are refused wherever settings are entered. A stored route that has a tag keeps its
// meaning, which ignores the tag, so that the stored settings still open.

const errTag = yamlcheck.TagReason + `; for a secret, write ${env:NAME} or ${file:PATH} (see "YAML tags" in CHANGELOG.md)`

// refuseTags records an error for each tag at and below n, and reports whether there was any.
func (d *decoder) refuseTags(n *yaml.Node) (found bool) {
	for _, tagged := range yamlcheck.FindTags(n) {
		if !isBinaryContent(n, tagged) {
			d.addAt(d.originOf(tagged), "", errTag)
			found = true
		}
	}
	return found
}

// isBinaryContent reports whether n is the content of a file that is not valid UTF-8, as an export
// writes it.
func isBinaryContent(root, n *yaml.Node) bool {
	if n.Tag != "!!binary" || root.Kind != yaml.MappingNode {
		return false
	}
	for pair := range slices.Chunk(root.Content, 2) {
		if pair[0].Value == contentsKey && slices.Contains(pair[1].Content, n) {
			return true
		}
	}
	return false
}

// routesHaveTag reports whether text, a route or a YAML list of routes, has a tag.
func routesHaveTag(text string) bool {
	var document yaml.Node
	text = strings.TrimSpace(text)
	if !strings.HasPrefix(text, "{") && !strings.HasPrefix(text, "[") || yaml.Unmarshal([]byte(text), &document) != nil {
		return false
	}
	n := document.Content[0]
	return yamlcheck.FindTags(n) != nil || n.Kind == yaml.SequenceNode &&
		slices.ContainsFunc(n.Content, func(item *yaml.Node) bool { return routesHaveTag(item.Value) })
}

// CheckRouteTags returns an error for each list of routes that has a YAML tag, unless previous has
// the same list.
func (d Document) CheckRouteTags(previous Document) error {
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(d)) {
		if d[key] == previous[key] || !routesHaveTag(d[key]) {
			continue
		}
		if f, _, found := Default().find(key); found && f.tag.Get("routes") != "" {
			errs = append(errs, &Error{Key: key, Reason: errTag})
		}
	}
	return errlist.Join(errs)
}
