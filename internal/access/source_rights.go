package access

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/topic"
)

// OperationKind is the kind of an Operation.
type OperationKind uint8

// The kinds of operations. Only the answer for the last OpPublish is kept with a client.
const (
	OpPublish OperationKind = iota
	OpWill
	opSubscribe
	opConsume
)

// Operation is a client's request that an external source may have to authorize.
type Operation struct {
	Kind   OperationKind
	QoS    byte
	Retain bool
	Topic  string // topic name, or filter without $share/GROUP/
	group  string // shared subscription group or consumer group; see httpService.visibleGroup
}

func (op *Operation) isPublish() bool { return op.Kind <= OpWill }

// SubscribeOperation returns the operation for a filter, which may be shared or name a queue.
func SubscribeOperation(filter string, qos byte) Operation {
	group, rest, _, err := topic.ParseShared(filter)
	if err != nil {
		rest = filter
	}
	if !strings.HasPrefix(rest, "$queue/") && !strings.HasPrefix(rest, "$stream/") {
		return Operation{Kind: opSubscribe, Topic: rest, QoS: qos, group: group}
	}
	if strings.Count(rest, "/") == 2 {
		rest = strings.TrimSuffix(rest, "/") // the broker authorizes $queue/NAME/ as $queue/NAME
	}
	return Operation{Kind: opConsume, Topic: rest, QoS: 1}
}

// AnswerAge selects which of the answers that a client already has may be used. An invalidated
// answer is never used.
type AnswerAge uint8

// The values of AnswerAge.
const (
	Unexpired AnswerAge = iota
	AnyAge
	asPrepared // even if it has been invalidated since, because a review will follow
)

// SourceRights is like Rights for a node with external authorization sources. It implements
// broker.Rights, and is safe for concurrent use.
//
// The methods of broker.Rights use only the answers that Prepare, PreparePublish and Fetch have
// stored with the client, and deny an operation that lacks one. The settings and the node's rules
// are those at the time of creation.
type SourceRights struct {
	settings    *loginMethods
	identity    *ClientIdentity
	client      *rules.Client
	loginClient *rules.Client      // like client, but with the rules of its login
	login, node *rules.ClientRules // nil if there are no such rules
	lenient     bool
	answers     *clientAnswers

	recent [4]atomic.Pointer[recentPublish]
	oldest atomic.Uint32 // modulo len(recent), the entry to replace next

	// A client that misses recent at a high rate, such as a gateway, gets a larger cache. These
	// fields are guarded by answers.mu.
	byTopic        map[string]*recentPublish
	second, misses int32
}

// Limits of SourceRights.byTopic.
const (
	minMissesPerSecond = 100
	maxCachedTopics    = 512
	maxCachedTopicSize = 256
)

// recentPublish is the verdict of all sources on a publish.
type recentPublish struct {
	op    Operation
	until int64 // in the milliseconds of PreparePublish
	err   error
}

// clientAnswers holds the answers that one connection relies on. Unlike those in the node's cache,
// they stay until they are replaced, so neither expiry nor an outage ends a subscription.
type clientAnswers struct {
	mu          sync.Mutex
	rows        *answer // from PostgreSQL
	rowRules    *rules.ClientRules
	lasting     map[Operation]*answer // from the HTTP service, for subscriptions and the will
	publish     *answer
	publishedTo Operation
	// isRestricted is set once a subscription may not receive all of its messages.
	isRestricted atomic.Bool
	hasChanged   atomic.Bool // see SourceRights.HasChanged
}

// SourceRights returns the rights of a reviewed client, or nil if no external source applies to it.
func (aut *Authenticator) SourceRights(p *ClientIdentity, node *Rules) *SourceRights {
	w := aut.current.Load()
	if w.sources == nil || p.Superuser || p.IsExempt() {
		return nil
	}
	r := newSourceRights(w, p.RulesClient(), node)
	r.identity = p
	return r
}

// newSourceRights returns rights without an identity. It takes ownership of client.
func newSourceRights(w *loginMethods, client *rules.Client, node *Rules) *SourceRights {
	r := &SourceRights{settings: w, client: client, loginClient: client, answers: new(clientAnswers)}
	if len(client.Rules) > 0 {
		r.loginClient = new(*client)
		r.login = emptyRules.For(r.loginClient)
	}
	client.Rules = nil
	if set := node.current.Load(); set != nil {
		r.node, r.lenient = set.For(r.client), set.Lenient()
	}
	r.lenient = r.lenient || w.hasGoAuthSource()
	return r
}

// Sources returns r. The broker uses it to find the SourceRights within other rights.
func (r *SourceRights) Sources() *SourceRights { return r }

// Inherit makes new rights share the answers of the connection's previous rights. Either may be
// nil.
func (r *SourceRights) Inherit(previous *SourceRights) {
	if r != nil && previous != nil {
		r.answers = previous.answers
	}
}

// Prepare stores the cached answers for the operations, and returns those that need a Fetch. It
// modifies ops, and does not block.
func (r *SourceRights) Prepare(ops []Operation, age AnswerAge) (missing []Operation) {
	return slices.DeleteFunc(ops, func(op Operation) bool { return r.evaluate(op, age).failure == nil })
}

// PreparePublish is like Prepare for one publish, and reports whether it is prepared. now is a
// monotonic time in milliseconds. It does not allocate for a recent topic.
func (r *SourceRights) PreparePublish(name []byte, qos byte, retain bool, now int64, age AnswerAge) bool {
	slot, known := r.findRecent(name, qos, retain)
	if known != nil && now < known.until {
		return true
	}
	r.answers.mu.Lock()
	p := r.byTopic[string(name)]
	r.answers.mu.Unlock()
	if p == nil || now >= p.until || p.op.QoS != qos || p.op.Retain != retain {
		e := r.evaluate(Operation{Kind: OpPublish, Topic: string(name), QoS: qos, Retain: retain}, age)
		if e.failure != nil {
			return false
		}
		p = &recentPublish{e.op, now + e.lifetime.Milliseconds(), e.denial}
		r.recordMiss(p, int32(now/1000))
	}
	if known == nil {
		slot = int(r.oldest.Add(1) % uint32(len(r.recent)))
	}
	r.recent[slot].Store(p)
	return true
}

func (r *SourceRights) recordMiss(p *recentPublish, second int32) {
	r.answers.mu.Lock()
	defer r.answers.mu.Unlock()
	r.misses++
	if second != r.second {
		r.second, r.misses = second, 0
	}
	if r.byTopic == nil && r.misses >= minMissesPerSecond || len(r.byTopic) == maxCachedTopics {
		r.byTopic = map[string]*recentPublish{}
	}
	if r.byTopic != nil && len(p.op.Topic) <= maxCachedTopicSize {
		r.byTopic[p.op.Topic] = p
	}
}

func (r *SourceRights) findRecent(name []byte, qos byte, retain bool) (slot int, p *recentPublish) {
	for i := range r.recent {
		if p := r.recent[i].Load(); p != nil && p.op.QoS == qos && p.op.Retain == retain && p.op.Topic == string(name) {
			return i, p
		}
	}
	return 0, nil
}

// Fetch asks the sources about an operation, and stores their answers. It blocks for at most their
// timeouts. An error means that a source has made no decision.
func (r *SourceRights) Fetch(ctx context.Context, op Operation) error {
	e := evaluation{SourceRights: r, op: op, ctx: ctx}
	e.run()
	return e.failure
}

// CountAnswers returns the number of stored answers for subscriptions and wills.
func (r *SourceRights) CountAnswers() int {
	r.answers.mu.Lock()
	defer r.answers.mu.Unlock()
	return len(r.answers.lasting)
}

// KeepOnly discards the stored answers for the filters and wills that are not among ops.
func (r *SourceRights) KeepOnly(ops []Operation) {
	used := make(map[Operation]bool, len(ops))
	for _, op := range ops {
		op.group = r.settings.authorizer.visibleGroup(op)
		used[op] = true
	}
	r.answers.mu.Lock()
	defer r.answers.mu.Unlock()
	maps.DeleteFunc(r.answers.lasting, func(op Operation, _ *answer) bool { return !used[op] })
}

// Publish implements broker.Rights.
func (r *SourceRights) Publish(name []byte, qos byte, retain bool) error {
	if _, known := r.findRecent(name, qos, retain); known != nil {
		return known.err
	}
	return r.evaluate(Operation{Kind: OpWill, Topic: string(name), QoS: qos, Retain: retain}, asPrepared).denial
}

// Subscribe implements broker.Rights.
func (r *SourceRights) Subscribe(filter string, qos byte) (whole bool, err error) {
	return r.SubscribeShared("", filter, qos)
}

// SubscribeShared implements broker.SharedRights.
func (r *SourceRights) SubscribeShared(group, filter string, qos byte) (whole bool, err error) {
	e := r.evaluate(Operation{Kind: opSubscribe, Topic: filter, QoS: qos, group: group}, asPrepared)
	if e.denial == nil && e.restricted {
		r.MarkRestricted()
	}
	return e.denial == nil && !e.restricted, e.denial
}

// Consume implements broker.Rights.
func (r *SourceRights) Consume(filter, group string) error {
	return r.evaluate(Operation{Kind: opConsume, Topic: filter, QoS: 1, group: group}, asPrepared).denial
}

// Receive implements broker.Rights. The HTTP service is not asked about messages: its answer for a
// filter applies to all topics that match.
func (r *SourceRights) Receive(name []byte) bool { return r.receive(name, false) }

// KeepsQueued is like Receive for a message that is already in the session. It was authorized then,
// so it stays if a source has no answer for it, as after an UNSUBSCRIBE.
func (r *SourceRights) KeepsQueued(name []byte) bool { return r.receive(name, true) }

func (r *SourceRights) receive(name []byte, queued bool) bool {
	r.answers.mu.Lock()
	defer r.answers.mu.Unlock()
	byDefault := r.settings.allowsUnmatched(string(name))
	for _, from := range r.settings.sources {
		list := r.localRules(from)
		switch from {
		case fromPostgreSQL:
			list = r.answers.rowRules
			if list == nil && !queued {
				return false
			}
			byDefault = byDefault || list == nil
		case fromHTTP:
			result := r.answers.resultFor(name)
			byDefault = byDefault && result == resultIgnore || queued && result == ""
			if result == resultAllow || result == resultDeny {
				return result == resultAllow
			}
		}
		if list != nil {
			if v := list.Receive(name); v.Rule != nil {
				return v.Allowed
			}
		}
	}
	return byDefault
}

// resultFor returns the most permissive of the HTTP service's results for the filters that match a
// topic, or "". The caller must hold a.mu.
func (a *clientAnswers) resultFor(name []byte) string {
	best := ""
	for qos := range byte(3) {
		if found := a.lasting[Operation{Kind: opSubscribe, Topic: string(name), QoS: qos}]; found != nil && found.value == resultAllow {
			return resultAllow
		}
	}
	for op, found := range a.lasting {
		if op.Kind == opSubscribe && topic.Match([]byte(op.Topic), name) {
			best = morePermissive(best, found.value.(string))
		}
	}
	return best
}

// morePermissive returns one of two results of the HTTP service. Either may be "".
func morePermissive(a, b string) string {
	ranks := []string{"", resultDeny, resultRejected, resultIgnore, resultAllow}
	return ranks[max(slices.Index(ranks, a), slices.Index(ranks, b))]
}

// Rewind implements broker.HistoryRights. Only the node's rules can grant access to the history.
func (r *SourceRights) Rewind(filter string) error {
	var v rules.Verdict
	if r.node != nil {
		v = r.node.Replay(filter)
	}
	return r.verdictError(v)
}

// ReceivePast implements broker.HistoryRights.
func (r *SourceRights) ReceivePast(name []byte) bool {
	return r.node != nil && r.node.ReceivePast(name).Allowed
}

func (r *SourceRights) verdictError(v rules.Verdict) error {
	if v.Allowed {
		return nil
	}
	return &deniedError{v.Rule, r.lenient}
}

// localRules returns the rules of a source that needs no request, or nil.
func (r *SourceRights) localRules(from source) *rules.ClientRules {
	switch from {
	case fromLogin:
		return r.login
	case fromRules:
		return r.node
	}
	return nil
}
