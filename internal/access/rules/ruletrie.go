package rules

import (
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// ruleTrie indexes rules by topic level, so that a lookup does not scan all rules. Topics that
// begin with $ have their own root, because a wildcard in the first level does not match them.
type ruleTrie struct {
	plain, dollar trieNode
	exact         map[string][]indexedRule // keyed by the entries of Rule.Filters
	personal      bool                     // verdicts depend on the client, as with placeholders
	// memo caches verdicts for all clients that use this trie. It is not used if the personal field
	// is set.
	memo verdictCache
}

// trieNode represents the filters that share a prefix of levels.
type trieNode struct {
	literal  map[string]*trieNode
	any      *trieNode // child for the + wildcard
	patterns []patternChild
	here     []indexedRule // rules whose filter ends at this node, in rule order
	below    []indexedRule // rules whose filter continues with #
}

// patternChild is a child of a trieNode whose level has placeholders.
type patternChild struct {
	levelPattern
	node *trieNode
}

// indexedRule is a rule with its position in the evaluation order.
type indexedRule struct {
	order  int
	rule   *Rule
	filter string // the one of the rule's filters that this entry stands for, or ""
}

// applies is like Rule.applies, but an approval must also name a protected topic.
func (e *indexedRule) applies(q *accessRequest) bool {
	if q.protected != "" && e.rule.Allow && !e.rule.IncludesProtected && !strings.Contains(e.filter, q.protected) {
		return false
	}
	return e.rule.applies(q) && (!q.checksClient || e.rule.Includes(q.client))
}

// accessRequest describes the operation that is being authorized.
type accessRequest struct {
	client *Client
	action Operation
	qos    byte
	retain bool
	wild   bool // the filter has wildcards
	queue  bool // the request is to consume from a queue, in the consumer group below
	group  string
	// checksClient is true for a trie whose rules were not selected for the client.
	checksClient bool

	sharedGroup string // shared subscription group, or "" for none
	protected   string // see ProtectedPrefix
}

// add inserts a rule. Rules must be added in evaluation order.
func (t *ruleTrie) add(e indexedRule) {
	r := e.rule
	if len(r.Topics)+len(r.Queues)+len(r.Filters) == 0 {
		t.plain.below, t.dollar.below = append(t.plain.below, e), append(t.dollar.below, e)
		return
	}
	d := placeholders
	if r.fixed {
		d = fixed
	}
	for _, f := range r.Topics {
		e.filter = f
		n := &t.plain
		if f[0] == '$' {
			n = &t.dollar
		}
		if name, _, _ := placeholder(f); name != "" && !r.fixed {
			t.personal = true
		}
		if f == "+/#" { // equivalent to #
			f = "#"
		}
		n.add(f, d, e)
		if r.goAuth || r.IncludesDollar {
			t.addForDollarTopics(f, d, e)
		}
	}
	for _, q := range r.Queues {
		e.filter = message.QueuePrefix + q + "/#"
		t.dollar.add(e.filter, starred, e)
	}
	for _, f := range r.Filters {
		e.filter = f
		if t.exact == nil {
			t.exact = make(map[string][]indexedRule)
		}
		t.exact[f] = append(t.exact[f], e)
	}
}

func (n *trieNode) add(filter string, d placeholderSyntax, e indexedRule) {
	for level, more := "", true; more; {
		level, filter, more = strings.Cut(filter, "/")
		if level == "#" {
			n.below = append(n.below, e)
			return
		}
		n = n.child(level, d)
	}
	n.here = append(n.here, e)
}

func (n *trieNode) child(level string, d placeholderSyntax) *trieNode {
	if level == "+" {
		if n.any == nil {
			n.any = new(trieNode)
		}
		return n.any
	}
	if f, ok := parseLevelPattern(level, d); ok {
		i := slices.IndexFunc(n.patterns, func(o patternChild) bool { return o.open == f.open && slices.Equal(o.parts, f.parts) })
		if i < 0 {
			i = len(n.patterns)
			n.patterns = append(n.patterns, patternChild{f, new(trieNode)})
		}
		return n.patterns[i].node
	}
	c := n.literal[level]
	if c == nil {
		c = new(trieNode)
		if n.literal == nil {
			n.literal = make(map[string]*trieNode)
		}
		n.literal[level] = c
	}
	return c
}

// firstMatch returns the first rule, in evaluation order, that matches the topic and request. The
// best argument is the earliest match that the caller has found so far. firstMatch returns that
// match unless this trie has an earlier one.
func (t *ruleTrie) firstMatch(topic []byte, q *accessRequest, best indexedRule) indexedRule {
	n := &t.plain
	if len(topic) > 0 && topic[0] == '$' {
		n = &t.dollar
	}
	return n.firstMatch(topic, true, q, best)
}

// firstMatch is like ruleTrie.firstMatch, but searches only the subtree of n. suffix holds the
// remaining topic levels, and hasSuffix is false if no levels remain.
func (n *trieNode) firstMatch(suffix []byte, hasSuffix bool, q *accessRequest, best indexedRule) indexedRule {
	best = earliest(n.below, q, best)
	if !hasSuffix {
		return earliest(n.here, q, best)
	}
	level, suffix, hasSuffix := cutLevel(suffix)
	if c := n.literal[string(level)]; c != nil {
		best = c.firstMatch(suffix, hasSuffix, q, best)
	}
	if n.any != nil {
		best = n.any.firstMatch(suffix, hasSuffix, q, best)
	}
	for i := range n.patterns {
		if f := &n.patterns[i]; f.matches(level, q.client) {
			best = f.node.firstMatch(suffix, hasSuffix, q, best)
		}
	}
	return best
}

func earliest(list []indexedRule, q *accessRequest, best indexedRule) indexedRule {
	for _, e := range list {
		if best.rule != nil && e.order >= best.order {
			break
		}
		if e.applies(q) {
			return e
		}
	}
	return best
}

// ruleMatch is a rule that overlaps a subscription filter. covers is set if the rule matches every
// topic that the filter matches.
type ruleMatch struct {
	indexedRule
	covers bool
}

// overlapping appends the rules that apply to at least one topic that filter matches, in no
// particular order.
func (t *ruleTrie) overlapping(filter string, q *accessRequest, to []ruleMatch) []ruleMatch {
	for _, e := range t.exact[filter] {
		if e.applies(q) {
			to = append(to, ruleMatch{e, true})
		}
	}
	n := &t.plain
	if filter != "" && filter[0] == '$' {
		n = &t.dollar
	}
	return n.overlapping([]byte(filter), true, true, q, to)
}

// overlapping is like ruleTrie.overlapping, but searches only the subtree of n. suffix holds the
// remaining filter levels. coversFilter is true if, at each level visited so far, the rules in this
// subtree match everything that the filter matches.
func (n *trieNode) overlapping(suffix []byte, hasSuffix, coversFilter bool, q *accessRequest, to []ruleMatch) []ruleMatch {
	to = appendApplicable(n.below, coversFilter, q, to)
	if !hasSuffix {
		return appendApplicable(n.here, coversFilter, q, to)
	}
	level, suffix, hasSuffix := cutLevel(suffix)
	switch string(level) {
	case "#":
		return n.appendSubtree(q, to)
	case "+":
		for _, c := range n.literal {
			to = c.overlapping(suffix, hasSuffix, false, q, to)
		}
	default:
		if c := n.literal[string(level)]; c != nil {
			to = c.overlapping(suffix, hasSuffix, coversFilter, q, to)
		}
	}
	if n.any != nil {
		to = n.any.overlapping(suffix, hasSuffix, coversFilter, q, to)
	}
	for i := range n.patterns {
		if f := &n.patterns[i]; string(level) == "+" {
			to = f.node.overlapping(suffix, hasSuffix, false, q, to)
		} else if f.matches(level, q.client) {
			to = f.node.overlapping(suffix, hasSuffix, coversFilter, q, to)
		}
	}
	return to
}

// appendSubtree appends the rules of this node and its descendants. It skips n.below, this node's
// own # rules, because the caller has already appended them.
func (n *trieNode) appendSubtree(q *accessRequest, to []ruleMatch) []ruleMatch {
	to = appendApplicable(n.here, false, q, to)
	each := func(c *trieNode) { to = c.appendSubtree(q, appendApplicable(c.below, false, q, to)) }
	for _, c := range n.literal {
		each(c)
	}
	if n.any != nil {
		each(n.any)
	}
	for i := range n.patterns {
		each(n.patterns[i].node)
	}
	return to
}

func appendApplicable(list []indexedRule, covers bool, q *accessRequest, to []ruleMatch) []ruleMatch {
	for _, e := range list {
		if e.applies(q) {
			to = append(to, ruleMatch{e, covers})
		}
	}
	return to
}
