package admin

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replicas"
)

// Queue is a queue in a list.
type Queue struct {
	Name       string `json:"name"`
	Partitions int    `json:"partitions"`
	Groups     int    `json:"groups"`   // of consumers, cursors of streams aside
	Messages   uint64 `json:"messages"` // that are kept
	// Depth is what max_depth bounds: the messages that the slowest group has not settled.
	Depth       uint64 `json:"depth"`
	Bytes       uint64 `json:"bytes"`
	InFlight    int    `json:"in_flight"` // delivered and not settled, all groups together
	DeadLetters uint64 `json:"dead_letters"`
	Dropped     uint64 `json:"dropped"` // by limits and purges
	Paused      bool   `json:"paused"`
	// Oldest is when the oldest message was stored that is kept.
	Oldest string `json:"oldest,omitempty"`
	// Settings are those of one queue alone; nil in a list.
	Settings *catalog.QueueSettings `json:"settings,omitempty"`
}

// Partition is a partition of a queue.
type Partition struct {
	Partition int  `json:"partition"`
	Leads     bool `json:"leads"` // this node
	// Leader is the number of the node that leads, and Replicas are as it sees them. Only in a
	// cluster.
	Leader   uint64                   `json:"leader,omitempty"`
	Replicas []replicas.ReplicaStatus `json:"replicas,omitempty"`

	Start    uint64 `json:"start"` // offset of the oldest message that is kept
	End      uint64 `json:"end"`   // offset of the next one to come
	Depth    uint64 `json:"depth"`
	Bytes    uint64 `json:"bytes"`
	InFlight int    `json:"in_flight"`
	Dropped  uint64 `json:"dropped"`
}

// newQueue is a queue that is to be made.
type newQueue struct {
	Name     string   `json:"name"`
	Settings settings `json:"settings,omitempty"`
}

// settings are those that a request names, to be laid over others.
type settings struct{ given []byte }

// UnmarshalJSON implements json.Unmarshaler.
func (s *settings) UnmarshalJSON(b []byte) error {
	s.given = slices.Clone(b)
	return nil
}

// over lays them over others.
func (s *settings) over(all *catalog.QueueSettings) error {
	if s.given == nil {
		return nil
	}
	return decode(s.given, all)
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
	return s
}

// QueueParams is a request about one queue.
type QueueParams struct {
	Queue string `path:"queue" doc:"Name of the queue."`
}

func (a *api) ofQueues() {
	const q = prefix + "queues"
	serve(a, endpoint{request: "GET " + q, role: Viewer, about: "List the queues, by name"}, a.list)
	serve(a, endpoint{request: "POST " + q, role: Admin, about: "Make a queue; what is not set is as in queues.defaults", status: http.StatusCreated, lasting: lengthy}, a.create)
	serve(a, endpoint{request: "GET " + q + "/{queue}", role: Viewer, about: "A queue with its settings"}, a.show)
	serve(a, endpoint{request: "PATCH " + q + "/{queue}", role: Admin, about: "Change settings: those that the body names; not partitions"}, a.alter)
	act(a, endpoint{request: "DELETE " + q + "/{queue}", role: Admin, about: "Delete a queue with all that it holds"}, a.remove)
	serve(a, endpoint{request: "POST " + q + "/{queue}/pause", role: Operator, about: "Stop deliveries; publishes go on"}, a.pause(true))
	serve(a, endpoint{request: "POST " + q + "/{queue}/resume", role: Operator, about: "Go on with deliveries"}, a.pause(false))
	serve(a, endpoint{request: "POST " + q + "/{queue}/purge", role: Operator, about: "Drop every message that is there now"}, a.purge)
	serve(a, endpoint{request: "GET " + q + "/{queue}/partitions", role: Viewer, about: "Offsets, depth and size of the partitions"}, a.partitions)
}

// find gives the queue that a request is about.
func (a *api) find(name string) (*queues.Queue, error) {
	if err := catalog.CheckName(name); err != nil {
		return nil, err
	}
	if q := a.Queues.Find([]byte(name)); q != nil {
		return q, nil
	}
	return nil, catalog.ErrNotFound
}

// summary sums up the partitions.
func (a *api) summary(q *queues.Queue) Queue {
	s := Queue{Name: q.Name, Partitions: len(q.Partitions), Paused: q.Settings().Paused}
	oldest := int64(0)
	for _, p := range q.Partitions {
		ps := p.Status()
		s.Messages += ps.Messages
		s.Depth += ps.Depth
		s.Bytes += ps.Bytes
		s.Dropped += ps.Dropped
		oldest = earlier(oldest, ps.Oldest)
		groups := 0
		for _, g := range ps.Groups {
			s.InFlight += g.Leased
			if !g.Stream {
				groups++
			}
		}
		s.Groups = max(s.Groups, groups)
	}
	s.Oldest = a.dateOf(oldest)
	if letters := a.Queues.Find([]byte(q.Name + catalog.DeadLetterSuffix)); letters != nil && !catalog.IsDeadLetterQueue(q.Name) {
		for _, p := range letters.Partitions {
			ps := p.Status()
			s.DeadLetters += ps.Messages
		}
	}
	return s
}

func (a *api) list(_ context.Context, in *Paging) (Page[Queue], error) {
	some := pageOf(a.Queues.Queues(), in, func(q *queues.Queue) string { return q.Name })
	page := Page[Queue]{Items: make([]Queue, 0, len(some.Items)), Next: some.Next}
	for _, q := range some.Items {
		page.Items = append(page.Items, a.summary(q))
	}
	return page, nil
}

// detail describes one queue with its settings.
func (a *api) detail(q *queues.Queue) Queue {
	s := a.summary(q)
	settings := *q.Settings()
	s.Settings = &settings
	return s
}

func (a *api) show(_ context.Context, in *QueueParams) (out Queue, err error) {
	q, err := a.find(in.Queue)
	if err != nil {
		return out, err
	}
	return a.detail(q), nil
}

func (a *api) create(ctx context.Context, in *struct{ Body newQueue }) (out Queue, err error) {
	if err := catalog.CheckName(in.Body.Name); err != nil {
		return out, err
	}
	s := a.Queues.Defaults()
	if err := in.Body.Settings.over(&s); err != nil {
		return out, err
	}
	if err := s.Check(); err != nil {
		return out, Invalid("%s", plain(err.Error()))
	}
	q, err := a.Queues.Create(ctx, in.Body.Name, s)
	if err != nil {
		return out, err
	}
	return a.detail(q), nil
}

func (a *api) alter(ctx context.Context, in *struct {
	QueueParams
	Body settings
}) (Queue, error) {
	return a.change(ctx, in.Queue, in.Body.over)
}

func (a *api) pause(paused bool) func(context.Context, *QueueParams) (Queue, error) {
	return func(ctx context.Context, in *QueueParams) (Queue, error) {
		return a.change(ctx, in.Queue, func(s *catalog.QueueSettings) error {
			s.Paused = paused
			return nil
		})
	}
}

// change lays new settings over those of a queue.
func (a *api) change(ctx context.Context, name string, lay func(*catalog.QueueSettings) error) (out Queue, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	q, err := a.find(name)
	if err != nil {
		return out, err
	}
	s := catalog.QueueSettings{Queue: q.Settings().Clone()}
	if err := lay(&s); err != nil {
		return out, err
	}
	if s.Partitions != len(q.Partitions) {
		return out, catalog.ErrPartitions
	}
	if err := s.Check(); err != nil {
		return out, Invalid("%s", plain(err.Error()))
	}
	if err := a.Queues.Alter(ctx, q.Name, s); err != nil {
		return out, err
	}
	return a.detail(q), nil
}

func (a *api) remove(ctx context.Context, in *QueueParams) error {
	q, err := a.find(in.Queue)
	if err != nil {
		return err
	}
	if err := a.Queues.Delete(ctx, q.Name); err != nil {
		return err
	}
	for a.Queues.Find([]byte(q.Name)) == q { // the node follows its catalog a moment later
		select {
		case <-time.After(time.Millisecond):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// Purged is the answer to a purge.
type Purged struct {
	Dropped uint64 `json:"dropped"`
}

func (a *api) purge(ctx context.Context, in *QueueParams) (out Purged, err error) {
	q, err := a.find(in.Queue)
	if err != nil {
		return out, err
	}
	type outcome struct {
		dropped uint64
		err     error
	}
	outcomes := make(chan outcome, 1)
	q.Purge(func(dropped uint64, err error) { outcomes <- outcome{dropped, err} })
	select {
	case o := <-outcomes:
		callerOf(ctx).note("messages", o.dropped)
		return Purged{o.dropped}, o.err
	case <-ctx.Done():
		return out, context.Cause(ctx)
	}
}

func (a *api) partitions(_ context.Context, in *struct {
	QueueParams
	After int `query:"after" minimum:"-1" maximum:"2147483647" default:"-1" doc:"The last partition of the page before."`
	LimitParam
}) (page Page[Partition], err error) {
	q, err := a.find(in.Queue)
	if err != nil {
		return page, err
	}
	page.Items = []Partition{}
	for n := in.After + 1; n < len(q.Partitions); n++ {
		if len(page.Items) == in.Limit {
			page.Next = strconv.Itoa(n - 1)
			break
		}
		s := q.Partitions[n].Status()
		p := Partition{Partition: s.Partition, Leads: q.Partitions[n].Leads(), Leader: s.Leader, Replicas: s.Replicas, Start: s.Start, End: s.End, Depth: s.Depth, Bytes: s.Bytes, Dropped: s.Dropped}
		for _, g := range s.Groups {
			p.InFlight += g.Leased
		}
		page.Items = append(page.Items, p)
	}
	return page, nil
}
