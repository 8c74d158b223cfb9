package retained

import (
	"maps"
	"math"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Amount is a number of retained messages and their size, counted as for Limits.
type Amount struct{ Messages, Bytes int64 }

// Plus returns the sum of u and other.
func (u Amount) Plus(other Amount) Amount {
	return Amount{u.Messages + other.Messages, u.Bytes + other.Bytes}
}

// tenantUsage counts the messages of the tenants.
type tenantUsage struct {
	messages, bytes atomic.Int64 // of all tenants
	// A status cannot be refused, so the statuses of tenants leave the free space unchanged. One
	// tenant could otherwise fill the store for all.
	statuses, statusBytes atomic.Int64

	mu       sync.Mutex // acquired after a shard's mutex
	byTenant map[tenant.ID]Amount
}

// count adds a record if sign is 1, and subtracts it if sign is -1. r may be nil.
func (u *tenantUsage) count(r record, sign int64) {
	if r == nil {
		return
	}
	t := tenant.OfTopic(r.topic())
	if t == "" {
		return
	}
	messages, bytes := r.usage()
	change := Amount{sign * messages, sign * bytes}
	u.messages.Add(change.Messages)
	u.bytes.Add(change.Bytes)
	if presence.IsTopic(r.topic()) {
		u.statuses.Add(change.Messages)
		u.statusBytes.Add(change.Bytes)
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.byTenant[t] = u.byTenant[t].Plus(change)
	if u.byTenant[t].Messages == 0 {
		delete(u.byTenant, t)
	}
}

// UsageOf returns the messages of a tenant, including its statuses. The empty ID selects the
// messages outside all tenants.
func (s *Store) UsageOf(t tenant.ID) Amount {
	u := &s.tenants
	if t == "" {
		return Amount{s.Len() - u.messages.Load(), s.Bytes() - u.bytes.Load()}
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.byTenant[t]
}

// UsageByTenant returns the result of UsageOf for each tenant that has a message.
func (s *Store) UsageByTenant() map[tenant.ID]Amount {
	s.tenants.mu.Lock()
	defer s.tenants.mu.Unlock()
	return maps.Clone(s.tenants.byTenant)
}

// Free returns the space that is left within the limits. Without a limit, the field has a value
// that no store can reach.
func (s *Store) Free() Amount {
	const unlimited = math.MaxInt64 >> 8
	l, free := s.limits.Load(), Amount{unlimited, unlimited}
	if l.MaxMessages > 0 {
		free.Messages = l.MaxMessages - s.Len() + s.tenants.statuses.Load()
	}
	if l.MaxBytes > 0 {
		free.Bytes = l.MaxBytes - s.Bytes() + s.tenants.statusBytes.Load()
	}
	return free
}

// Growth returns how storing m, which must have a payload, would change the usage.
func (s *Store) Growth(m *message.Message) Amount {
	growth := Amount{1, countedSize(m)}
	sh := s.shard(m.Topic)
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	if old := sh.tree.get(m.Topic); old != nil {
		messages, bytes := old.usage()
		growth = growth.Plus(Amount{-messages, -bytes})
	}
	return growth
}
