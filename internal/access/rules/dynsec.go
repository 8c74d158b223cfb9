package rules

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// ParseDynamicSecurity parses the file of Mosquitto's dynamic security plugin (versions 2.0 and
// 2.1), with Mosquitto's semantics. A user's own roles are checked first, by priority, then the
// roles of its groups, by group priority. The default access applies if no ACL of these roles
// matches. A user that is disabled or not in the file is denied everything.
func ParseDynamicSecurity(text []byte, name string) (*Set, error) {
	var f dynsec
	if err := json.Unmarshal(text, &f); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	f.name, f.roles, f.trees = name, map[string]*dynsecRole{}, map[string]*ruleTrie{}
	for _, r := range f.Roles {
		f.roles[r.Name] = r
	}
	s := New(nil, nil)
	s.userTries = map[string]*ruleTrie{}
	for i := range f.Clients {
		c := &f.Clients[i]
		t, err := f.trieFor(f.rolesOf(c))
		if err != nil {
			return nil, err
		}
		s.firstUserRule = name
		if !c.Disabled {
			s.userTries[c.Name] = t
		}
	}
	var roles []string
	for _, g := range f.Groups {
		if g.Name == f.AnonymousGroup {
			roles = rolesByPriority(g.Roles)
		}
	}
	var err error
	s.userTries[""], err = f.trieFor(roles)
	return s, err
}

// dynsec is the JSON file of Mosquitto's dynamic security plugin; the types below are its parts.
type dynsec struct {
	Default struct {
		Send      bool `json:"publishClientSend"`
		Receive   bool `json:"publishClientReceive"`
		Subscribe bool `json:"subscribe"`
	} `json:"defaultACLAccess"`
	Clients        []dynsecClient `json:"clients"`
	Groups         []dynsecGroup  `json:"groups"`
	Roles          []*dynsecRole  `json:"roles"`
	AnonymousGroup string         `json:"anonymousGroup"`

	name  string
	roles map[string]*dynsecRole
	trees map[string]*ruleTrie // cache, keyed by the list of role names
}

type dynsecClient struct {
	Name     string          `json:"username"`
	Disabled bool            `json:"disabled"`
	Roles    []dynsecRoleRef `json:"roles"`
}

type dynsecGroup struct {
	Name    string              `json:"groupname"`
	Roles   []dynsecRoleRef     `json:"roles"`
	Clients []dynsecGroupMember `json:"clients"`
}

type dynsecGroupMember struct {
	Name     string `json:"username"`
	Priority *int   `json:"priority"`
}

type dynsecRoleRef struct {
	Role     string `json:"rolename"`
	Priority *int   `json:"priority"`
}

type dynsecRole struct {
	Name     string      `json:"rolename"`
	Wildcard *bool       `json:"allowwildcardsubs"` // added in Mosquitto 2.1
	ACLs     []dynsecACL `json:"acls"`
}

type dynsecACL struct {
	Type     string `json:"acltype"`
	Topic    string `json:"topic"`
	Priority int    `json:"priority"`
	Allow    bool   `json:"allow"`
}

// priority returns the priority of a role or group, or the default of -1 if the file sets none.
func priority(p *int) int {
	if p == nil {
		return -1
	}
	return *p
}

func rolesByPriority(links []dynsecRoleRef) []string {
	slices.SortStableFunc(links, func(a, b dynsecRoleRef) int {
		return cmp.Or(priority(b.Priority)-priority(a.Priority), strings.Compare(a.Role, b.Role))
	})
	var all []string
	for _, l := range links {
		all = append(all, l.Role)
	}
	return all
}

// rolesOf returns the roles of a client in evaluation order.
func (d *dynsec) rolesOf(c *dynsecClient) []string {
	type membership struct {
		priority int
		group    *dynsecGroup
	}
	var in []membership
	for i := range d.Groups {
		for _, m := range d.Groups[i].Clients {
			if m.Name == c.Name {
				in = append(in, membership{priority(m.Priority), &d.Groups[i]})
			}
		}
	}
	slices.SortStableFunc(in, func(a, b membership) int {
		return cmp.Or(b.priority-a.priority, strings.Compare(a.group.Name, b.group.Name))
	})
	all := rolesByPriority(c.Roles)
	for _, m := range in {
		all = append(all, rolesByPriority(m.group.Roles)...)
	}
	return all
}

// trieFor returns the trie for a list of roles, building it on first use.
func (d *dynsec) trieFor(roles []string) (*ruleTrie, error) {
	key := strings.Join(roles, "\x00")
	if t := d.trees[key]; t != nil {
		return t, nil
	}
	t, n := &ruleTrie{memo: make(verdictCache, sharedSlots)}, 0
	add := func(r *Rule) {
		t.add(indexedRule{order: n, rule: r})
		n++
	}
	for _, name := range roles {
		role := d.roles[name]
		if role == nil {
			return nil, fmt.Errorf("%s: a client or group refers to the undefined role %q", d.name, name)
		}
		rules, err := d.rulesOf(role)
		if err != nil {
			return nil, err
		}
		for _, r := range rules {
			add(r)
		}
	}
	place := d.name + ": defaultACLAccess"
	add(&Rule{Actions: allOperations, Topics: []string{"$CONTROL/#"}, Place: place})
	for a, allow := range map[Operation]bool{Publish: d.Default.Send, Receive: d.Default.Receive, Subscribe: d.Default.Subscribe} {
		if allow {
			// The subscription must name a protected topic, so the default for receiving need not.
			add(&Rule{Allow: true, Actions: a, Place: place, IncludesProtected: a == Receive})
		}
	}
	d.trees[key] = t
	return t, nil
}

// rulesOf converts a role to rules. Literal subscription ACLs take precedence over patterns.
func (d *dynsec) rulesOf(role *dynsecRole) ([]*Rule, error) {
	place := fmt.Sprintf("%s: role %s", d.name, role.Name)
	var literal, all []*Rule
	if role.Wildcard != nil && !*role.Wildcard {
		literal = append(literal, &Rule{Actions: Subscribe, wild: true, Place: place + ", allowwildcardsubs"})
	}
	acls := slices.Clone(role.ACLs)
	slices.SortStableFunc(acls, func(a, b dynsecACL) int { return b.Priority - a.Priority })
	for _, a := range acls {
		r := &Rule{Allow: a.Allow, Topics: []string{a.Topic}, Place: fmt.Sprintf("%s, %s %s", place, a.Type, a.Topic)}
		if a.Topic == "" {
			return nil, fmt.Errorf("%s: an ACL entry of type %s has no topic", place, a.Type)
		}
		switch strings.ToLower(a.Type) {
		case "publishclientsend":
			r.Actions = Publish
		case "publishclientreceive":
			r.Actions = Receive
		case "subscribeliteral":
			r.Actions = Subscribe
			r.Topics = nil
			r.Filters = []string{a.Topic}
			literal = append(literal, r)
			continue
		case "subscribepattern":
			r.Actions, r.contained = Subscribe, true
			r.IncludesDollar = true // a wildcard matches any first level in these files
			if a.Topic == "#" || a.Topic == "+/#" {
				r.Topics = nil
			} else if rest, ok := strings.CutPrefix(a.Topic, "+/"); ok { // + also matches $share
				r.Topics = append(r.Topics, message.SharePrefix+rest)
			}
		case "unsubscribeliteral", "unsubscribepattern": // unsubscribing is always allowed
			continue
		default:
			return nil, fmt.Errorf("%s: unknown acltype %q", place, a.Type)
		}
		all = append(all, r)
	}
	return append(literal, all...), nil
}
