package admin

import (
	"context"
	"encoding/json"
	"math"
	"strconv"

	"github.com/millrace-mq/millrace/internal/node/monitor"
	"github.com/millrace-mq/millrace/internal/platform/memory"
)

// Overview summarizes the health and activity of a node or of all nodes of a cluster.
type Overview struct {
	Node           string `json:"node"`
	Version        string `json:"version"`
	Started        string `json:"started" format:"date-time"`
	Now            string `json:"now" format:"date-time"`
	Ready          bool   `json:"ready" doc:"Whether the node is ready for clients."`
	NotReadyReason string `json:"trouble,omitempty" doc:"Reason why the node is not ready."`

	Connections      uint64 `json:"connections" doc:"Number of open connections, including those that have not sent CONNECT yet."`
	Clients          uint64 `json:"clients" doc:"Number of connected clients."`
	Sessions         uint64 `json:"sessions" doc:"Number of sessions, including those of offline clients."`
	Subscriptions    uint64 `json:"subscriptions"`
	RetainedMessages uint64 `json:"retained_messages"`
	RetainedBytes    uint64 `json:"retained_bytes"`

	Queues  QueueTotals        `json:"queues"`
	Rates   map[string]float64 `json:"rates" doc:"Rates per second over the last 10 seconds. The keys are messages_in, messages_out, bytes_in, bytes_out, connects, queue_in, queue_out, dropped, refused."`
	Totals  map[string]uint64  `json:"totals" doc:"Totals since the node started, with the same keys as the 'rates' field. Use the totals to compute rates over other intervals."`
	Latency Latency            `json:"latency"`
	Memory  Memory             `json:"memory"`
	Disk    Disk               `json:"disk"`
	Dropped map[string]uint64  `json:"dropped" doc:"Accepted messages that were discarded since the node started, by reason."`
	Refused map[string]uint64  `json:"refused" doc:"Number of refused connection attempts and rejected publishes since the node started. Connection attempts are counted by reason."`

	Listeners []Listener `json:"listeners"`
	Alarms    []Alarm    `json:"alarms"`

	Nodes    []NodeSummary    `json:"nodes,omitempty" doc:"The nodes that the overview covers. Only set in a cluster. In a cluster, the overview adds up the counts, rates and memory use of these nodes, and reports the highest latency of any node. The 'disk' field describes the node with the least free space. The fields 'node', 'version', 'started' and 'ready' describe the responding node."`
	Standbys []ClusterStandby `json:"standbys,omitempty" doc:"The standbys, as seen by the responding node."`
	Missing  []string         `json:"missing,omitempty" doc:"Cluster nodes that did not respond. The overview does not include their data."`
}

// QueueTotals holds totals over the durable queues on this node.
type QueueTotals struct {
	Count         uint64 `json:"count"`
	Messages      uint64 `json:"messages" doc:"Total backlog of all queues and shared subscription groups. A queue's backlog is the number of messages that its slowest consumer group has not finished processing."`
	Bytes         uint64 `json:"bytes"`
	Groups        uint64 `json:"groups" doc:"Backlogs of shared subscription groups. In a cluster, a node counts those that it leads."`
	GroupMessages uint64 `json:"group_messages" doc:"Messages in those backlogs."`
	GroupBytes    uint64 `json:"group_bytes"`
}

// Latency holds the node's internal delays over the last 10 seconds, in milliseconds.
type Latency struct {
	Loops    float64     `json:"loops" doc:"Mean queueing delay of the busiest event loop, in milliseconds."`
	Ack      Percentiles `json:"ack" doc:"Time from reading a QoS 1 or 2 message to acknowledging it."`
	Delivery Percentiles `json:"delivery" doc:"Time from reading a message to passing it to a subscriber's connection."`
	Disk     Percentiles `json:"disk" doc:"Time that a disk sync takes."`
}

// Percentiles describes a latency in milliseconds. Both values are 0 if nothing was measured.
type Percentiles struct {
	P50 float64 `json:"p50" doc:"Median, in milliseconds. 0 if nothing was measured."`
	P99 float64 `json:"p99" doc:"99th percentile, in milliseconds. 0 if nothing was measured."`
}

func newLatency(l monitor.Latencies) Latency {
	convert := func(p monitor.Percentiles) Percentiles {
		return Percentiles{monitor.Milliseconds(p.P50), monitor.Milliseconds(p.P99)}
	}
	return Latency{monitor.Milliseconds(l.LoopWait), convert(l.Ack), convert(l.Delivery), convert(l.Disk)}
}

// slowest returns the higher of each value.
func (l Latency) slowest(other Latency) Latency {
	higher := func(a, b Percentiles) Percentiles { return Percentiles{max(a.P50, b.P50), max(a.P99, b.P99)} }
	return Latency{max(l.Loops, other.Loops), higher(l.Ack, other.Ack), higher(l.Delivery, other.Delivery), higher(l.Disk, other.Disk)}
}

// Memory describes the heap usage of the process, in bytes.
type Memory struct {
	Used     uint64 `json:"used" doc:"Heap in use at the last garbage collection, in bytes."`
	Resident uint64 `json:"resident" doc:"Resident set size (RSS) of the process, in bytes. 0 if the system does not report it."`
	Limit    uint64 `json:"limit" doc:"Memory limit (node.memory_limit) in bytes. 0 means no limit."`
}

// Disk describes the free space on the disk of the data directory, in bytes.
type Disk struct {
	Free    uint64 `json:"free"`
	MinFree uint64 `json:"min_free" doc:"Minimum free disk space (storage.min_free), in bytes."`
	Full    bool   `json:"full" doc:"Whether the node treats the disk as full. While this is true, the node rejects messages that need to be stored."`
}

// Listener is an address that clients connect to.
type Listener struct {
	Name        string `json:"name"`
	Type        string `json:"type" enum:"mqtt,mqtts,ws,wss,unix"`
	Address     string `json:"address"`
	Path        string `json:"path,omitempty" doc:"URL path, for WebSocket listeners."`
	Connections int    `json:"connections"`
}

// Alarm is a condition that needs an operator's attention.
type Alarm struct {
	Code     string   `json:"code" doc:"Machine-readable alarm code: disk_failed, disk_full, disk_low, disk_slow, link_slow, tables_failing, data_damaged, data_repaired, data_quarantined, memory, loop_lag, overloaded, cpu_throttled, connect_overload, crl_stale, access_source_failing, messages_lost, unmatched_messages, queue_full, queue_grows, no_members, qos0_consumers, dead_letters, dead_letters_full, group_backlog, client_backlog, sessions_full, certificate, contested_client, denied_client, losing_client, slow_client, stuck_client, connector_waits, connector_lost_rows, connector_shared_progress, node_down, node_lagging, no_quorum, too_few_nodes, standby_behind, drill, other_cluster, config_not_in_effect, config_unapplied, feature_unavailable, restart_required."`
	Severity string   `json:"severity" enum:"critical,warning"`
	Subject  string   `json:"subject,omitempty" doc:"Name of the affected queue, client, connector, listener or node."`
	Text     string   `json:"text"`
	Since    string   `json:"since" format:"date-time" doc:"Time when the condition began, accurate to 10 seconds. With thousands of queue partitions, it can be up to a minute late."`
	Nodes    []string `json:"nodes,omitempty" doc:"Nodes that raise the alarm. Only set in a cluster."`
}

// History holds time series of the main metrics or of a queue, sampled at a fixed interval.
type History struct {
	Start   string             `json:"start" format:"date-time"`
	Step    int64              `json:"step" doc:"Interval between points, in seconds."`
	Series  map[string][]Point `json:"series" doc:"Time series, keyed by name. The names are the keys of the overview's 'rates' field, plus connections, clients, memory_used, disk_free, queue_messages, loop_latency, and ack_latency, delivery_latency and disk_latency with the suffixes _p50 and _p99. A cluster also has 'nodes', the number of nodes that measured the point. A queue has depth, messages_in, messages_out and received instead. A point is null if no measurement was taken."`
	Missing []string           `json:"missing,omitempty" doc:"Cluster nodes that did not respond. The series still include their past values, from another node's copy."`
}

// Point is one value of a time series: the mean over its interval, or NaN if nothing was measured.
type Point float32

// MarshalJSON implements json.Marshaler.
func (p Point) MarshalJSON() ([]byte, error) {
	if p != p {
		return []byte("null"), nil
	}
	return strconv.AppendFloat(nil, float64(p), 'g', 6, 32), nil
}

// UnmarshalJSON implements json.Unmarshaler.
func (p *Point) UnmarshalJSON(text []byte) error {
	*p = Point(math.NaN())
	return json.Unmarshal(text, (*float32)(p)) // null leaves the value unchanged
}

func (a *api) registerMonitorEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "overview", role: Viewer, summary: "Get the health, activity and active alarms of the cluster or of one node"}, a.overview)
	registerJSON(a, endpoint{request: "POST " + prefix + "alarms/dismiss", role: Operator, summary: "Dismiss the alarms about lost messages"}, a.dismissAlarms)
	registerJSON(a, endpoint{request: "GET " + prefix + "disk", role: Viewer, summary: "Get the disk usage of each node by queue, backlog, connector and other data"}, a.diskUsage)
	registerJSON(a, endpoint{request: "GET " + prefix + "timeline", role: Viewer, summary: "List past alarms and node changes, newest first; for an admin, also versions of the settings and admin actions"}, a.listTimeline)
	registerJSON(a, endpoint{request: "GET " + prefix + "explain", role: Viewer, summary: "Explain why a client was refused or disconnected, or what happened to a message"}, a.explain)
	registerJSON(a, endpoint{request: "GET " + prefix + "history", role: Viewer, summary: "Get metric time series"}, a.timeSeries)
	registerJSON(a, endpoint{request: "GET " + prefix + "queues/{queue}/history", role: Viewer, summary: "Get the time series of a queue's depth and message rates"}, a.queueTimeSeries)
}

// nodeOverview is one node's part of the overview.
type nodeOverview struct {
	Overview
	Zone string
}

func (nc *NodeComponents) localOverview(context.Context, *struct{}) (*nodeOverview, error) {
	r, state := nc.Monitor.Report(), nc.Broker.State()
	s := &r.Sample
	o := Overview{
		Node: nc.Name, Version: nc.Version, Started: nc.date(r.Started), Now: nc.date(nc.Clock.Now()), Ready: true,
		Connections: state.Connections, Clients: state.Clients, Sessions: state.Sessions, Subscriptions: state.Subscriptions,
		RetainedMessages: state.RetainedMessages, RetainedBytes: state.RetainedBytes,
		Rates: r.Rates, Totals: r.Totals, Dropped: s.ByReason("Dropped"), Refused: s.ByReason("ConnectsRefused"),
		Queues:    QueueTotals{Count: s.Queues, Messages: s.QueueDepth, Bytes: s.QueueBytes, Groups: s.SharedBacklogs, GroupMessages: s.SharedMessages, GroupBytes: s.SharedMessageBytes},
		Latency:   newLatency(r.Latencies),
		Memory:    Memory{Used: s.MemoryInUse, Resident: memory.Resident(), Limit: s.MemoryLimit},
		Disk:      Disk{Free: s.DiskFree, MinFree: s.DiskMinFree, Full: s.LogFull == 1},
		Listeners: []Listener{}, Alarms: []Alarm{},
	}
	o.Refused["publish"] = s.PublishRefused
	if err := nc.CheckReady(); err != nil {
		o.Ready, o.NotReadyReason = false, err.Error()
	}
	for _, l := range nc.Listeners.Listeners() {
		o.Listeners = append(o.Listeners, Listener{
			Name: l.Name(), Type: string(l.Type()), Address: l.Addr().String(), Path: l.Path(), Connections: l.Connections(),
		})
	}
	for _, x := range r.Alarms {
		o.Alarms = append(o.Alarms, Alarm{Code: x.Code, Severity: x.Severity, Subject: x.Subject, Text: x.Text, Since: nc.date(x.Since)})
	}
	return &nodeOverview{o, nc.Zone}, nil
}
