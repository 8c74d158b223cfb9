package rules

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// ParseDynamicSecurity reads the file of Mosquitto's dynamic security plugin, as versions 2.0 and
// 2.1 write it, and has it mean what it means there: the roles of a user by their priority, then
// those of its groups by theirs, and in each role its rules; the default access is for the rest. A
// user that the file does not have may do nothing.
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
	s.ready = map[string]*ruleTrie{}
	for i := range f.Clients {
		c := &f.Clients[i]
		t, err := f.tree(f.rolesOf(c))
		if err != nil {
			return nil, err
		}
		s.ready[c.Name], s.named = t, name
	}
	var roles []string
	for _, g := range f.Groups {
		if g.Name == f.AnonymousGroup {
			roles = inOrder(g.Roles)
		}
	}
	var err error
	s.ready[""], err = f.tree(roles)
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
	trees map[string]*ruleTrie // by the names of roles
}

type dynsecClient struct {
	Name  string          `json:"username"`
	Roles []dynsecRoleRef `json:"roles"`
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
	Wildcard *bool       `json:"allowwildcardsubs"` // of 2.1
	ACLs     []dynsecACL `json:"acls"`
}

type dynsecACL struct {
	Type     string `json:"acltype"`
	Topic    string `json:"topic"`
	Priority int    `json:"priority"`
	Allow    bool   `json:"allow"`
}

// priority of a role or a group where the file says none.
func priority(p *int) int {
	if p == nil {
		return -1
	}
	return *p
}

func inOrder(links []dynsecRoleRef) []string {
	slices.SortStableFunc(links, func(a, b dynsecRoleRef) int {
		return cmp.Or(priority(b.Priority)-priority(a.Priority), strings.Compare(a.Role, b.Role))
	})
	var all []string
	for _, l := range links {
		all = append(all, l.Role)
	}
	return all
}

// rolesOf gives the roles of a client in the order in which they are asked.
func (f *dynsec) rolesOf(c *dynsecClient) []string {
	type membership struct {
		priority int
		group    *dynsecGroup
	}
	var in []membership
	for i := range f.Groups {
		for _, m := range f.Groups[i].Clients {
			if m.Name == c.Name {
				in = append(in, membership{priority(m.Priority), &f.Groups[i]})
			}
		}
	}
	slices.SortStableFunc(in, func(a, b membership) int {
		return cmp.Or(b.priority-a.priority, strings.Compare(a.group.Name, b.group.Name))
	})
	all := inOrder(c.Roles)
	for _, m := range in {
		all = append(all, inOrder(m.group.Roles)...)
	}
	return all
}

// tree finds or makes the tree of some roles.
func (f *dynsec) tree(roles []string) (*ruleTrie, error) {
	key := strings.Join(roles, "\x00")
	if t := f.trees[key]; t != nil {
		return t, nil
	}
	t, n := &ruleTrie{memo: make(verdictCache, sharedSlots)}, 0
	add := func(r *Rule) {
		t.add(indexedRule{n, r})
		n++
	}
	for _, name := range roles {
		role := f.roles[name]
		if role == nil {
			return nil, fmt.Errorf("%s: there is no role %q, which a client or a group has", f.name, name)
		}
		rules, err := f.rulesOf(role)
		if err != nil {
			return nil, err
		}
		for _, r := range rules {
			add(r)
		}
	}
	place := f.name + ": defaultACLAccess"
	add(&Rule{Actions: everything, Topics: []string{"$CONTROL/#"}, Place: place})
	for a, allow := range map[Operation]bool{Publish: f.Default.Send, Receive: f.Default.Receive, Subscribe: f.Default.Subscribe} {
		if allow {
			add(&Rule{Allow: true, Actions: a, Place: place})
		}
	}
	f.trees[key] = t
	return t, nil
}

// rulesOf translates a role: what a client subscribes to character for character goes before
// patterns.
func (f *dynsec) rulesOf(role *dynsecRole) ([]*Rule, error) {
	place := fmt.Sprintf("%s: role %s", f.name, role.Name)
	var literal, all []*Rule
	if role.Wildcard != nil && !*role.Wildcard {
		literal = append(literal, &Rule{Actions: Subscribe, wild: true, Place: place + ", allowwildcardsubs"})
	}
	acls := slices.Clone(role.ACLs)
	slices.SortStableFunc(acls, func(a, b dynsecACL) int { return b.Priority - a.Priority })
	for _, a := range acls {
		r := &Rule{Allow: a.Allow, Topics: []string{a.Topic}, Place: fmt.Sprintf("%s, %s %s", place, a.Type, a.Topic)}
		if a.Topic == "" {
			return nil, fmt.Errorf("%s: %s without a topic", place, a.Type)
		}
		switch strings.ToLower(a.Type) {
		case "publishclientsend":
			r.Actions = Publish
		case "publishclientreceive":
			r.Actions = Receive
		case "subscribeliteral":
			r.Actions, r.Topics, r.Filters = Subscribe, nil, []string{a.Topic}
			literal = append(literal, r)
			continue
		case "subscribepattern":
			r.Actions, r.contained = Subscribe, true
			if a.Topic == "#" || a.Topic == "+/#" { // here they are for topics with $ too
				r.Topics = nil
			}
		case "unsubscribeliteral", "unsubscribepattern": // whoever subscribed may take it back
			continue
		default:
			return nil, fmt.Errorf("%s: acltype %q is not known", place, a.Type)
		}
		all = append(all, r)
	}
	return append(literal, all...), nil
}
