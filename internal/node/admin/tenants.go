package admin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/node/metering"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
)

// TenantParams holds the path parameter that identifies a tenant.
type TenantParams struct {
	Tenant string `path:"tenant" doc:"Name of the tenant."`
}

func (a *api) registerTenantEndpoints() {
	const t = prefix + "tenants"
	registerJSON(a, endpoint{request: "GET " + t, role: adminauth.Viewer, summary: "List the tenants with their traffic and storage on all nodes, sorted by name"}, a.listTenants)
	registerJSON(a, endpoint{request: "GET " + t + "/{tenant}", role: adminauth.Viewer, summary: "Get a tenant with its usage and quotas"}, a.getTenant)
	registerJSON(a, endpoint{request: "POST " + t + "/{tenant}/suspend", role: adminauth.Operator, summary: "Disconnect and refuse a tenant's clients and API keys, and keep its data"}, a.suspendTenant)
	registerJSON(a, endpoint{request: "POST " + t + "/{tenant}/resume", role: adminauth.Operator, summary: "End the suspension of a tenant"}, a.resumeTenant)
	registerJSON(a, endpoint{request: "DELETE " + t + "/{tenant}", role: adminauth.Admin, summary: "Delete a tenant with all its data; the deletion continues after the response and after a crash", timeout: longTimeout}, a.deleteTenant)
}

// tenantSurvey is the state of one tenant or of all, without the sizes of their queues.
type tenantSurvey struct {
	tenants   map[tenant.ID]*adminapi.Tenant
	queues    map[tenant.ID][]*queues.Queue
	deletions map[tenant.ID]adminapi.TenantDeletion
	missing   []string
	names     []tenant.ID // sorted; only for a list
}

// surveyLifetime is how long the further pages of a list use the survey of its first page.
const surveyLifetime = 2 * time.Second

// surveyTenants describes the tenant named only, or all tenants if that is empty.
func (a *api) surveyTenants(ctx context.Context, only tenant.ID) (*tenantSurvey, error) {
	cluster, err := a.askAboutTenants(ctx, only)
	if err != nil {
		return nil, err
	}
	s := &tenantSurvey{tenants: map[tenant.ID]*adminapi.Tenant{}, queues: map[tenant.ID][]*queues.Queue{}, deletions: cluster.deletions, missing: cluster.missing}
	of := func(id tenant.ID) *adminapi.Tenant {
		if id == "" || id == users.AllTenants || only != "" && id != only {
			return new(adminapi.Tenant)
		}
		if s.tenants[id] == nil {
			s.tenants[id] = &adminapi.Tenant{Name: string(id), State: adminapi.TenantActive}
		}
		return s.tenants[id]
	}
	for id, e := range cluster.traffic {
		if total := e.Total(); total != (metering.Counters{}) {
			t := of(id)
			t.MessagesIn, t.MessagesOut = total[metering.MessagesIn], total[metering.MessagesOut]
			t.BytesIn, t.BytesOut = total[metering.BytesIn], total[metering.BytesOut]
		}
	}
	for id, u := range cluster.sessions {
		of(id).Storage = adminapi.TenantStorage{Sessions: u.Sessions, Subscriptions: u.Subscriptions, QueuedMessages: u.QueuedMessages, QueuedBytes: u.QueuedBytes}
	}
	for id, count := range cluster.clients {
		of(id).Clients = count
	}
	for id, u := range a.Broker.Retained.Store().UsageByTenant() {
		storage := &of(id).Storage
		storage.RetainedMessages, storage.RetainedBytes = u.Messages, u.Bytes
	}
	for _, q := range a.Queues.Queues() {
		id, _ := tenant.SplitQueue(q.Name)
		s.queues[id] = append(s.queues[id], q)
		of(id).Queues++
	}
	// The backlogs of a tenant's shared subscriptions count toward its storage, but not toward its
	// number of queues.
	for _, q := range a.Queues.Backlogs() {
		if id := catalog.TenantOfBacklog(q.Name); id != "" {
			of(id)
			s.queues[id] = append(s.queues[id], q)
		}
	}
	if a.Users != nil {
		for u := range a.Users.CopyUsers().Users(users.Query{Tenant: string(only)}) {
			of(tenant.ID(u.Tenant)).Users++
		}
	}
	keys, err := a.keys.List(a.Replicas)
	for i := range keys {
		of(keys[i].Tenant).Keys++
	}
	for id, ban := range a.Bans.Suspended() {
		a.describeSuspension(ctx, of(id), &ban)
	}
	return s, err
}

func (a *api) describeSuspension(ctx context.Context, t *adminapi.Tenant, ban *bans.Record) {
	t.State, t.Since = adminapi.TenantSuspended, a.date(ban.Created)
	if ban.Deleting {
		t.State = adminapi.TenantDeleting
	}
	if callerFromContext(ctx).tenant == "" {
		t.By, t.Reason = ban.By, ban.Reason
	}
}

// describe returns a tenant of the survey with the sizes of its queues.
func (s *tenantSurvey) describe(id tenant.ID) adminapi.Tenant {
	t := *s.tenants[id]
	for _, q := range s.queues[id] {
		for _, p := range q.Status() {
			t.Storage.QueueMessages += int64(p.Messages)
			t.Storage.QueueBytes += int64(p.Bytes)
		}
	}
	return t
}

func (a *api) listTenants(ctx context.Context, in *struct {
	Search string `query:"search" doc:"Only tenants whose name contains this text, ignoring case."`
	Paging
}) (page adminapi.Page[adminapi.Tenant], err error) {
	only, s := callerFromContext(ctx).tenant, a.pagedTenants.Load()
	isFresh := s == nil || only != "" || in.After == ""
	if isFresh {
		if s, err = a.surveyTenants(ctx, only); err != nil {
			return page, err
		}
		s.names = slices.Sorted(maps.Keys(s.tenants))
	}
	isOmitted := func(id tenant.ID) bool {
		return !strings.Contains(strings.ToLower(string(id)), strings.ToLower(in.Search))
	}
	names := s.names
	if in.Search != "" {
		names = slices.DeleteFunc(slices.Clone(names), isOmitted)
	}
	some := paginate(names, &in.Paging, func(id tenant.ID) string { return string(id) })
	if isFresh && only == "" && some.Next != "" {
		a.pagedTenants.Store(s)
		time.AfterFunc(surveyLifetime, func() { a.pagedTenants.CompareAndSwap(s, nil) })
	}
	page = adminapi.Page[adminapi.Tenant]{Items: []adminapi.Tenant{}, Next: some.Next, Missing: s.missing}
	for _, id := range some.Items {
		page.Items = append(page.Items, s.describe(id))
	}
	return page, nil
}

// findTenant describes a tenant. Its State is TenantDeleted if it does not exist.
func (a *api) findTenant(ctx context.Context, id tenant.ID) (d adminapi.TenantDetail, err error) {
	if err := id.Check(); err != nil {
		return d, Invalid("invalid tenant %q: %v", id, err)
	}
	s, err := a.surveyTenants(ctx, id)
	if err != nil {
		return d, err
	}
	d = adminapi.TenantDetail{Tenant: adminapi.Tenant{Name: string(id), State: adminapi.TenantDeleted}, Limits: []adminapi.TenantLimit{}, Missing: s.missing}
	if s.tenants[id] == nil {
		return d, nil
	}
	d.Tenant = s.describe(id)
	addTenantLimits(&d, a.Broker.Access.Quotas())
	if d.State == adminapi.TenantDeleting {
		d.Deletion = new(cmp.Or(s.deletions[id], adminapi.TenantDeletion{Step: deletionSteps[0].name}))
	}
	return d, nil
}

func addTenantLimits(d *adminapi.TenantDetail, quotas *quota.Quotas) {
	add := func(name, setting string, limit int64, used *int64) {
		if limit > 0 {
			d.Limits = append(d.Limits, adminapi.TenantLimit{Quota: name, Setting: setting, Limit: limit, Used: used})
		}
	}
	if q := quotas.TrafficOf(tenant.ID(d.Name)); q != nil {
		add(q.Name, "max_connections", int64(q.Tenant.Connections), nil)
		for kind, rate := range q.Tenant.Rates {
			add(q.Name, quota.LimitKind(kind).String(), rate, nil)
		}
		add(q.Name, "max_queues", int64(q.MaxTenantQueues), new(int64(d.Queues)))
		add(q.Name, "max_queue_bytes", q.MaxTenantQueueBytes, nil)
	}
	limits, used := quotas.StorageOf(tenant.ID(d.Name)), d.Storage
	add(limits.Quota, "max_retained_messages", limits.RetainedMessages, &used.RetainedMessages)
	add(limits.Quota, "max_retained_bytes", limits.RetainedBytes, &used.RetainedBytes)
	add(limits.Quota, "max_sessions", limits.Sessions, &used.Sessions)
	add(limits.Quota, "max_subscriptions", limits.Subscriptions, &used.Subscriptions)
	add(limits.Quota, "max_queued_bytes", limits.QueuedBytes, &used.QueuedBytes)
}

func (a *api) getTenant(ctx context.Context, in *TenantParams) (adminapi.TenantDetail, error) {
	d, err := a.findTenant(ctx, tenant.ID(in.Tenant))
	if err != nil || d.State != adminapi.TenantDeleted {
		return d, err
	}
	if len(d.Missing) > 0 {
		return d, errNotFoundOnNodes("tenant", in.Tenant, d.Missing)
	}
	return d, NotFound(`tenant %q not found; names are case-sensitive, and "millrace tenant list" shows them`, in.Tenant)
}

// banTenant stores the ban e for an existing tenant.
func (a *api) banTenant(ctx context.Context, in *TenantParams, e bans.Record) error {
	if _, err := a.getTenant(ctx, in); err != nil {
		return err
	}
	e.Kind, e.Value = bans.Tenant, in.Tenant
	e.By, e.Created = callerFromContext(ctx).displayName(), a.Clock.Now()
	err := a.Bans.Suspend(ctx, e)
	if errors.Is(err, bans.ErrFull) || errors.Is(err, bans.ErrDeleting) {
		return Conflict(err)
	}
	return err
}

func (a *api) suspendTenant(ctx context.Context, in *struct {
	TenantParams
	Body *adminapi.Suspension
}) (d adminapi.TenantDetail, err error) {
	reason := cmp.Or(in.Body, new(adminapi.Suspension)).Reason
	if len(reason) > 200 {
		return d, Invalid(`field "reason" is longer than 200 bytes`)
	}
	if err := a.banTenant(ctx, &in.TenantParams, bans.Record{Reason: reason}); err != nil {
		return d, err
	}
	a.Replicas.AwaitNodes(ctx) // so that the response counts no connected client
	return a.findTenant(ctx, tenant.ID(in.Tenant))
}

func (a *api) resumeTenant(ctx context.Context, in *TenantParams) (d adminapi.TenantDetail, err error) {
	if d, err = a.getTenant(ctx, in); err != nil {
		return d, err
	}
	found, err := a.Bans.Resume(ctx, tenant.ID(in.Tenant))
	switch {
	case errors.Is(err, bans.ErrDeleting):
		return d, Conflict(err)
	case err == nil && !found:
		return d, Conflict(errors.New("the tenant " + in.Tenant + " is not suspended"))
	}
	d.State, d.Since, d.By, d.Reason = adminapi.TenantActive, "", "", ""
	return d, err
}

func (a *api) deleteTenant(ctx context.Context, in *struct {
	TenantParams
	KeepSuspended bool   `query:"keep_suspended" default:"true" doc:"Whether to refuse the tenant's clients until it is resumed. Otherwise a device whose token, certificate or database row is still valid creates the tenant again."`
	Wait          string `query:"wait" default:"15s" doc:"How long to wait for the deletion, at most 1m. If it takes longer, the response has the state 'deleting'."`
}) (d adminapi.TenantDetail, err error) {
	wait, err := config.ParseDuration(in.Wait)
	if err != nil || wait > time.Minute {
		return d, Invalid("parameter wait: %q is not a duration of at most 1m", in.Wait)
	}
	if err := a.Tenants.users.CheckRemoval(tenant.ID(in.Tenant)); err != nil {
		return d, Conflict(err)
	}
	if err := a.banTenant(ctx, &in.TenantParams, bans.Record{Deleting: true, StaysSuspended: in.KeepSuspended}); err != nil {
		return d, err
	}
	a.Tenants.Wake()
	id := tenant.ID(in.Tenant)
	for deadline := time.Now().Add(wait); a.Bans.Suspended()[id].Deleting && time.Now().Before(deadline); {
		if !clock.Sleep(ctx, 20*time.Millisecond) {
			return d, context.Cause(ctx)
		}
	}
	a.Replicas.AwaitNodes(ctx)
	return a.findTenant(ctx, id)
}
