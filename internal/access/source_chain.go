package access

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/mqtt"
)

// source is one link in the chain of authorization sources.
type source uint8

const (
	fromLogin source = iota // the ACL rules in a JWT or a login response
	fromRules
	fromPostgreSQL
	fromHTTP
)

// listSources returns the chain, or nil if it has no external source.
func (m *loginMethods) listSources() []source {
	chain, external := []source{fromLogin}, false
	for _, name := range m.o.SourceOrder {
		switch {
		case name == "rules":
			chain = append(chain, fromRules)
		case name == "postgresql" && m.database != nil && m.database.acl != nil:
			chain, external = append(chain, fromPostgreSQL), true
		case name == "http" && m.authorizer != nil:
			chain, external = append(chain, fromHTTP), true
		}
	}
	if !external {
		return nil
	}
	return chain
}

// SourceSet has a bit for each authorization source of a node, and deniesUnmatched.
type SourceSet uint8

const deniesUnmatched SourceSet = 1 << 7

// sourceSet returns 0 if the node has no external source.
func (m *loginMethods) sourceSet() (set SourceSet) {
	for _, from := range m.sources {
		set |= 1 << from
	}
	if set != 0 && !m.o.AllowsUnmatched {
		set |= deniesUnmatched
	}
	return set
}

// allowsUnmatched reports whether no_match allows a topic or filter.
func (m *loginMethods) allowsUnmatched(name string) bool {
	return m.o.AllowsUnmatched && rules.ProtectedPrefix(name) == ""
}

var errUnsafeValue = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the username or client ID has a wildcard, a placeholder or a reserved name, which could widen its ACL rules"}

// checkValues refuses a client for which hasUnsafeValue is true. Denying its operations instead
// would acknowledge and discard its MQTT 3.1.1 publishes.
func (m *loginMethods) checkValues(p *ClientIdentity) error {
	v := &templateValues{ClientIdentity: new(*p)}
	inQuery := m.database != nil && m.database.acl != nil && hasUnsafeValue(m.database.acl.parameters, v)
	if inQuery || m.authorizer.isGoAuth() && hasUnsafeValue(m.authorizer.placeholders, v) {
		return errUnsafeValue
	}
	return nil
}

// hasUnsafeValue reports whether a source that builds filters from the client's values could grant
// too much. Sources for mosquitto-go-auth rely on Mosquitto, which denies any name with + or #.
func hasUnsafeValue(slots []slot, v *templateValues) bool {
	if usesAcc(slots) && strings.ContainsAny(v.User+v.ClientID, "+#") {
		return true
	}
	return slices.ContainsFunc(slots, func(s slot) bool { return s.scope&afterLogin != 0 && rules.MayBecomeStructure(s.value(v)) })
}

// evaluation passes one operation along the chain, until a source decides.
type evaluation struct {
	*SourceRights
	op  Operation
	age AnswerAge
	ctx context.Context // nil if the evaluation must not block

	denial     error         // nil if the operation is allowed
	failure    error         // why an answer is missing; denial is then set too
	lifetime   time.Duration // until the first of the answers expires
	partial    bool          // a source has allowed a subscription for some of its topics
	restricted bool          // the subscriber may not receive all matching messages
}

var (
	errNotCached = errors.New("the answer is not cached")
	httpRule     = &rules.Rule{Place: "access.authorization.http"}
	wildcardRule = &rules.Rule{Place: "access.authorization.http.wildcards"}
)

func (r *SourceRights) evaluate(op Operation, age AnswerAge) evaluation {
	e := evaluation{SourceRights: r, op: op, age: age}
	e.run()
	return e
}

func (e *evaluation) run() {
	e.lifetime = time.Hour
	v := e.findVerdict()
	if !v.Allowed && e.partial && e.failure == nil {
		v.Allowed, e.restricted = true, true
	}
	e.denial = e.verdictError(v)
}

func (e *evaluation) findVerdict() (v rules.Verdict) {
	byDefault := e.settings.allowsUnmatched(e.op.Topic)
	for _, from := range e.settings.sources {
		switch {
		case from == fromPostgreSQL:
			v = e.applyRules(e.rulesFromDatabase())
		case from != fromHTTP:
			v = e.applyRules(e.localRules(from))
		case rules.IsConnectorQueue(e.op.Topic): // the service may allow by default
		case e.settings.authorizer.o.DeniesWildcards && strings.ContainsAny(e.op.Topic, "+#"):
			e.partial, v = false, e.verdictOnWildcard()
		default:
			result := e.resultFromHTTP()
			byDefault = byDefault && result == resultIgnore
			if result == resultAllow || result == resultDeny {
				v = rules.Verdict{Allowed: result == resultAllow, Rule: httpRule}
			}
		}
		if v.Rule != nil || e.failure != nil {
			return v
		}
	}
	return rules.Verdict{Allowed: byDefault}
}

// applyRules returns a verdict without a rule if the next source must be consulted. list may be
// nil.
func (e *evaluation) applyRules(list *rules.ClientRules) rules.Verdict {
	switch op := &e.op; {
	case list == nil:
	case op.isPublish():
		return list.Publish([]byte(op.Topic), op.QoS, op.Retain)
	case op.Kind == opConsume:
		v := list.Consume(op.Topic, op.group)
		if hidden := list.ReceiveAll(rules.QueueFilter(op.Topic)); v.Rule == nil && !hidden.Allowed {
			return hidden
		}
		return v
	default:
		v, whole := list.SubscribeShared(op.group, op.Topic, op.QoS)
		if whole || v.Rule != nil && !v.Allowed {
			return v
		}
		all := list.ReceiveAll(op.Topic)
		e.partial, e.restricted = e.partial || v.Allowed, e.restricted || all.Rule != nil && !all.Allowed
	}
	return rules.Verdict{}
}

// canUse reports whether an answer that the client already has is good enough. a may be nil.
func (e *evaluation) canUse(a *answer, from *remote) bool {
	switch {
	case a == nil:
		return false
	case e.age == asPrepared:
		return true
	case a.from != from || a.generation < from.cache.oldestValid(e.identity.User):
		return false
	}
	left := time.Until(a.expires)
	if left <= 0 && e.age == Unexpired {
		return false
	}
	e.lifetime = min(e.lifetime, left)
	return true
}

// obtain returns an answer from the node's cache or, if the evaluation may block, from the source.
// It returns nil after a failure.
func (e *evaluation) obtain(from *remote, key requestKey, request requestFunc) *answer {
	a := from.cache.get(key, e.identity.User)
	if a != nil && a.fault != nil {
		e.failure = a.fault
		return nil
	}
	if a == nil && e.ctx == nil {
		e.failure = errNotCached
	} else if a == nil {
		a, e.failure = from.ask(e.ctx, key, e.identity.User, e.identity.ShareKey(), e.settings.o.Cache.TTL, request)
	}
	if a != nil {
		e.lifetime = min(e.lifetime, time.Until(a.expires))
	}
	return a
}

func (e *evaluation) rulesFromDatabase() *rules.ClientRules {
	d, own := e.settings.database, e.answers
	own.mu.Lock()
	a, list := own.rows, own.rowRules
	own.mu.Unlock()
	if e.canUse(a, d.remote) {
		return list
	}
	v := &templateValues{ClientIdentity: e.identity}
	a = e.obtain(d.remote, d.keyOf('a', d.acl.parameters, v), func(ctx context.Context) (any, int, error) {
		result, count, err := d.readRules(ctx, *v)
		return result, 1 + count, err
	})
	if a == nil {
		return nil
	}
	own.mu.Lock()
	defer own.mu.Unlock()
	if !slices.Equal(encodedRows(own.rows), encodedRows(a)) {
		own.hasChanged.Store(true)
	}
	own.rows, own.rowRules = a, a.value.(*aclResult).set.ForRows(e.client)
	return own.rowRules
}

// resultFromHTTP returns "" after a failure.
func (e *evaluation) resultFromHTTP() string {
	s, own, op := e.settings.authorizer, e.answers, e.op
	op.group = s.visibleGroup(op)
	own.mu.Lock()
	a := own.lasting[op]
	if op == own.publishedTo {
		a = own.publish
	}
	own.mu.Unlock()
	if e.canUse(a, s.remote) {
		return a.value.(string)
	}
	v := &templateValues{ClientIdentity: e.identity, op: op, acc: accSubscribe}
	if op.isPublish() {
		v.acc = accWrite
	}
	a = e.obtain(s.remote, s.keyOf(0, s.placeholders, v), func(ctx context.Context) (any, int, error) {
		result, err := s.authorizeWithSuperusers(ctx, *v)
		return result, 1, err
	})
	if a == nil {
		return ""
	}
	own.mu.Lock()
	defer own.mu.Unlock()
	if old := own.lasting[op]; op.Kind == opSubscribe && (old == nil || old.value != a.value) {
		own.hasChanged.Store(true)
	}
	switch {
	case op.Kind == OpPublish:
		own.publish, own.publishedTo = a, op
	case own.lasting == nil:
		own.lasting = map[Operation]*answer{op: a}
	default:
		own.lasting[op] = a
	}
	return a.value.(string)
}
