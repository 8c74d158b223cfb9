package rules

import (
	"net/netip"
	"slices"
	"strings"
)

// Operation is a set of things that a client does, such as publishing or subscribing: a bit each.
type Operation uint8

// The actions.
const (
	Publish   Operation = 1 << iota // a message to a topic or a queue
	Subscribe                       // to a filter, a queue or a stream
	Receive                         // a message, because of a subscription to a filter
	// History is to be given messages from before one subscribed. It is no part of everything:
	// nobody knows since when a client has had its other rights.
	History
)

const everything = Publish | Subscribe | Receive

// Rule allows or denies some clients something.
type Rule struct {
	ClientMatch
	Allow   bool
	Actions Operation

	// What it is about. With none of the three it is everything.
	Topics  []string // filters, whose levels may have placeholders: %u, %c, %{attribute}
	Queues  []string // names; a * at the end stands for any rest
	Filters []string // what a client subscribes to, character for character

	ConsumerGroups []string     // of subscriptions to queues; none: any
	QoS            []byte       // of a message that is published, or a subscription; none: any
	Retain         OptionalBool // of a message that is published

	// Place is where people find it, FILE:LINE as a rule.
	Place string

	// What Mosquitto's rules need beside.

	fixed     bool // a % in Topics is a %
	contained bool // it is about a subscription if it is about all that the filter matches
	wild      bool // it is about filters that have wildcards
}

// alone gives the rules that stand for one that is about filters: who may subscribe to just these
// is to have what they match, too.
func (r *Rule) alone() []*Rule {
	if len(r.Filters) == 0 || !r.Allow {
		return []*Rule{r}
	}
	given := *r
	given.Actions, given.Topics, given.Filters, given.fixed = Receive, r.Filters, nil, true
	return []*Rule{r, &given}
}

// OptionalBool is yes, no, or either.
type OptionalBool uint8

// The choices.
const (
	Either OptionalBool = iota
	Yes
	No
)

func (c OptionalBool) matches(b bool) bool { return c == Either || (c == Yes) == b }

// applies tells whether what a client does is what the rule is about, its topic apart.
func (r *Rule) applies(q *accessRequest) bool {
	switch {
	case r.Actions&q.action == 0, r.wild && !q.wild, len(r.ConsumerGroups) > 0 && !(q.queue && matchAny(r.ConsumerGroups, q.group)):
		return false
	case q.action == Receive, q.action == History:
		return true
	}
	return (len(r.QoS) == 0 || slices.Contains(r.QoS, q.qos)) && (q.action != Publish || r.Retain.matches(q.retain))
}

// Client is who a rule is asked about.
type Client struct {
	ID         string
	User       string // "" for nobody
	Groups     []string
	Names      []string // in its certificate: the common name and the alternative ones
	Address    netip.Addr
	Listener   string
	Attributes map[string]string
	Rules      []*Rule // that came with the login, and go before all others; see ParseLoginRules
}

// ClientMatch says which clients a rule is for: those that fit in each part that is not empty. A *
// in a name stands for any text.
type ClientMatch struct {
	Users        []string
	Groups       []string
	Clients      []string // identifiers
	Certificates []string
	Addresses    []netip.Prefix
	Listeners    []string
	Attributes   map[string]string
	Anonymous    OptionalBool

	exact bool // a * in Users is a *
}

// Everybody tells whether the rule is for all clients.
func (w *ClientMatch) Everybody() bool {
	return len(w.Users)+len(w.Groups)+len(w.Clients)+len(w.Certificates)+len(w.Addresses)+len(w.Listeners)+len(w.Attributes) == 0 && w.Anonymous == Either
}

// Includes tells whether the rule is for a client.
func (w *ClientMatch) Includes(c *Client) bool {
	if !w.Anonymous.matches(c.User == "") ||
		len(w.Users) > 0 && (c.User == "" || !w.names(c.User)) ||
		len(w.Groups) > 0 && !slices.ContainsFunc(c.Groups, func(g string) bool { return matchAny(w.Groups, g) }) ||
		len(w.Clients) > 0 && !matchAny(w.Clients, c.ID) ||
		len(w.Certificates) > 0 && !slices.ContainsFunc(c.Names, func(n string) bool { return matchAny(w.Certificates, n) }) ||
		len(w.Listeners) > 0 && !matchAny(w.Listeners, c.Listener) {
		return false
	}
	if len(w.Addresses) > 0 && !slices.ContainsFunc(w.Addresses, func(p netip.Prefix) bool { return p.Contains(c.Address) }) {
		return false
	}
	for name, want := range w.Attributes {
		if value, ok := c.Attributes[name]; !ok || !matchAny([]string{want}, value) {
			return false
		}
	}
	return true
}

func (w *ClientMatch) names(user string) bool {
	if w.exact {
		return slices.Contains(w.Users, user)
	}
	return matchAny(w.Users, user)
}

// matchAny tells whether one of the patterns is the name.
func matchAny(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool { return p == name || matchStars(p, name) })
}

// matchStars tells whether a pattern is a name, each * in it standing for any text.
func matchStars(pattern, name string) bool {
	before, rest, open := strings.Cut(pattern, "*")
	if !open || !strings.HasPrefix(name, before) {
		return pattern == name
	}
	name = name[len(before):]
	for {
		piece, after, more := strings.Cut(rest, "*")
		if !more {
			return strings.HasSuffix(name, piece)
		}
		// the first place leaves most for what follows
		at := strings.Index(name, piece)
		if at < 0 {
			return false
		}
		name, rest = name[at+len(piece):], after
	}
}
