package access

import (
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

// Rules holds the node's current ACL rules. It is safe for concurrent use.
type Rules struct {
	current atomic.Pointer[rules.Set] // nil if there is no rules file
	logins  *Authenticator            // if nil, rules.Defaults never apply
}

// NewRules returns the rules of a node that authenticates its clients with logins.
func NewRules(logins *Authenticator) *Rules { return &Rules{logins: logins} }

// inEffect returns the rules file's set. Without that file, it returns rules.Defaults if the node
// authenticates clients and no external source authorizes them. Otherwise it returns nil.
func (r *Rules) inEffect() *rules.Set {
	if set := r.current.Load(); set != nil || r.logins == nil {
		return set
	}
	if m := r.logins.current.Load(); len(m.methods) > 0 && m.sources == nil {
		return rules.Defaults
	}
	return nil
}

// ParseRules parses the text of an ACL rules file. The extension of path selects the format: .yaml
// or .yml for Millrace rules, .json for Mosquitto's dynamic security plugin, and any other for a
// Mosquitto ACL file.
func ParseRules(text []byte, path string) (*rules.Set, error) {
	switch strings.ToLower(filepath.Ext(path)) {
	case ".yaml", ".yml":
		return rules.ParseYAML(text, path)
	case ".json":
		return rules.ParseDynamicSecurity(text, path)
	}
	return rules.ParseACL(text, path)
}

// FromFile returns the last argument of Set.
func (r *Rules) FromFile() *rules.Set { return r.current.Load() }

// Set replaces the rules, with immediate effect on all Rights. A nil set means that there are no
// rules.
func (r *Rules) Set(s *rules.Set) { r.current.Store(s) }

// FirstUserRule returns the location of the first current rule that names users or groups, or "" if
// there is none.
func (r *Rules) FirstUserRule() string {
	if s := r.current.Load(); s != nil {
		return s.FirstUserRule()
	}
	return ""
}

// NamesUser is rules.Set.NamesUser for the current rules.
func (r *Rules) NamesUser(name string) bool {
	s := r.current.Load()
	return s != nil && s.NamesUser(name)
}

// For returns the permissions of a client. A nil result allows everything. For returns nil if the
// client is a superuser, or if neither the node nor the client has any rules. A nil result does not
// track later changes, so call For again once rules are set.
func (r *Rules) For(p *ClientIdentity) *Rights {
	if p.Superuser || r.inEffect() == nil && p.Rules == nil {
		return nil
	}
	if p.hasPackedAuthor() {
		return &Rights{rules: r, packed: PackedIdentity(p.appendPacked(make([]byte, 0, packedSize)))}
	}
	return &Rights{rules: r, client: p.RulesClient()}
}

// setLoginRules parses the ACL rules from a JWT or HTTP authentication response into the identity.
// An empty list restricts the client to the operations that the node's rules explicitly allow.
func (i *ClientIdentity) setLoginRules(text []byte) (err error) {
	i.Rules, err = rules.ParseLoginRules(text, i.RulesClient())
	return err
}

// RulesClient converts the identity to the form that ACL rules are matched against.
func (i *ClientIdentity) RulesClient() *rules.Client {
	return &rules.Client{
		ID: i.ClientID, User: i.User, Tenant: string(i.Tenant), Groups: i.Groups, Names: i.certificateNames(),
		Listener: i.Listener, Attributes: i.Attributes, Address: fairshare.AddressOf(i.Remote), Rules: i.Rules,
	}
}

func (i *ClientIdentity) certificateNames() (names []string) {
	if leaf := i.Certificate(); leaf != nil {
		names = append(append([]string{commonName(leaf.Subject)}, leaf.DNSNames...), leaf.EmailAddresses...)
		for _, u := range leaf.URIs {
			names = append(names, u.String())
		}
	}
	return names
}

// Rights checks the operations of one client against the current ACL rules. It implements
// broker.Rights.
type Rights struct {
	rules *Rules
	// Either packed or client describes the client. Only the author part of packed is used. It is
	// also set for identities that PackedIdentity.Unpack could not restore completely.
	packed PackedIdentity
	client *rules.Client
	// cached stays nil for a packed client that only subscribes and publishes, as most devices do.
	cached atomic.Pointer[cachedClientRules]
}

// rulesClient returns the client in the form that package rules needs. It allocates if only
// r.packed is set.
func (r *Rights) rulesClient() *rules.Client {
	if r.client != nil {
		return r.client
	}
	c, _ := unpackAuthor(r.packed.withGroups(), nil)
	return &c
}

// cachedClientRules holds a client's rules and the rule set that they were derived from.
type cachedClientRules struct {
	set *rules.Set
	*rules.ClientRules
}

// emptyRules stands in for the node's rules if the node has none, but the client has rules from a
// JWT or HTTP authentication response.
var emptyRules = rules.New(nil, nil)

// currentRules returns the client's rules, and caches them until the rule set changes. It returns
// nil if there are no rules.
func (r *Rights) currentRules() *cachedClientRules {
	s, isNew := r.selectRules()
	if isNew {
		r.cached.Store(s)
	}
	return s
}

// selectRules is like currentRules, but does not cache a new result.
func (r *Rights) selectRules() (s *cachedClientRules, isNew bool) {
	s, now := r.cached.Load(), r.rules.inEffect()
	if (now == nil || now == rules.Defaults) && r.client != nil && r.client.Rules != nil {
		now = emptyRules // only the client's own rules apply
	}
	switch {
	case now == nil:
		return nil, false
	case s != nil && s.set == now:
		return s, false
	}
	return &cachedClientRules{now, now.For(r.rulesClient())}, true
}

// AreDefault reports whether rules.Defaults decide for the client.
func (r *Rights) AreDefault() bool {
	return r.rules.inEffect() == rules.Defaults && (r.client == nil || r.client.Rules == nil)
}

// deniedError reports an ACL denial. Its text names the deciding rule for the log. The client sees
// only the generic error that it wraps.
type deniedError struct {
	rule    *rules.Rule
	lenient bool
}

var errRules = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "denied by the ACL rules"}

func (e *deniedError) Error() string {
	if e.rule == nil {
		return "no rule allows it"
	}
	return e.rule.Place + " denies it"
}

func (e *deniedError) Unwrap() error { return errRules }

// Lenient implements broker.IgnorableWillError. It reports whether a client with a denied will
// message may still connect.
func (e *deniedError) Lenient() bool { return e.lenient }

func (r *cachedClientRules) verdictError(v rules.Verdict) error {
	if v.Allowed {
		return nil
	}
	return &deniedError{v.Rule, r.set.Lenient()}
}

// Publish returns an error unless the client may publish the message.
func (r *Rights) Publish(topic []byte, qos byte, retain bool) error {
	if set := r.rules.inEffect(); set != nil && r.client == nil && r.cached.Load() == nil {
		c, _ := unpackAuthor(r.packed.withGroups(), make([]string, 0, listSpace))
		if v, ok := set.PublishDirectly(&c, topic, qos, retain); ok {
			return (&cachedClientRules{set: set}).verdictError(v)
		}
	}
	if v := r.currentRules(); v != nil {
		return v.verdictError(v.Publish(topic, qos, retain))
	}
	return nil
}

// Subscribe returns an error unless the client may subscribe to filter. The bool result is true if
// the client may receive every matching message.
func (r *Rights) Subscribe(filter string, qos byte) (whole bool, err error) {
	return r.SubscribeShared("", filter, qos)
}

// SubscribeShared is like Subscribe for the shared subscription $share/<group>/<filter>. It
// implements broker.SharedRights.
func (r *Rights) SubscribeShared(group, filter string, qos byte) (whole bool, err error) {
	v, isNew := r.selectRules()
	if v == nil {
		return true, nil
	}
	if isNew && !v.set.IsDirect(r.rulesClient()) {
		r.cached.Store(v)
	}
	verdict, whole := v.SubscribeShared(group, filter, qos)
	return whole, v.verdictError(verdict)
}

// Consume returns an error unless the client may subscribe to the queue or stream.
func (r *Rights) Consume(filter, group string) error {
	if v := r.currentRules(); v != nil {
		return v.verdictError(v.Consume(filter, group))
	}
	return nil
}

// Receive reports whether a message with this topic may be delivered to the client.
func (r *Rights) Receive(topic []byte) bool {
	v := r.currentRules()
	return v == nil || v.Receive(topic).Allowed
}

// Rewind returns an error unless the client may replay message history for filter. It implements
// broker.HistoryRights.
func (r *Rights) Rewind(filter string) error {
	if v := r.currentRules(); v != nil {
		return v.verdictError(v.Replay(filter))
	}
	return nil
}

// ReceivePast reports whether a message from history with this topic may be replayed to the client.
func (r *Rights) ReceivePast(topic []byte) bool {
	v := r.currentRules()
	return v == nil || v.ReceivePast(topic).Allowed
}
