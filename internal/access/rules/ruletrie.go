package rules

import (
	"slices"
	"strings"
)

// ruleTrie finds the rules that are about a topic, however many there are. Topics that begin with $
// are apart, as no wildcard of a first level matches them.
type ruleTrie struct {
	plain, dollar trieNode
	exact         map[string][]indexedRule // by Rule.Filters
	personal      bool                     // there are placeholders
	memo          verdictCache             // of clients that have this tree, and no placeholders
}

// trieNode stands for the filters that agree up to a level.
type trieNode struct {
	literal map[string]*trieNode
	any     *trieNode // +
	forms   []patternChild
	here    []indexedRule // filters that end here, by order
	below   []indexedRule // filters that go on with #
}

// patternChild is a child of a trieNode whose level has placeholders.
type patternChild struct {
	levelPattern
	node *trieNode
}

// indexedRule is a rule, and its place among all.
type indexedRule struct {
	order int
	rule  *Rule
}

// accessRequest is an operation that a client wants to do.
type accessRequest struct {
	client *Client
	action Operation
	qos    byte
	retain bool
	wild   bool // the filter has wildcards
	queue  bool // it consumes from one, as a member of group
	group  string
}

// add puts a rule into the tree, behind all that are there.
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
		n := &t.plain
		if f[0] == '$' {
			n = &t.dollar
		}
		if name, _, _ := placeholder(f); name != "" && !r.fixed {
			t.personal = true
		}
		if f == "+/#" { // which matches all that # does
			f = "#"
		}
		n.add(f, d, e)
	}
	for _, q := range r.Queues {
		t.dollar.add("$queue/"+q+"/#", starred, e)
	}
	for _, f := range r.Filters {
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
	if f, ok := parseForm(level, d); ok {
		i := slices.IndexFunc(n.forms, func(o patternChild) bool { return o.open == f.open && slices.Equal(o.parts, f.parts) })
		if i < 0 {
			i = len(n.forms)
			n.forms = append(n.forms, patternChild{f, new(trieNode)})
		}
		return n.forms[i].node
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

// first gives the first rule about a topic, or best if that comes before it.
func (t *ruleTrie) first(topic []byte, q *accessRequest, best indexedRule) indexedRule {
	n := &t.plain
	if len(topic) > 0 && topic[0] == '$' {
		n = &t.dollar
	}
	return n.first(topic, true, q, best)
}

// first goes on with what is left of the topic; more tells whether there is another level.
func (n *trieNode) first(rest []byte, more bool, q *accessRequest, best indexedRule) indexedRule {
	best = earliest(n.below, q, best)
	if !more {
		return earliest(n.here, q, best)
	}
	level, rest, more := cut(rest)
	if c := n.literal[string(level)]; c != nil {
		best = c.first(rest, more, q, best)
	}
	if n.any != nil {
		best = n.any.first(rest, more, q, best)
	}
	for i := range n.forms {
		if f := &n.forms[i]; f.matches(level, q.client) {
			best = f.node.first(rest, more, q, best)
		}
	}
	return best
}

func earliest(list []indexedRule, q *accessRequest, best indexedRule) indexedRule {
	for _, e := range list {
		if best.rule != nil && e.order >= best.order {
			break
		}
		if e.rule.applies(q) {
			return e
		}
	}
	return best
}

// ruleMatch is a rule that is about some of what a filter matches, or covers all of it.
type ruleMatch struct {
	indexedRule
	covers bool
}

// touching appends the rules that are about something that a client's filter matches, in no order.
func (t *ruleTrie) touching(filter string, q *accessRequest, to []ruleMatch) []ruleMatch {
	for _, e := range t.exact[filter] {
		if e.rule.applies(q) {
			to = append(to, ruleMatch{e, true})
		}
	}
	n := &t.plain
	if filter != "" && filter[0] == '$' {
		n = &t.dollar
	}
	return n.touching([]byte(filter), true, true, q, to)
}

// touching goes on with what is left of the filter. covers tells whether the levels so far match
// all that the filter's do.
func (n *trieNode) touching(rest []byte, more, covers bool, q *accessRequest, to []ruleMatch) []ruleMatch {
	to = touched(n.below, covers, q, to)
	if !more {
		return touched(n.here, covers, q, to)
	}
	level, rest, more := cut(rest)
	switch string(level) {
	case "#":
		return n.all(q, to)
	case "+":
		for _, c := range n.literal {
			to = c.touching(rest, more, false, q, to)
		}
	default:
		if c := n.literal[string(level)]; c != nil {
			to = c.touching(rest, more, covers, q, to)
		}
	}
	if n.any != nil {
		to = n.any.touching(rest, more, covers, q, to)
	}
	for i := range n.forms {
		if f := &n.forms[i]; string(level) == "+" {
			to = f.node.touching(rest, more, false, q, to)
		} else if f.matches(level, q.client) {
			to = f.node.touching(rest, more, covers, q, to)
		}
	}
	return to
}

// all appends the rules of a node and what is below it, but for those that go on with # here.
func (n *trieNode) all(q *accessRequest, to []ruleMatch) []ruleMatch {
	to = touched(n.here, false, q, to)
	each := func(c *trieNode) { to = c.all(q, touched(c.below, false, q, to)) }
	for _, c := range n.literal {
		each(c)
	}
	if n.any != nil {
		each(n.any)
	}
	for i := range n.forms {
		each(n.forms[i].node)
	}
	return to
}

func touched(list []indexedRule, covers bool, q *accessRequest, to []ruleMatch) []ruleMatch {
	for _, e := range list {
		if e.rule.applies(q) {
			to = append(to, ruleMatch{e, covers})
		}
	}
	return to
}
