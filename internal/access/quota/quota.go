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

	derived atomic.Pointer[sessionLimits]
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
	numLimits   = Queues + 1
)

// String returns the metric label value of the limit.
func (l LimitKind) String() string {
	return [numLimits]string{"connect_rate", "message_rate", "byte_rate", "max_connections", "max_queues"}[l]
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
			d.MaxQueued, d.MaxBurst = q.Session.MaxQueued, 0
		}
		d.MaxQueuedBytes = cmp.Or(q.Session.MaxQueuedBytes, d.MaxQueuedBytes)
		q.derived.Store(d)
	}
	return &d.Limits
}

// isDefault reports whether the quota matches every client. Such a quota applies only if no more
// specific one does.
func (q *Quota) isDefault() bool { return q.MatchesAll() }

// sortQuotas sorts quotas into matching order: by name, with default quotas last.
func sortQuotas(all []*Quota) {
	slices.SortFunc(all, func(a, b *Quota) int {
		if a.isDefault() != b.isDefault() {
			if a.isDefault() {
				return 1
			}
			return -1
		}
		return cmp.Compare(a.Name, b.Name)
	})
}
