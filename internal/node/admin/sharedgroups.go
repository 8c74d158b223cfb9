package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/queues"
)

func (a *api) registerSharedGroupEndpoints() {
	const g = prefix + "shared-groups"
	registerJSON(a, endpoint{request: "GET " + g, role: adminauth.Viewer, summary: "List the shared subscription groups that have a backlog"}, a.listSharedGroups)
	registerJSON(a, endpoint{request: "GET " + g + "/messages", role: adminauth.Viewer, summary: "Browse the backlog or the dead letters of a shared subscription group without consuming them"}, a.peekSharedGroup)
	registerJSON(a, endpoint{request: "POST " + g + "/purge", role: adminauth.Operator, summary: "Purge the backlog of a shared subscription group"}, a.purgeSharedGroup)
	registerJSON(a, endpoint{request: "POST " + g + "/delete", role: adminauth.Operator, summary: "Delete the backlog of a shared subscription group that has no subscriber"}, a.deleteSharedGroup)
	registerJSON(a, endpoint{request: "POST " + g + "/redrive", role: adminauth.Operator, summary: "Move up to 10,000 dead letters of a shared subscription group back to its backlog"}, a.redriveSharedGroup)
}

func (a *api) listSharedGroups(_ context.Context, in *struct {
	Search string `query:"search" doc:"Only groups whose name contains this text."`
	Paging
}) (adminapi.Page[adminapi.SharedGroup], error) {
	all := slices.DeleteFunc(a.Queues.Backlogs(), func(q *queues.Queue) bool { return !strings.Contains(q.Name, in.Search) })
	some := paginate(all, &in.Paging, func(q *queues.Queue) string { return q.Name })
	page := adminapi.Page[adminapi.SharedGroup]{Items: make([]adminapi.SharedGroup, 0, len(some.Items)), Next: some.Next}
	var names []string
	for _, q := range some.Items {
		s, limits := q.Total((*queues.Partition).Status), q.Settings()
		g := adminapi.SharedGroup{
			Name: q.Name, Partitions: len(q.Partitions()), Depth: s.Depth, Bytes: s.PendingBytes, MaxMessages: limits.MaxDepth, MaxBytes: int64(config.Or(limits.MaxBytes, 0)), DiskShare: q.DiskShare(),
			Dropped: s.Dropped, Oldest: a.optionalDate(s.Oldest), Leaderless: slices.ContainsFunc(q.Partitions(), (*queues.Partition).LacksLeader),
			Expires: a.optionalDate(a.Queues.BacklogExpiry(q.Name)),
		}
		for _, members := range s.Groups {
			g.Connected, g.InFlight = members.Members-members.Suspended, members.Leased
		}
		page.Items, names = append(page.Items, g), append(names, q.Name)
	}
	if len(names) > 0 {
		counts, _ := a.Queues.CountMembers(names)
		for i := range page.Items {
			page.Items[i].Members = counts[i]
		}
	}
	return page, nil
}

// findBacklog returns the backlog of the named group, and adds it to the request's audit record.
func (a *api) findBacklog(ctx context.Context, name string) (*queues.Queue, error) {
	q := a.Queues.FindBacklog(name)
	if q == nil {
		return nil, NotFound("no shared subscription group %s has a backlog; to list the groups, run `millrace group list`", name)
	}
	callerFromContext(ctx).addAuditField("group", q.Name)
	return q, nil
}

func (a *api) peekSharedGroup(ctx context.Context, in *struct {
	Name string `query:"name" required:"true" doc:"The subscription's filter, $share/GROUP/FILTER. For the dead letters, $share/GROUP$dlq/FILTER."`
	PeekParams
}) (page adminapi.Page[adminapi.Message], err error) {
	q, err := a.findBacklog(ctx, in.Name)
	if err != nil {
		return page, err
	}
	return a.peekQueue(q, &in.PeekParams)
}

func (a *api) purgeSharedGroup(ctx context.Context, in *struct{ Body adminapi.SharedGroupName }) (adminapi.Purged, error) {
	q, err := a.findBacklog(ctx, in.Body.Name)
	if err != nil {
		return adminapi.Purged{}, err
	}
	return purgeQueue(ctx, q)
}

func (a *api) deleteSharedGroup(ctx context.Context, in *struct{ Body adminapi.SharedGroupName }) (adminapi.Purged, error) {
	q, err := a.findBacklog(ctx, in.Body.Name)
	if err != nil {
		return adminapi.Purged{}, err
	}
	depth := q.Total((*queues.Partition).Status).Depth
	callerFromContext(ctx).addAuditField("messages", depth)
	return adminapi.Purged{Dropped: depth}, a.Queues.DeleteUnusedBacklog(ctx, q)
}

func (a *api) redriveSharedGroup(ctx context.Context, in *struct{ Body adminapi.SharedGroupName }) (adminapi.Redriven, error) {
	source := catalog.SourceOf(in.Body.Name)
	q := a.Queues.FindBacklog(catalog.DeadLetterQueueOf(source))
	switch {
	case q == nil:
		return adminapi.Redriven{}, NotFound("no shared subscription group %s has dead letters; to list the groups, run `millrace group list`", source)
	case a.Queues.FindBacklog(source) == nil:
		return adminapi.Redriven{}, NotFound("the backlog of %s has ended; start one of its workers first", source)
	}
	callerFromContext(ctx).addAuditField("group", source)
	return a.redriveQueue(ctx, q, queues.RedriveRequest{Limit: redriveLimit, TimeLimit: redriveTimeLimit})
}
