package rules

import (
	"slices"
	"strings"
)

// This file has the semantics of mosquitto-go-auth, for its database rows and its ACL files.

// goAuthHeader is the first line of an ACL file that has the plugin's semantics.
const goAuthHeader = "# mosquitto-go-auth"

var goAuthAccess = map[string]Operation{
	"read": Receive | Subscribe, "write": Publish, "subscribe": Subscribe, "readwrite": allOperations, "deny": allOperations,
}

// goAuthSet returns the file's rules, with all denials first.
func (f *aclFile) goAuthSet() *Set {
	all := f.patterns
	for _, user := range f.order {
		all.denied = append(all.denied, f.users[user].denied...)
		all.allowed = append(all.allowed, f.users[user].allowed...)
	}
	s := New(all.rules(), nil)
	s.literalSubstitution = true
	return s
}

// addForDollarTopics lets a wildcard in the first level of a filter match a level that begins
// with $, as in the plugin.
func (t *ruleTrie) addForDollarTopics(filter string, d placeholderSyntax, e indexedRule) {
	first, rest, more := strings.Cut(filter, "/")
	if first != "#" && first != "+" {
		return
	}
	i := slices.IndexFunc(t.dollar.patterns, func(p patternChild) bool { return p.anyRoot })
	if i < 0 {
		i = len(t.dollar.patterns)
		t.dollar.patterns = append(t.dollar.patterns, patternChild{levelPattern{anyRoot: true}, new(trieNode)})
	}
	n := t.dollar.patterns[i].node
	switch {
	case first == "#":
		n.below = append(n.below, e)
	case more:
		n.add(rest, d, e)
	default:
		n.here = append(n.here, e)
	}
}
