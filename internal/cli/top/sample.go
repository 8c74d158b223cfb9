package top

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// Sample is a snapshot of a node's state.
type Sample struct {
	Time    time.Time `json:"time"`
	Node    string    `json:"node"`
	Version string    `json:"version"`
	Started time.Time `json:"started,omitzero"`

	Connections   uint64 `json:"connections"`
	Connected     uint64 `json:"clients"` // number of connected clients
	Sessions      uint64 `json:"sessions"`
	Subscriptions uint64 `json:"subscriptions"`
	Retained      uint64 `json:"retained_messages"`

	Rates   Rates            `json:"rates"`
	Latency adminapi.Latency `json:"latency"` // over the last 10 seconds
	Memory  struct {
		Used  uint64 `json:"used"`
		Limit uint64 `json:"limit"` // 0 means no limit
	} `json:"memory"`
	Disk struct {
		Free    uint64 `json:"free"`
		MinFree uint64 `json:"min_free"`
		Full    bool   `json:"full"`
	} `json:"disk"`
	// Dropped and Refused are totals since the node started, keyed by reason.
	Dropped map[string]uint64 `json:"dropped"`
	Refused map[string]uint64 `json:"refused"`

	Alarms []adminapi.Alarm       `json:"alarms"` // critical alarms first
	Queues []QueueSample          `json:"queues"` // largest backlog first
	Nodes  []adminapi.ClusterNode `json:"nodes,omitempty"`
	TopTalkers

	// In a cluster, the Load field lists the nodes that the sample covers, and the Missing field
	// lists the nodes that did not respond.
	Load    []adminapi.NodeSummary `json:"load,omitempty"`
	Missing []string               `json:"missing,omitempty"`
}

// Rates holds per-second rates, averaged since the previous sample.
type Rates struct {
	MessagesIn  float64 `json:"messages_in"`
	MessagesOut float64 `json:"messages_out"`
	BytesIn     float64 `json:"bytes_in"`
	BytesOut    float64 `json:"bytes_out"`
	Connects    float64 `json:"connects"`
	QueueIn     float64 `json:"queue_in"`
	QueueOut    float64 `json:"queue_out"`
	Dropped     float64 `json:"dropped"`
	Refused     float64 `json:"refused"`
}

// QueueSample is the state of a durable queue. Growth is the change of its backlog in messages per
// second.
type QueueSample struct {
	adminapi.Queue
	Growth float64 `json:"growth"`
}

// TopTalkers lists the clients and topics with the most messages, busiest first.
type TopTalkers struct {
	Clients []adminapi.Busy `json:"busy_clients"`
	Topics  []adminapi.Busy `json:"busy_topics"`
}

// MeasureTopTalkers makes the node measure its busiest clients and topics. It blocks for the given
// duration, clamped to between 1 and 10 seconds.
func MeasureTopTalkers(ctx context.Context, node AdminClient, duration time.Duration) (b TopTalkers, err error) {
	seconds := max(1, min(10, int(duration.Seconds())))
	var clients, topics adminapi.Page[adminapi.Busy]
	ended := make(chan error, 1)
	go func() { // exits when Get returns; both requests share one measurement
		ended <- node.Get(ctx, fmt.Sprintf("/api/v1/busiest?by=clients&seconds=%d", seconds), &clients)
	}()
	err = node.Get(ctx, fmt.Sprintf("/api/v1/busiest?by=topics&seconds=%d", seconds), &topics)
	return TopTalkers{clients.Items, topics.Items}, errors.Join(<-ended, err)
}

// AdminClient is a client for a node's admin API.
type AdminClient interface {
	// Get sends a GET request and decodes the JSON response.
	Get(ctx context.Context, path string, into any) error
	// Metrics returns the node's metrics in the Prometheus text format.
	Metrics(ctx context.Context) (io.ReadCloser, error)
}

// Sampler takes samples of a node. It is not safe for concurrent use.
type Sampler struct {
	Node AdminClient

	last     *metricTotals
	overview *adminapi.Overview // previous overview of a cluster
	sampled  time.Time          // time of the previous sample
	depths   map[string]uint64  // queue depths in the previous sample
}

// Sample queries the node and returns a new sample. The rates of the first sample are zero.
func (s *Sampler) Sample(ctx context.Context) (*Sample, error) {
	var o adminapi.Overview
	if err := s.Node.Get(ctx, "/api/v1/overview", &o); err != nil {
		return nil, err
	}
	x, err := s.measure(ctx, &o)
	if err != nil {
		return nil, err
	}
	if x.Queues, err = s.queues(ctx, x.Time.Sub(cmp.Or(s.sampled, x.Time))); err != nil {
		return nil, err
	}
	x.Alarms, x.Latency = o.Alarms, o.Latency
	x.Missing = o.Missing
	s.sampled = x.Time
	var c adminapi.Cluster
	if s.Node.Get(ctx, "/api/v1/cluster", &c) == nil { // fails on a standalone node
		x.Nodes = c.Nodes
	}
	return x, nil
}

// measure returns a sample with the current counts and rates. It reads them from the metrics on a
// standalone node, and from the overview in a cluster.
func (s *Sampler) measure(ctx context.Context, o *adminapi.Overview) (*Sample, error) {
	if len(o.Nodes) > 0 {
		return s.measureCluster(o), nil
	}
	r, err := s.Node.Metrics(ctx)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	now, err := readTotals(r)
	if err != nil {
		return nil, err
	}
	x := now.sample()
	x.Rates, s.last = ratesOf(cmp.Or(s.last, now), now), now
	return x, nil
}

func (s *Sampler) measureCluster(o *adminapi.Overview) *Sample {
	x := &Sample{
		Time: time.Now(), Node: o.Node, Version: o.Version, Connections: o.Connections, Connected: o.Clients, Sessions: o.Sessions,
		Subscriptions: o.Subscriptions, Retained: o.RetainedMessages, Dropped: o.Dropped, Refused: o.Refused, Load: o.Nodes,
	}
	x.Memory.Used, x.Memory.Limit = o.Memory.Used, o.Memory.Limit
	x.Disk.Free = o.Disk.Free
	x.Disk.MinFree = o.Disk.MinFree
	x.Disk.Full = o.Disk.Full
	// Rates are computed from the difference between two samples' totals. That difference is
	// meaningful only if both samples cover the same nodes and none of them has restarted.
	sameProcess := func(a, b adminapi.NodeSummary) bool { return a.Name == b.Name && a.Started == b.Started }
	if before := s.overview; before != nil && slices.EqualFunc(before.Nodes, o.Nodes, sameProcess) {
		rate := func(name string) float64 {
			return float64(o.Totals[name]-before.Totals[name]) / x.Time.Sub(s.sampled).Seconds()
		}
		x.Rates = Rates{
			MessagesIn: rate("messages_in"), MessagesOut: rate("messages_out"), BytesIn: rate("bytes_in"), BytesOut: rate("bytes_out"),
			Connects: rate("connects"), QueueIn: rate("queue_in"), QueueOut: rate("queue_out"), Dropped: rate("dropped"), Refused: rate("refused"),
		}
	}
	s.overview = o
	return x
}

// sample builds a Sample, without rates, from the scraped metrics.
func (t *metricTotals) sample() *Sample {
	n := func(name string) uint64 { return uint64(t.sum(name)) }
	x := &Sample{
		Time: t.at, Node: t.label("info", "node"), Version: t.label("info", "version"), Started: t.started(),
		Connections: n("connections"), Connected: n("clients_connected"), Sessions: n("sessions"), Subscriptions: n("subscriptions"), Retained: n("retained_messages"),
		Dropped: map[string]uint64{}, Refused: map[string]uint64{"publish": n("publishes_refused_total")},
	}
	x.Memory.Used, x.Memory.Limit = n("memory_in_use_bytes"), n("memory_limit_bytes")
	x.Disk.Free, x.Disk.MinFree, x.Disk.Full = n("disk_free_bytes"), n("disk_min_free_bytes"), n("log_full") > 0
	for reason, v := range t.byLabel("messages_dropped_total") {
		x.Dropped[reason] = uint64(v)
	}
	for _, name := range []string{"connects_refused_total", "connections_refused_total"} {
		for reason, v := range t.byLabel(name) {
			x.Refused[reason] += uint64(v)
		}
	}
	return x
}

func ratesOf(a, b *metricTotals) Rates {
	seconds := b.at.Sub(a.at).Seconds()
	rate := func(names ...string) (r float64) {
		if seconds <= 0 {
			return 0
		}
		for _, name := range names {
			r += (b.sum(name) - a.sum(name)) / seconds
		}
		return max(r, 0) // counters reset when the node restarts
	}
	way := func(name, way string) float64 {
		if seconds <= 0 {
			return 0
		}
		return max((b.byLabel(name)[way]-a.byLabel(name)[way])/seconds, 0)
	}
	return Rates{
		MessagesIn: rate("publishes_received_total"), MessagesOut: rate("publishes_sent_total"),
		BytesIn: way("bytes_total", "received"), BytesOut: way("bytes_total", "sent"), Connects: rate("connects_total"),
		QueueIn: rate("queue_stored_total"), QueueOut: rate("queue_settled_total"), Dropped: rate("messages_dropped_total"),
		Refused: rate("publishes_refused_total", "connects_refused_total", "connections_refused_total"),
	}
}

// queues returns all queues, largest backlog first. interval is the time elapsed after the previous
// sample, and is used to compute each queue's Growth.
func (s *Sampler) queues(ctx context.Context, interval time.Duration) ([]QueueSample, error) {
	all, depths := []QueueSample{}, map[string]uint64{}
	for path := "/api/v1/queues?limit=1000"; ; {
		var page adminapi.Page[adminapi.Queue]
		if err := s.Node.Get(ctx, path, &page); err != nil {
			return nil, err
		}
		for _, q := range page.Items {
			depths[q.Name] = q.Depth
			x := QueueSample{Queue: q}
			if before, ok := s.depths[q.Name]; ok && interval > 0 {
				x.Growth = (float64(q.Depth) - float64(before)) / interval.Seconds()
			}
			all = append(all, x)
		}
		if page.Next == "" {
			break
		}
		path = "/api/v1/queues?limit=1000&after=" + url.QueryEscape(page.Next)
	}
	s.depths = depths
	slices.SortFunc(all, func(a, b QueueSample) int { return cmp.Or(cmp.Compare(b.Depth, a.Depth), cmp.Compare(a.Name, b.Name)) })
	return all, nil
}

// keysByCount returns the keys with a nonzero count, highest count first.
func keysByCount(counts map[string]uint64) []string {
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(counts)), func(k string) bool { return counts[k] == 0 })
	slices.SortFunc(keys, func(a, b string) int { return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(a, b)) })
	return keys
}
