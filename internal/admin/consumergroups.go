package admin

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/queues"
)

// Group is a consumer group of a queue, or the cursor of a stream, all partitions together.
type Group struct {
	Name   string `json:"name"`
	Filter string `json:"filter"`
	// Stream: it is the cursor of one reader.
	Stream  bool `json:"stream"`
	Members int  `json:"members"`
	// Lag is the messages that it has not settled, those that its filter leaves out among them
	// until it has come past them.
	Lag      uint64 `json:"lag"`
	InFlight int    `json:"in_flight"` // delivered and not settled
	// Waiting are put off, by a backoff or by their order.
	Waiting int    `json:"waiting"`
	Settled uint64 `json:"settled"`
	Expired uint64 `json:"expired"`
	// DeadLetters is how many it gave up.
	DeadLetters uint64 `json:"dead_letters"`
	// Oldest is when the oldest message was stored that it has not settled.
	Oldest string `json:"oldest,omitempty"`
	// Expires is when it ends, since nobody subscribes to it.
	Expires string `json:"expires,omitempty"`
}

// groupsOf sums up the groups of a queue, by name.
func (a *api) groupsOf(q *queues.Queue) []Group {
	byName, oldest := map[string]*Group{}, map[string]int64{}
	for _, p := range q.Partitions {
		for _, s := range p.Status().Groups {
			g := byName[s.Name]
			if g == nil {
				g = &Group{Name: s.Name, Filter: s.Filter, Stream: s.Stream}
				byName[s.Name] = g
				if at, ok := q.Expires(&s.GroupInfo); ok {
					g.Expires = a.dateOf(at)
				}
			}
			g.Members = max(g.Members, s.Members) // a member reads all partitions
			g.Lag += s.Unsettled
			g.InFlight += s.Leased
			g.Waiting += s.GroupStatus.Waiting + s.Ready + s.Parked + s.Dying
			g.Settled += s.Settled
			g.Expired += s.Expired
			g.DeadLetters += s.DeadLetters
			oldest[s.Name] = earlier(oldest[s.Name], s.Oldest)
		}
	}
	list := make([]Group, 0, len(byName))
	for name, g := range byName {
		g.Oldest = a.dateOf(oldest[name])
		list = append(list, *g)
	}
	slices.SortFunc(list, func(a, b Group) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// earlier gives the earlier of two node times, of which 0 is none.
func earlier(a, b int64) int64 {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

func (a *api) ofGroups() {
	const g = prefix + "queues/{queue}/groups"
	serve(a, endpoint{request: "GET " + g, role: Viewer, about: "Consumer groups and the cursors of streams, by name"}, a.groups)
	act(a, endpoint{request: "DELETE " + g + "/{group}", role: Operator, about: "Forget a group that has no members; consumers who come back make it again"}, a.removeGroup)
	serve(a, endpoint{request: "POST " + g + "/{group}/seek", role: Operator, about: "Move a group to another place"}, a.seek)
}

func (a *api) groups(_ context.Context, in *struct {
	QueueParams
	Paging
}) (page Page[Group], err error) {
	q, err := a.find(in.Queue)
	if err != nil {
		return page, err
	}
	return pageOf(a.groupsOf(q), &in.Paging, func(g Group) string { return g.Name }), nil
}

// waitFor calls begin and waits for what it is told.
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

// GroupParams is a request about one group.
type GroupParams struct {
	QueueParams
	Group string `path:"group" doc:"Name of the group."`
}

func (a *api) removeGroup(ctx context.Context, in *GroupParams) error {
	q, err := a.find(in.Queue)
	if err != nil {
		return err
	}
	return waitFor(ctx, func(done func(error)) { q.DeleteGroup(in.Group, done) })
}

// Seek says where a group is to go on.
type Seek struct {
	To string `json:"to" doc:"earliest, latest, offset:N or time:2006-01-02T15:04:05Z"`
}

func (a *api) seek(ctx context.Context, in *struct {
	GroupParams
	Body Seek
}) (out Group, err error) {
	q, err := a.find(in.Queue)
	if err != nil {
		return out, err
	}
	from, valid := a.Queues.ParsePlace(in.Body.To)
	if !valid {
		return out, Invalid("to: %q is none of earliest, latest, offset:N and time:T with T as 2006-01-02T15:04:05Z", in.Body.To)
	}
	if err := waitFor(ctx, func(done func(error)) { q.Seek(in.Group, from, done) }); err != nil {
		return out, err
	}
	callerOf(ctx).note("to", in.Body.To)
	for _, g := range a.groupsOf(q) {
		if g.Name == in.Group {
			return g, nil
		}
	}
	return out, NotFound("the group was deleted meanwhile")
}
