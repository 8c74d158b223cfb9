package access

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// retainedAuthor describes the publisher of a retained message or will message for ACL checks. It
// is stored with the message, so that the message is no longer delivered once its author loses the
// right to publish it. It is stored as JSON only if it does not fit into a PackedIdentity.
type retainedAuthor struct {
	ID         string            `json:"id"`
	User       string            `json:"user,omitempty"`
	Tenant     tenant.ID         `json:"tenant,omitempty"`
	Groups     []string          `json:"groups,omitempty"`
	Names      []string          `json:"names,omitempty"`
	Address    netip.Addr        `json:"address,omitzero"`
	Listener   string            `json:"listener,omitempty"`
	Attributes map[string]string `json:"attributes,omitempty"`
	Rules      []*rules.Rule     `json:"rules,omitempty"`
	// Password is true for a user from the password file. That user's groups are not stored here,
	// but looked up for each check.
	Password bool `json:"password,omitempty"`
	// Superuser is true for a superuser that is not in the password file.
	Superuser bool `json:"superuser,omitempty"`
	// Chains holds the concatenated certificateID values of each certificate chain. It is stored
	// only with a will message.
	Chains [][]byte `json:"chains,omitempty"`
}

func (a *retainedAuthor) rulesClient() *rules.Client {
	return &rules.Client{ID: a.ID, User: a.User, Tenant: string(a.Tenant), Groups: a.Groups, Names: a.Names, Address: a.Address, Listener: a.Listener, Attributes: a.Attributes, Rules: a.Rules}
}

// decodeAuthor decodes a result of ClientIdentity.Author or Rights.Encode.
func decodeAuthor(author string) (a *retainedAuthor, ok bool) {
	if !isPackedAuthor(author) {
		a = new(retainedAuthor)
		return a, json.Unmarshal([]byte(author), a) == nil
	}
	c, ok := unpackAuthor(author, nil)
	a = &newStoredClient(&c).retainedAuthor
	a.Password, a.Superuser = author[0]&authorHasPassword != 0, author[0]&authorIsSuperuser != 0
	return a, ok
}

// Author encodes a client for an AuthorChecker. The will parameter is true if the result is
// stored with a will message. For other messages, Author returns "" if the client is exempt from
// ACL checks.
func (i *ClientIdentity) Author(will bool) string {
	if i.IsExempt() && !will {
		return ""
	}
	if i.hasPackedAuthor() && (!will || i.Chains == nil) {
		return PackedIdentity(i.appendPacked(make([]byte, 0, packedSize))).Author()
	}
	c := i.RulesClient()
	a := retainedAuthor{ID: c.ID, User: c.User, Tenant: i.Tenant, Groups: c.Groups, Names: c.Names, Address: c.Address, Listener: c.Listener, Attributes: c.Attributes, Rules: c.Rules}
	a.Password = i.Method.usesPasswordFile()
	if a.Password {
		a.Groups = nil
	} else {
		a.Superuser = i.Superuser
	}
	for n := 0; will && n < len(i.Chains); n++ {
		var ids []byte
		for _, certificate := range i.Chains[n] {
			id := idOf(certificate)
			ids = append(ids, id[:]...)
		}
		a.Chains = append(a.Chains, ids)
	}
	b, err := json.Marshal(&a)
	if err != nil {
		return "" // not reached: the struct holds only strings and numbers
	}
	return string(b)
}

// DescribeAuthor returns the global client ID, the authenticated username and the address in the
// result of ClientIdentity.Author. All are zero for an empty or malformed author.
func DescribeAuthor(author string) (clientID, user string, address netip.Addr) {
	a, ok := decodeAuthor(author)
	if !ok {
		return "", "", netip.Addr{}
	}
	return a.Tenant.Qualify(a.ID), a.User, a.Address
}

// ReviewAuthor reports whether the author of a will message could still log in: its user is neither
// removed nor disabled, and its certificate is not revoked.
func (aut *Authenticator) ReviewAuthor(author string) bool {
	a, ok := decodeAuthor(author)
	if !ok {
		return false
	}
	revoked := aut.current.Load().revoked
	isValid := func(chain []byte) bool {
		for id := range slices.Chunk(chain, len(certificateID{})) {
			if len(id) != len(certificateID{}) || revoked[certificateID(id)] {
				return false
			}
		}
		return true
	}
	u, err := aut.passwords.review(a.User, a.ID, a.Password)
	return err == nil && (u == nil || u.AllowsTenant(a.Tenant)) && (a.Chains == nil || slices.ContainsFunc(a.Chains, isValid))
}

// IsExempt reports whether the client's publishes bypass ACL checks. The node exempts connectors,
// the admin API and clients of a listener with `login: off`. An exempt client is recognized by its
// first rule, which allows every publish without naming a topic. Rules from a JWT or an HTTP
// authentication server must always name a topic, so they cannot make a client exempt.
func (i *ClientIdentity) IsExempt() bool {
	return len(i.Rules) > 0 && i.Rules[0].AllowsEveryPublish()
}

// AuthorChecker checks whether the author of a stored message may still publish it under the
// current users and ACL rules. The message is a retained message or a will. It is safe
// for concurrent use.
type AuthorChecker struct {
	logins *Authenticator
	rules  *Rules

	mu       sync.Mutex
	users    *users.Table  // guarded by mu; the users that seen was computed from
	set      *rules.Set    // guarded by mu; the rules that seen was computed from
	settings *loginMethods // guarded by mu; likewise
	// seen caches the rules of the authors that checkDirectly cannot check. It is guarded by mu.
	seen map[string]authorRules
}

// maxAuthors is the maximum number of authors that an AuthorChecker caches.
const maxAuthors = 4096

// NewAuthorChecker returns a checker that uses a node's users and ACL rules.
func NewAuthorChecker(l *Authenticator, r *Rules) *AuthorChecker {
	return &AuthorChecker{logins: l, rules: r}
}

// CanPublish reports whether an author, as encoded by ClientIdentity.Author, is currently allowed
// to publish the message.
func (a *AuthorChecker) CanPublish(who string, topic []byte, qos byte, retain bool) bool {
	users, set, settings := a.logins.passwords.users.Load(), a.rules.current.Load(), a.logins.current.Load()
	if settings.sources == nil {
		if isAllowed, ok := checkDirectly(who, users, set, topic, qos, retain); ok {
			return isAllowed
		}
	}
	a.mu.Lock()
	if a.users != users || a.set != set || a.settings != settings || len(a.seen) >= maxAuthors {
		a.users = users
		a.set = set
		a.settings = settings
		a.seen = map[string]authorRules{}
	}
	v, known := a.seen[who]
	if !known {
		if settings.sources != nil && (set == nil || settings.sources[1] != fromRules) {
			set = emptyRules // an external source may have overruled the node's rules
		}
		if author, ok := decodeAuthor(who); ok {
			v = authorRules{rulesForAuthor(author, users, set), author.Tenant}
		}
		a.seen[who] = v
	}
	a.mu.Unlock()
	if v.ClientRules == nil {
		return false
	}
	// External sources are not asked about stored messages, so only an explicit denial counts.
	verdict := v.Publish(v.tenant.LocalTopic(topic), qos, retain)
	return verdict.Allowed || verdict.Rule == nil && settings.sources != nil
}

// checkDirectly implements CanPublish for a packed author without a lock, a cache or an allocation,
// so its cost does not depend on the number of authors. Its logic must match rulesForAuthor. ok is
// false if it cannot decide, and the caller must then use rulesForAuthor.
func checkDirectly(author string, table *users.Table, set *rules.Set, topic []byte, qos byte, retain bool) (isAllowed, ok bool) {
	c, ok := unpackAuthor(author, make([]string, 0, listSpace))
	if !ok || set == nil || author[0]&authorIsSuperuser != 0 {
		return ok, ok
	}
	if author[0]&authorHasPassword != 0 {
		// Read the name again. Lookup lets it escape, so c.User would move c's lists to the heap.
		fields := fieldReader{rest: author[1:]}
		u, exists := table.Lookup(fields.field())
		if isMember := exists && u.AllowsTenant(tenant.ID(c.Tenant)); !isMember || u.Superuser {
			return isMember, true
		}
		c.Groups = u.Groups
	}
	v, ok := set.PublishDirectly(&c, tenant.ID(c.Tenant).LocalTopic(topic), qos, retain)
	return v.Allowed, ok
}

// authorRules holds the rules of an author, which are nil if it may not publish.
type authorRules struct {
	*rules.ClientRules
	tenant tenant.ID
}

// allowAllPublishes is a rule set that allows every publish.
var allowAllPublishes = rules.New([]*rules.Rule{{Allow: true, Actions: rules.Publish, IncludesProtected: true}}, nil)

// rulesForAuthor returns the rules that apply to an author, or nil if its user was removed from
// its tenant.
func rulesForAuthor(a *retainedAuthor, table *users.Table, set *rules.Set) *rules.ClientRules {
	c := a.rulesClient()
	if a.Superuser || set == nil && a.Rules == nil { // no permission can be revoked
		return allowAllPublishes.For(c)
	}
	if a.Password {
		u := table.Find(a.User)
		if u == nil || !u.AllowsTenant(a.Tenant) {
			return nil
		}
		c.Groups = u.Groups
		if u.Superuser {
			return allowAllPublishes.For(c)
		}
	}
	set = cmp.Or(set, emptyRules)
	return set.For(c)
}
