// Package yamlcheck finds the mistakes that people make in YAML, for every reader of YAML.
package yamlcheck

import (
	"regexp"
	"strings"

	"go.yaml.in/yaml/v4"
)

// TagReason is the error text for a tag. It omits the tag, which may be the start of a password.
const TagReason = "an unquoted ! starts a YAML tag, and tags are not supported; if the ! is part of the value, put the whole value in quotes"

// FindTags returns the nodes at and below n that have a tag. YAML reads an unquoted word that
// begins with ! as a tag, so the value of "token: !secret name" is "name". FindTags omits !!str,
// which states how a value is read anyway.
func FindTags(n *yaml.Node) (tagged []*yaml.Node) {
	if n.Tag == "!" || n.Style&yaml.TaggedStyle != 0 && n.Tag != "!!str" {
		tagged = append(tagged, n)
	}
	for _, child := range n.Content {
		tagged = append(tagged, FindTags(child)...)
	}
	return tagged
}

var (
	tabIndent    = regexp.MustCompile(`(?m)^ *\t`)
	unquotedHash = regexp.MustCompile(`(?m)^[^#\n]*[\[,] *# *[\],]`)
	unquotedBang = regexp.MustCompile(`(?m)^[ -]*\w+: +!`)
)

// SyntaxHint returns the fix for a common YAML mistake that explains the parser's reason, or "". It
// searches the whole text, because the parser often reports a different line.
func SyntaxHint(reason string, text []byte) string {
	switch {
	case (strings.Contains(reason, "cannot start any token") || strings.Contains(reason, "tab character")) && tabIndent.Match(text):
		return "; indent with spaces, because YAML does not allow tabs for indentation"
	case unquotedBang.Match(text):
		return "; " + TagReason
	case (strings.HasPrefix(reason, "did not find expected") || strings.HasPrefix(reason, "found a comment")) && unquotedHash.Match(text):
		return `; an unquoted # starts a comment, so put the topic filter in quotes, as in ["#"]`
	}
	return ""
}
