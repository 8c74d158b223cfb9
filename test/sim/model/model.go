// Package model is a reference broker without I/O. It is told what clients and operators do and
// observe, and decides what each client must and may receive. It follows the MQTT specifications
// and the guides in docs/messaging, and shares no code with the real broker.
//
// Operations overlap, so the model has no single state. Each operation takes effect at some time
// between its request and its response, and each piece of state is a register, which lists the
// values that it may have had. A client must receive a message if all of these values require it,
// and may receive it if one of them allows it.
//
// A [Broker] is not safe for concurrent use.
package model

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// Names of the rules. docs/design/simulation.md describes them.
const (
	RuleAnswer     = "answer"
	RuleStay       = "stay"
	RuleSession    = "session"
	RuleLost       = "lost"
	RuleGroup      = "group"
	RuleFair       = "fair"
	RuleUnexpected = "unexpected"
	RuleOptions    = "options"
	RuleTwice      = "twice"
	RuleOrder      = "order"
	RuleRetained   = "retained"
	RuleAccess     = "access"
	RuleWill       = "will"
	RuleRetries    = "retries"
	RuleSettings   = "settings"
	RuleExplain    = "explain"
)

// never is the end of something that has not ended.
const never = time.Duration(math.MaxInt64)

// Broker is the reference broker for one cluster.
type Broker struct {
	// HashesGroups is set if shared subscriptions use a hash strategy. A message then waits for the
	// member that its key selects.
	HashesGroups bool
	// MaxPublishDelay limits the wait for a PUBACK, unless it is 0. It suits a sequence whose
	// publishers and destinations have no fault, although their sessions' owners may have.
	MaxPublishDelay time.Duration

	clock  func() time.Duration
	report func(rule, text string)
	last   time.Duration // the latest result of now

	idleAt []time.Duration // the calls of Idle
	faults []*Operation    // each lasts until the next call of Idle
	open   []*Operation    // operations without an end
	// commandAt is the latest time at which an operator's command was in progress.
	commandAt time.Duration
	closedAt  time.Duration // when a connection last ended
	lost      []*Connection // those that have ended without a DISCONNECT

	clients  []*client
	sessions []*session
	messages []*Message
	retained map[string]*register[*Message] // by topic, with its tenant's prefix
	denial   register[Denial]
	queue    queue
	settings clusterSettings
}

// New returns a broker without sessions or messages. clock returns the time since the start, and
// report is called for each violation of a rule.
func New(clock func() time.Duration, report func(rule, text string)) *Broker {
	return &Broker{clock: clock, report: report, idleAt: []time.Duration{0}, retained: map[string]*register[*Message]{}}
}

// now returns the current time. Each result is higher than the previous one.
func (b *Broker) now() time.Duration {
	b.last = max(b.last+1, b.clock())
	return b.last
}

func (b *Broker) violate(rule, format string, args ...any) {
	b.report(rule, fmt.Sprintf(format, args...))
}

// Outcome is what the sender of a request knows about its effect.
type Outcome uint8

// The outcomes of guarantees.md, "Outcomes of a publish", apply to all operations.
const (
	Unknown Outcome = iota
	Accepted
	Rejected
)

// An Operation is a request, which takes effect between its begin and its end.
type Operation struct {
	answeredAt time.Duration
	begin, end time.Duration
	outcome    Outcome
	answered   bool

	conn     *Connection   // where it was last sent; nil for an operator's command
	lastSent time.Duration // later than begin if it was resent
}

// start begins an operation of a client, or of an operator if conn is nil.
func (b *Broker) start(conn *Connection) *Operation {
	now := b.now()
	op := &Operation{begin: now, lastSent: now, end: never, conn: conn}
	b.open = append(b.open, op)
	return op
}

// Answer records the response to a subscription change or to an operator's command. During a fault,
// a subscription can take effect after its response, and a command can miss a node.
func (b *Broker) Answer(op *Operation, outcome Outcome) {
	op.outcome, op.answered, op.answeredAt = outcome, true, b.now()
	isDisturbed := b.hadFault(op.begin)
	if op.conn == nil {
		b.commandAt = b.now()
		if isDisturbed {
			op.outcome = Unknown
		}
	}
	if op.outcome != Unknown && !isDisturbed {
		op.end = b.now()
	}
}

// precedes reports whether op cannot take effect after other. A client's requests take effect in
// the order sent, and a replaced connection changes nothing.
func (op *Operation) precedes(other *Operation) bool {
	isSameClient := op.conn != nil && other.conn != nil && op.conn.client == other.conn.client
	return op.end < other.begin || isSameClient && op.lastSent < other.begin
}

// mayFollow reports whether op may have had an effect after the time t.
func (op *Operation) mayFollow(t time.Duration) bool { return op.outcome != Rejected && op.end > t }

// anyMayFollow reports whether one of the operations may have had an effect after the time t.
func anyMayFollow(ops []*Operation, t time.Duration) bool {
	return slices.ContainsFunc(ops, func(op *Operation) bool { return op.mayFollow(t) })
}

// A register is a variable with overlapping writes. It starts with the zero value.
type register[V comparable] struct{ writes []write[V] }

type write[V comparable] struct {
	*Operation
	value V
}

func (r *register[V]) set(op *Operation, value V) { r.writes = append(r.writes, write[V]{op, value}) }

// values returns the values that the register may have had at some time in [from, until].
func (r *register[V]) values(from, until time.Duration) (all []V) {
	var done []*Operation
	for _, w := range r.writes {
		if w.outcome == Accepted && w.end <= from {
			done = append(done, w.Operation)
		}
	}
	if len(done) == 0 {
		all = make([]V, 1)
	}
	for _, w := range r.writes {
		if w.outcome != Rejected && w.begin <= until && !slices.ContainsFunc(done, w.precedes) && !slices.Contains(all, w.value) {
			all = append(all, w.value)
		}
	}
	return all
}

// may reports whether the register may have had a matching value at some time in [from, until].
func (r *register[V]) may(from, until time.Duration, matches func(V) bool) bool {
	return slices.ContainsFunc(r.values(from, until), matches)
}

// must reports whether the register had a matching value throughout [from, until].
func (r *register[V]) must(from, until time.Duration, matches func(V) bool) bool {
	return !r.may(from, until, func(v V) bool { return !matches(v) })
}

// BeginFault records that nodes or links may fail, or sessions and partitions may move, from now
// until the next call of Idle.
func (b *Broker) BeginFault() { b.faults = append(b.faults, b.start(nil)) }

// hadFault reports whether a fault has been in progress since the given time.
func (b *Broker) hadFault(since time.Duration) bool { return anyMayFollow(b.faults, since) }

// idleBefore returns the time of the last call of Idle before t.
func (b *Broker) idleBefore(t time.Duration) time.Duration {
	i, _ := slices.BinarySearch(b.idleAt, t)
	return b.idleAt[max(i-1, 0)]
}

// AwaitsResponse reports whether a connected client has an unanswered request.
func (b *Broker) AwaitsResponse() bool { return slices.ContainsFunc(b.open, (*Operation).isUnanswered) }

func (op *Operation) isUnanswered() bool { return op.conn != nil && op.conn.isOpen() && !op.answered }

// Idle records that the cluster has recovered from all faults, and has had the time to finish all
// requests. It checks that every client that can receive has received what it must.
func (b *Broker) Idle() {
	for _, s := range b.sessions {
		b.settleConnection(s.conn)
	}
	for _, m := range b.messages {
		b.settleUnacknowledged(m)
	}
	now := b.now()
	for _, op := range b.open {
		if op.isUnanswered() {
			b.violate(RuleAnswer, "%s has no response to its request of %v", op.conn.client.name, op.lastSent)
		}
		op.end = min(op.end, now)
	}
	b.open = nil
	for _, s := range b.sessions {
		if s.isReceiving() {
			b.checkOwed(s)
			b.checkReplays(s)
		}
	}
	b.checkGroups()
	b.checkPublishDelays()
	b.checkQueue()
	b.idleAt = append(b.idleAt, b.now())
}

// Denial is an ACL rule that denies one client an action on one topic. Everything else is allowed.
// The zero value denies nothing.
type Denial struct {
	Client string
	Action string // "publish" or "receive"
	Topic  string
}

// SetRules begins to replace the ACL rules.
func (b *Broker) SetRules(d Denial) *Operation {
	op := b.start(nil)
	b.denial.set(op, d)
	return op
}

// mayBeDenied reports whether the ACL may have denied the action since the given time.
func (b *Broker) mayBeDenied(d Denial, since time.Duration) bool {
	return slices.Contains(b.denial.values(since, never), d)
}

// isDenied reports whether the ACL has denied the action ever since the given time.
func (b *Broker) isDenied(d Denial, since time.Duration) bool {
	return slices.Equal(b.denial.values(since, never), []Denial{d})
}

// matches reports whether a topic matches a filter (MQTT 5.0, section 4.7).
func matches(filter, topic string) bool {
	if strings.HasPrefix(topic, "$") && !strings.HasPrefix(filter, "$") {
		return false
	}
	levels := strings.Split(topic, "/")
	for i, level := range strings.Split(filter, "/") {
		if level == "#" {
			return true
		}
		if i == len(levels) || level != "+" && level != levels[i] {
			return false
		}
	}
	return strings.Count(filter, "/") == len(levels)-1
}

// splitShared returns the group and the topic filter of a subscription. The group is "" unless the
// subscription is shared (MQTT 5.0, section 4.8.2).
func splitShared(filter string) (group, rest string) {
	if after, ok := strings.CutPrefix(filter, "$share/"); ok {
		group, rest, _ = strings.Cut(after, "/")
		return group, rest
	}
	return "", filter
}
