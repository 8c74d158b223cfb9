package broker

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// Rights never block. If they depend on an HTTP service or a database, the connection first
// prepares each operation, which copies the source's cached answer into the client's rights. If an
// answer is not cached, the connection waits for a lookup and then starts the step again. See
// docs/design/access.md.

// sourcesOf returns the part of r that depends on external authorization sources, or nil.
func sourcesOf(r Rights) *access.SourceRights {
	if r, ok := r.(interface{ Sources() *access.SourceRights }); ok {
		return r.Sources()
	}
	return nil
}

// errLookupPending means that a packet has had no effect, and must be read again after a lookup.
var errLookupPending = errors.New("broker: waiting for an authorization source")

// preparePublish prepares the authorization of p, or returns errLookupPending.
func (c *Connection) preparePublish(w *Worker, sources *access.SourceRights, p *mqtt.Publish) error {
	if p.Properties.Has.Contains(mqtt.PropTopicAlias) {
		c.client.mu.Lock()
		err := c.client.sess.ResolveAlias(p)
		c.client.mu.Unlock()
		if err != nil {
			return err
		}
	}
	if sources.PreparePublish(p.Topic, p.QoS, p.Retain, w.turn.Awake(), c.takeAnswerAge()) || topic.ValidateName(p.Topic, w.Limits().MaxTopicLevels) != nil {
		return nil
	}
	return c.lookUpForPacket(sources, []access.Operation{{Kind: access.OpPublish, Topic: string(p.Topic), QoS: p.QoS, Retain: p.Retain}})
}

// prepareSubscribe prepares the authorization of p, whose filters are global, or returns
// errLookupPending.
func (c *Connection) prepareSubscribe(p *mqtt.Subscribe) error {
	client, sources := c.client, c.client.readRare().sources
	if sources == nil {
		return nil
	}
	age := c.takeAnswerAge()
	client.mu.Lock()
	// Discard the answers for denied and removed filters once they are the majority.
	if age == access.Unexpired && sources.CountAnswers() > 2*client.sess.Subscriptions()+16 {
		sources.KeepOnly(client.listOperations())
	}
	client.mu.Unlock()
	ops := make([]access.Operation, min(len(p.Subscriptions), c.maxFiltersPerPacket()))
	for i := range ops {
		s := &p.Subscriptions[i]
		s.QoS = min(s.QoS, client.sess.Limits().MaximumQoS) // as a later review will see it
		ops[i] = access.SubscribeOperation(client.tenant().LocalFilter(routingFilter(string(s.Filter))), s.QoS)
	}
	ops = sources.Prepare(ops, age)
	if len(ops) == 0 {
		return nil
	}
	return c.lookUpForPacket(sources, ops)
}

var errTooManyFilters = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: "the SUBSCRIBE has more filters than max_subscriptions allows"}

// maxFiltersPerPacket returns about how many filters of one SUBSCRIBE, or of its current step, the
// authorization sources are asked. The rest are refused with errTooManyFilters.
func (c *Connection) maxFiltersPerPacket() int {
	const deniedFilters = 16
	if c.client.readRare().sources == nil || c.client.sess.Limits().MaxSubscriptions == 0 {
		return math.MaxInt
	}
	limit := c.client.sess.Limits().MaxSubscriptions + deniedFilters
	if s := c.currentSteps(); s != nil {
		return max(0, limit-len(s.codes))
	}
	return limit
}

func (c *Connection) lookUpForPacket(sources *access.SourceRights, ops []access.Operation) error {
	c.beginLookup(sources, ops, func(*Worker) { c.rare.lookedUp = true })
	return errLookupPending
}

// takeAnswerAge returns which answers the current packet may use. The answer that it has waited for
// is valid however short the cache's lifetime is.
func (c *Connection) takeAnswerAge() access.AnswerAge {
	if c.rare == nil || !c.rare.lookedUp {
		return access.Unexpired
	}
	c.rare.lookedUp = false
	return access.AnyAge
}

// listOperations returns the client's subscriptions, followed by its will. The caller must hold
// c.mu.
func (c *Client) listOperations() (ops []access.Operation) {
	for s := range c.sess.All() {
		ops = append(ops, access.SubscribeOperation(c.tenant().LocalFilter(routingFilter(s.Filter)), s.QoS))
	}
	if will := c.sess.Will(); will != nil {
		ops = append(ops, willOperation(c.tenant().LocalTopic(will.Topic), will.QoS, will.Retain))
	}
	return ops
}

func willOperation(name []byte, qos byte, retain bool) access.Operation {
	return access.Operation{Kind: access.OpWill, Topic: string(name), QoS: qos, Retain: retain}
}

// prepareReview reports whether new rights must wait for a lookup. If so, the review is repeated
// afterwards. The caller must hold the client's mutex.
func (c *Connection) prepareReview(sources *access.SourceRights) (waits bool) {
	if sources == nil {
		return false
	}
	ops := c.client.listOperations()
	if c.rare == nil || c.rare.lookup == nil && !c.rare.lookedUp { // no SUBSCRIBE is waiting
		sources.KeepOnly(ops)
	}
	ops = sources.Prepare(ops, access.AnyAge)
	if len(ops) == 0 {
		return false
	}
	if c.ensureRare().lookup == nil {
		c.beginLookup(sources, ops, nil)
	}
	if l := c.rare.lookup; !l.reviews {
		l.reviews = true
		l.preempted.Store(l.resume != nil)
		c.b.Access.lookups.reviews.Add(1)
	}
	return true
}

const (
	// lookupTimeout is how long a connection waits for one answer before it is closed.
	lookupTimeout    = 30 * time.Second
	lookupRetryDelay = time.Second
	// maxLookupWorkers limits the goroutines. Each source has its own limit on requests.
	maxLookupWorkers = 1024
)

// sourceLookup fetches the answers that one connection waits for, one at a time.
type sourceLookup struct {
	c         *Connection
	tenant    tenant.ID
	sources   *access.SourceRights
	abandoned atomic.Bool   // the connection has closed
	preempted atomic.Bool   // a review must come first; the packet is read again afterwards
	resume    func(*Worker) // nil for the lookup of a review

	// The worker that runs the lookup owns these fields until it posts the lookup.
	ops      []access.Operation // not answered yet
	deadline time.Time
	err      error

	// The connection's event loop owns these fields.
	ownsPause bool // reading is paused with StopAnswer only for this lookup
	reviews   bool // the client must be reviewed afterwards
}

// beginLookup pauses reading, fetches the answers and calls resume. The connection must have no
// other lookup.
func (c *Connection) beginLookup(sources *access.SourceRights, ops []access.Operation, resume func(*Worker)) {
	l := &sourceLookup{c: c, sources: sources, ops: ops, deadline: time.Now().Add(lookupTimeout), resume: resume}
	l.tenant = c.quotaIdentity("").Tenant
	c.ensureRare().lookup, l.ownsPause = l, c.state == connLive && c.PauseReading(StopAnswer)
	c.b.Access.lookups.add(l)
}

// step makes one attempt to fetch the next answer.
func (l *sourceLookup) step() {
	b := l.c.b
	if time.Now().After(l.deadline) || l.abandoned.Load() || b.closing.Load() {
		l.err = cmp.Or(l.err, context.DeadlineExceeded)
		l.c.Post(l)
		return
	}
	l.err = l.sources.Fetch(context.Background(), l.ops[0])
	if l.err != nil {
		time.AfterFunc(lookupRetryDelay, func() { b.Access.lookups.add(l) })
	} else {
		l.ops = l.ops[1:]
		if len(l.ops) > 0 && !l.preempted.Load() {
			// The old rights apply during a review, so its total time is limited.
			if l.resume != nil {
				l.deadline = time.Now().Add(lookupTimeout)
			}
			b.Access.lookups.add(l)
		} else {
			l.c.Post(l)
		}
	}
}

// RunTask continues the connection, or closes it without a response so that the client retries.
func (l *sourceLookup) RunTask(t *netpoll.Turn) {
	c, w := l.c, l.c.b.worker(t)
	c.rare.lookup = nil
	if l.reviews {
		defer c.b.Access.lookups.reviews.Add(-1)
	}
	switch {
	case c.state == connClosing || c.rare.isStopped:
	case l.err != nil && c.state == connWaiting:
		c.rare.handshake.resume(w, &authUnavailableError{"authorization is unavailable: " + l.err.Error()})
	case l.err != nil:
		c.recordRefusal(w, "connection refused", c.clientID(), mqtt.ServerUnavailable, false, "detail", "authorization is unavailable: "+l.err.Error())
		c.closeWithReason(w, mqtt.ImplementationSpecificError, "authorization is unavailable; connect again", "")
		c.detach(w)
	default:
		if l.resume != nil && len(l.ops) == 0 {
			l.resume(w)
		}
		if l.reviews {
			c.reviewAttached(w, l.sources)
		}
		if l.ownsPause {
			c.ResumeReading(StopAnswer)
		}
	}
}

// lookupQueue runs the lookups of each tenant in the order of their arrival. It holds at most one
// per connection.
type lookupQueue struct {
	reviews atomic.Int64 // see AccessControl.PendingReviews

	mu       sync.Mutex
	byTenant map[tenant.ID]*tenantLookups // the tenants that have a worker
	workers  int
}

// tenantLookups holds the lookups of one tenant, or of the clients outside all tenants.
type tenantLookups struct {
	waiting []*sourceLookup
	workers int
}

func (q *lookupQueue) add(l *sourceLookup) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.byTenant == nil {
		q.byTenant = map[tenant.ID]*tenantLookups{}
	}
	t := l.tenant
	own := q.byTenant[t]
	if own == nil {
		own = new(tenantLookups)
		q.byTenant[t] = own
	}
	// Each tenant gets its first worker beyond the limit, so that it never waits for another's.
	if q.workers >= maxLookupWorkers && own.workers > 0 {
		own.waiting = append(own.waiting, l)
		return
	}
	q.workers++
	own.workers++
	go func() { // exits when no lookup of the tenant is waiting
		for ; l != nil; l = q.next(t) {
			l.step()
		}
	}()
}

// next returns the next lookup for a worker of a tenant, or nil if the worker must exit.
func (q *lookupQueue) next(t tenant.ID) (l *sourceLookup) {
	q.mu.Lock()
	defer q.mu.Unlock()
	own := q.byTenant[t]
	if len(own.waiting) > 0 {
		l, own.waiting[0], own.waiting = own.waiting[0], nil, own.waiting[1:]
		return l
	}
	q.workers--
	own.workers--
	if own.workers == 0 {
		delete(q.byTenant, t)
	}
	return nil
}
