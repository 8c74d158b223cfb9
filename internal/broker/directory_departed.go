package broker

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/status"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// This file lists departed clients: those that have an offline status but no session. Every node
// has the status, but only the owner of the client's shard knows that there is no session.

// departedClients caches the sorted IDs of the departed clients, which take a scan of all statuses
// to find. It is kept for departedCacheFactor times as long as the scan took, so a small list is
// always current and a large one costs a bounded share of the CPU time.
type departedClients struct {
	mu      sync.Mutex
	ids     []string // immutable
	expires time.Time
}

const (
	departedCacheFactor = 20
	// A scan that takes less than minCachedScan is repeated for each page.
	minCachedScan = 20 * time.Millisecond
)

// listDeparted returns the sorted IDs of clients that were recently departed. The caller must not
// modify the result.
func (dir *Directory) listDeparted() []string {
	d := &dir.departed
	d.mu.Lock()
	ids, expires := d.ids, d.expires
	d.mu.Unlock()
	began := time.Now()
	if began.Before(expires) {
		return ids
	}
	ids = nil
	statusBroker{dir.b}.EachStatus(func(_ status.Worker, m *message.Message) {
		if presence.Summarize(m.Payload).Online {
			return
		}
		if id := presence.ClientID(m.Topic); dir.servesShardOf(id) && dir.b.clients.find(id) == nil {
			ids = append(ids, id)
		}
	})
	slices.Sort(ids)
	if took := time.Since(began); took >= minCachedScan {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.ids, d.expires = ids, time.Now().Add(departedCacheFactor*took)
	}
	return ids
}

func (dir *Directory) servesShardOf(clientID string) bool {
	return dir.b.Shards.serving.Load().shards>>sessionstore.ShardOf(clientID)&1 != 0
}

// mayMatchDeparted reports whether a client without a session can match q.
func (dir *Directory) mayMatchDeparted(q *ClientQuery) bool {
	return dir.b.o.Presence.Enabled && !q.Persistent && q.Filter == "" && q.Topic == "" && q.Waiting == 0 && (q.Connected == nil || !*q.Connected)
}

// inspectDeparted describes a client without a session by its offline status, if it has one.
func (dir *Directory) inspectDeparted(id string) (info ClientInfo, ok bool) {
	m := dir.b.Retained.Get(presence.AppendTopic(nil, id))
	if m == nil {
		return info, false
	}
	defer m.Release()
	s, err := presence.Decode(m.Payload)
	since, _ := time.Parse(presence.TimeLayout, s.Since) // valid in every status
	info = ClientInfo{ID: id, User: s.User, Since: dir.b.clock.FromDate(since), Reason: s.Reason, Node: s.Node}
	if at, err := netip.ParseAddrPort(s.Address); err == nil {
		info.Remote = net.TCPAddrFromAddrPort(at)
	}
	return info, err == nil && s.State == presence.Offline && dir.servesShardOf(id) && dir.b.clients.find(id) == nil
}

// addDeparted merges the departed clients into a result of SortedClients.
func (dir *Directory) addDeparted(ctx context.Context, list []ClientInfo, q *ClientQuery, after string, limit int) []ClientInfo {
	ids, sessions := dir.listDeparted(), len(list)
	first, _ := slices.BinarySearch(ids, max(successor(after), q.Prefix))
	for _, id := range ids[first:] {
		if len(list)-sessions == limit || sessions == limit && id > list[sessions-1].ID || !strings.HasPrefix(id, q.Prefix) || ctx.Err() != nil {
			break
		}
		if info, ok := dir.inspectDeparted(id); ok && (q.ID == "" || q.ID == id) && (q.User == "" || q.User == info.User) && q.matchesInfo(&info) {
			list = append(list, info)
		}
	}
	slices.SortStableFunc(list, func(x, y ClientInfo) int { return strings.Compare(x.ID, y.ID) })
	list = slices.CompactFunc(list, func(x, y ClientInfo) bool { return x.ID == y.ID })
	return list[:min(limit, len(list))]
}
