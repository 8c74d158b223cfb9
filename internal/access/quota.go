package access

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/session"
)

// Quota is what some clients may take, beside the limits of everybody. It does not change once
// Quotas have it. 0 is no limit.
type Quota struct {
	Name string
	rules.ClientMatch
	// Session takes the place of what the limits of sessions say, where it is not 0.
	Session SessionQuota
	// Client, User and Together are for each client, all connections of a user, and all clients
	// that have the quota.
	Client, User, Together QuotaLimits
	// MaxQueues is how many queues a user may have made by using them, MaxQueueBytes how much each
	// of them keeps.
	MaxQueues     int
	MaxQueueBytes int64

	derived atomic.Pointer[quotaSessionLimits]
}

// SessionQuota is what a client's session may hold.
type SessionQuota struct{ MaxSubscriptions, MaxInflight, MaxQueued, MaxQueuedBytes int }

// QuotaLimits bound the connections and rates of one quotaSubject.
type QuotaLimits struct {
	Connections int
	Rates       [rates]int64 // by QuotaLimitKind, less Connects; each second
}

// QuotaLimitKind names one of the limits of a quota.
type QuotaLimitKind int

// The limits that are counted when they are met. Those of sessions are, with what is refused or
// dropped because of them.
const (
	Connects QuotaLimitKind = iota // per second
	Messages
	Bytes
	rates
	Connections = rates // at once
	Queues      = rates + 1
	limits      = Queues + 1
)

// String is the limit as metrics have it.
func (l QuotaLimitKind) String() string {
	return [limits]string{"connect_rate", "message_rate", "byte_rate", "max_connections", "max_queues"}[l]
}

// quotaSessionLimits are the limits of sessions that have the quota.
type quotaSessionLimits struct {
	from *session.Limits
	session.Limits
}

// Limits gives those of a client's session, from what holds for everybody. q may be nil.
func (q *Quota) Limits(all *session.Limits) *session.Limits {
	if q == nil || q.Session == (SessionQuota{}) {
		return all
	}
	d := q.derived.Load()
	if d == nil || d.from != all {
		d = &quotaSessionLimits{all, *all}
		d.MaxSubscriptions = cmp.Or(q.Session.MaxSubscriptions, d.MaxSubscriptions)
		d.MaxInflight = cmp.Or(uint16(q.Session.MaxInflight), d.MaxInflight)
		d.MaxQueued = cmp.Or(q.Session.MaxQueued, d.MaxQueued)
		d.MaxQueuedBytes = cmp.Or(q.Session.MaxQueuedBytes, d.MaxQueuedBytes)
		q.derived.Store(d)
	}
	return &d.Limits
}

// general tells whether the quota is for whom no other is.
func (q *Quota) general() bool { return q.Everybody() }

// order puts quotas in the order in which they are asked.
func order(all []*Quota) {
	slices.SortFunc(all, func(a, b *Quota) int {
		if a.general() != b.general() {
			if a.general() {
				return 1
			}
			return -1
		}
		return cmp.Compare(a.Name, b.Name)
	})
}
