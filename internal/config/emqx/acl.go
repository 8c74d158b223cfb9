package emqx

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

// aclRule is a rule of Millrace, in the form of its YAML file.
type aclRule struct {
	aclClientMatch `yaml:",inline"`
	Allow          string   `yaml:"allow,omitempty"`
	Deny           string   `yaml:"deny,omitempty"`
	Topics         []string `yaml:"topics,omitempty,flow"`
	// Filters are what clients subscribe to, character for character.
	Filters []string `yaml:"filters,omitempty,flow"`
	QoS     []int    `yaml:"qos,omitempty,flow"`
	Retain  *bool    `yaml:"retain,omitempty"`
}

// aclClientMatch says for which clients a rule is: those that fit in all of it.
type aclClientMatch struct {
	Users      []string          `yaml:"users,omitempty,flow"`
	Clients    []string          `yaml:"clients,omitempty,flow"`
	Addresses  []string          `yaml:"addresses,omitempty,flow"`
	Attributes map[string]string `yaml:"attributes,omitempty,flow"`
}

// IsACL tells whether a text looks like an acl.conf: a tuple is the first that is no comment.
func IsACL(text string) bool {
	return regexp.MustCompile(`^(?:\s|%[^\n]*\n)*\{`).MatchString(text)
}

// IsConf tells whether a text looks like an emqx.conf: a line has a key with a value behind a sign.
func IsConf(text string) bool {
	return regexp.MustCompile(`(?m)^\s*[a-z_.]+\s*[{=]`).MatchString(text)
}

// Rules writes rules in YAML that say what an acl.conf says. open tells that the file leaves to
// EMQX's setting no_match what becomes of the rest, which Millrace refuses.
func Rules(text, name string) (file string, open bool, err error) {
	terms, err := parse(text, name)
	if err != nil {
		return "", false, err
	}
	var rules []aclRule
	var wrong []error
	open = true
	for _, t := range terms {
		more, err := convert(t)
		if err != nil {
			wrong = append(wrong, fmt.Errorf("%s:%d: %w", name, t.line, err))
		}
		for _, r := range more {
			open = open && (r.Allow+r.Deny != "all" || r.about() || len(r.Users)+len(r.Clients)+len(r.Addresses)+len(r.Attributes) > 0)
		}
		rules = append(rules, more...)
	}
	if err := errors.Join(wrong...); err != nil {
		return "", false, err
	}
	out, err := yaml.Marshal(map[string][]aclRule{"rules": rules})
	return string(out), open, err
}

// about tells whether a rule is about something, and not about everything.
func (r *aclRule) about() bool {
	return len(r.Topics)+len(r.Filters)+len(r.QoS) > 0 || r.Retain != nil
}

// convert gives the rules that stand for {allow, Who} or {allow, Who, Action, Topics}.
func convert(t erlangTerm) ([]aclRule, error) {
	if t.kind != tuple || len(t.items) != 2 && len(t.items) != 4 {
		return nil, errors.New("a rule is {allow, Who}. or {allow, Who, Action, Topics}., and so for deny")
	}
	permission := t.items[0].text
	if permission != "allow" && permission != "deny" {
		return nil, fmt.Errorf("%q is neither allow nor deny", permission)
	}
	clients, err := whom(t.items[1])
	if err != nil {
		return nil, err
	}
	what := []aclRule{{Allow: "all"}}
	if len(t.items) == 4 {
		if what, err = about(t.items[2], t.items[3]); err != nil {
			return nil, err
		}
	}
	var all []aclRule
	for _, c := range clients {
		for _, r := range what {
			r.aclClientMatch = c
			if permission == "deny" {
				r.Allow, r.Deny = "", r.Allow
			}
			all = append(all, r)
		}
	}
	return all, nil
}

// whom gives who a rule is for, as alternatives.
func whom(t erlangTerm) ([]aclClientMatch, error) {
	if t.kind == word && t.text == "all" {
		return []aclClientMatch{{}}, nil
	}
	if t.kind != tuple || len(t.items) < 2 {
		return nil, errors.New("it does not say who it is for")
	}
	kind, value := t.items[0].text, t.items[1]
	switch kind {
	case "and", "or":
		return joined(value.items, kind == "and")
	case "ipaddr":
		return []aclClientMatch{{Addresses: []string{value.text}}}, nil
	case "ipaddrs":
		var w aclClientMatch
		for _, address := range value.items {
			w.Addresses = append(w.Addresses, address.text)
		}
		return []aclClientMatch{w}, nil
	case "client_attr":
		if len(t.items) == 3 && t.items[2].kind == quote {
			return []aclClientMatch{{Attributes: map[string]string{value.text: t.items[2].text}}}, nil
		}
	}
	name, err := pattern(value)
	switch kind {
	case "user", "username":
		return []aclClientMatch{{Users: []string{name}}}, err
	case "client", "clientid":
		return []aclClientMatch{{Clients: []string{name}}}, err
	}
	return nil, fmt.Errorf("who is meant by %q has no equal here", kind)
}

// joined gives who fits in all of some terms, or in one of them.
func joined(terms []erlangTerm, every bool) ([]aclClientMatch, error) {
	var all []aclClientMatch
	for i, t := range terms {
		more, err := whom(t)
		if err != nil {
			return nil, err
		}
		if i == 0 || !every {
			all = append(all, more...)
			continue
		}
		if len(all) != 1 || len(more) != 1 {
			return nil, errors.New("an or within an and has no equal here: write a rule for each")
		}
		a, b := &all[0], more[0]
		if len(a.Users) > 0 && len(b.Users) > 0 || len(a.Clients) > 0 && len(b.Clients) > 0 || len(a.Addresses) > 0 && len(b.Addresses) > 0 {
			return nil, errors.New("two conditions of one kind within an and have no equal here")
		}
		a.Users, a.Clients, a.Addresses = append(a.Users, b.Users...), append(a.Clients, b.Clients...), append(a.Addresses, b.Addresses...)
		if a.Attributes == nil {
			a.Attributes = b.Attributes
		} else {
			maps.Copy(a.Attributes, b.Attributes)
		}
	}
	return all, nil
}

// pattern gives a name, or what a simple regular expression matches, with * for any text.
func pattern(t erlangTerm) (string, error) {
	if t.kind == quote && !strings.Contains(t.text, "*") {
		return t.text, nil
	}
	if t.kind == tuple && len(t.items) == 2 && t.items[0].text == "re" {
		text, begins := strings.CutPrefix(t.items[1].text, "^")
		text, ends := strings.CutSuffix(text, "$")
		parts := strings.Split(text, ".*")
		if !begins {
			parts = append([]string{""}, parts...)
		}
		if !ends {
			parts = append(parts, "")
		}
		if !strings.ContainsAny(strings.Join(parts, ""), `.*+?()[]{}|\^$`) {
			return strings.Join(parts, "*"), nil
		}
	}
	return "", fmt.Errorf("a name, or an expression of plain text and .* is wanted, not %s", t)
}

func (t erlangTerm) String() string {
	if len(t.items) == 0 {
		return fmt.Sprintf("%q", t.text)
	}
	return fmt.Sprint(t.items)
}

// about gives the rules for what a rule of EMQX is about, as if it allowed that.
func about(action, topics erlangTerm) ([]aclRule, error) {
	r := aclRule{Allow: action.text}
	if action.kind == tuple && len(action.items) == 2 {
		r.Allow = action.items[0].text
		if err := r.narrow(action.items[1].items); err != nil {
			return nil, err
		}
	}
	if r.Allow != "publish" && r.Allow != "subscribe" && r.Allow != "all" {
		return nil, fmt.Errorf("%s is not one of publish, subscribe, all", action)
	}
	if topics.kind != list || len(topics.items) == 0 {
		return nil, errors.New("a list of topics is wanted")
	}
	same := r // about filters as they are
	for _, t := range topics.items {
		switch {
		case t.kind == quote:
			r.Topics = append(r.Topics, placeholders.Replace(t.text))
		case t.kind == tuple && len(t.items) == 2 && t.items[0].text == "eq":
			same.Filters = append(same.Filters, t.items[1].text)
		default:
			return nil, fmt.Errorf("%s is no topic", t)
		}
	}
	var all []aclRule
	if len(r.Topics) > 0 {
		all = append(all, r)
	}
	if len(same.Filters) > 0 && same.Allow != "publish" { // nobody publishes to a filter
		same.Allow, same.Retain = "subscribe", nil
		all = append(all, same)
	}
	return all, nil
}

var placeholders = strings.NewReplacer("${username}", "%u", "${clientid}", "%c", "${client_attrs.", "%{")

// narrow takes what stands beside an action: {qos, 1}, {retain, false}.
func (r *aclRule) narrow(options []erlangTerm) error {
	for _, o := range options {
		if len(o.items) != 2 {
			return fmt.Errorf("%s is neither {qos, N} nor {retain, true}", o)
		}
		key, value := o.items[0].text, o.items[1]
		switch {
		case key == "qos":
			levels := value.items
			if value.kind == word {
				levels = []erlangTerm{value}
			}
			for _, l := range levels {
				if len(l.text) != 1 || l.text < "0" || l.text > "2" {
					return fmt.Errorf("%s is no QoS", l)
				}
				r.QoS = append(r.QoS, int(l.text[0]-'0'))
			}
		case key == "retain" && (value.text == "true" || value.text == "false"):
			retain := value.text == "true"
			r.Retain = &retain
		case key == "retain" && value.text == "all":
		default:
			return fmt.Errorf("%s has no equal here", o)
		}
	}
	return nil
}
