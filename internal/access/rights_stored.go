package access

import (
	"encoding/json"
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Encode returns the properties of the client that ACL rules depend on, for RestoreRights.
func (r *Rights) Encode() string {
	if r.client == nil {
		return r.packed.withGroups()
	}
	return newStoredClient(r.client).encode()
}

// storedClient is the encoded form of a session's rights.
type storedClient struct {
	HasSources bool `json:"sources,omitempty"` // the first field; see sourcesPrefix
	retainedAuthor
	Rows json.RawMessage `json:"rows,omitempty"` // see aclResult
	// Results maps topic filters to the results of the HTTP service.
	Results map[string]string `json:"results,omitempty"`
}

// maxStoredAnswerBytes limits the answers of one source that are stored with a session.
const maxStoredAnswerBytes = 8 << 10

// SameClient reports whether two rights depend on equal client properties. If they do not, the
// result of Encode for one is wrong for the other. Either may be nil or of a type without Encode.
func SameClient(a, b any) bool { return reflect.DeepEqual(clientOf(a), clientOf(b)) }

func clientOf(rights any) *rules.Client {
	switch r := rights.(type) {
	case *Rights:
		return r.rulesClient()
	case *SourceRights:
		return r.loginClient
	}
	return nil
}

// sourcesPrefix begins a result of SourceRights.Encode.
const sourcesPrefix = `{"sources":true`

func newStoredClient(c *rules.Client) *storedClient {
	return &storedClient{retainedAuthor: retainedAuthor{
		ID: c.ID, User: c.User, Tenant: tenant.ID(c.Tenant), Groups: c.Groups, Names: c.Names,
		Address: c.Address, Listener: c.Listener, Attributes: c.Attributes, Rules: c.Rules,
	}}
}

func (c *storedClient) encode() string {
	encoded, err := json.Marshal(c)
	if err != nil {
		return "" // not reached: the struct holds only strings and numbers
	}
	return string(encoded)
}

// Encode is like Rights.Encode, and includes the answers of the external sources. It returns "" if
// the client may receive all messages of its subscriptions. It resets HasChanged.
func (r *SourceRights) Encode() string {
	if !r.answers.isRestricted.Load() {
		return ""
	}
	stored := newStoredClient(r.loginClient)
	stored.HasSources = true
	r.answers.mu.Lock()
	defer r.answers.mu.Unlock()
	r.answers.hasChanged.Store(false)
	stored.Rows = encodedRows(r.answers.rows)
	stored.Results = r.answers.resultsByFilter()
	return stored.encode()
}

// HasChanged reports whether new answers have changed the result of Encode since its last call.
func (r *SourceRights) HasChanged() bool {
	return r.answers.isRestricted.Load() && r.answers.hasChanged.Load()
}

// MarkRestricted records that a subscription may not receive all of its messages.
func (r *SourceRights) MarkRestricted() {
	if !r.answers.isRestricted.Swap(true) {
		r.answers.hasChanged.Store(true)
	}
}

// encodedRows returns the stored form of an answer from PostgreSQL, which may be nil.
func encodedRows(rows *answer) json.RawMessage {
	if rows == nil {
		return nil
	}
	return rows.value.(*aclResult).encoded
}

// resultsByFilter returns the HTTP service's most permissive result for each filter, or nil if they
// exceed maxStoredAnswerBytes. The caller must hold a.mu.
func (a *clientAnswers) resultsByFilter() map[string]string {
	results, size := map[string]string{}, 0
	for op, found := range a.lasting {
		if op.Kind != opSubscribe {
			continue
		}
		result := found.value.(string)
		size += len(op.Topic) + len(result)
		if size > maxStoredAnswerBytes {
			return nil
		}
		results[op.Topic] = morePermissive(results[op.Topic], result)
	}
	return results
}

// RestoreRights returns the rights for a result of Rights.Encode or SourceRights.Encode. It returns
// nil if they are unknown until the next login.
func (aut *Authenticator) RestoreRights(encoded string, node *Rules) *StoredRights {
	settings := aut.current.Load()
	s := &StoredRights{rules: node, encoded: encoded}
	if settings.sources == nil {
		return s
	}
	var stored storedClient
	if !strings.HasPrefix(encoded, sourcesPrefix) || json.Unmarshal([]byte(encoded), &stored) != nil {
		return nil
	}
	s.sources = newSourceRights(settings, stored.rulesClient(), node)
	s.sources.answers.lasting = make(map[Operation]*answer, len(stored.Results))
	for filter, result := range stored.Results {
		s.sources.answers.lasting[Operation{Kind: opSubscribe, Topic: filter}] = &answer{value: result}
	}
	var rows []aclRow
	if json.Unmarshal(stored.Rows, &rows) != nil {
		return s
	}
	if list, err := parseRows(rows, stored.User); err == nil {
		s.sources.answers.rowRules = rules.New(list, nil).ForRows(s.sources.client)
	}
	return s
}

// receiveFromSources is like SourceRights.Receive, but returns true once a source has no answer.
func (s *StoredRights) receiveFromSources(name []byte) bool {
	r := s.sources // its answers never change, so they need no lock
	byDefault := r.settings.allowsUnmatched(string(name))
	for _, from := range r.settings.sources {
		list := r.localRules(from)
		switch {
		case from == fromHTTP:
			result := r.answers.resultFor(name)
			if result != resultIgnore && result != resultRejected {
				return result != resultDeny
			}
			byDefault = byDefault && result == resultIgnore
		case from == fromPostgreSQL && r.answers.rowRules == nil:
			return true
		case from == fromPostgreSQL:
			list = r.answers.rowRules
		case from == fromRules:
			list = nil
			if current := s.rights().currentRules(); current != nil {
				list = current.ClientRules
			}
		}
		if list == nil {
			continue
		}
		if v := list.Receive(name); v.Rule != nil {
			return v.Allowed
		}
	}
	return byDefault
}

// StoredRights decides what an offline session from disk receives, under the current ACL rules. It
// implements broker.Rights, and is safe for concurrent use.
type StoredRights struct {
	rules   *Rules
	encoded string
	decoded atomic.Pointer[Rights]
	sources *SourceRights // nil unless the node has external sources
}

// Encode returns the argument of Authenticator.RestoreRights.
func (s *StoredRights) Encode() string { return s.encoded }

// Compact frees the memory of the decoded rights, until the next check.
func (s *StoredRights) Compact() { s.decoded.Store(nil) }

func (s *StoredRights) rights() *Rights {
	if r := s.decoded.Load(); r != nil {
		return r
	}
	// Without rules, the checks are left to the next login.
	r := &Rights{rules: new(Rules), client: new(rules.Client)}
	if a, ok := decodeAuthor(s.encoded); ok {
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
	return s.SubscribeShared("", filter, qos)
}

// SubscribeShared is like Rights.SubscribeShared.
func (s *StoredRights) SubscribeShared(group, filter string, qos byte) (whole bool, err error) {
	if s.sources != nil {
		return false, nil
	}
	return s.rights().SubscribeShared(group, filter, qos)
}

// Receive is like Rights.Receive.
func (s *StoredRights) Receive(topic []byte) bool {
	if s.sources != nil {
		return s.receiveFromSources(topic)
	}
	return s.rights().Receive(topic)
}

// Rewind is like Rights.Rewind.
func (s *StoredRights) Rewind(filter string) error { return s.rights().Rewind(filter) }

// ReceivePast is like Rights.ReceivePast.
func (s *StoredRights) ReceivePast(topic []byte) bool { return s.rights().ReceivePast(topic) }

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
