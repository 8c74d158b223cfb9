package quota

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// findForTenant returns the first quota that passes the test, and that applies to a tenant
// whichever of its clients is concerned. It returns nil if there is none.
func (q *Quotas) findForTenant(t tenant.ID, test func(*Quota) bool) *Quota {
	if q.Empty() || t == "" {
		return nil
	}
	for _, one := range q.list.Load().forTenant(t) {
		rest := one.ClientMatch
		rest.Tenants = nil
		if test(one) && rest.MatchesAll() && one.Includes(&rules.Client{Tenant: string(t)}) {
			return one
		}
	}
	return nil
}

var noStorageLimits TenantStorage

// StorageOf returns the limits for what a tenant stores. The result is not nil, and must not be
// modified.
func (q *Quotas) StorageOf(t tenant.ID) *TenantStorage {
	if one := q.findForTenant(t, func(one *Quota) bool { return !one.Storage.isEmpty() }); one != nil {
		return &one.Storage
	}
	return &noStorageLimits
}

// TrafficOf returns the quota that limits a tenant's connections, rates and queues, or nil. It
// omits quotas that select only some of the tenant's clients.
func (q *Quotas) TrafficOf(t tenant.ID) *Quota {
	return q.findForTenant(t, (*Quota).limitsTenantTraffic)
}

// LimitsSessions reports whether TenantStorage.LimitsSessions is true for any quota.
func (q *Quotas) LimitsSessions() bool {
	return !q.Empty() && q.list.Load().limitsSessions
}

// RecordHit counts that a limit of the named quota was reached.
func (q *Quotas) RecordHit(name string, kind LimitKind) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if hits := q.hits[name]; hits != nil {
		hits[kind].Add(1)
	}
}

// ChargeTenant charges a message of size bytes that has no connection to a tenant's rate limits. It
// returns false, and charges nothing, if mayReject is set and the tenant exceeds one of them.
func (q *Quotas) ChargeTenant(t tenant.ID, size int, now int64, mayReject bool) bool {
	one := q.TrafficOf(t)
	if one == nil {
		return true
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.sweep(now)
	c := &ConnectionQuota{all: q}
	c.addAccount(subject{one.Name, OfTenant, string(t)}, &one.Tenant)
	if mayReject && c.OverRate(now) {
		return false
	}
	c.Reserve(1, size, now)
	return true
}

// ClientState describes the quotas of a client.
type ClientState struct {
	Quotas []string // names; the client's own quota is first
	// Throttled names the rate limit that the client is at, as in quotas.NAME.tenant.message_rate.
	// It is empty if there is none.
	Throttled string
}

// throttleMargin is how close to a rate limit an account counts as throttled. The credit of a
// throttled publisher varies around zero.
const throttleMargin = burst / 10

// StateOf describes the quotas that apply to a client.
func (q *Quotas) StateOf(p *access.ClientIdentity, now int64) (s ClientState) {
	one := q.For(p)
	if one == nil {
		return s
	}
	q.mu.Lock()
	c := q.accountsFor(one, p, now)
	q.mu.Unlock()
	s.Quotas = []string{one.Name}
	if c.ofTenant != nil {
		s.Quotas = append(s.Quotas, c.ofTenant.Name)
	}
	if name := q.StorageOf(p.Tenant).Quota; name != "" && !slices.Contains(s.Quotas, name) {
		s.Quotas = append(s.Quotas, name)
	}
	s.Quotas = slices.Compact(s.Quotas)
	longest := -time.Duration(throttleMargin)
	for _, a := range c.accounts {
		for kind := Messages; kind < numRates; kind++ {
			if a.Rates[kind] == 0 {
				continue
			}
			if _, _, wait := a.credit[kind].preview(now, 0, a.Rates[kind]); wait > longest {
				longest, s.Throttled = wait, "quotas."+a.quota+"."+string(a.scope)+"."+kind.String()
			}
		}
	}
	return s
}
