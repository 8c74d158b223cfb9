package rules

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/millrace-mq/millrace/topic"
)

// ParseYAML reads rules. name is that of the file, for Rule.Place and for the error, which has all
// that is wrong, each with its line.
func ParseYAML(text []byte, name string) (*Set, error) {
	var doc yaml.Node
	if err := yaml.Unmarshal(text, &doc); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	p := &yamlParser{name: name}
	f := ruleFile{groups: map[string][]string{}}
	if len(doc.Content) > 0 {
		p.mapping(doc.Content[0], "a list of rules", map[string]func(*yaml.Node){
			"groups": func(n *yaml.Node) { f.readGroups(p, n) },
			"rules":  func(n *yaml.Node) { f.readRules(p, n) },
		})
	}
	if len(p.wrong) > 0 {
		return nil, errors.Join(p.wrong...)
	}
	return New(f.rules, f.groups), nil
}

type ruleFile struct {
	rules  []*Rule
	groups map[string][]string // by user
}

func (f *ruleFile) readGroups(p *yamlParser, n *yaml.Node) {
	p.entries(n, "groups with their users", func(group string, users *yaml.Node) {
		for _, u := range p.texts(users) {
			f.groups[u] = append(f.groups[u], group)
		}
	})
}

func (f *ruleFile) readRules(p *yamlParser, n *yaml.Node) {
	if n.Kind != yaml.SequenceNode {
		p.say(n, "rules: a list is wanted, each rule behind a dash")
		return
	}
	for _, item := range n.Content {
		f.rules = append(f.rules, p.rule(item).alone()...)
	}
}

// yamlParser reads a YAML file of rules and collects its errors.
type yamlParser struct {
	name  string
	wrong []error
}

func (p *yamlParser) say(n *yaml.Node, format string, a ...any) {
	p.wrong = append(p.wrong, fmt.Errorf("%s:%d: %s", p.name, n.Line, fmt.Sprintf(format, a...)))
}

// entries calls f with each key of a mapping.
func (p *yamlParser) entries(n *yaml.Node, what string, f func(key string, value *yaml.Node)) {
	if n.Kind != yaml.MappingNode {
		p.say(n, "%s: keys with values are wanted", what)
		return
	}
	var seen []string
	for i := 0; i+1 < len(n.Content); i += 2 {
		key := n.Content[i].Value
		if slices.Contains(seen, key) {
			p.say(n.Content[i], "%s is there twice", key)
		}
		seen = append(seen, key)
		f(key, n.Content[i+1])
	}
}

// mapping reads a mapping whose keys are known.
func (p *yamlParser) mapping(n *yaml.Node, what string, keys map[string]func(*yaml.Node)) {
	p.entries(n, what, func(key string, value *yaml.Node) {
		if read := keys[key]; read != nil {
			read(value)
			return
		}
		var known []string
		for k := range keys {
			known = append(known, k)
		}
		slices.Sort(known)
		p.say(value, "%q is not known here, only %s", key, strings.Join(known, ", "))
	})
}

// texts reads one text or a list of them.
func (p *yamlParser) texts(n *yaml.Node) []string {
	list := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		list = n.Content
	}
	var all []string
	for _, item := range list {
		if item.Kind != yaml.ScalarNode || item.Value == "" {
			p.say(item, "a text or a list of texts is wanted")
			continue
		}
		all = append(all, item.Value)
	}
	if len(all) == 0 && n.Kind == yaml.SequenceNode { // as no restriction it would be for all
		p.say(n, "an empty list means nothing: leave the key out")
	}
	return all
}

func (p *yamlParser) choice(n *yaml.Node) OptionalBool {
	switch n.Value {
	case "true":
		return Yes
	case "false":
		return No
	}
	p.say(n, "%q is neither true nor false", n.Value)
	return Either
}

// rule reads one rule.
func (p *yamlParser) rule(n *yaml.Node) *Rule {
	r := &Rule{Place: fmt.Sprintf("%s:%d", p.name, n.Line)}
	texts := func(to *[]string) func(*yaml.Node) { return func(n *yaml.Node) { *to = p.texts(n) } }
	decisions := 0
	decide := func(allow bool) func(*yaml.Node) {
		return func(n *yaml.Node) {
			decisions++
			r.Allow, r.Actions = allow, p.actions(n)
		}
	}
	p.mapping(n, "a rule", map[string]func(*yaml.Node){
		"allow": decide(true), "deny": decide(false),
		"users": texts(&r.Users), "groups": texts(&r.Groups), "clients": texts(&r.Clients), "certificates": texts(&r.Certificates),
		"listeners": texts(&r.Listeners), "consumer_groups": texts(&r.ConsumerGroups),
		"anonymous":  func(n *yaml.Node) { r.Anonymous = p.choice(n) },
		"retain":     func(n *yaml.Node) { r.Retain = p.choice(n) },
		"topics":     func(n *yaml.Node) { r.Topics = p.filters(n) },
		"filters":    func(n *yaml.Node) { r.Filters = withEqual(p.filters(n)) },
		"queues":     func(n *yaml.Node) { r.Queues = p.queues(n) },
		"qos":        func(n *yaml.Node) { r.QoS = p.qos(n) },
		"addresses":  func(n *yaml.Node) { r.Addresses = p.addresses(n) },
		"attributes": func(n *yaml.Node) { r.Attributes = p.attributes(n) },
	})
	switch {
	case n.Kind != yaml.MappingNode:
	case decisions != 1:
		p.say(n, "a rule has either allow or deny")
	case len(r.Filters) > 0 && r.Actions != Subscribe|Receive:
		p.say(n, "filters are what clients subscribe to: with them, allow or deny is subscribe alone")
	case len(r.ConsumerGroups) > 0 && len(r.Queues) == 0:
		p.say(n, "consumer_groups are those of queues, which are missing")
	}
	if len(r.Filters) > 0 {
		r.Actions = Subscribe
	}
	return r
}

func (p *yamlParser) actions(n *yaml.Node) (a Operation) {
	for _, word := range p.texts(n) {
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
			a |= everything
		default:
			p.say(n, "%q is not one of publish, subscribe, receive, all, history", word)
		}
	}
	return a
}

func (p *yamlParser) filters(n *yaml.Node) []string {
	all := p.texts(n)
	for _, f := range all {
		if err := topic.ValidateFilter([]byte(f), 0); err != nil {
			p.say(n, "%q is no topic filter: %v", f, err)
		}
		if slices.Contains(strings.Split(f, "/"), "*") {
			p.say(n, "%q: in a filter * is a character like others: write + for one level, # for all that follow", f)
		}
		if strings.HasPrefix(f, "$share/") {
			p.say(n, "%q: write the filter without $share and the group, whose members are asked as everybody is", f)
		}
		if strings.HasPrefix(f, "$stream/") {
			p.say(n, "%q: a stream reads a queue, so write queues, or $queue/ in place of $stream/", f)
		}
	}
	return all
}

// withEqual adds the other name of everything: a rule about # means +/# too, which matches the
// same.
func withEqual(filters []string) []string {
	for i, name := range []string{"#", "+/#"} {
		if other := []string{"+/#", "#"}[i]; slices.Contains(filters, name) && !slices.Contains(filters, other) {
			return append(filters, other)
		}
	}
	return filters
}

func (p *yamlParser) queues(n *yaml.Node) []string {
	all := p.texts(n)
	for _, q := range all {
		if strings.ContainsAny(q, "/+#%$") || strings.Contains(strings.TrimSuffix(q, "*"), "*") {
			p.say(n, "%q: the name of a queue is wanted, perhaps with * at its end", q)
		}
	}
	return all
}

func (p *yamlParser) qos(n *yaml.Node) (all []byte) {
	for _, word := range p.texts(n) {
		if len(word) != 1 || word[0] < '0' || word[0] > '2' {
			p.say(n, "%q is not 0, 1 or 2", word)
			continue
		}
		all = append(all, word[0]-'0')
	}
	return all
}

func (p *yamlParser) addresses(n *yaml.Node) (all []netip.Prefix) {
	for _, word := range p.texts(n) {
		prefix, err := ParseNetwork(word)
		if err != nil {
			p.say(n, "%v", err)
			continue
		}
		all = append(all, prefix)
	}
	return all
}

// ParseNetwork reads an address, or that of a network.
func ParseNetwork(text string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return a.Prefix(a.BitLen())
	}
	p, err := netip.ParsePrefix(text)
	if err != nil {
		return p, fmt.Errorf("%q is no address like 10.0.0.7 and no network like 10.0.0.0/8", text)
	}
	return p.Masked(), nil
}

func (p *yamlParser) attributes(n *yaml.Node) map[string]string {
	all := map[string]string{}
	p.entries(n, "attributes", func(key string, value *yaml.Node) {
		if value.Kind != yaml.ScalarNode {
			p.say(value, "attribute %s: a text is wanted", key)
		}
		all[key] = value.Value
	})
	return all
}
