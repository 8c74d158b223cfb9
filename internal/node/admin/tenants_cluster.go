package admin

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/metering"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// This file exchanges the usage of tenants between nodes. See docs/design/tenants.md.

const (
	// quotaInterval is how often a node fetches its peers' session usage, if a quota needs it.
	quotaInterval = 2 * time.Second
	// saveInterval is how often a node writes its traffic counters, and sends them to its peers.
	saveInterval = 20 * time.Second
)

// TenantWork holds the state of a node's background work for tenants. It is safe for concurrent
// use.
type TenantWork struct {
	ledger  *metering.Ledger
	users   TenantUsers
	log     *slog.Logger
	changed chan struct{} // see Wake

	mu        sync.Mutex
	deletions map[tenant.ID]adminapi.TenantDeletion // those that this node is coordinating
}

// TenantUsers changes the password file for the deletion of a tenant.
type TenantUsers struct {
	// CheckRemoval returns an error if removing the tenant's users would widen anyone's access.
	CheckRemoval func(tenant.ID) error
	Remove       func(context.Context, tenant.ID) error
}

// NewTenantWork returns the state for NodeComponents.MeterTenants and DeleteTenants.
func NewTenantWork(ledger *metering.Ledger, users TenantUsers, log *slog.Logger) *TenantWork {
	return &TenantWork{ledger: ledger, users: users, log: log, changed: make(chan struct{}, 1), deletions: map[tenant.ID]adminapi.TenantDeletion{}}
}

// Wake reports that a deletion may have begun.
func (w *TenantWork) Wake() { wake.Signal(w.changed) }

// Save is like metering.Ledger.Save, but logs the error.
func (w *TenantWork) Save(learned metering.Traffic) metering.Traffic {
	table, err := w.ledger.Save(learned)
	if err != nil {
		w.log.Warn("failed to write the traffic counters of tenants; a restart would lose their latest counts", "error", err)
	}
	return table
}

// selectTenant returns the entry of the tenant named only, or the whole table if that is empty.
func selectTenant(table metering.Traffic, only tenant.ID) metering.Traffic {
	if only == "" {
		return table
	}
	return metering.Traffic{only: table[only]}
}

// tenantsRPCRequest passes traffic counters to a node, and may request its state.
type tenantsRPCRequest struct {
	Traffic metering.Traffic `json:",omitempty"`
	Reports bool             // respond with everything about Tenant, or about all if that is empty
	Tenant  tenant.ID
}

type tenantsRPCResponse struct {
	Traffic   metering.Traffic                      `json:",omitempty"`
	Sessions  map[tenant.ID]broker.SessionUsage     `json:",omitempty"`
	Clients   map[tenant.ID]int64                   `json:",omitempty"`
	Deletions map[tenant.ID]adminapi.TenantDeletion `json:",omitempty"`
}

func (nc *NodeComponents) handleTenantsRPC(ctx context.Context, q *tenantsRPCRequest) (*tenantsRPCResponse, error) {
	traffic := nc.Tenants.Save(q.Traffic)
	a, err := nc.localTenants(ctx, q)
	if q.Reports {
		a.Traffic = selectTenant(traffic, q.Tenant)
	}
	return a, err
}

// localTenants is handleTenantsRPC without the traffic counters.
func (nc *NodeComponents) localTenants(_ context.Context, q *tenantsRPCRequest) (*tenantsRPCResponse, error) {
	a := &tenantsRPCResponse{Clients: map[tenant.ID]int64{}}
	if !q.Reports {
		return a, nil
	}
	selects := func(t tenant.ID) bool { return q.Tenant == "" || t == q.Tenant }
	a.Sessions = nc.Broker.Tenants.MeasureSessions(selects, selects)
	for _, u := range nc.Broker.Tenants.Usage() {
		if t := tenant.ID(u.Tenant); u.Clients > 0 && selects(t) {
			a.Clients[t] = u.Clients
		}
	}
	nc.Tenants.mu.Lock()
	defer nc.Tenants.mu.Unlock()
	a.Deletions = maps.Clone(nc.Tenants.deletions)
	return a, nil
}

// clusterTenants is the sum of the responses of all nodes.
type clusterTenants struct {
	traffic   metering.Traffic
	sessions  map[tenant.ID]broker.SessionUsage
	clients   map[tenant.ID]int64
	deletions map[tenant.ID]adminapi.TenantDeletion
	missing   []string
}

// askAboutTenants asks all nodes about the tenant named only, or about all tenants if that is
// empty. It then sends the merged traffic counters back to the nodes, so that a later request to
// another node cannot return lower values.
func (nc *NodeComponents) askAboutTenants(ctx context.Context, only tenant.ID) (*clusterTenants, error) {
	q := &tenantsRPCRequest{Traffic: selectTenant(nc.Tenants.Save(nil), only), Reports: true, Tenant: only}
	responses, missing, err := callNodes(ctx, nc, peerCall{method: "Tenants"}, q, nc.localTenants)
	all := &clusterTenants{q.Traffic, map[tenant.ID]broker.SessionUsage{}, map[tenant.ID]int64{}, map[tenant.ID]adminapi.TenantDeletion{}, missing}
	hasRisen := false
	for _, r := range responses {
		hasRisen = all.traffic.Merge(r.value.Traffic) || hasRisen
		addSessions(all.sessions, r.value.Sessions)
		maps.Copy(all.deletions, r.value.Deletions)
		for t, count := range r.value.Clients {
			all.clients[t] += count
		}
	}
	if hasRisen {
		nc.Tenants.Save(all.traffic)
		// A node that fails now gets the counters with the next periodic exchange.
		_, _, _ = callNodes(ctx, nc, peerCall{method: "Tenants"}, &tenantsRPCRequest{Traffic: all.traffic}, nc.localTenants)
	}
	return all, err
}

func addSessions(sum, more map[tenant.ID]broker.SessionUsage) {
	for t, u := range more {
		sum[t] = sum[t].Plus(u)
	}
}

// MeterTenants stores the traffic counters, and enforces the quotas that depend on all nodes, until
// ctx is done.
func (nc *NodeComponents) MeterTenants(ctx context.Context) {
	tick := time.NewTicker(quotaInterval)
	defer tick.Stop()
	defer nc.Clock.SlowWhenIdle(tick, quotaInterval)()
	var sent metering.Counters
	var warned []string
	for saved := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if nc.Broker.Access.Quotas().LimitsSessions() {
			nc.enforceSessionQuotas(ctx)
		}
		if time.Since(saved) >= saveInterval {
			saved = time.Now()
			sent = nc.shareTraffic(ctx, sent)
			warned = nc.warnAboutOmittedTenants(warned)
		}
	}
}

// shareTraffic saves the traffic counters, and sends them to the peers unless their sum is sent. It
// returns the sum that all peers have.
func (nc *NodeComponents) shareTraffic(ctx context.Context, sent metering.Counters) (sum metering.Counters) {
	table := nc.Tenants.Save(nil)
	for _, e := range table {
		for i, n := range e.Total() {
			sum[i] += n
		}
	}
	if sum == sent || nc.Member == nil {
		return sum
	}
	_, missing, _ := callNodes(ctx, nc, peerCall{method: "Tenants"}, &tenantsRPCRequest{Traffic: table}, nc.localTenants)
	if len(missing) > 0 {
		return sent
	}
	return sum
}

// localLimitedSessions returns this node's usage of the tenants whose sessions have a quota.
func (nc *NodeComponents) localLimitedSessions(context.Context, *struct{}) (*map[tenant.ID]broker.SessionUsage, error) {
	quotas := nc.Broker.Access.Quotas()
	isLimited := func(t tenant.ID) bool { return quotas.StorageOf(t).LimitsSessions() }
	limitsQueues := func(t tenant.ID) bool { return quotas.StorageOf(t).QueuedBytes > 0 }
	return new(nc.Broker.Tenants.MeasureSessions(isLimited, limitsQueues)), nil
}

func (nc *NodeComponents) enforceSessionQuotas(ctx context.Context) {
	// The sessions of a node that does not respond move to the others, which then report them.
	responses, _, _ := callNodes(ctx, nc, peerCall{method: "TenantSessions"}, &struct{}{}, nc.localLimitedSessions)
	var local map[tenant.ID]broker.SessionUsage
	elsewhere := map[tenant.ID]broker.SessionUsage{}
	for _, r := range responses {
		if r.node == nc.Name {
			local = *r.value
		} else {
			addSessions(elsewhere, *r.value)
		}
	}
	nc.Broker.Tenants.SetUsageElsewhere(elsewhere)
	nc.Broker.Tenants.TrimQueues(local)
}
