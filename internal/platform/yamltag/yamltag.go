// Package yamltag finds the tags in a YAML document, so that its reader can refuse them. YAML
// reads an unquoted word that begins with ! as a tag, and removes it from the value. The value of
// "token: !secret name" is therefore "name".
package yamltag

import "go.yaml.in/yaml/v4"

// Reason is the error text for a tag. It omits the tag, which may be the start of a password.
const Reason = "an unquoted ! starts a YAML tag, and tags are not supported; if the ! is part of the value, put the whole value in quotes"

// Find returns the nodes at and below n that have a tag. It omits !!str, which states how a value
// is read anyway.
func Find(n *yaml.Node) (tagged []*yaml.Node) {
	if n.Tag == "!" || n.Style&yaml.TaggedStyle != 0 && n.Tag != "!!str" {
		tagged = append(tagged, n)
	}
	for _, child := range n.Content {
		tagged = append(tagged, Find(child)...)
	}
	return tagged
}
