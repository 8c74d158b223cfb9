package quota

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/mqtt"
)

// Quotas tracks the usage of clients against their quotas. It is safe for concurrent use. A nil
// Quotas imposes no limits. In its methods, the parameter named "now" is the current monotonic time
// in milliseconds.
type Quotas struct {
	list atomic.Pointer[quotaList]

	mu       sync.Mutex
	accounts map[subject]*account  // guarded by mu
	hits     map[string]*hitCounts // guarded by mu; keyed by quota name
	// sweepAt is the threshold for the next sweep: when there are this many accounts, the idle ones
	// are deleted. It is guarded by mu.
	sweepAt int
}

// hitCounts counts how often each limit was hit, indexed by LimitKind.
type hitCounts [numLimits]atomic.Uint64

// subject identifies the owner of an account: one client, one user, or all clients of a quota
// combined.
type subject struct {
	quota string
	scope Scope
	name  string // client ID, username or tenant
}

// Scope specifies whether a limit applies per client, per user, or to all clients of a quota
// combined.
type Scope string

// The quota scopes, named as in the configuration.
const (
	OfClient Scope = "client"
	OfUser   Scope = "user"
	OfTenant Scope = "tenant"
	Together Scope = "together"
)

// account tracks the usage of one subject.
type account struct {
	subject
	connections int // guarded by Quotas.mu
	publishers  int // likewise; see ReassignPublisher
	credit      [numRates]rateCredit
}

// idle reports whether the account is equivalent to a new one and can be deleted. It must be called
// with Quotas.mu held.
func (a *account) idle(now int64) bool {
	for i := range a.credit {
		if a.credit[i].Load() > now*int64(time.Millisecond) {
			return false
		}
	}
	return a.connections == 0 && a.publishers == 0
}

// rateCredit is a token bucket. Its value is the time, in nanoseconds, at which the bucket is full
// again.
type rateCredit struct{ atomic.Int64 }

const (
	burst           = time.Second     // bucket capacity, as time at the configured rate
	maxDebt         = time.Hour       // cap on the delay that an account can accumulate
	maxConnectDelay = 4 * time.Second // longest delay of a CONNECT before it is refused
	// minPause is the shortest time for which reading from a publisher is paused. It keeps the
	// number of timers low.
	minPause = 20 * time.Millisecond
	maxPause = 10 * time.Second // longest pause, after which a changed quota applies
)

// preview computes the effect of consuming n tokens, without consuming them. It returns the
// bucket's old value, its new value and the required delay. The delay is zero or negative if enough
// tokens are available.
func (c *rateCredit) preview(now, n, rate int64) (old, paid int64, wait time.Duration) {
	now *= int64(time.Millisecond)
	old = c.Load()
	paid = max(old, now) + n*int64(time.Second)/rate
	return old, paid, time.Duration(paid-now) - burst
}

// charge consumes n tokens and returns the required delay, which is at most maxDebt.
func (c *rateCredit) charge(now, n, rate int64) time.Duration {
	for {
		old, paid, wait := c.preview(now, n, rate)
		if over := wait - maxDebt; over > 0 {
			paid, wait = paid-int64(over), maxDebt
		}
		if c.CompareAndSwap(old, paid) {
			return wait
		}
	}
}

// ConnectionQuota ties a connection to the accounts that its traffic is charged to.
type ConnectionQuota struct {
	all      *Quotas
	quota    *Quota
	ofTenant *Quota // see Quotas.forTenant; may be nil
	hits     *hitCounts
	accounts []chargedAccount
	// These fields describe the packet between Reserve and EndReservation. Its cost has been
	// charged to accounts[:charged]. turn is the time, in milliseconds, at which the next account
	// is charged or, after the last account, the packet may be handled.
	cost        [numRates]int64
	turn        int64
	charged     uint8
	hasReserved bool
	isPublisher bool // see ReassignPublisher
}

// chargedAccount is one account that a connection is charged to, with its limits.
type chargedAccount struct {
	*account
	*Limits
	hits *hitCounts
}

// New returns a Quotas that enforces the quotas in list.
func New(list []*Quota) *Quotas {
	q := &Quotas{accounts: make(map[subject]*account), hits: make(map[string]*hitCounts), sweepAt: 1000}
	q.Set(list)
	return q
}

// Set replaces the quotas. An existing connection keeps its old quota until Reassign is called for
// it.
func (q *Quotas) Set(list []*Quota) {
	sortQuotas(list)
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, one := range list {
		one.Storage.Quota = one.Name
		if q.hits[one.Name] == nil {
			q.hits[one.Name] = new(hitCounts)
		}
	}
	// Reset the rate limits. An account's debt is stored as time at the old rate, and would be
	// wrong at a new one.
	for _, a := range q.accounts {
		a.credit[Messages].Store(0)
		a.credit[Bytes].Store(0)
	}
	q.list.Store(newQuotaList(list))
}

// Empty reports whether no quotas are configured.
func (q *Quotas) Empty() bool { return q == nil || len(q.list.Load().all) == 0 }

// For returns the quota that applies to a client, or nil if none does. A quota that has only tenant
// limits applies in addition to the result, and is the result only if no other quota matches.
func (q *Quotas) For(p *access.ClientIdentity) (found *Quota) {
	if q.Empty() {
		return nil
	}
	c := p.RulesClient()
	for _, one := range q.list.Load().forTenant(p.Tenant) {
		switch {
		case !one.Includes(c):
		case !one.limitsOnlyTenants():
			return one
		case found == nil && p.Tenant != "":
			found = one
		}
	}
	return found
}

// forTenant returns the quota whose tenant limits apply to a client whichever ID it chooses, or
// nil.
func (q *Quotas) forTenant(p *access.ClientIdentity) *Quota {
	if p.Tenant == "" {
		return nil
	}
	c := p.RulesClient()
	for _, one := range q.list.Load().forTenant(p.Tenant) {
		if one.limitsTenantTraffic() && len(one.Clients) == 0 && one.Includes(c) {
			return one
		}
	}
	return nil
}

// accountsFor finds or creates the accounts that a client is charged to. It must be called with mu
// held.
func (q *Quotas) accountsFor(one *Quota, p *access.ClientIdentity, now int64) *ConnectionQuota {
	q.sweep(now)
	s := &ConnectionQuota{all: q, quota: one, ofTenant: q.forTenant(p), hits: q.hits[one.Name]}
	s.addAccount(subject{one.Name, OfClient, p.Tenant.Qualify(p.ClientID)}, &one.Client)
	s.addAccount(subject{one.Name, OfUser, p.Tenant.Qualify(p.User)}, &one.User)
	if p.Tenant != "" && s.ofTenant != one {
		s.addAccount(subject{one.Name, OfTenant, string(p.Tenant)}, &one.Tenant)
	}
	if s.ofTenant != nil {
		s.addAccount(subject{s.ofTenant.Name, OfTenant, string(p.Tenant)}, &s.ofTenant.Tenant)
	}
	s.addAccount(subject{one.Name, Together, ""}, &one.Together)
	return s
}

// addAccount charges the connection to an account, unless that has no limits. It must be called
// with Quotas.mu held.
func (c *ConnectionQuota) addAccount(who subject, limits *Limits) {
	if *limits == (Limits{}) {
		return
	}
	a := c.all.accounts[who]
	if a == nil {
		a = &account{subject: who}
		c.all.accounts[who] = a
	}
	c.accounts = append(c.accounts, chargedAccount{a, limits, c.all.hits[who.quota]})
}

// sweep deletes idle accounts once there are sweepAt accounts. It must be called with mu held.
func (q *Quotas) sweep(now int64) {
	if len(q.accounts) < q.sweepAt {
		return
	}
	maps.DeleteFunc(q.accounts, func(_ subject, a *account) bool { return a.idle(now) })
	q.sweepAt = max(1000, 2*len(q.accounts))
}

// Connect charges a connection attempt to the client's connect rate and returns how long to delay
// it. If the delay would exceed maxConnectDelay, nothing is charged, ok is false and the client
// must retry later.
func (q *Quotas) Connect(p *access.ClientIdentity, now int64) (wait time.Duration, ok bool) {
	one := q.For(p)
	if one == nil || p.Tenant == "" && one.Client.Rates[Connects]+one.User.Rates[Connects]+one.Tenant.Rates[Connects]+one.Together.Rates[Connects] == 0 {
		return 0, true
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	s := q.accountsFor(one, p, now)
	for _, a := range s.accounts {
		if rate := a.Rates[Connects]; rate > 0 {
			_, _, left := a.credit[Connects].preview(now, 1, rate)
			wait = max(wait, left)
		}
	}
	if wait > 0 {
		s.hits[Connects].Add(1)
	}
	if wait > maxConnectDelay {
		return 0, false
	}
	for _, a := range s.accounts {
		if rate := a.Rates[Connects]; rate > 0 {
			a.credit[Connects].charge(now, 1, rate)
		}
	}
	return wait, true
}

// AddConnection counts a new connection against the client's quota. It returns nil if no quota
// applies, and an *mqtt.Error if a connection limit is reached. The caller must call Release when
// the connection closes.
func (q *Quotas) AddConnection(p *access.ClientIdentity, now int64) (*ConnectionQuota, error) {
	one := q.For(p)
	if one == nil {
		return nil, nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	s := q.accountsFor(one, p, now)
	for _, a := range s.accounts {
		if a.Connections > 0 && a.connections >= a.Connections {
			a.hits[Connections].Add(1)
			return nil, &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: fmt.Sprintf("too many connections (max_connections of quotas.%s is %d)", a.quota, a.Connections)}
		}
	}
	s.count(1)
	return s, nil
}

// count adds n to the connection count of each account. It must be called with Quotas.mu held.
func (c *ConnectionQuota) count(n int) {
	for _, a := range c.accounts {
		if c.isPublisher {
			a.publishers += n
		} else {
			a.connections += n
		}
	}
}

// Reassign moves an existing connection to the quota that applies to it now, without enforcing
// connection limits. The first argument is the connection's previous ConnectionQuota, and may be
// nil.
func (q *Quotas) Reassign(old *ConnectionQuota, p *access.ClientIdentity, now int64) *ConnectionQuota {
	return q.reassign(old, p, now, false)
}

// ReassignPublisher is like Reassign for a connection that is counted on another node. The result
// enforces the rate limits, but does not count against max_connections.
func (q *Quotas) ReassignPublisher(old *ConnectionQuota, p *access.ClientIdentity, now int64) *ConnectionQuota {
	return q.reassign(old, p, now, true)
}

func (q *Quotas) reassign(old *ConnectionQuota, p *access.ClientIdentity, now int64, isPublisher bool) (s *ConnectionQuota) {
	one := q.For(p)
	if old != nil && old.quota == one {
		return old
	}
	old.Release(now)
	if one == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	s = q.accountsFor(one, p, now)
	s.isPublisher = isPublisher
	s.count(1)
	return s
}

// Release removes the connection from its accounts. It may be called on a nil ConnectionQuota.
func (c *ConnectionQuota) Release(now int64) {
	if c == nil {
		return
	}
	c.refund()
	q := c.all
	q.mu.Lock()
	defer q.mu.Unlock()
	c.count(-1)
	for _, a := range c.accounts {
		if a.idle(now) && q.accounts[a.subject] == a.account {
			delete(q.accounts, a.subject)
		}
	}
}

// Quota returns the connection's quota, or nil if the receiver is nil.
func (c *ConnectionQuota) Quota() *Quota {
	if c == nil {
		return nil
	}
	return c.quota
}

// MaxTenantQueues returns how many queues the connection's tenant may create, or 0 for no limit.
func (c *ConnectionQuota) MaxTenantQueues() int {
	if c.ofTenant == nil {
		return c.quota.MaxTenantQueues
	}
	return cmp.Or(c.ofTenant.MaxTenantQueues, c.quota.MaxTenantQueues)
}

// MaxQueueBytes returns the size limit of a queue that the connection creates, or 0 for no limit.
func (c *ConnectionQuota) MaxQueueBytes() int64 {
	if c.ofTenant == nil || c.ofTenant.MaxTenantQueueBytes == 0 {
		return c.quota.MaxQueueBytes
	}
	return min(c.ofTenant.MaxTenantQueueBytes, cmp.Or(c.quota.MaxQueueBytes, math.MaxInt64))
}

// Reserve charges a packet that causes count messages of size bytes in total, before it has any
// effect. It returns how long to pause before calling Reserve again, or 0 if it is the packet's
// turn. The calls until EndReservation are for the same packet, and charge nothing more.
//
// A packet's turn comes when the rate limits of its accounts allow all earlier packets, and all but
// the last of its own messages. The connections of an account therefore take turns. The accounts
// are charged one at a time, the narrowest first. A packet that waits for its client's limit thus
// does not delay other clients of a wider account, such as the tenant.
func (c *ConnectionQuota) Reserve(count, size int, now int64) (pause time.Duration) {
	if !c.hasReserved {
		c.hasReserved, c.turn, c.charged = true, now, 0
		c.cost = [numRates]int64{Messages: int64(count), Bytes: int64(size)}
	}
	for ; now >= c.turn && int(c.charged) < len(c.accounts); c.charged++ {
		a := &c.accounts[c.charged]
		for what, n := range c.cost {
			if rate := a.Rates[what]; rate > 0 && n > 0 {
				last := time.Duration(n / c.cost[Messages] * int64(time.Second) / rate)
				if wait := a.credit[what].charge(now, n, rate) - last; wait > 0 {
					a.hits[what].Add(1)
					c.turn = max(c.turn, now+wait.Milliseconds())
				}
			}
		}
	}
	if now >= c.turn {
		return 0
	}
	return min(max(time.Duration(c.turn-now)*time.Millisecond, minPause), maxPause)
}

// refund credits the accounts with the cost of a reserved packet that will never be handled.
func (c *ConnectionQuota) refund() {
	if !c.EndReservation() {
		return
	}
	for _, a := range c.accounts[:c.charged] {
		for what, n := range c.cost {
			if rate := a.Rates[what]; rate > 0 {
				a.credit[what].Add(-min(n*int64(time.Second)/rate, int64(maxDebt)))
			}
		}
	}
}

// EndReservation records that the packet from Reserve is handled or rejected, and reports whether
// there was one.
func (c *ConnectionQuota) EndReservation() (had bool) {
	had, c.hasReserved = c.hasReserved, false
	return had
}

// MaxMessageSize returns the size limit of the connection's messages in bytes, or 0 for none.
func (c *ConnectionQuota) MaxMessageSize() int {
	if c.ofTenant == nil {
		return 0
	}
	return c.ofTenant.MaxTenantMessageSize
}

// OverRate reports whether the connection currently exceeds a message or byte rate limit. If so, it
// counts a hit of that limit.
func (c *ConnectionQuota) OverRate(now int64) bool {
	for i := range c.accounts {
		a := &c.accounts[i]
		for what := Messages; what < numRates; what++ {
			if rate := a.Rates[what]; rate > 0 {
				if _, _, wait := a.credit[what].preview(now, 0, rate); wait > 0 {
					a.hits[what].Add(1)
					return true
				}
			}
		}
	}
	return false
}

// RecordQueueLimitHit counts a queue that was not created because the user has reached MaxQueues.
func (c *ConnectionQuota) RecordQueueLimitHit() { c.hits[Queues].Add(1) }

// HitCounts returns how often each limit was hit, keyed by quota name and limit name.
func (q *Quotas) HitCounts() map[[2]string]uint64 {
	all := make(map[[2]string]uint64)
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, counts := range q.hits {
		for what := range counts {
			all[[2]string{name, LimitKind(what).String()}] = counts[what].Load()
		}
	}
	return all
}

// AccountUsage is the current usage of one quota by a client, a user or all its clients combined.
type AccountUsage struct {
	Quota       string
	Scope       Scope
	Name        string // client ID, username or tenant
	Connections int
	// Behind is the time that the account needs to earn back the rate allowance that its published
	// messages have used. While Behind exceeds one second, the node stops reading from the
	// account's publishers.
	Behind time.Duration
}

// Usage returns the usage of every account, in no particular order.
func (q *Quotas) Usage(now int64) []AccountUsage {
	q.mu.Lock()
	defer q.mu.Unlock()
	all := make([]AccountUsage, 0, len(q.accounts))
	for _, a := range q.accounts {
		u := AccountUsage{Quota: a.quota, Scope: a.scope, Name: a.name, Connections: a.connections}
		for _, what := range []LimitKind{Messages, Bytes} {
			u.Behind = max(u.Behind, time.Duration(a.credit[what].Load()-now*int64(time.Millisecond)))
		}
		all = append(all, u)
	}
	return all
}
