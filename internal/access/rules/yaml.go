package rules

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
	"github.com/millrace-mq/millrace/internal/platform/yamlcheck"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// ParseYAML parses rules in Millrace's YAML format. name is the file name, used in Rule.Place and
// in errors. The error lists the problems with their line numbers.
//
// Earlier versions stored rules with YAML tags, or with a list that lacks its brackets. If those
// are the only problems, ParseYAML returns the error together with the rules as those versions
// read them.
func ParseYAML(text []byte, name string) (*Set, error) {
	var doc yaml.Node
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	if err := decoder.Decode(&doc); err != nil && err != io.EOF {
		return nil, syntaxError(name, text, err)
	}
	p := &yamlParser{name: name}
	p.refuseFurtherDocuments(decoder, text)
	for _, n := range yamlcheck.FindTags(&doc) {
		p.ambiguityf(n, "%s", yamlcheck.TagReason)
	}
	f := ruleFile{groups: map[string][]string{}}
	if len(doc.Content) > 0 {
		p.mapping(doc.Content[0], "rules file", map[string]func(*yaml.Node){
			"groups": func(n *yaml.Node) { f.readGroups(p, n) },
			"rules":  func(n *yaml.Node) { f.readRules(p, n) },
		})
	}
	if len(p.errs) > p.ambiguities {
		return nil, errlist.Join(p.errs)
	}
	return New(f.rules, f.groups), errlist.Join(p.errs)
}

type ruleFile struct {
	rules  []*Rule
	groups map[string][]string // keyed by username
}

func (f *ruleFile) readGroups(p *yamlParser, n *yaml.Node) {
	p.entries(n, "groups (each group name maps to a list of users)", func(group string, users *yaml.Node) {
		for _, u := range p.stringList(users) {
			f.groups[u] = append(f.groups[u], group)
		}
	})
}

func (f *ruleFile) readRules(p *yamlParser, n *yaml.Node) {
	if n.Kind != yaml.SequenceNode {
		p.errorf(n, "rules: expected a list, with a dash before each rule")
		return
	}
	for _, item := range n.Content {
		f.rules = append(f.rules, p.rule(item).withImpliedReceive()...)
	}
}

// yamlParser reads a YAML file of rules and collects its errors.
type yamlParser struct {
	name        string
	errs        []error
	ambiguities int // number of errs that come from ambiguityf
}

func (p *yamlParser) errorf(n *yaml.Node, format string, a ...any) {
	p.errs = append(p.errs, fmt.Errorf("%s:%d: %s", p.name, n.Line, fmt.Sprintf(format, a...)))
}

// ambiguityf reports text that has a meaning, but probably not the intended one.
func (p *yamlParser) ambiguityf(n *yaml.Node, format string, a ...any) {
	p.errorf(n, format+` (see "Ambiguous ACL rules" in CHANGELOG.md)`, a...)
	p.ambiguities++
}

func (p *yamlParser) refuseFurtherDocuments(decoder *yaml.Decoder, text []byte) {
	for {
		var doc yaml.Node
		if err := decoder.Decode(&doc); err == io.EOF {
			return
		} else if err != nil {
			p.errs = append(p.errs, syntaxError(p.name, text, err))
			return
		}
		if len(doc.Content) > 0 && doc.Content[0].Tag != "!!null" {
			p.errorf(&doc, "the file has a second YAML document: remove the line ---, and merge the two")
		}
	}
}

// syntaxError describes an error of the YAML parser in the named file.
func syntaxError(name string, text []byte, err error) error {
	if e, ok := errors.AsType[*yaml.LoadError](err); ok && e.Mark.Line > 0 {
		return fmt.Errorf("%s:%d: invalid YAML: %s%s", name, e.Mark.Line, e.Message, yamlcheck.SyntaxHint(e.Message, text))
	}
	return fmt.Errorf("%s: %w", name, err)
}

// entries calls f for each key of a mapping, and reports duplicate keys.
func (p *yamlParser) entries(n *yaml.Node, what string, f func(key string, value *yaml.Node)) {
	if n.Kind != yaml.MappingNode {
		p.errorf(n, "%s: expected a mapping of keys to values", what)
		return
	}
	seen := map[string]bool{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key := n.Content[i].Value
		if seen[key] {
			p.errorf(n.Content[i], "duplicate key %s", key)
		}
		seen[key] = true
		f(key, n.Content[i+1])
	}
}

// mapping calls the handler in keys for each key of a mapping, and reports unknown keys.
func (p *yamlParser) mapping(n *yaml.Node, what string, keys map[string]func(*yaml.Node)) {
	p.entries(n, what, func(key string, value *yaml.Node) {
		if read := keys[key]; read != nil {
			read(value)
			return
		}
		known := slices.Sorted(maps.Keys(keys))
		p.errorf(value, "unknown key %q: expected one of %s", key, strings.Join(known, ", "))
	})
}

// stringList parses a single string or a list of strings.
func (p *yamlParser) stringList(n *yaml.Node) []string {
	list := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		list = n.Content
	}
	var all []string
	for _, item := range list {
		if item.Kind != yaml.ScalarNode || item.Value == "" {
			p.errorf(item, "expected a nonempty string or a list of nonempty strings")
			continue
		}
		if item.Style&(yaml.SingleQuotedStyle|yaml.DoubleQuotedStyle) == 0 && strings.Contains(item.Value, ",") {
			p.ambiguityf(item, "%q is read as one value; for a list, write [%[1]s], and for a value with a comma, use quotes", item.Value)
		}
		all = append(all, item.Value)
	}
	// Reject an empty list, which would mean no restriction and therefore match everything.
	if len(all) == 0 && n.Kind == yaml.SequenceNode {
		p.errorf(n, "an empty list is not allowed: omit the key instead")
	}
	return all
}

func (p *yamlParser) optionalBool(n *yaml.Node) OptionalBool {
	switch n.Value {
	case "true":
		return Yes
	case "false":
		return No
	}
	p.errorf(n, "invalid value %q: expected true or false", n.Value)
	return Either
}

// rule parses and validates one rule.
func (p *yamlParser) rule(n *yaml.Node) *Rule {
	r := &Rule{Place: fmt.Sprintf("%s:%d", p.name, n.Line)}
	texts := func(to *[]string) func(*yaml.Node) { return func(n *yaml.Node) { *to = p.stringList(n) } }
	decisions := 0
	decide := func(allow bool) func(*yaml.Node) {
		return func(n *yaml.Node) {
			decisions++
			r.Allow, r.Actions = allow, p.actions(n)
		}
	}
	p.mapping(n, "rule", map[string]func(*yaml.Node){
		"allow": decide(true), "deny": decide(false),
		"users": texts(&r.Users), "groups": texts(&r.Groups), "clients": texts(&r.Clients), "certificates": texts(&r.Certificates),
		"tenants": texts(&r.Tenants), "listeners": texts(&r.Listeners), "consumer_groups": texts(&r.ConsumerGroups),
		"anonymous":     func(n *yaml.Node) { r.Anonymous = p.optionalBool(n) },
		"retain":        func(n *yaml.Node) { r.Retain = p.optionalBool(n) },
		"dollar_topics": func(n *yaml.Node) { r.IncludesDollar = p.optionalBool(n) == Yes },
		"topics":        func(n *yaml.Node) { r.Topics = p.filters(n) },
		"filters":       func(n *yaml.Node) { r.Filters = withEquivalentFilter(p.filters(n)) },
		"queues":        func(n *yaml.Node) { r.Queues = p.queues(n) },
		"qos":           func(n *yaml.Node) { r.QoS = p.qos(n) },
		"addresses":     func(n *yaml.Node) { r.Addresses = p.addresses(n) },
		"attributes":    func(n *yaml.Node) { r.Attributes = p.attributes(n) },
	})
	switch {
	case n.Kind != yaml.MappingNode:
	case decisions != 1:
		p.errorf(n, "a rule must have exactly one of the keys \"allow\" and \"deny\"")
	case len(r.Filters) > 0 && r.Actions != Subscribe|Receive:
		p.errorf(n, "a rule with the key \"filters\" can only allow or deny the operation \"subscribe\"")
	case len(r.ConsumerGroups) > 0 && len(r.Queues) == 0:
		p.errorf(n, "a rule with the key \"consumer_groups\" must also have the key \"queues\"")
	}
	if len(r.Filters) > 0 {
		r.Actions = Subscribe
	}
	return r
}

func (p *yamlParser) actions(n *yaml.Node) (a Operation) {
	for _, word := range p.stringList(n) {
		switch word {
		case "publish":
			a |= Publish
		case "subscribe":
			a |= Subscribe | Receive
		case "receive":
			a |= Receive
		case "history":
			a |= History
		case "all":
			a |= allOperations
		default:
			p.errorf(n, "unknown operation %q: expected publish, subscribe, receive, all or history", word)
		}
	}
	return a
}

func (p *yamlParser) filters(n *yaml.Node) []string {
	all := p.stringList(n)
	for _, f := range all {
		if err := topic.ValidateFilter([]byte(f), 0); err != nil {
			p.errorf(n, "invalid topic filter %q: %v", f, err)
		}
		if slices.Contains(strings.Split(f, "/"), "*") {
			p.errorf(n, "%q: * is not a wildcard in a topic filter: use + for one level or # for all remaining levels", f)
		}
		if strings.HasPrefix(f, message.SharePrefix) {
			p.errorf(n, "%q: remove the $share/GROUP/ prefix, because ACL rules match a shared subscription by its topic filter only", f)
		}
		if strings.HasPrefix(f, message.StreamPrefix) {
			p.errorf(n, "%q: a stream uses the ACL rules of its queue. Replace $stream/ with $queue/, or list the queue under the key \"queues\"", f)
		}
	}
	return all
}

// withEquivalentFilter adds +/# to a list that contains #, and vice versa, because both match the
// same topics.
func withEquivalentFilter(filters []string) []string {
	for i, name := range []string{"#", "+/#"} {
		if other := []string{"+/#", "#"}[i]; slices.Contains(filters, name) && !slices.Contains(filters, other) {
			return append(filters, other)
		}
	}
	return filters
}

func (p *yamlParser) queues(n *yaml.Node) []string {
	all := p.stringList(n)
	for _, q := range all {
		if strings.ContainsAny(q, "/+#%$") || strings.Contains(strings.TrimSuffix(q, "*"), "*") {
			p.errorf(n, "invalid queue name %q: expected a queue name, optionally ending in *", q)
		}
	}
	return all
}

func (p *yamlParser) qos(n *yaml.Node) (all []byte) {
	for _, word := range p.stringList(n) {
		if len(word) != 1 || word[0] < '0' || word[0] > '2' {
			p.errorf(n, "invalid QoS %q: expected 0, 1 or 2", word)
			continue
		}
		all = append(all, word[0]-'0')
	}
	return all
}

func (p *yamlParser) addresses(n *yaml.Node) (all []netip.Prefix) {
	for _, word := range p.stringList(n) {
		prefix, err := ParseNetwork(word)
		if err != nil {
			p.errorf(n, "%v", err)
			continue
		}
		all = append(all, prefix)
	}
	return all
}

// ParseNetwork parses an IP address or a network in CIDR notation. It converts an IPv4-mapped IPv6
// address to plain IPv4, because client addresses are compared in that form.
func ParseNetwork(text string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		a = a.Unmap()
		return a.Prefix(a.BitLen())
	}
	p, err := netip.ParsePrefix(text)
	if err != nil {
		return p, fmt.Errorf("invalid address %q: expected an IP address such as 10.0.0.7 or a network such as 10.0.0.0/8", text)
	}
	p = p.Masked()
	if p.Addr().Is4In6() {
		p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
	}
	return p, nil
}

func (p *yamlParser) attributes(n *yaml.Node) map[string]string {
	all := map[string]string{}
	p.entries(n, "attributes", func(key string, value *yaml.Node) {
		if value.Kind != yaml.ScalarNode {
			p.errorf(value, "attribute %s: expected a string", key)
		}
		all[key] = value.Value
	})
	if n.Kind == yaml.MappingNode && len(all) == 0 {
		p.errorf(n, "attributes is empty, so the rule would apply to all clients; add an attribute, or remove the key")
	}
	return all
}
