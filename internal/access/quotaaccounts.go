package access

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// Quotas count what clients take of what they may. Their methods may be called by any goroutine;
// nil limits nobody. Times are in milliseconds, and never go back.
type Quotas struct {
	list atomic.Pointer[[]*Quota] // in the order in which they are asked

	mu       sync.Mutex
	accounts map[quotaSubject]*quotaAccount // guarded by mu
	met      map[string]*quotaHitCounts     // guarded by mu; by the name of the quota
	sweepAt  int                            // guarded by mu; at so many accounts the idle ones go
}

// quotaHitCounts is how often each limit was met.
type quotaHitCounts [limits]atomic.Uint64

// quotaSubject is whom a quota is counted for: a client, a user, or all its clients together.
type quotaSubject struct {
	quota string
	scope QuotaScope
	name  string // of the client or the user
}

// QuotaScope says whether a quota is counted for each client, for each user, or for all together.
type QuotaScope string

// The scopes, as the settings call them.
const (
	OfClient QuotaScope = "client"
	OfUser   QuotaScope = "user"
	Together QuotaScope = "together"
)

// quotaAccount counts what one quotaSubject uses.
type quotaAccount struct {
	quotaSubject
	connections int // guarded by Quotas.mu
	paid        [rates]rateCredit
}

// idle tells whether the account says no more than a new one would. The caller holds Quotas.mu.
func (a *quotaAccount) idle(now int64) bool {
	for i := range a.paid {
		if a.paid[i].Load() > now*int64(time.Millisecond) {
			return false
		}
	}
	return a.connections == 0
}

// rateCredit is the time, in nanoseconds, until which what was taken at some rate is paid for.
type rateCredit struct{ atomic.Int64 }

const (
	burst     = time.Second     // of a rate may be taken at once
	mostAhead = time.Minute     // is not paid beyond
	patience  = 4 * time.Second // for which a CONNECT waits for its turn
	// for which a publisher is not read, so that few timers are needed
	leastRest = 20 * time.Millisecond
	longest   = 10 * time.Second // likewise at most: it may have to say that it is there
)

// after gives when n more would be paid for, and how long from now it is until that may be taken.
func (c *rateCredit) after(now, n, rate int64) (old, paid int64, wait time.Duration) {
	now *= int64(time.Millisecond)
	old = c.Load()
	paid = max(old, now) + n*int64(time.Second)/rate
	return old, paid, time.Duration(paid-now) - burst
}

// take pays for n, and gives how long one has to wait for that.
func (c *rateCredit) take(now, n, rate int64) time.Duration {
	for {
		old, paid, wait := c.after(now, n, rate)
		if over := wait - mostAhead; over > 0 {
			paid, wait = paid-int64(over), mostAhead
		}
		if c.CompareAndSwap(old, paid) {
			return wait
		}
	}
}

// ConnectionQuota ties a connection to the accounts that its traffic is charged to.
type ConnectionQuota struct {
	all   *Quotas
	quota *Quota
	met   *quotaHitCounts
	of    []chargedQuotaAccount
}

// chargedQuotaAccount is one account that a connection is charged to, with its limits.
type chargedQuotaAccount struct {
	*quotaAccount
	*QuotaLimits
}

// NewQuotas makes the counts for some quotas.
func NewQuotas(list []*Quota) *Quotas {
	q := &Quotas{accounts: make(map[quotaSubject]*quotaAccount), met: make(map[string]*quotaHitCounts), sweepAt: 1000}
	q.Set(list)
	return q
}

// Set takes other quotas. Connections have a part in them after Rejoin.
func (q *Quotas) Set(list []*Quota) {
	order(list)
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, one := range list {
		if q.met[one.Name] == nil {
			q.met[one.Name] = new(quotaHitCounts)
		}
	}
	q.list.Store(&list)
}

// Empty tells whether there is no quota.
func (q *Quotas) Empty() bool { return q == nil || len(*q.list.Load()) == 0 }

// For gives the quota of a client; nil: it has none.
func (q *Quotas) For(p *ClientIdentity) *Quota {
	if q.Empty() {
		return nil
	}
	c := p.client()
	for _, one := range *q.list.Load() {
		if one.Includes(c) {
			return one
		}
	}
	return nil
}

// share finds what pays for a client. The caller holds mu.
func (q *Quotas) share(one *Quota, p *ClientIdentity, now int64) *ConnectionQuota {
	q.sweep(now)
	s := &ConnectionQuota{all: q, quota: one, met: q.met[one.Name]}
	for _, by := range []struct {
		scope QuotaScope
		name  string
		*QuotaLimits
	}{{OfClient, p.ClientID, &one.Client}, {OfUser, p.User, &one.User}, {Together, "", &one.Together}} {
		if *by.QuotaLimits == (QuotaLimits{}) {
			continue
		}
		who := quotaSubject{one.Name, by.scope, by.name}
		a := q.accounts[who]
		if a == nil {
			a = &quotaAccount{quotaSubject: who}
			q.accounts[who] = a
		}
		s.of = append(s.of, chargedQuotaAccount{a, by.QuotaLimits})
	}
	return s
}

// sweep forgets idle accounts when there are many. The caller holds mu.
func (q *Quotas) sweep(now int64) {
	if len(q.accounts) < q.sweepAt {
		return
	}
	for who, a := range q.accounts {
		if a.idle(now) {
			delete(q.accounts, who)
		}
	}
	q.sweepAt = max(1000, 2*len(q.accounts))
}

// Connect takes a client's turn to connect, and gives how long it is until then. Not ok: too long,
// and it is to come again.
func (q *Quotas) Connect(p *ClientIdentity, now int64) (wait time.Duration, ok bool) {
	one := q.For(p)
	if one == nil || one.Client.Rates[Connects]+one.User.Rates[Connects]+one.Together.Rates[Connects] == 0 {
		return 0, true
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	s := q.share(one, p, now)
	for _, a := range s.of {
		if rate := a.Rates[Connects]; rate > 0 {
			_, _, left := a.paid[Connects].after(now, 1, rate)
			wait = max(wait, left)
		}
	}
	if wait > 0 {
		s.met[Connects].Add(1)
	}
	if wait > patience {
		return 0, false
	}
	for _, a := range s.of {
		if rate := a.Rates[Connects]; rate > 0 {
			a.paid[Connects].take(now, 1, rate)
		}
	}
	return wait, true
}

var errConnections = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: "too many connections"}

// Join counts a connection; nil: no quota is for it. Leave takes it back. The error, a *mqtt.Error,
// refuses it.
func (q *Quotas) Join(p *ClientIdentity, now int64) (*ConnectionQuota, error) {
	one := q.For(p)
	if one == nil {
		return nil, nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	s := q.share(one, p, now)
	for _, a := range s.of {
		if a.Connections > 0 && a.connections >= a.Connections {
			s.met[Connections].Add(1)
			return nil, errConnections
		}
	}
	s.count(1)
	return s, nil
}

// count adds connections. The caller holds Quotas.mu.
func (s *ConnectionQuota) count(n int) {
	for _, a := range s.of {
		a.connections += n
	}
}

// Rejoin gives a connection its part in the quotas of now, whatever they say of its number. old may
// be nil.
func (q *Quotas) Rejoin(old *ConnectionQuota, p *ClientIdentity, now int64) (s *ConnectionQuota) {
	one := q.For(p)
	if old != nil && old.quota == one {
		return old
	}
	old.Leave(now)
	if one == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	s = q.share(one, p, now)
	s.count(1)
	return s
}

// Leave ends what Join began. s may be nil.
func (s *ConnectionQuota) Leave(now int64) {
	if s == nil {
		return
	}
	q := s.all
	q.mu.Lock()
	defer q.mu.Unlock()
	s.count(-1)
	for _, a := range s.of {
		if a.idle(now) && q.accounts[a.quotaSubject] == a.quotaAccount {
			delete(q.accounts, a.quotaSubject)
		}
	}
}

// Quota is the one that the connection has a part in; nil for a ConnectionQuota that is nil.
func (s *ConnectionQuota) Quota() *Quota {
	if s == nil {
		return nil
	}
	return s.quota
}

// Publish pays for a message, and gives how long its publisher is not to be read.
func (s *ConnectionQuota) Publish(size int, now int64) (rest time.Duration) {
	for i := range s.of {
		a := &s.of[i]
		for what, n := range [rates]int64{Messages: 1, Bytes: int64(size)} {
			if rate := a.Rates[what]; rate > 0 && n > 0 {
				if wait := a.paid[what].take(now, n, rate); wait > 0 {
					s.met[what].Add(1)
					rest = max(rest, wait, leastRest)
				}
			}
		}
	}
	return min(rest, longest)
}

// Behind tells whether what was published is not paid for yet, and counts that as a limit met.
func (s *ConnectionQuota) Behind(now int64) bool {
	for i := range s.of {
		a := &s.of[i]
		for what := Messages; what < rates; what++ {
			if rate := a.Rates[what]; rate > 0 {
				if _, _, wait := a.paid[what].after(now, 0, rate); wait > 0 {
					s.met[what].Add(1)
					return true
				}
			}
		}
	}
	return false
}

// Refused notes that a queue was not made because the user has its number.
func (s *ConnectionQuota) Refused() { s.met[Queues].Add(1) }

// Met gives how often each limit was met, by the names of its quota and its own.
func (q *Quotas) Met() map[[2]string]uint64 {
	all := make(map[[2]string]uint64)
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, counts := range q.met {
		for what := range counts {
			all[[2]string{name, QuotaLimitKind(what).String()}] = counts[what].Load()
		}
	}
	return all
}

// QuotaUsage reports what one client, user or group of clients uses of a quota.
type QuotaUsage struct {
	Quota       string
	Scope       QuotaScope
	Name        string // of the client or the user
	Connections int
	// until what it has published is paid for; beyond a second it is not read
	Behind time.Duration
}

// Usage gives it for all, in no order.
func (q *Quotas) Usage(now int64) []QuotaUsage {
	q.mu.Lock()
	defer q.mu.Unlock()
	all := make([]QuotaUsage, 0, len(q.accounts))
	for _, a := range q.accounts {
		u := QuotaUsage{Quota: a.quota, Scope: a.scope, Name: a.name, Connections: a.connections}
		for _, what := range []QuotaLimitKind{Messages, Bytes} {
			u.Behind = max(u.Behind, time.Duration(a.paid[what].Load()-now*int64(time.Millisecond)))
		}
		all = append(all, u)
	}
	return all
}
