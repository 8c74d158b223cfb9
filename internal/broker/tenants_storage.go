package broker

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// Tenants counts what each tenant uses on this node, and keeps one tenant from exhausting what all
// of them share. See docs/design/tenants.md. It is safe for concurrent use.
type Tenants struct {
	b       *Broker
	traffic tenantCounters

	elsewhere atomic.Pointer[map[tenant.ID]SessionUsage] // the sum of the other nodes
	// heaviest is the tenant with the most memory, or "" for the clients outside all tenants. It is
	// nil without memory pressure.
	heaviest atomic.Pointer[tenant.ID]
	// retainedBudget is the memory that all retained messages may take, in bytes.
	retainedBudget atomic.Int64
	peerBudget     atomic.Pointer[func() int64] // see UsePeerBudget

	mu       sync.Mutex // a leaf lock
	accounts map[tenant.ID]*tenantAccount
}

// tenantAccount exists while a tenant has a session or a subscription on this node.
type tenantAccount struct {
	sessions, subscriptions int64
	patterns                session.WildcardPatterns
}

// SessionUsage is what the sessions of a tenant hold. It includes sessions that end with their
// connection.
type SessionUsage struct {
	Sessions       int64 `json:",omitempty"`
	Subscriptions  int64 `json:",omitempty"`
	QueuedMessages int64 `json:",omitempty"`
	QueuedBytes    int64 `json:",omitempty"` // memory, as in session.Session.Footprint
}

// Plus returns the sum of u and other.
func (u SessionUsage) Plus(other SessionUsage) SessionUsage {
	return SessionUsage{
		u.Sessions + other.Sessions, u.Subscriptions + other.Subscriptions,
		u.QueuedMessages + other.QueuedMessages, u.QueuedBytes + other.QueuedBytes,
	}
}

func (ts *Tenants) init(b *Broker) {
	ts.b = b
	ts.traffic.index = map[string]int{}
	ts.accounts = map[tenant.ID]*tenantAccount{}
	ts.elsewhere.Store(new(map[tenant.ID]SessionUsage))
	ts.retainedBudget.Store(b.o.MemoryLimit / 2)
	b.clients.onChange = ts.countSession
}

// update calls change with a tenant's account. It does nothing for the empty ID.
func (ts *Tenants) update(t tenant.ID, change func(*tenantAccount)) {
	if t == "" {
		return
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	a := ts.accounts[t]
	if a == nil {
		a = new(tenantAccount)
		ts.accounts[tenant.ID(strings.Clone(string(t)))] = a
	}
	change(a)
	if a.sessions == 0 && a.subscriptions == 0 {
		delete(ts.accounts, t)
	}
}

func (ts *Tenants) countSession(c *Client, delta int64) {
	ts.update(c.tenant(), func(a *tenantAccount) { a.sessions += delta })
}

// countSubscription counts a subscription that has begun (1) or ended (-1).
func (ts *Tenants) countSubscription(s *subscription, delta int64) {
	ts.update(owner(s).tenant(), func(a *tenantAccount) {
		a.subscriptions += delta
		switch {
		case leaseSourceOf(s) != nil: // not in the router
		case delta > 0:
			a.patterns.Add(plainFilter(s.Filter))
		default:
			a.patterns.Remove(plainFilter(s.Filter))
		}
	})
}

// plainFilter returns a valid filter without its $share or $history prefix.
func plainFilter(filter string) string {
	_, plain, _, _ := topic.ParseShared(routingFilter(filter))
	return plain
}

// FindClientID returns up to limit tenants that have a client on this node whose own ID is id.
func (ts *Tenants) FindClientID(id string, limit int) (found []string) {
	if strings.HasPrefix(id, tenant.Prefix) {
		return nil
	}
	ts.mu.Lock()
	all := slices.Collect(maps.Keys(ts.accounts))
	ts.mu.Unlock()
	slices.Sort(all)
	for _, t := range all {
		if len(found) < limit && ts.b.clients.find(t.Qualify(id)) != nil {
			found = append(found, string(t))
		}
	}
	return found
}

// IsInUse reports whether any tenant has sessions or retained messages on this node, or has had
// traffic since it started.
func (ts *Tenants) IsInUse() bool {
	ts.mu.Lock()
	hasSessions := len(ts.accounts) > 0
	ts.mu.Unlock()
	store := ts.b.Retained.store
	return hasSessions || store.UsageOf("").Messages < store.Len() || len(ts.Usage()) > 0
}

// SetUsageElsewhere sets the usage of the other nodes, which counts toward the quotas. The caller
// must not modify the map afterwards.
func (ts *Tenants) SetUsageElsewhere(usage map[tenant.ID]SessionUsage) { ts.elsewhere.Store(&usage) }

func (ts *Tenants) usageElsewhere(t tenant.ID) SessionUsage { return (*ts.elsewhere.Load())[t] }

func (ts *Tenants) isHeaviest(t tenant.ID) bool {
	heaviest := ts.heaviest.Load()
	return heaviest != nil && *heaviest == t
}

var errTenantMemory = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: "the server is low on memory, and this tenant uses the most"}

func (ts *Tenants) errOverQuota(limits *quota.TenantStorage, kind quota.LimitKind, limit int64) error {
	ts.b.o.Quotas.RecordHit(limits.Quota, kind)
	return &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: fmt.Sprintf("the tenant has reached its quota (tenant.%v of quotas.%s is %d)", kind, limits.Quota, limit)}
}

// admitSession returns an error if a tenant may not have another session.
func (ts *Tenants) admitSession(t tenant.ID) error {
	if ts.isHeaviest(t) {
		return errTenantMemory
	}
	limits, sessions := ts.b.o.Quotas.StorageOf(t), ts.usageElsewhere(t).Sessions
	if limits.Sessions == 0 {
		return nil
	}
	ts.update(t, func(a *tenantAccount) { sessions += a.sessions })
	if sessions >= limits.Sessions {
		return ts.errOverQuota(limits, quota.Sessions, limits.Sessions)
	}
	return nil
}

// tenantPatternFactor is how many times more wildcard patterns a tenant may have than one session.
const tenantPatternFactor = 4

// admitSubscription returns an error if the client's tenant may not have another subscription with
// the given filter, in addition to pending ones that are not counted yet. The caller must hold
// c.mu.
func (ts *Tenants) admitSubscription(c *Client, filter string, pending int) error {
	t := c.tenant()
	if t == "" || c.sess.Subscription(filter) != nil {
		return nil
	}
	if ts.isHeaviest(t) {
		return errTenantMemory
	}
	maxPatterns := tenantPatternFactor * c.sess.Limits().MaxFilterForms
	subscriptions, isTooCostly := ts.usageElsewhere(t).Subscriptions+int64(pending), false
	ts.update(t, func(a *tenantAccount) {
		subscriptions += a.subscriptions
		isTooCostly = maxPatterns > 0 && a.patterns.WouldExceed(plainFilter(filter), maxPatterns)
	})
	if isTooCostly {
		reason := fmt.Sprintf("the tenant's subscriptions have too many different wildcard patterns (the limit is %d, %d times limits.max_filter_forms)", maxPatterns, tenantPatternFactor)
		return &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: reason}
	}
	if limits := ts.b.o.Quotas.StorageOf(t); limits.Subscriptions > 0 && subscriptions >= limits.Subscriptions {
		return ts.errOverQuota(limits, quota.Subscriptions, limits.Subscriptions)
	}
	return nil
}

const (
	// retainedOverhead is the approximate memory of a retained message in addition to its size.
	retainedOverhead = 100
	// smallRetained is the size up to which a message can replace another when memory is short.
	smallRetained = 1 << 10
	// lightTenantDivisor divides the memory limit. Only the heaviest tenant is refused retained
	// messages for lack of memory while it has less than that.
	lightTenantDivisor = 256
)

var (
	errRetainedQuota    = errors.New("the tenant has reached its quota of retained messages")
	errRetainedShare    = errors.New("the tenant has used its share of limits.max_retained_messages, limits.max_retained_bytes or node.memory_limit")
	errTenantDeleting   = errors.New("the tenant is being deleted")
	errRetainedMemory   = errors.New("further retained messages would exceed node.memory_limit")
	errRefusedForTenant = errors.New(message.RefusedForTenant)

	// ErrTenantQueueFull is partition.ErrFull for a queue that belongs to a tenant.
	ErrTenantQueueFull = fmt.Errorf("%w", partition.ErrFull)
)

// isTenantLimit reports whether a rejection is unlikely to affect the messages of other tenants.
func isTenantLimit(err error) bool {
	return errors.Is(err, ErrTenantQueueFull) || errors.Is(err, errRetainedQuota) || errors.Is(err, errRetainedShare) || errors.Is(err, errTenantDeleting)
}

func memoryOf(u retained.Amount) int64 { return u.Bytes + u.Messages*retainedOverhead }

func (ts *Tenants) retainedMemory() int64 {
	store := ts.b.Retained.store
	return memoryOf(retained.Amount{Messages: store.Len(), Bytes: store.Bytes()})
}

// RetainedBudget returns the memory that all retained messages may take on this node, in bytes. It
// is meaningful only with Options.MemoryLimit.
func (ts *Tenants) RetainedBudget() int64 { return ts.retainedBudget.Load() }

// UsePeerBudget makes retained messages also fit the result of smallest, which is the smallest
// RetainedBudget of the other nodes. smallest must not block.
func (ts *Tenants) UsePeerBudget(smallest func() int64) { ts.peerBudget.Store(&smallest) }

// sharedRetainedBudget returns the memory that retained messages may take on every node.
func (ts *Tenants) sharedRetainedBudget() int64 {
	budget := int64(math.MaxInt64 / 2 / tenant.ShareFactor)
	if ts.b.o.MemoryLimit > 0 {
		budget = ts.retainedBudget.Load()
	}
	if smallest := ts.peerBudget.Load(); smallest != nil {
		budget = min(budget, (*smallest)())
	}
	return budget
}

// admitRetained returns an error if the retained store must not grow for m. The store checks its
// own limits later. Concurrent publishers can each exceed a limit by one message.
func (ts *Tenants) admitRetained(m *message.Message) error {
	t := tenant.OfTopic(m.Topic)
	used := ts.b.Retained.store.UsageOf(t)
	if len(m.Payload) == 0 || ts.checkRetained(t, m, used, amountOf(m)) == nil {
		return nil
	}
	err := ts.checkRetained(t, m, used, ts.b.Retained.store.Growth(m))
	if err == errRetainedQuota {
		ts.b.o.Quotas.RecordHit(ts.b.o.Quotas.StorageOf(t).Quota, quota.Retained)
	}
	return err
}

// admitReplacingWill is like admitRetained for a will whose topic has a retained message. A refusal
// would leave a wrong state there, so a tenant may exceed its limits by a seventh.
func (ts *Tenants) admitReplacingWill(m *message.Message) error {
	t := tenant.OfTopic(m.Topic)
	if t == "" || len(m.Payload) == 0 {
		return nil
	}
	used := ts.b.Retained.store.UsageOf(t)
	used.Bytes -= used.Bytes / 8
	return ts.checkRetained(t, m, used, ts.b.Retained.store.Growth(m))
}

func amountOf(m *message.Message) retained.Amount {
	return retained.Amount{Messages: 1, Bytes: int64(m.Size())}
}

// isOverRetainedLimits reports whether m is for a tenant that could not add a message like it.
func (ts *Tenants) isOverRetainedLimits(m *message.Message) bool {
	t := tenant.OfTopic(m.Topic)
	return t != "" && ts.checkRetained(t, m, ts.b.Retained.store.UsageOf(t), amountOf(m)) != nil
}

// checkRetained implements admitRetained for a given usage of the tenant, and growth of the store.
func (ts *Tenants) checkRetained(t tenant.ID, m *message.Message, used, growth retained.Amount) error {
	b := ts.b
	used = used.Plus(growth)
	exceeds := func(maxMessages, maxBytes int64) bool {
		return growth.Messages > 0 && used.Messages > maxMessages || growth.Bytes > 0 && used.Bytes > maxBytes
	}
	freeMemory := ts.sharedRetainedBudget() - ts.retainedMemory()
	isMemoryShort, errMemory := memoryOf(growth) > freeMemory, errRetainedMemory
	if t != "" {
		if b.Access.isDeleting(t) {
			return errTenantDeleting
		}
		limits, free := b.o.Quotas.StorageOf(t), b.Retained.store.Free()
		if exceeds(cmp.Or(limits.RetainedMessages, used.Messages), cmp.Or(limits.RetainedBytes, used.Bytes)) {
			return errRetainedQuota
		}
		// A store that is full for everyone reports its own error.
		isFull := growth.Messages > free.Messages || min(growth.Bytes, smallRetained) > free.Bytes
		if !isFull && exceeds(tenant.ShareFactor*free.Messages, tenant.ShareFactor*(free.Bytes-growth.Bytes)) {
			return errRetainedShare
		}
		isMemoryShort, errMemory = memoryOf(used) > tenant.ShareFactor*freeMemory, errRetainedShare
	}
	isHarmless := growth.Messages == 0 && (growth.Bytes <= 0 || m.Size() <= smallRetained)
	isLight := memoryOf(used) < b.o.MemoryLimit/lightTenantDivisor && !ts.isHeaviest(t)
	if isMemoryShort && !isHarmless && !isLight {
		return errMemory
	}
	return nil
}

// sessionQueue is the size of one session's queue.
type sessionQueue struct {
	c               *Client
	messages, bytes int64
}

// listQueues returns the sessions of the selected tenants that have queued messages.
func (ts *Tenants) listQueues(selects func(tenant.ID) bool) map[tenant.ID][]sessionQueue {
	all := map[tenant.ID][]sessionQueue{}
	ts.b.clients.each(func(c *Client) {
		t := c.tenant()
		if c.load() == 0 || t == "" || !selects(t) {
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if messages, bytes := c.sess.Backlog(); messages > 0 {
			all[t] = append(all[t], sessionQueue{c, int64(messages), int64(bytes)})
		}
	})
	return all
}

// MeasureSessions returns the usage of the selected tenants that have sessions on this node. It
// measures queued messages only for those that withQueues selects too, which takes a pass over all
// clients. It must not run on an event loop.
func (ts *Tenants) MeasureSessions(selects, withQueues func(tenant.ID) bool) map[tenant.ID]SessionUsage {
	all := map[tenant.ID]SessionUsage{}
	ts.mu.Lock()
	for t, a := range ts.accounts {
		all[t] = SessionUsage{Sessions: a.sessions, Subscriptions: a.subscriptions}
	}
	ts.mu.Unlock()
	scanned := map[tenant.ID]bool{}
	for t := range all {
		if !selects(t) {
			delete(all, t)
		} else if withQueues(t) {
			scanned[t] = true
		}
	}
	if len(scanned) == 0 {
		return all
	}
	for t, queues := range ts.listQueues(func(t tenant.ID) bool { return scanned[t] }) {
		for _, q := range queues {
			all[t] = all[t].Plus(SessionUsage{QueuedMessages: q.messages, QueuedBytes: q.bytes})
		}
	}
	return all
}

// TrimQueues drops the oldest messages of the longest queues of each tenant that exceeds its quota
// of queued bytes. local is a recent result of MeasureSessions. Each node drops its proportion of
// the excess. TrimQueues must not run on an event loop.
func (ts *Tenants) TrimQueues(local map[tenant.ID]SessionUsage) {
	allowed := map[tenant.ID]int64{}
	for t, u := range local {
		limits, total := ts.b.o.Quotas.StorageOf(t), u.QueuedBytes+ts.usageElsewhere(t).QueuedBytes
		if limits.QueuedBytes > 0 && total > limits.QueuedBytes && u.QueuedBytes > 0 {
			allowed[t] = max(1, int64(float64(limits.QueuedBytes)/float64(total)*float64(u.QueuedBytes)))
			ts.b.o.Quotas.RecordHit(limits.Quota, quota.QueuedBytes)
		}
	}
	if len(allowed) == 0 {
		return
	}
	for t, queues := range ts.listQueues(func(t tenant.ID) bool { return allowed[t] > 0 }) {
		sizes := make([]int64, len(queues))
		for i, q := range queues {
			sizes[i] = q.bytes
		}
		level := findLevel(sizes, allowed[t])
		for _, q := range queues {
			ts.b.trimQueue(q.c, int(q.bytes-level), session.DropOldest, drop.SessionQueueFull)
		}
	}
}
