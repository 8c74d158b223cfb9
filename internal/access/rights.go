package access

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

// Rules say what clients may do, as a file has it. Its methods may be called by any goroutine.
type Rules struct {
	now atomic.Pointer[rules.Set] // nil: there is no file, and everybody may do everything
}

// ReadRules reads a file of rules. Its name says what it is: .yaml or .yml are Millrace's own,
// .json is that of Mosquitto's dynamic security plugin, and any other one of Mosquitto's ACL files.
func ReadRules(path string) (*rules.Set, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return ParseRules(text, path)
}

// ParseRules reads the text of a file of rules, whose name tells which of the forms it has.
func ParseRules(text []byte, path string) (*rules.Set, error) {
	switch strings.ToLower(filepath.Ext(path)) {
	case ".yaml", ".yml":
		return rules.ParseYAML(text, path)
	case ".json":
		return rules.ParseDynamicSecurity(text, path)
	}
	return rules.ParseACL(text, path)
}

// Set takes other rules, from now on and for everybody; nil: there are none.
func (r *Rules) Set(s *rules.Set) { r.now.Store(s) }

// Named is that of the set of now.
func (r *Rules) Named() string {
	if s := r.now.Load(); s != nil {
		return s.Named()
	}
	return ""
}

// For gives what a client may do; nil: everything, as long as the rules stay away.
func (r *Rules) For(p *ClientIdentity) *Rights {
	if p.Superuser || r.now.Load() == nil && p.Rules == nil {
		return nil
	}
	return &Rights{rules: r, client: p.client()}
}

// Today gives the peer with the groups that its user has now.
func (l *Authenticator) Today(p *ClientIdentity) *ClientIdentity {
	u := (*l.passwords.users.Load())[p.User]
	if p.by != loginMethod(l.passwords) || u == nil || u.Superuser == p.Superuser && slices.Equal(u.Groups, p.Groups) {
		return p
	}
	now := *p
	now.Groups, now.Superuser = u.Groups, u.Superuser
	return &now
}

// bring takes the rules that the login has for the peer. Without any of them it may do nothing that
// the node's rules do not allow.
func (p *ClientIdentity) bring(text []byte) (err error) {
	p.Rules, err = rules.ParseLoginRules(text, p.client())
	return err
}

// client describes the peer for rules.
func (p *ClientIdentity) client() *rules.Client {
	c := &rules.Client{ID: p.ClientID, User: p.User, Groups: p.Groups, Listener: p.Listener, Attributes: p.Attributes, Address: fairshare.AddressOf(p.Remote), Rules: p.Rules}
	if len(p.Certificates) > 0 {
		leaf := p.Certificates[0]
		c.Names = append(append([]string{leaf.Subject.CommonName}, leaf.DNSNames...), leaf.EmailAddresses...)
		for _, u := range leaf.URIs {
			c.Names = append(c.Names, u.String())
		}
	}
	return c
}

// Rights are what one client may do by the rules of now (broker.Rights).
type Rights struct {
	rules  *Rules
	client *rules.Client
	seen   atomic.Pointer[cachedClientRules]
}

// cachedClientRules is what a set of rules says about the client.
type cachedClientRules struct {
	by *rules.Set
	*rules.ClientRules
}

// noOthers are the rules of a node without any, for clients who bring their own.
var noOthers = rules.New(nil, nil)

// view gives what the rules of now say.
func (r *Rights) view() *cachedClientRules {
	s, now := r.seen.Load(), r.rules.now.Load()
	if now == nil && r.client.Rules != nil {
		now = noOthers // what the login has brought is all that there is
	}
	if s == nil || s.by != now {
		if now == nil {
			return nil
		}
		s = &cachedClientRules{now, now.For(r.client)}
		r.seen.Store(s)
	}
	return s
}

// deniedError is a refusal by the rules: the client learns that it may not, and the log which rule
// says so.
type deniedError struct {
	by      *rules.Rule
	lenient bool
}

var errRules = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the rules do not allow it"}

func (r *deniedError) Error() string {
	if r.by == nil {
		return "no rule allows it"
	}
	return r.by.Place + " denies it"
}

func (r *deniedError) Unwrap() error { return errRules }

// Lenient implements broker.IgnorableWillError.
func (r *deniedError) Lenient() bool { return r.lenient }

func (s *cachedClientRules) answer(v rules.Verdict) error {
	if v.Allowed {
		return nil
	}
	return &deniedError{v.Rule, s.by.Lenient()}
}

// Publish implements broker.Rights, as the other methods do.
func (r *Rights) Publish(topic []byte, qos byte, retain bool) error {
	if v := r.view(); v != nil {
		return v.answer(v.Publish(topic, qos, retain))
	}
	return nil
}

// Subscribe checks a filter.
func (r *Rights) Subscribe(filter string, qos byte) (whole bool, err error) {
	v := r.view()
	if v == nil {
		return true, nil
	}
	verdict, whole := v.Subscribe(filter, qos)
	return whole, v.answer(verdict)
}

// Consume checks a subscription to a queue or a stream.
func (r *Rights) Consume(filter, group string) error {
	if v := r.view(); v != nil {
		return v.answer(v.Consume(filter, group))
	}
	return nil
}

// Receive tells whether a message may be given to the client.
func (r *Rights) Receive(topic []byte) bool {
	v := r.view()
	return v == nil || v.Receive(topic).Allowed
}

// Rewind checks the filter of a subscription that begins in the past (broker.HistoryRights).
func (r *Rights) Rewind(filter string) error {
	if v := r.view(); v != nil {
		return v.answer(v.Rewind(filter))
	}
	return nil
}

// ReceivePast tells whether a message from before its subscription may be given to the client.
func (r *Rights) ReceivePast(topic []byte) bool {
	v := r.view()
	return v == nil || v.ReceivePast(topic).Allowed
}
