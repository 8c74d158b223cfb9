package rules

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/topic"
)

// ParseRow converts a database row to rules. place names the row in logs.
//
// A row with the columns permission, action and topic, and optionally qos and retain, has EMQX's
// meaning. A row whose only column has the name "" is a filter in the style of mosquitto-go-auth,
// and allows the given actions. The rules keep their placeholders, so clients can share them.
func ParseRow(row map[string]string, actions Operation, place string) ([]*Rule, error) {
	if filter, ok := row[""]; ok {
		if topic.ValidateFilter([]byte(filter), 0) != nil {
			return nil, nil // it matches nothing, and skipping it grants nothing
		}
		return []*Rule{{Allow: true, Actions: actions, Topics: []string{filter}, Place: place, contained: true, goAuth: true}}, nil
	}
	l := loginRule{Permission: strings.TrimSpace(row["permission"]), Action: strings.TrimSpace(row["action"]), Topic: row["topic"]}
	if l.Action == "" {
		return nil, errors.New("the column action is missing or empty")
	}
	if list := strings.Trim(row["qos"], "{}"); json.Unmarshal([]byte("["+list+"]"), &l.QoS) != nil {
		l.QoS = list
	}
	if retain, err := strconv.ParseBool(row["retain"]); err == nil {
		l.Retain = retain
	} else if row["retain"] != "" {
		l.Retain = row["retain"]
	}
	r, err := l.rule(convertPlaceholders)
	if err != nil {
		return nil, err
	}
	r.Place, r.fixed = place, len(r.Filters) > 0 || !strings.Contains(l.Topic, "${")
	return r.splitLiteral(), nil
}

var rowPlaceholders = strings.NewReplacer("${username}", "%u", "${clientid}", "%c", "${client_attrs.", "%{")

func convertPlaceholders(filter string, literal bool) (string, error) {
	if !literal && strings.Contains(filter, "${") {
		if name, _, _ := placeholder(filter); name != "" {
			return "", fmt.Errorf("topic %q: a topic with a placeholder must not contain %%%s", filter, name)
		}
		filter = rowPlaceholders.Replace(filter)
		if strings.Contains(filter, "${") {
			return "", fmt.Errorf("topic %q: only the placeholders ${username}, ${clientid} and ${client_attrs.NAME} are supported", filter)
		}
	}
	if err := topic.ValidateFilter([]byte(filter), 0); err != nil {
		return "", fmt.Errorf("topic %q: %w", filter, err)
	}
	return filter, nil
}

// ForRows is like For for results of ParseRow. A placeholder matches within one level, so a value
// with a slash would evade a denial. Such a value is substituted as text instead, as it is in
// every row of mosquitto-go-auth.
func (s *Set) ForRows(c *Client) *ClientRules {
	var own []*Rule
	for i, r := range s.rules {
		if r.Allow && !r.goAuth || r.fixed || len(r.Topics) != 1 {
			continue
		}
		if text, _ := expand(r.Topics[0], c); strings.Count(text, "/") > strings.Count(r.Topics[0], "/") && topic.ValidateFilter([]byte(text), 0) == nil {
			if own == nil {
				own = slices.Clone(s.rules)
			}
			own[i] = new(*r)
			own[i].Topics, own[i].fixed = []string{text}, true
		}
	}
	if own != nil {
		s = New(own, nil)
	}
	return s.For(c)
}
