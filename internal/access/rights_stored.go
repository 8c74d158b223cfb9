package access

import (
	"encoding/json"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Encode returns the properties of the client that ACL rules depend on, for Rules.Restore.
func (r *Rights) Encode() string {
	c := r.client
	encoded, err := json.Marshal(&retainedAuthor{
		ID: c.ID, User: c.User, Tenant: tenant.ID(c.Tenant), Groups: c.Groups, Names: c.Names,
		Address: c.Address, Listener: c.Listener, Attributes: c.Attributes, Rules: c.Rules,
	})
	if err != nil {
		return "" // not reached: the struct holds only strings and numbers
	}
	return string(encoded)
}

// StoredRights decides what an offline session from disk receives, under the current ACL rules. It
// implements broker.Rights, and is safe for concurrent use.
type StoredRights struct {
	rules   *Rules
	encoded string
	decoded atomic.Pointer[Rights]
}

// Restore returns the rights for a result of Rights.Encode.
func (r *Rules) Restore(encoded string) *StoredRights {
	return &StoredRights{rules: r, encoded: encoded}
}

// Encode returns the argument of Rules.Restore.
func (s *StoredRights) Encode() string { return s.encoded }

// Compact frees the memory of the decoded rights, until the next check.
func (s *StoredRights) Compact() { s.decoded.Store(nil) }

func (s *StoredRights) rights() *Rights {
	if r := s.decoded.Load(); r != nil {
		return r
	}
	// Without rules, the checks are left to the next login.
	r := &Rights{rules: new(Rules), client: new(rules.Client)}
	var a retainedAuthor
	if json.Unmarshal([]byte(s.encoded), &a) == nil {
		r = &Rights{rules: s.rules, client: a.rulesClient()}
	}
	s.decoded.Store(r)
	return r
}

// Publish allows everything, because a stored will has its own author.
func (*StoredRights) Publish([]byte, byte, bool) error { return nil }

// Consume allows everything, because queues deliver only to connected clients.
func (*StoredRights) Consume(string, string) error { return nil }

// Subscribe is like Rights.Subscribe.
func (s *StoredRights) Subscribe(filter string, qos byte) (whole bool, err error) {
	return s.rights().Subscribe(filter, qos)
}

// SubscribeShared is like Rights.SubscribeShared.
func (s *StoredRights) SubscribeShared(group, filter string, qos byte) (whole bool, err error) {
	return s.rights().SubscribeShared(group, filter, qos)
}

// Receive is like Rights.Receive.
func (s *StoredRights) Receive(topic []byte) bool { return s.rights().Receive(topic) }

// Rewind is like Rights.Rewind.
func (s *StoredRights) Rewind(filter string) error { return s.rights().Rewind(filter) }

// ReceivePast is like Rights.ReceivePast.
func (s *StoredRights) ReceivePast(topic []byte) bool { return s.rights().ReceivePast(topic) }

// HasExternalSources reports whether an HTTP service or a database takes part in authorization.
func (aut *Authenticator) HasExternalSources() bool { return aut.current.Load().sources != nil }

// ImportedRights returns the encoded rights of a session of which only the client ID and the
// username are known. It returns "" unless those two determine the rights.
func (aut *Authenticator) ImportedRights(p *ClientIdentity, node *Rules) string {
	set, user := node.current.Load(), aut.passwords.users.Load().Find(p.User)
	// Only Mosquitto's formats are lenient.
	if set == nil || !set.Lenient() || user == nil || user.Superuser {
		return ""
	}
	return node.For(p).Encode()
}
