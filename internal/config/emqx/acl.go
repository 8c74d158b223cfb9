package emqx

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/errlist"
)

// aclRule is a Millrace ACL rule, in the structure of the YAML rules file.
type aclRule struct {
	aclClientMatch `yaml:",inline"`
	Allow          string   `yaml:"allow,omitempty"`
	Deny           string   `yaml:"deny,omitempty"`
	Topics         []string `yaml:"topics,omitempty,flow"`
	// Filters match a subscription's topic filter literally, without expanding wildcards.
	Filters      []string `yaml:"filters,omitempty,flow"`
	QoS          []int    `yaml:"qos,omitempty,flow"`
	Retain       *bool    `yaml:"retain,omitempty"`
	DollarTopics bool     `yaml:"dollar_topics,omitempty"`
}

// aclClientMatch selects the clients that a rule applies to. A client must match every non-empty
// field.
type aclClientMatch struct {
	Users      []string          `yaml:"users,omitempty,flow"`
	Clients    []string          `yaml:"clients,omitempty,flow"`
	Addresses  []string          `yaml:"addresses,omitempty,flow"`
	Attributes map[string]string `yaml:"attributes,omitempty,flow"`
}

// IsACL reports whether text is an acl.conf, that is, whether it begins with a rule after any
// comments.
func IsACL(text string) bool { return aclStart.MatchString(text) }

var aclStart = regexp.MustCompile(`^(?:\s|%[^\n]*\n)*\{(?:\s|%[^\n]*\n)*'?\w+'?\s*,`)

// Rules converts the text of an acl.conf to a YAML rules file. name identifies the input in errors.
// The bool result is true if there is no catch-all rule. A request can then match no rule, and the
// two brokers may handle it differently: EMQX applies its no_match setting, whereas Millrace denies
// the request.
func Rules(text, name string, d Deployment) (file string, open bool, err error) {
	terms, err := parseTerms(text, name)
	if err != nil {
		return "", false, err
	}
	var rules []aclRule
	var errs []error
	open = true
	for _, t := range terms {
		more, err := d.convertRule(t)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s:%d: %w", name, t.line, err))
		}
		for _, r := range more {
			open = open && (r.Allow+r.Deny != "all" || r.isRestricted() || len(r.Users)+len(r.Clients)+len(r.Addresses)+len(r.Attributes) > 0)
		}
		rules = append(rules, more...)
	}
	if err := errlist.Join(errs); err != nil {
		return "", false, err
	}
	out, err := yaml.Marshal(map[string][]aclRule{"rules": rules})
	return string(out), open, err
}

// isRestricted reports whether the rule is limited to certain topics, filters, QoS levels or a
// retain flag.
func (r *aclRule) isRestricted() bool {
	return len(r.Topics)+len(r.Filters)+len(r.QoS) > 0 || r.Retain != nil
}

// convertRule converts the EMQX rule {Permission, Clients} or {Permission, Clients, Action, Topics}
// to equivalent Millrace rules.
func (d Deployment) convertRule(t erlangTerm) ([]aclRule, error) {
	if t.kind != tuple || len(t.items) != 2 && len(t.items) != 4 {
		return nil, errors.New("expected a rule of the form {allow|deny, Clients} or {allow|deny, Clients, Action, Topics}")
	}
	permission := t.items[0].text
	if permission != "allow" && permission != "deny" {
		return nil, fmt.Errorf("%q is neither allow nor deny", permission)
	}
	clients, err := d.convertClients(t.items[1])
	if err != nil {
		return nil, err
	}
	what := []aclRule{{Allow: "all"}}
	if len(t.items) == 4 {
		if what, err = convertAction(t.items[2], t.items[3]); err != nil {
			return nil, err
		}
	}
	var all []aclRule
	for _, c := range clients {
		for _, r := range what {
			r.aclClientMatch = c
			if permission == "deny" && (slices.Contains(r.Topics, "#") || slices.Contains(r.Topics, "+/#")) {
				r.Topics = nil // in EMQX's rules, # also matches topics that begin with $
			}
			if permission == "deny" {
				r.Allow, r.Deny = "", r.Allow
				r.DollarTopics = slices.ContainsFunc(r.Topics, func(filter string) bool { return strings.HasPrefix(filter, "+") })
			}
			all = append(all, r)
		}
	}
	return all, nil
}

// convertClients converts the client condition of an EMQX rule. A client satisfies the condition if
// it matches any element of the result.
func (d Deployment) convertClients(t erlangTerm) ([]aclClientMatch, error) {
	if t.kind == word && t.text == "all" {
		return []aclClientMatch{{}}, nil
	}
	if t.kind != tuple || len(t.items) < 2 {
		return nil, errors.New("invalid client condition; expected 'all', or a tuple such as {username, \"NAME\"}")
	}
	kind, value := t.items[0].text, t.items[1]
	if length := map[bool]int{false: 2, true: 3}[kind == "client_attr"]; len(t.items) != length {
		return nil, fmt.Errorf("the condition %q must be a tuple of %d elements", kind, length)
	}
	// Reject an empty list: it would become a rule without a condition, which matches every client.
	if (kind == "and" || kind == "or" || kind == "ipaddrs") && (value.kind != list || len(value.items) == 0) {
		return nil, fmt.Errorf("the condition %q needs a list that is not empty", kind)
	}
	switch kind {
	case "and", "or":
		return d.combineConditions(value.items, kind == "and")
	case "security_profile":
		return d.convertProfile(value)
	case "ipaddr":
		return convertAddresses([]erlangTerm{value})
	case "ipaddrs":
		return convertAddresses(value.items)
	case "client_attr":
		values, err := convertName(t.items[2])
		var all []aclClientMatch
		for _, v := range values {
			all = append(all, aclClientMatch{Attributes: map[string]string{value.text: v}})
		}
		return all, err
	case "user", "username":
		names, err := convertName(value)
		return []aclClientMatch{{Users: names}}, err
	case "client", "clientid":
		names, err := convertName(value)
		return []aclClientMatch{{Clients: names}}, err
	}
	return nil, fmt.Errorf("the condition %q is not supported", kind)
}

// convertProfile returns a match for all clients if the profile is in effect, and otherwise none.
func (d Deployment) convertProfile(t erlangTerm) ([]aclClientMatch, error) {
	switch {
	case t.text != Legacy && t.text != Hardened:
		return nil, fmt.Errorf("%s is not a security profile; use legacy or hardened", t)
	case d.SecurityProfile == "":
		return nil, errNoProfile
	case d.SecurityProfile == t.text:
		return []aclClientMatch{{}}, nil
	}
	return nil, nil
}

// convertAddresses returns the match for a list of addresses and networks.
func convertAddresses(terms []erlangTerm) ([]aclClientMatch, error) {
	var w aclClientMatch
	for _, address := range terms {
		w.Addresses = append(w.Addresses, address.text)
	}
	_, err := config.ParseNetworks(w.Addresses)
	return []aclClientMatch{w}, err
}

// combineConditions converts a list of client conditions. They are joined by "and" if the bool
// argument is true, and by "or" otherwise.
func (d Deployment) combineConditions(terms []erlangTerm, every bool) ([]aclClientMatch, error) {
	var all []aclClientMatch
	for i, t := range terms {
		more, err := d.convertClients(t)
		if err != nil {
			return nil, err
		}
		if i == 0 || !every {
			all = append(all, more...)
			continue
		}
		if len(all) == 0 || len(more) == 0 {
			return nil, nil
		}
		if len(all) != 1 || len(more) != 1 {
			return nil, errors.New("'or' inside 'and' is not supported; write a separate rule for each alternative")
		}
		a, b := &all[0], more[0]
		if len(a.Users) > 0 && len(b.Users) > 0 || len(a.Clients) > 0 && len(b.Clients) > 0 || len(a.Addresses) > 0 && len(b.Addresses) > 0 {
			return nil, errors.New("two conditions of the same kind inside 'and' are not supported")
		}
		a.Users, a.Clients, a.Addresses = append(a.Users, b.Users...), append(a.Clients, b.Clients...), append(a.Addresses, b.Addresses...)
		for name := range b.Attributes {
			if _, ok := a.Attributes[name]; ok {
				return nil, errors.New("two conditions on the same attribute inside 'and' are not supported")
			}
		}
		if a.Attributes == nil {
			a.Attributes = b.Attributes
		} else {
			maps.Copy(a.Attributes, b.Attributes)
		}
	}
	return all, nil
}

// maxAlternatives is the maximum number of patterns that one regular expression may expand to.
const maxAlternatives = 1000

var alternativeGroup = regexp.MustCompile(`\((?:\?:)?([^()]*)\)`)

// convertName converts a name condition to patterns in which * matches any text. The condition is
// either a literal string, or a regular expression that consists only of plain text, .* and groups
// of alternatives.
func convertName(t erlangTerm) ([]string, error) {
	if t.kind == quote && t.text != "" && !strings.Contains(t.text, "*") {
		return []string{t.text}, nil
	}
	unsupported := fmt.Errorf("%s is not supported; use a literal name, or a regular expression that has only plain text, .* and groups such as (a|b)", t)
	if t.kind != tuple || len(t.items) != 2 || t.items[0].text != "re" || t.items[1].kind != quote {
		return nil, unsupported
	}
	var names []string
	for pending := []string{t.items[1].text}; len(pending) > 0; pending = pending[1:] {
		expression := pending[0]
		if at := alternativeGroup.FindStringSubmatchIndex(expression); at != nil {
			before, after := expression[:at[0]], expression[at[1]:]
			// The group is expanded below into one expression per alternative, without the
			// parentheses. That would change the meaning if the group is repeated or its
			// parenthesis is escaped.
			if strings.HasPrefix(after, "*") || strings.HasSuffix(before, `\`) || strings.HasPrefix(expression[at[2]:], "*") {
				return nil, unsupported
			}
			for alternative := range strings.SplitSeq(expression[at[2]:at[3]], "|") {
				pending = append(pending, before+alternative+after)
			}
		} else if name, ok := convertExpression(expression); ok {
			names = append(names, name)
		} else {
			return nil, unsupported
		}
		if len(names)+len(pending) > maxAlternatives {
			return nil, unsupported
		}
	}
	return names, nil
}

// convertExpression converts a regular expression that consists of plain text and .* to a pattern
// in which * matches any text. ok is false for any other expression.
func convertExpression(expression string) (pattern string, ok bool) {
	text, begins := strings.CutPrefix(expression, "^")
	text, ends := strings.CutSuffix(text, "$")
	parts := strings.Split(text, ".*")
	if !begins {
		parts = append([]string{""}, parts...)
	}
	if !ends {
		parts = append(parts, "")
	}
	pattern = strings.Join(parts, "*")
	return pattern, pattern != "" && !strings.ContainsAny(strings.Join(parts, ""), `.*+?()[]{}|\^$`)
}

func (t erlangTerm) String() string {
	if len(t.items) == 0 {
		return fmt.Sprintf("%q", t.text)
	}
	return fmt.Sprint(t.items)
}

// convertAction converts the action and topics of an EMQX rule to allow rules. The caller adds the
// client condition, and turns them into deny rules if necessary.
func convertAction(action, topics erlangTerm) ([]aclRule, error) {
	r := aclRule{Allow: action.text}
	if action.kind == tuple && len(action.items) == 2 && action.items[1].kind == list {
		r.Allow = action.items[0].text
		if err := r.applyActionOptions(action.items[1].items); err != nil {
			return nil, err
		}
	}
	if r.Allow == "pubsub" { // the name in EMQX 4
		r.Allow = "all"
	}
	if r.Allow != "publish" && r.Allow != "subscribe" && r.Allow != "all" {
		return nil, fmt.Errorf("the action %s is not one of publish, subscribe, all", action)
	}
	if topics.kind == word && topics.text == "all" {
		return []aclRule{r}, nil
	}
	if topics.kind != list || len(topics.items) == 0 {
		return nil, errors.New("expected a list of topics")
	}
	literal := r // collects the "eq" filters, which are matched literally
	for _, t := range topics.items {
		text, exact := strings.CutPrefix(t.text, "eq ")
		if t.kind == tuple && len(t.items) == 2 && t.items[0].text == "eq" && t.items[1].kind == quote {
			text, exact = t.items[1].text, true
		} else if t.kind != quote {
			return nil, fmt.Errorf("%s is not a topic", t)
		}
		switch {
		case !exact:
			text = placeholders.Replace(text)
			if strings.Contains(text, "${") {
				return nil, fmt.Errorf("%s has an unsupported placeholder; use ${username}, ${clientid} or ${client_attrs.NAME}", t)
			}
			r.Topics = append(r.Topics, text)
		case strings.ContainsAny(text, "+#"):
			literal.Filters = append(literal.Filters, text)
		case strings.Contains(text, "%"):
			return nil, fmt.Errorf("%s: the character '%%' is not supported in an 'eq' topic", t)
		default: // without wildcards, an "eq" filter is a topic name and also applies to publishes
			r.Topics = append(r.Topics, text)
		}
	}
	var all []aclRule
	if len(r.Topics) > 0 {
		all = append(all, r)
	}
	// Literal wildcard filters apply only to subscriptions, because a published topic cannot
	// contain wildcards.
	if len(literal.Filters) > 0 && literal.Allow != "publish" {
		literal.Allow, literal.Retain = "subscribe", nil
		all = append(all, literal)
	}
	return all, nil
}

var placeholders = strings.NewReplacer("${username}", "%u", "${clientid}", "%c", "${client_attrs.", "%{")

// applyActionOptions restricts the rule by the options of an EMQX action, such as {qos, 1} and
// {retain, false}.
func (r *aclRule) applyActionOptions(options []erlangTerm) error {
	for _, o := range options {
		if len(o.items) != 2 {
			return fmt.Errorf("%s is not a valid action option; expected {qos, N} or {retain, true|false}", o)
		}
		key, value := o.items[0].text, o.items[1]
		switch {
		case key == "qos":
			levels := value.items
			if value.kind == word {
				levels = []erlangTerm{value}
			}
			if len(levels) == 0 {
				return fmt.Errorf("%s lists no QoS", o)
			}
			for _, l := range levels {
				if len(l.text) != 1 || l.text < "0" || l.text > "2" {
					return fmt.Errorf("%s is not a valid QoS; use 0, 1 or 2", l)
				}
				r.QoS = append(r.QoS, int(l.text[0]-'0'))
			}
		case key == "retain" && (value.text == "true" || value.text == "false"):
			retain := value.text == "true"
			r.Retain = &retain
		case key == "retain" && value.text == "all":
		default:
			return fmt.Errorf("the action option %s is not supported", o)
		}
	}
	return nil
}
