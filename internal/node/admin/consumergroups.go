package admin

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/queues"
)

// describeGroups returns the groups of a queue, summed over its partitions and sorted by name.
func (a *api) describeGroups(q *queues.Queue) []adminapi.Group {
	byName, oldest := map[string]*adminapi.Group{}, map[string]int64{}
	for _, p := range q.Partitions() {
		for _, s := range p.Status().Groups {
			g := byName[s.Name]
			if g == nil {
				g = &adminapi.Group{Name: s.Name, Filter: s.Filter, Stream: s.Stream}
				byName[s.Name] = g
				if at, ok := q.Expires(&s.GroupInfo); ok {
					g.Expires = a.optionalDate(at)
				}
			}
			g.Members = max(g.Members, s.Members) // every member reads all partitions
			g.Lag += s.Unsettled
			g.InFlight += s.Leased
			g.Waiting += s.GroupStatus.Waiting + s.Ready + s.Parked + s.Dying
			g.Settled += s.Settled
			g.Expired += s.Expired
			g.DeadLetters += s.DeadLetters
			oldest[s.Name] = earlier(oldest[s.Name], s.Oldest)
		}
	}
	list := make([]adminapi.Group, 0, len(byName))
	for name, g := range byName {
		g.Oldest = a.optionalDate(oldest[name])
		list = append(list, *g)
	}
	slices.SortFunc(list, func(a, b adminapi.Group) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// earlier returns the earlier of two timestamps, treating 0 as unset.
func earlier(a, b int64) int64 {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

func (a *api) registerGroupEndpoints() {
	const g = prefix + "queues/{queue}/groups"
	registerJSON(a, endpoint{request: "GET " + g, role: adminauth.Viewer, summary: "List consumer groups and stream cursors, sorted by name"}, a.groups)
	registerAction(a, endpoint{request: "DELETE " + g + "/{group}", role: adminauth.Operator, summary: "Delete a consumer group that has no members; the group is created again when one of its consumers subscribes"}, a.removeGroup)
	registerJSON(a, endpoint{request: "POST " + g + "/{group}/seek", role: adminauth.Operator, summary: "Move a consumer group to another position in the queue"}, a.seek)
}

func (a *api) groups(_ context.Context, in *struct {
	QueueParams
	Paging
}) (page adminapi.Page[adminapi.Group], err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return page, err
	}
	return paginate(a.describeGroups(q), &in.Paging, func(g adminapi.Group) string { return g.Name }), nil
}

// waitFor runs an asynchronous operation and waits for its result. It calls the function begin,
// which must start the operation and call its own argument on completion. waitFor blocks until that
// happens or ctx is done.
func waitFor(ctx context.Context, begin func(func(error))) error {
	errs := make(chan error, 1)
	begin(func(err error) { errs <- err })
	select {
	case err := <-errs:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// GroupParams holds the path parameters that identify a consumer group.
type GroupParams struct {
	QueueParams
	Group string `path:"group" doc:"Name of the consumer group."`
}

func (a *api) removeGroup(ctx context.Context, in *GroupParams) error {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return err
	}
	return waitFor(ctx, func(done func(error)) { q.DeleteGroup(in.Group, done) })
}

func (a *api) seek(ctx context.Context, in *struct {
	GroupParams
	Body adminapi.Seek
}) (out adminapi.Group, err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return out, err
	}
	from, valid := a.Queues.ParseStartPosition(in.Body.To)
	if !valid {
		return out, Invalid("invalid position %q in field \"to\"; use earliest, latest, offset:N or time:2006-01-02T15:04:05Z", in.Body.To)
	}
	if err := waitFor(ctx, func(done func(error)) { q.Seek(in.Group, from, done) }); err != nil {
		return out, err
	}
	callerFromContext(ctx).addAuditField("to", in.Body.To)
	for _, g := range a.describeGroups(q) {
		if g.Name == in.Group {
			return g, nil
		}
	}
	return out, NotFound("the group was deleted during the request")
}
