package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/queues"
)

// newQueue is the body of a request to create a queue.
type newQueue struct {
	Name     string   `json:"name"`
	Settings settings `json:"settings,omitempty"`
}

// settings is a partial set of queue settings from a request. It is kept as raw JSON so that
// applyTo changes only the fields that are present.
type settings struct{ raw []byte }

// UnmarshalJSON implements json.Unmarshaler.
func (s *settings) UnmarshalJSON(b []byte) error {
	s.raw = slices.Clone(b)
	return nil
}

// applyTo overwrites the queue settings that are present in the request, and leaves the rest
// unchanged.
func (s *settings) applyTo(all *catalog.QueueSettings) error {
	if s.raw == nil {
		return nil
	}
	return decode(s.raw, all)
}

// Schema implements huma.SchemaProvider.
func (settings) Schema(huma.Registry) *huma.Schema {
	s := &huma.Schema{Type: huma.TypeObject, AdditionalProperties: false, Properties: map[string]*huma.Schema{}}
	for _, one := range config.QueueSettings() {
		p := &huma.Schema{Type: huma.TypeString, Description: one.Help}
		switch one.Kind {
		case "number", "size":
			p.Type = huma.TypeInteger
		case "true|false":
			p.Type = huma.TypeBoolean
		case "list":
			p.Type, p.Items = huma.TypeArray, &huma.Schema{Type: huma.TypeString}
		}
		s.Properties[one.Key] = p
	}
	s.Properties[config.MaxBytesAutoKey] = &huma.Schema{Type: huma.TypeBoolean, Description: "whether a max_bytes of 0 stands for auto; omitted in responses if false"}
	return s
}

// QueueParams holds the path parameter that identifies a queue.
type QueueParams struct {
	Queue string `path:"queue" doc:"Name of the queue."`
}

func (a *api) registerQueueEndpoints() {
	const q = prefix + "queues"
	registerJSON(a, endpoint{request: "GET " + q, role: adminauth.Viewer, summary: "List queues, sorted by name"}, a.listQueues)
	registerJSON(a, endpoint{request: "POST " + q, role: adminauth.Admin, summary: "Create a queue; omitted settings default to queues.defaults", status: http.StatusCreated, timeout: longTimeout}, a.createQueue)
	registerJSON(a, endpoint{request: "GET " + q + "/{queue}", role: adminauth.Viewer, summary: "Get a queue with its settings"}, a.getQueue)
	registerJSON(a, endpoint{request: "PATCH " + q + "/{queue}", role: adminauth.Admin, summary: "Update the queue settings given in the body; the number of partitions cannot be changed"}, a.alterQueue)
	registerAction(a, endpoint{request: "DELETE " + q + "/{queue}", role: adminauth.Admin, summary: "Delete a queue and all its messages; a declared queue is replaced with an empty one"}, a.deleteQueue)
	registerJSON(a, endpoint{request: "POST " + q + "/{queue}/pause", role: adminauth.Operator, summary: "Pause delivery from a queue; publishes are still accepted"}, a.pause(true))
	registerJSON(a, endpoint{request: "POST " + q + "/{queue}/resume", role: adminauth.Operator, summary: "Resume delivery from a queue"}, a.pause(false))
	registerJSON(a, endpoint{request: "POST " + q + "/{queue}/purge", role: adminauth.Operator, summary: "Purge all messages currently in a queue"}, a.purge)
	registerJSON(a, endpoint{request: "GET " + q + "/{queue}/partitions", role: adminauth.Viewer, summary: "List the partitions of a queue with their offsets, depth and size"}, a.partitions)
}

// findQueue returns the named queue, or an error if the name is invalid or unknown.
func (a *api) findQueue(name string) (*queues.Queue, error) {
	if err := catalog.CheckName(name); err != nil {
		return nil, err
	}
	if q := a.Queues.Find([]byte(name)); q != nil {
		return q, nil
	}
	return nil, catalog.ErrNotFound
}

// queueSummary sums the status of a queue over its partitions.
func (a *api) queueSummary(q *queues.Queue) adminapi.Queue {
	s := adminapi.Queue{Name: q.Name, Partitions: len(q.Partitions()), Paused: q.Settings().Paused, DiskShare: q.DiskShare()}
	oldest := int64(0)
	for _, p := range q.Partitions() {
		if p.LacksLeader() {
			s.Leaderless++
		}
		ps := p.Status()
		s.Messages += ps.Messages
		s.Depth += ps.Depth
		s.Bytes += ps.Bytes
		s.PendingBytes += ps.PendingBytes
		s.Unmatched += ps.Unmatched
		s.Dropped += ps.Dropped
		oldest = earlier(oldest, ps.Oldest)
		groups, consumers := 0, 0
		for _, g := range ps.Groups {
			s.InFlight += g.Leased
			if !g.Stream {
				groups++
				consumers += g.Members
			}
		}
		s.Groups, s.Consumers = max(s.Groups, groups), max(s.Consumers, consumers)
	}
	if in, out, ok := a.Monitor.QueueRates(q.Name); ok {
		s.Rates = &adminapi.QueueRates{In: in, Out: out}
	}
	s.Oldest = a.optionalDate(oldest)
	if letters := a.Queues.Find([]byte(q.Name + catalog.DeadLetterSuffix)); letters != nil && !catalog.IsDeadLetterQueue(q.Name) {
		for _, p := range letters.Partitions() {
			ps := p.Status()
			s.DeadLetters += ps.Messages
		}
	}
	return s
}

func (a *api) listQueues(ctx context.Context, in *Paging) (adminapi.Page[adminapi.Queue], error) {
	all := a.Queues.Queues()
	if t := callerFromContext(ctx).tenant; t != "" {
		all = slices.DeleteFunc(slices.Clone(all), func(q *queues.Queue) bool { return !ownsQueue(t, q.Name) })
	}
	some := paginate(all, in, func(q *queues.Queue) string { return q.Name })
	page := adminapi.Page[adminapi.Queue]{Items: make([]adminapi.Queue, 0, len(some.Items)), Next: some.Next}
	for _, q := range some.Items {
		page.Items = append(page.Items, a.queueSummary(q))
	}
	return page, nil
}

// queueDetail returns the summary of a queue together with its settings.
func (a *api) queueDetail(q *queues.Queue) adminapi.Queue {
	s := a.queueSummary(q)
	settings := *q.Settings()
	s.Settings, s.Version = &settings, versionOf(&settings)
	return s
}

func (a *api) getQueue(_ context.Context, in *QueueParams) (out adminapi.Queue, err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return out, err
	}
	return a.queueDetail(q), nil
}

func (a *api) createQueue(ctx context.Context, in *struct {
	Confirm bool `query:"confirm" doc:"Whether to create the queue even if a capture filter shows topics to consumers that may not read them."`
	Body    newQueue
}) (out adminapi.Queue, err error) {
	if err := catalog.CheckName(in.Body.Name); err != nil {
		return out, err
	}
	callerFromContext(ctx).addAuditField("queue", in.Body.Name)
	s := a.Queues.DefaultsFor(in.Body.Name)
	if err := in.Body.Settings.applyTo(&s); err != nil {
		return out, err
	}
	if err := s.Check(); err != nil {
		return out, Invalid("%s", stripPackagePrefixes(err.Error()))
	}
	if err := a.checkCaptures(in.Body.Name, s.Capture, in.Confirm); err != nil && a.Replicas.Table().FindQueue(in.Body.Name) == nil {
		return out, err
	}
	q, err := a.Queues.Create(ctx, in.Body.Name, s)
	if err != nil {
		return out, err
	}
	return a.queueDetail(q), nil
}

func (a *api) alterQueue(ctx context.Context, in *struct {
	QueueParams
	VersionParam
	Confirm bool `query:"confirm" doc:"Whether to make the change even if it drops messages, adds a capture filter that shows topics to consumers that may not read them, or removes one from a declared queue."`
	Body    settings
}) (adminapi.Queue, error) {
	callerFromContext(ctx).addAuditField("settings", truncate(string(in.Body.raw), maxEventText))
	r := a.Replicas.Table().FindQueue(in.Queue)
	if r == nil || r.Declaration == nil || in.Queue == catalog.History {
		return a.updateQueueSettings(ctx, in.Queue, func(s *catalog.QueueSettings) error {
			if err := cmp.Or(in.check("queue "+in.Queue, versionOf(s)), in.Body.applyTo(s)); err != nil || in.Confirm {
				return err
			}
			return a.previewQueueChange(in.Queue, s)
		})
	}
	if current, err := a.getQueue(ctx, &in.QueueParams); err != nil {
		return current, err
	} else if err := in.check("queue "+in.Queue, current.Version); err != nil {
		return current, err
	}
	// The settings of a declared queue are changed through the cluster settings. Only pausing and
	// resuming change the queue directly.
	next := catalog.QueueSettings{Queue: r.Settings.Clone()}
	if err := in.Body.applyTo(&next); err != nil {
		return adminapi.Queue{}, err
	}
	paused := next.Paused
	next.Paused = r.Settings.Paused
	values := config.DeclareQueue(r.Name, &r.Settings.Queue, &next.Queue)
	if name, ok := strings.CutPrefix(r.Name, connector.QueueOf("")); ok && len(values) > 0 && a.Config.Read().Settings["connectors."+name] != "" {
		return adminapi.Queue{}, ReadOnly("connector %s defines this queue; change the settings in connectors.%[1]s", name)
	}
	if len(values) > 0 {
		// As for an undeclared queue, the request itself confirms the risks of the change. Only a
		// change of the capture filters, or one that loses messages, needs in.Confirm.
		keepsCaptures := slices.Equal(next.Capture, r.Settings.Capture)
		if err := a.setKeys(ctx, confirmationOf(in.Confirm, keepsCaptures), values); err != nil {
			return adminapi.Queue{}, err
		}
	}
	if paused != r.Settings.Paused {
		return a.pause(paused)(ctx, &in.QueueParams)
	}
	return a.getQueue(ctx, &in.QueueParams)
}

// previewQueueChange returns an error if valid settings for a queue need a confirmation.
func (a *api) previewQueueChange(name string, next *catalog.QueueSettings) error {
	q, err := a.findQueue(name)
	if err != nil || next.Check() != nil || next.Partitions != len(q.Partitions()) {
		return err // tryQueueUpdate reports invalid settings
	}
	preview := adminapi.ConfigResult{Losses: a.Config.Store().ListQueueLosses(q, q.Settings(), next), Risks: a.listExposures(name, next.Capture)}
	if text := preview.Unconfirmed(adminapi.ConfirmsNothing); text != "" {
		return unconfirmed(text)
	}
	return nil
}

func (a *api) pause(paused bool) func(context.Context, *QueueParams) (adminapi.Queue, error) {
	return func(ctx context.Context, in *QueueParams) (adminapi.Queue, error) {
		return a.updateQueueSettings(ctx, in.Queue, func(s *catalog.QueueSettings) error {
			s.Paused = paused
			return nil
		})
	}
}

// updateQueueSettings calls the function lay to modify a copy of the queue's settings. It then
// validates and applies the result.
func (a *api) updateQueueSettings(ctx context.Context, name string, lay func(*catalog.QueueSettings) error) (out adminapi.Queue, err error) {
	defer a.beginUpdate()()
	for {
		out, err = a.tryQueueUpdate(ctx, name, lay)
		if !errors.Is(err, catalog.ErrOutdated) || !clock.Sleep(ctx, outdatedRetryDelay) {
			return out, err
		}
	}
}

// outdatedRetryDelay gives this node time to apply the change that another node has made.
const outdatedRetryDelay = 20 * time.Millisecond

// tryQueueUpdate makes one attempt of updateQueueSettings.
func (a *api) tryQueueUpdate(ctx context.Context, name string, lay func(*catalog.QueueSettings) error) (out adminapi.Queue, err error) {
	q, err := a.findQueue(name)
	if err != nil {
		return out, err
	}
	previous := q.Settings()
	s := catalog.QueueSettings{Queue: previous.Clone()}
	if err := lay(&s); err != nil {
		return out, err
	}
	if s.Partitions != len(q.Partitions()) {
		return out, catalog.ErrPartitions
	}
	if err := s.Check(); err != nil {
		return out, Invalid("%s", stripPackagePrefixes(err.Error()))
	}
	if err := a.Queues.Alter(ctx, q.Name, previous, s); err != nil {
		return out, err
	}
	return a.queueDetail(q), nil
}

func (a *api) deleteQueue(ctx context.Context, in *QueueParams) error {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return err
	}
	if name, ok := strings.CutPrefix(q.Name, connector.QueueOf("")); ok {
		if _, err := a.Connectors.Settings(name); err == nil {
			return Conflict(fmt.Errorf("cannot delete the queue, because connector %s needs it to capture messages; purge the queue instead, or first remove the connector", name))
		}
	}
	return a.Queues.Delete(ctx, q.Name)
}

func (a *api) purge(ctx context.Context, in *struct {
	QueueParams
	Unmatched bool `query:"unmatched" doc:"Purge only the messages that no consumer group matches."`
}) (out adminapi.Purged, err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return out, err
	}
	if in.Unmatched {
		return awaitPurge(ctx, q.PurgeUnmatched)
	}
	return purgeQueue(ctx, q)
}

func purgeQueue(ctx context.Context, q *queues.Queue) (adminapi.Purged, error) {
	return awaitPurge(ctx, q.Purge)
}

func awaitPurge(ctx context.Context, purge func(done func(dropped uint64, err error))) (out adminapi.Purged, err error) {
	type outcome struct {
		dropped uint64
		err     error
	}
	outcomes := make(chan outcome, 1)
	purge(func(dropped uint64, err error) { outcomes <- outcome{dropped, err} })
	select {
	case o := <-outcomes:
		callerFromContext(ctx).addAuditField("messages", o.dropped)
		return adminapi.Purged{Dropped: o.dropped}, o.err
	case <-ctx.Done():
		return out, context.Cause(ctx)
	}
}

func (a *api) partitions(_ context.Context, in *struct {
	QueueParams
	After int `query:"after" minimum:"-1" maximum:"2147483647" default:"-1" doc:"Pagination cursor: the number of the last partition on the previous page."`
	LimitParam
}) (page adminapi.Page[adminapi.Partition], err error) {
	q, err := a.findQueue(in.Queue)
	if err != nil {
		return page, err
	}
	page.Items = []adminapi.Partition{}
	for n := in.After + 1; n < len(q.Partitions()); n++ {
		if len(page.Items) == in.Limit {
			page.Next = strconv.Itoa(n - 1)
			break
		}
		s := q.Partitions()[n].Status()
		p := adminapi.Partition{Partition: s.Partition, Leads: q.Partitions()[n].Leads(), Leader: s.Leader, Start: s.Start, End: s.End, Depth: s.Depth, Bytes: s.Bytes, Dropped: s.Dropped}
		if s.Leader != 0 {
			p.LeaderName = a.Monitor.NodeName(s.Leader)
		}
		for _, r := range s.Replicas {
			p.Replicas = append(p.Replicas, adminapi.Replica{ReplicaStatus: r, Name: a.Monitor.NodeName(r.Node)})
		}
		for _, g := range s.Groups {
			p.InFlight += g.Leased
		}
		page.Items = append(page.Items, p)
	}
	return page, nil
}
