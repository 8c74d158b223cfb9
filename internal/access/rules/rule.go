package rules

import (
	"net/netip"
	"slices"
	"strings"
)

// Operation is a bit set of client operations, such as publishing or subscribing.
type Operation uint8

// The operations that a rule can allow or deny.
const (
	Publish   Operation = 1 << iota // publish to a topic or queue
	Subscribe                       // subscribe to a filter, queue or stream
	Receive                         // receive a message through a subscription
	// History is the permission to replay messages that were published before the subscription. A
	// client may not have been allowed to receive those messages when they were published. History
	// is therefore not part of allOperations, and must be granted separately.
	History
)

const allOperations = Publish | Subscribe | Receive

// Rule allows or denies operations for a set of clients.
type Rule struct {
	ClientMatch
	Allow   bool
	Actions Operation

	// Topics, Queues and Filters select the resources that the rule applies to. If all three are
	// empty, a denial applies to every topic and queue, and an approval to all
	// but the protected ones; see ProtectedPrefix.
	Topics  []string // topic filters; levels may contain %u, %c or %{attribute}
	Queues  []string // queue names; a trailing * matches any suffix
	Filters []string // subscription filters, compared literally

	ConsumerGroups []string     // consumer groups of a queue subscription; empty matches any
	QoS            []byte       // QoS levels of a publish or subscription; empty matches any
	Retain         OptionalBool // retain flag of a publish

	// Place is the rule's location for display, usually FILE:LINE.
	Place string

	// IncludesProtected lets an approval cover protected names without naming them.
	IncludesProtected bool `json:",omitempty"`

	// IncludesDollar lets a wildcard in the first level match a level that begins with $.
	IncludesDollar bool `json:",omitempty"`

	shared bool // the rule applies only to shared subscriptions

	// Flags that implement Mosquitto's semantics.

	fixed     bool // % in Topics is a literal character
	contained bool // the rule applies only if it matches every topic of the subscription's filter
	wild      bool // applies only to filters with wildcards
	goAuth    bool // the rule has the semantics of mosquitto-go-auth
}

// AllowsEveryPublish reports whether the rule allows every client to publish every message.
func (r *Rule) AllowsEveryPublish() bool {
	limits := len(r.Topics) + len(r.Queues) + len(r.Filters) + len(r.ConsumerGroups) + len(r.QoS)
	return r.Allow && r.Actions&Publish != 0 && limits == 0 && r.Retain == Either && r.MatchesAll()
}

// withImpliedReceive returns a list that contains r. If r allows subscribing to literal Filters,
// the list also contains a rule that allows receiving the topics that those filters match.
func (r *Rule) withImpliedReceive() []*Rule {
	if len(r.Filters) == 0 || !r.Allow {
		return []*Rule{r}
	}
	given := *r
	given.Actions = Receive
	given.Topics = r.Filters
	given.Filters = nil
	given.fixed = true
	return []*Rule{r, &given}
}

// OptionalBool is a condition on a boolean that may be left unspecified.
type OptionalBool uint8

// The values of OptionalBool. Either matches both true and false.
const (
	Either OptionalBool = iota
	Yes
	No
)

func (o OptionalBool) matches(b bool) bool { return o == Either || (o == Yes) == b }

// applies reports whether the rule's conditions match the request, not counting the topic and the
// client.
func (r *Rule) applies(q *accessRequest) bool {
	switch {
	case r.Actions&q.action == 0, r.wild && !q.wild, len(r.ConsumerGroups) > 0 && !(q.queue && matchAny(r.ConsumerGroups, q.group)):
		return false
	case r.shared && q.sharedGroup == "":
		return false
	case q.action == Receive && !q.queue && r.deniesSomeQoS():
		return false // see ClientRules.SubscribeShared
	case q.action == Receive, q.action == History:
		return true
	}
	return (len(r.QoS) == 0 || slices.Contains(r.QoS, q.qos)) && (q.action != Publish || r.Retain.matches(q.retain))
}

// deniesSomeQoS reports whether the rule denies subscriptions at some QoS levels, but not at all.
func (r *Rule) deniesSomeQoS() bool {
	hasAll := slices.Contains(r.QoS, 0) && slices.Contains(r.QoS, 1) && slices.Contains(r.QoS, 2)
	return !r.Allow && r.Actions&Subscribe != 0 && len(r.QoS) > 0 && !hasAll
}

const connectorQueues = "$queue/connector."

// ProtectedPrefix returns the text that a rule must contain to allow a topic or filter, or "" if
// any rule can. These names reveal other topics, and rules for another broker do not deny them.
func ProtectedPrefix(name string) string {
	if strings.HasPrefix(name, connectorQueues) {
		return connectorQueues
	}
	root, _, _ := strings.Cut(name, "/")
	for _, protected := range [...]string{"$events", "$presence", "$deliveries", "$queue", "$stream", "$tenants", "$tenants-sys"} {
		if root == protected {
			return protected
		}
	}
	return ""
}

// IsConnectorQueue reports whether a topic or filter names a connector's queue or stream.
func IsConnectorQueue(name string) bool {
	return strings.HasPrefix(name, connectorQueues) || strings.HasPrefix(name, "$stream/connector.")
}

// Client holds the client properties that rules are matched against.
type Client struct {
	ID         string
	User       string // "" for an anonymous client
	Tenant     string // "" for none
	Groups     []string
	Names      []string // common name and subject alternative names of the certificate
	Address    netip.Addr
	Listener   string
	Attributes map[string]string
	Rules      []*Rule // from a JWT or HTTP authentication; checked first
}

// ClientMatch selects the clients that a rule applies to. A client must match every nonempty field.
// A * in a name matches any sequence of characters.
type ClientMatch struct {
	Users        []string
	Tenants      []string `json:",omitempty"`
	Groups       []string
	Clients      []string // client IDs
	Certificates []string
	Addresses    []netip.Prefix
	Listeners    []string
	Attributes   map[string]string
	Anonymous    OptionalBool

	exact bool // * in Users is a literal character
}

// MatchesAll reports whether there are no conditions, so that every client matches.
func (m *ClientMatch) MatchesAll() bool {
	return m.countValues() == 0 && m.Anonymous == Either
}

func (m *ClientMatch) countValues() int {
	return len(m.Users) + len(m.Tenants) + len(m.Groups) + len(m.Clients) + len(m.Certificates) + len(m.Addresses) + len(m.Listeners) + len(m.Attributes)
}

// Includes reports whether client c matches.
func (m *ClientMatch) Includes(c *Client) bool {
	if !m.Anonymous.matches(c.User == "") ||
		len(m.Users) > 0 && (c.User == "" || !m.matchesUser(c.User)) ||
		len(m.Groups) > 0 && !slices.ContainsFunc(c.Groups, func(g string) bool { return matchAny(m.Groups, g) }) ||
		len(m.Tenants) > 0 && (c.Tenant == "" || !matchAny(m.Tenants, c.Tenant)) ||
		len(m.Clients) > 0 && !matchAny(m.Clients, c.ID) ||
		len(m.Certificates) > 0 && !slices.ContainsFunc(c.Names, func(n string) bool { return matchAny(m.Certificates, n) }) ||
		len(m.Listeners) > 0 && !matchAny(m.Listeners, c.Listener) {
		return false
	}
	if len(m.Addresses) > 0 && !slices.ContainsFunc(m.Addresses, func(p netip.Prefix) bool { return p.Contains(c.Address) }) {
		return false
	}
	for name, want := range m.Attributes {
		if value, ok := c.Attributes[name]; !ok || !matchAny([]string{want}, value) {
			return false
		}
	}
	return true
}

func (m *ClientMatch) matchesUser(user string) bool {
	if m.exact {
		return slices.Contains(m.Users, user)
	}
	return matchAny(m.Users, user)
}

// matchAny reports whether name matches any of the patterns.
func matchAny(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool { return p == name || matchStars(p, name) })
}

// matchStars reports whether name matches pattern, in which each * matches any sequence of
// characters.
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
		// Match the text between two stars at its earliest occurrence, which leaves as much of name
		// as possible for the rest of the pattern.
		at := strings.Index(name, piece)
		if at < 0 {
			return false
		}
		name, rest = name[at+len(piece):], after
	}
}
