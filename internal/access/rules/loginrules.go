package rules

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/topic"
)

// loginRule is an ACL rule from a JWT or an HTTP authentication response, in the format of EMQX.
type loginRule struct {
	Permission string   `json:"permission"`
	Action     string   `json:"action"`
	Topic      string   `json:"topic"`
	Topics     []string `json:"topics"`
	QoS        any      `json:"qos"`
	Retain     any      `json:"retain"`
}

// ParseLoginRules parses the acl claim of a JWT or the acl field of an HTTP authentication
// response. The value is either a list of {permission, action, topic, qos, retain}, or the older
// {pub, sub, all} object with lists of filters. As in EMQX, that object denies everything else.
//
// The prefix "eq " makes a filter match literally. ${username} and ${clientid} are replaced with
// the values of c. An invalid rule is an error, because skipping it could grant the client more
// access.
func ParseLoginRules(text []byte, c *Client) ([]*Rule, error) {
	var list []loginRule
	var old map[string][]string
	if err := json.Unmarshal(text, &list); err != nil {
		if json.Unmarshal(text, &old) != nil {
			return nil, fmt.Errorf("acl: %w", err)
		}
		for _, action := range slices.Sorted(maps.Keys(old)) {
			filters := old[action]
			name, ok := map[string]string{"pub": "publish", "sub": "subscribe", "all": "all"}[action]
			if !ok {
				return nil, fmt.Errorf("acl: unknown key %q: expected pub, sub or all", action)
			}
			if len(filters) > 0 {
				list = append(list, loginRule{Permission: "allow", Action: name, Topics: filters})
			}
		}
	}
	all := make([]*Rule, 0, len(list))
	for i := range list {
		r, err := list[i].rule(func(filter string, _ bool) (string, error) { return expandLoginFilter(filter, c) })
		if err != nil {
			return nil, fmt.Errorf("acl: rule %d: %w", i+1, err)
		}
		r.Place = fmt.Sprintf("login ACL rule %d", i+1)
		all = append(all, r.splitLiteral()...)
	}
	if old != nil {
		all = append(all, &Rule{Actions: allOperations, Place: "the login ACL"})
	}
	return all, nil
}

// splitLiteral converts r, a rule from a JWT or an HTTP authentication response, into the rules
// that implement it. r.Filters holds the literal filters, which are those that had the prefix "eq
// ". They become separate rules for subscribing and publishing. The filters in r.Topics stay in the
// original rule.
func (r *Rule) splitLiteral() (all []*Rule) {
	if len(r.Filters) == 0 {
		return []*Rule{r}
	}
	just := *r
	just.Topics = nil
	if r.Actions&Subscribe != 0 {
		just.Actions = Subscribe
		all = append(all, just.withImpliedReceive()...)
	}
	if r.Actions&Publish != 0 {
		names := just
		names.Actions, names.Filters = Publish, nil
		// Skip filters with wildcards, because clients cannot publish to them.
		names.Topics = slices.DeleteFunc(slices.Clone(r.Filters), func(f string) bool { return strings.ContainsAny(f, "+#") })
		if len(names.Topics) > 0 {
			all = append(all, &names)
		}
	}
	r.Filters = nil
	if len(r.Topics) > 0 {
		all = append(all, r)
	}
	return all
}

// rule converts l. expand validates a filter and replaces its placeholders.
func (l *loginRule) rule(expand func(filter string, literal bool) (string, error)) (*Rule, error) {
	r := &Rule{Allow: l.Permission == "allow", fixed: true}
	if !r.Allow && l.Permission != "deny" {
		return nil, fmt.Errorf("invalid permission %q: expected allow or deny", l.Permission)
	}
	r.IncludesDollar = !r.Allow // as in EMQX
	switch l.Action {
	case "publish", "pub":
		r.Actions = Publish
	case "subscribe", "sub":
		r.Actions = Subscribe | Receive
	case "all", "":
		r.Actions = allOperations
	default:
		return nil, fmt.Errorf("invalid action %q: expected publish, subscribe or all", l.Action)
	}
	filters := l.Topics
	if l.Topic != "" {
		filters = append(filters, l.Topic)
	}
	if len(filters) == 0 {
		return nil, errors.New("missing topic")
	}
	for _, f := range filters {
		f, just := strings.CutPrefix(f, "eq ")
		text, err := expand(f, just)
		if err != nil {
			return nil, err
		}
		if just {
			r.Filters = append(r.Filters, text)
		} else {
			r.Topics = append(r.Topics, text)
		}
	}
	return r, l.parseQoSAndRetain(r)
}

// expandLoginFilter substitutes the client's values for the placeholders in filter. It rejects
// values that are empty or could match more than one level.
func expandLoginFilter(filter string, c *Client) (string, error) {
	pattern := filter
	for name, value := range map[string]string{"${username}": c.User, "${clientid}": c.ID, "%u": c.User, "%c": c.ID} {
		if !strings.Contains(filter, name) {
			continue
		}
		if value == "" || strings.ContainsAny(value, "+#/$%") {
			return "", fmt.Errorf("topic %q: cannot substitute %q for %s: the value is empty or contains a reserved character", filter, value, name)
		}
		filter = strings.ReplaceAll(filter, name, value)
	}
	if strings.Contains(filter, "${") {
		return "", fmt.Errorf("topic %q: only the placeholders ${username} and ${clientid} are supported", filter)
	}
	if err := topic.ValidateFilter([]byte(filter), 0); err != nil {
		return "", fmt.Errorf("topic %q: %w", filter, err)
	}
	return filter, checkExpansion(pattern, filter)
}

// parseQoSAndRetain copies the qos and retain conditions into r.
func (l *loginRule) parseQoSAndRetain(r *Rule) error {
	levels, ok := l.QoS.([]any)
	if !ok && l.QoS != nil && l.QoS != "all" {
		levels = []any{l.QoS}
	}
	for _, q := range levels {
		n, ok := q.(float64)
		if !ok || n != 0 && n != 1 && n != 2 {
			return fmt.Errorf("invalid qos %v: expected 0, 1 or 2", q)
		}
		r.QoS = append(r.QoS, byte(n))
	}
	switch l.Retain {
	case nil, "all":
	case true:
		r.Retain = Yes
	case false:
		r.Retain = No
	default:
		return fmt.Errorf("invalid retain %v: expected true, false or all", l.Retain)
	}
	return nil
}
