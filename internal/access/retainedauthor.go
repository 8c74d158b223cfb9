package access

import (
	"encoding/json"
	"net/netip"
	"sync"

	"github.com/millrace-mq/millrace/internal/access/rules"
)

// retainedAuthor is the client that published a retained message or left a will, as the rules see
// it. It is kept with the message, so that nobody is given it any more when the author has lost the
// right to publish it.
type retainedAuthor struct {
	ID         string            `json:"id"`
	User       string            `json:"user,omitempty"`
	Groups     []string          `json:"groups,omitempty"`
	Names      []string          `json:"names,omitempty"`
	Address    netip.Addr        `json:"address,omitzero"`
	Listener   string            `json:"listener,omitempty"`
	Attributes map[string]string `json:"attributes,omitempty"`
	Rules      []*rules.Rule     `json:"rules,omitempty"`
	// one of the node's users: its groups are those of now
	Password bool `json:"password,omitempty"`
}

// Author describes a client that was let in, for StillMay. It is "" for a superuser whom something
// else than the node's users makes one: it cannot be asked again.
func (p *ClientIdentity) Author() string {
	if _, ours := p.by.(*passwordAuth); p.Superuser && !ours {
		return ""
	}
	c := p.client()
	a := retainedAuthor{ID: c.ID, User: c.User, Groups: c.Groups, Names: c.Names, Address: c.Address, Listener: c.Listener, Attributes: c.Attributes, Rules: c.Rules}
	if _, a.Password = p.by.(*passwordAuth); a.Password {
		a.Groups = nil
	}
	b, err := json.Marshal(&a)
	if err != nil {
		return "" // of strings and numbers
	}
	return string(b)
}

// RetainedAuthorChecker check whether the author of a retained message may still publish it under
// the present users and rules. Its methods may be called by any goroutine.
type RetainedAuthorChecker struct {
	logins *Authenticator
	rules  *Rules

	mu    sync.Mutex
	users *map[string]*User             // guarded by mu, as are the others: what seen is of
	set   *rules.Set                    //
	seen  map[string]*rules.ClientRules // by author; nil: he may publish nothing
}

// maxAuthors bounds what RetainedAuthorChecker remember.
const maxAuthors = 4096

// NewRetainedAuthorChecker makes them for the users and the rules of a node.
func NewRetainedAuthorChecker(l *Authenticator, r *Rules) *RetainedAuthorChecker {
	return &RetainedAuthorChecker{logins: l, rules: r}
}

// StillMay tells whether an author, as ClientIdentity.Author has described him, might publish a
// message now.
func (a *RetainedAuthorChecker) StillMay(who string, topic []byte, qos byte, retain bool) bool {
	users, set := a.logins.passwords.users.Load(), a.rules.now.Load()
	a.mu.Lock()
	if a.users != users || a.set != set || len(a.seen) >= maxAuthors {
		a.users, a.set, a.seen = users, set, map[string]*rules.ClientRules{}
	}
	v, known := a.seen[who]
	if !known {
		v = view(who, *users, set)
		a.seen[who] = v
	}
	a.mu.Unlock()
	return v != nil && v.Publish(topic, qos, retain).Allowed
}

// everything are rules that allow it.
var everything = rules.New([]*rules.Rule{{Allow: true, Actions: rules.Publish}}, nil)

// view gives what an author may do.
func view(who string, users map[string]*User, set *rules.Set) *rules.ClientRules {
	var a retainedAuthor
	if json.Unmarshal([]byte(who), &a) != nil {
		return nil
	}
	c := &rules.Client{ID: a.ID, User: a.User, Groups: a.Groups, Names: a.Names, Address: a.Address, Listener: a.Listener, Attributes: a.Attributes, Rules: a.Rules}
	if set == nil && a.Rules == nil { // nothing is taken from anybody
		return everything.For(c)
	}
	if a.Password {
		u := users[a.User]
		if u == nil {
			return nil
		}
		if c.Groups = u.Groups; u.Superuser {
			return everything.For(c)
		}
	}
	if set == nil {
		set = noOthers
	}
	return set.For(c)
}
