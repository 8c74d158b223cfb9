package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
)

// SharedGroup describes a shared subscription group that has a backlog.
type SharedGroup struct {
	Name        string `json:"name" doc:"The subscription's filter, $share/GROUP/FILTER. That of a tenant has global names. $share/GROUP$dlq/FILTER holds the group's dead letters."`
	Members     int    `json:"members" doc:"Sessions that have the subscription, connected or not."`
	Connected   int    `json:"connected" doc:"Members that are connected."`
	Depth       uint64 `json:"depth" doc:"Messages in the backlog, including those in flight."`
	InFlight    int    `json:"in_flight"`
	Bytes       uint64 `json:"bytes"`
	MaxMessages int    `json:"max_messages" doc:"Depth at which the oldest messages are dropped. 0: no limit."`
	MaxBytes    int64  `json:"max_bytes" doc:"Size at which the oldest messages are dropped. 0: no fixed limit."`
	DiskShare   int64  `json:"disk_share,omitempty" doc:"Size in bytes that the backlog can now reach, together with the other backlogs and queues of its creator. Omitted unless limits.max_group_backlog_bytes is auto."`
	Dropped     uint64 `json:"dropped" doc:"Messages that limits and purges have removed."`
	Oldest      string `json:"oldest,omitempty" doc:"Time at which the oldest message was stored."`
	Expires     string `json:"expires,omitempty" doc:"Time at which the backlog is deleted unless a client subscribes. Omitted while the group has members, and if nothing ends the backlog."`
	Leaderless  bool   `json:"leaderless,omitempty" doc:"Whether the backlog, or a part of it, has no leader. The other fields may then be outdated."`
}

// SharedGroupName selects a group.
type SharedGroupName struct {
	Name string `json:"name" doc:"The subscription's filter, $share/GROUP/FILTER."`
}

func (a *api) registerSharedGroupEndpoints() {
	const g = prefix + "shared-groups"
	registerJSON(a, endpoint{request: "GET " + g, role: Viewer, summary: "List the shared subscription groups that have a backlog"}, a.listSharedGroups)
	registerJSON(a, endpoint{request: "POST " + g + "/purge", role: Operator, summary: "Purge the backlog of a shared subscription group"}, a.purgeSharedGroup)
	registerJSON(a, endpoint{request: "POST " + g + "/delete", role: Operator, summary: "Delete the backlog of a shared subscription group that has no subscriber"}, a.deleteSharedGroup)
	registerJSON(a, endpoint{request: "POST " + g + "/redrive", role: Operator, summary: "Move up to 10,000 dead letters of a shared subscription group back to its backlog"}, a.redriveSharedGroup)
}

func (a *api) listSharedGroups(_ context.Context, in *struct {
	Search string `query:"search" doc:"Only groups whose name contains this text."`
	Paging
}) (Page[SharedGroup], error) {
	all := slices.DeleteFunc(a.Queues.Backlogs(), func(q *queues.Queue) bool { return !strings.Contains(q.Name, in.Search) })
	some := paginate(all, &in.Paging, func(q *queues.Queue) string { return q.Name })
	page := Page[SharedGroup]{Items: make([]SharedGroup, 0, len(some.Items)), Next: some.Next}
	var names []string
	for _, q := range some.Items {
		s, limits := q.Total((*queues.Partition).Status), q.Settings()
		g := SharedGroup{
			Name: q.Name, Depth: s.Depth, Bytes: s.PendingBytes, MaxMessages: limits.MaxDepth, MaxBytes: int64(config.Or(limits.MaxBytes, 0)), DiskShare: q.DiskShare(),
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

func (a *api) purgeSharedGroup(ctx context.Context, in *struct{ Body SharedGroupName }) (Purged, error) {
	q, err := a.findBacklog(ctx, in.Body.Name)
	if err != nil {
		return Purged{}, err
	}
	return purgeQueue(ctx, q)
}

func (a *api) deleteSharedGroup(ctx context.Context, in *struct{ Body SharedGroupName }) (Purged, error) {
	q, err := a.findBacklog(ctx, in.Body.Name)
	if err != nil {
		return Purged{}, err
	}
	depth := q.Total((*queues.Partition).Status).Depth
	callerFromContext(ctx).addAuditField("messages", depth)
	return Purged{depth}, a.Queues.DeleteUnusedBacklog(ctx, q)
}

func (a *api) redriveSharedGroup(ctx context.Context, in *struct{ Body SharedGroupName }) (Redriven, error) {
	source := catalog.SourceOf(in.Body.Name)
	q := a.Queues.FindBacklog(catalog.DeadLetterQueueOf(source))
	switch {
	case q == nil:
		return Redriven{}, NotFound("no shared subscription group %s has dead letters; to list the groups, run `millrace group list`", source)
	case a.Queues.FindBacklog(source) == nil:
		return Redriven{}, NotFound("the backlog of %s has ended; start one of its workers first", source)
	}
	callerFromContext(ctx).addAuditField("group", source)
	return a.redriveQueue(ctx, q, queues.RedriveRequest{Limit: redriveLimit, TimeLimit: redriveTimeLimit})
}
