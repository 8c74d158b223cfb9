package rules

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/topic"
)

// loginRule is a rule that a login brings, in the form of EMQX.
type loginRule struct {
	Permission string   `json:"permission"`
	Action     string   `json:"action"`
	Topic      string   `json:"topic"`
	Topics     []string `json:"topics"`
	QoS        any      `json:"qos"`
	Retain     any      `json:"retain"`
}

// ParseLoginRules reads the rules that a client brings with its login, as the claim acl of a token
// or the member acl of a login server's answer: a list of {permission, action, topic, qos, retain},
// where "eq " before a filter means just this one, or the older {pub, sub, all} with lists of
// filters. In a filter ${username} and ${clientid} stand for those of c. What is not understood is
// an error: left out, it could let the client do more.
func ParseLoginRules(text []byte, c *Client) ([]*Rule, error) {
	var list []loginRule
	if err := json.Unmarshal(text, &list); err != nil {
		var old map[string][]string
		if json.Unmarshal(text, &old) != nil {
			return nil, fmt.Errorf("acl: %w", err)
		}
		for action, filters := range old {
			name, ok := map[string]string{"pub": "publish", "sub": "subscribe", "all": "all"}[action]
			if !ok {
				return nil, fmt.Errorf("acl: %q is none of pub, sub and all", action)
			}
			if len(filters) > 0 {
				list = append(list, loginRule{Permission: "allow", Action: name, Topics: filters})
			}
		}
	}
	all := make([]*Rule, 0, len(list))
	for i := range list {
		r, err := list[i].rule(c)
		if err != nil {
			return nil, fmt.Errorf("acl: rule %d: %w", i+1, err)
		}
		r.Place = fmt.Sprintf("rule %d of the login", i+1)
		all = append(all, r.exactly()...)
	}
	return all, nil
}

// exactly gives the rules for one that may be about just some topics and filters, which are in
// Filters; its other Topics are as ever.
func (r *Rule) exactly() (all []*Rule) {
	if len(r.Filters) == 0 {
		return []*Rule{r}
	}
	just := *r
	just.Topics = nil
	if r.Actions&Subscribe != 0 {
		just.Actions = Subscribe
		all = append(all, just.alone()...)
	}
	if r.Actions&Publish != 0 {
		names := just
		names.Actions, names.Filters = Publish, nil
		// to which nobody can publish
		names.Topics = slices.DeleteFunc(slices.Clone(r.Filters), func(f string) bool { return strings.ContainsAny(f, "+#") })
		if len(names.Topics) > 0 {
			all = append(all, &names)
		}
	}
	if r.Filters = nil; len(r.Topics) > 0 {
		all = append(all, r)
	}
	return all
}

func (g *loginRule) rule(c *Client) (*Rule, error) {
	r := &Rule{Allow: g.Permission == "allow", fixed: true}
	if !r.Allow && g.Permission != "deny" {
		return nil, fmt.Errorf("permission %q is neither allow nor deny", g.Permission)
	}
	switch g.Action {
	case "publish":
		r.Actions = Publish
	case "subscribe":
		r.Actions = Subscribe | Receive
	case "all", "":
		r.Actions = everything
	default:
		return nil, fmt.Errorf("action %q is none of publish, subscribe and all", g.Action)
	}
	filters := g.Topics
	if g.Topic != "" {
		filters = append(filters, g.Topic)
	}
	if len(filters) == 0 {
		return nil, errors.New("it names no topic")
	}
	for _, f := range filters {
		f, just := strings.CutPrefix(f, "eq ")
		text, err := filled(f, c)
		if err != nil {
			return nil, err
		}
		if just {
			r.Filters = append(r.Filters, text)
		} else {
			r.Topics = append(r.Topics, text)
		}
	}
	return r, g.message(r)
}

// filled puts the client's values into a filter, each within its level.
func filled(filter string, c *Client) (string, error) {
	for name, value := range map[string]string{"${username}": c.User, "${clientid}": c.ID, "%u": c.User, "%c": c.ID} {
		if !strings.Contains(filter, name) {
			continue
		}
		if value == "" || strings.ContainsAny(value, "+#/$%") {
			return "", fmt.Errorf("topic %q: %q cannot stand for %s", filter, value, name)
		}
		filter = strings.ReplaceAll(filter, name, value)
	}
	if strings.Contains(filter, "${") {
		return "", fmt.Errorf("topic %q: only ${username} and ${clientid} are understood", filter)
	}
	if err := topic.ValidateFilter([]byte(filter), 0); err != nil {
		return "", fmt.Errorf("topic %q: %w", filter, err)
	}
	return filter, nil
}

// message reads what a rule says about messages beside their topic.
func (g *loginRule) message(r *Rule) error {
	levels, ok := g.QoS.([]any)
	if !ok && g.QoS != nil && g.QoS != "all" {
		levels = []any{g.QoS}
	}
	for _, q := range levels {
		n, ok := q.(float64)
		if !ok || n != 0 && n != 1 && n != 2 {
			return fmt.Errorf("qos %v is none of 0, 1 and 2", q)
		}
		r.QoS = append(r.QoS, byte(n))
	}
	switch g.Retain {
	case nil, "all":
	case true:
		r.Retain = Yes
	case false:
		r.Retain = No
	default:
		return fmt.Errorf("retain %v is none of true, false and all", g.Retain)
	}
	return nil
}
