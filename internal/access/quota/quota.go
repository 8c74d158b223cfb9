package quota

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// Quota holds the limits for a set of clients, in addition to the node-wide limits. A limit of 0
// means unlimited. A Quota must not be modified after it is passed to Quotas.
type Quota struct {
	Name string
	rules.ClientMatch
	// Session overrides the node-wide session limits with its nonzero fields.
	Session SessionQuota
	// Client limits each client, User limits all connections of one user, Tenant those of one
	// tenant, and Together all clients of the quota combined.
	Client, User, Tenant, Together Limits
	// MaxQueues is the number of queues that a user may create automatically by using them.
	// MaxQueueBytes is the size limit of each such queue.
	MaxQueues     int
	MaxQueueBytes int64
	// MaxTenantQueues, if not 0, replaces MaxQueues with a limit for all users of a tenant.
	MaxTenantQueues int
	// MaxTenantQueueBytes, if not 0, is like MaxQueueBytes for the queues of a tenant.
	MaxTenantQueueBytes int64
	// MaxTenantMessageSize, if not 0, limits the topic and payload of a tenant's messages, in
	// bytes.
	MaxTenantMessageSize int
	// Storage limits each tenant. It applies only if the quota selects nothing but tenants.
	Storage TenantStorage

	derived atomic.Pointer[sessionLimits]
}

// TenantStorage holds the limits for what one tenant stores in the whole cluster.
type TenantStorage struct {
	Quota                           string // name of the quota; set by Quotas
	RetainedMessages, RetainedBytes int64
	Sessions, Subscriptions         int64
	QueuedBytes                     int64
}

func (s TenantStorage) isEmpty() bool { return s == TenantStorage{Quota: s.Quota} }

// LimitsSessions reports whether a limit depends on the sessions of all nodes.
func (s *TenantStorage) LimitsSessions() bool { return s.Sessions+s.Subscriptions+s.QueuedBytes > 0 }

// limitsTenantTraffic reports whether the quota has tenant limits other than Storage.
func (q *Quota) limitsTenantTraffic() bool {
	return q.Tenant != (Limits{}) || q.MaxTenantQueues > 0 || q.MaxTenantQueueBytes > 0 || q.MaxTenantMessageSize > 0
}

// limitsOnlyTenants reports whether the quota has tenant limits and no others.
func (q *Quota) limitsOnlyTenants() bool {
	var none Limits
	hasOthers := q.Client != none || q.User != none || q.Together != none || q.Session != SessionQuota{} || q.MaxQueues > 0 || q.MaxQueueBytes > 0
	return !hasOthers && (q.limitsTenantTraffic() || !q.Storage.isEmpty())
}

// SessionQuota holds the limits of one client's session.
type SessionQuota struct{ MaxSubscriptions, MaxInflight, MaxQueued, MaxQueuedBytes int }

// Limits holds the connection and rate limits for one client, one user, or all clients of a
// quota combined.
type Limits struct {
	Connections int
	Rates       [numRates]int64 // per second, indexed by Connects, Messages and Bytes
}

// LimitKind names one of the limits of a quota.
type LimitKind int

// The kinds of limits. Quotas counts how often each of them is hit. Session limits are not listed
// here, because exceeding one is counted elsewhere, as a rejected or dropped message or
// subscription.
const (
	Connects LimitKind = iota // connection attempts per second
	Messages
	Bytes
	numRates
	Connections = numRates // concurrent connections
	Queues      = numRates + 1
	// These are the limits of TenantStorage.
	Retained      = numRates + 2
	Sessions      = numRates + 3
	Subscriptions = numRates + 4
	QueuedBytes   = numRates + 5
	numLimits     = numRates + 6
)

// String returns the metric label value of the limit.
func (l LimitKind) String() string {
	return [numLimits]string{
		"connect_rate", "message_rate", "byte_rate", "max_connections", "max_queues",
		"max_retained", "max_sessions", "max_subscriptions", "max_queued_bytes",
	}[l]
}

// sessionLimits caches the session limits derived from a quota, and the node-wide limits that
// they were derived from.
type sessionLimits struct {
	from *session.Limits
	session.Limits
}

// Limits applies the quota's overrides to the given node-wide session limits and returns the
// result. It may be called on a nil Quota.
func (q *Quota) Limits(all *session.Limits) *session.Limits {
	if q == nil || q.Session == (SessionQuota{}) {
		return all
	}
	d := q.derived.Load()
	if d == nil || d.from != all {
		d = &sessionLimits{all, *all}
		d.MaxSubscriptions = cmp.Or(q.Session.MaxSubscriptions, d.MaxSubscriptions)
		d.MaxInflight = cmp.Or(uint16(q.Session.MaxInflight), d.MaxInflight)
		if q.Session.MaxQueued != 0 {
			d.MaxQueued, d.MaxBurst, d.IsMaxQueuedAuto = q.Session.MaxQueued, 0, false
		}
		if q.Session.MaxQueuedBytes != 0 {
			d.MaxQueuedBytes, d.IsMaxQueuedBytesAuto = q.Session.MaxQueuedBytes, false
		}
		q.derived.Store(d)
	}
	return &d.Limits
}

// generality is 2 for the default quota, 1 for a quota of all tenants, and 0 for any other.
func (q *Quota) generality() int {
	rest := q.ClientMatch
	rest.Tenants = nil
	switch {
	case q.MatchesAll():
		return 2
	case rest.MatchesAll() && slices.Contains(q.Tenants, "*"):
		return 1
	}
	return 0
}

// sortQuotas sorts quotas into matching order: the more general ones last, and otherwise by name.
func sortQuotas(all []*Quota) {
	slices.SortFunc(all, func(a, b *Quota) int {
		return cmp.Or(cmp.Compare(a.generality(), b.generality()), cmp.Compare(a.Name, b.Name))
	})
}
