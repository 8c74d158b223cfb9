package adminapi

import (
	"encoding/json"
	"math"
	"strconv"
)

// Dismissal selects the alarms to dismiss.
type Dismissal struct {
	Subject string `json:"subject,omitempty" doc:"Subject of the alarm. If it is omitted, all messages_lost alarms are dismissed."`
}

// Dismissed is the result of a dismissal.
type Dismissed struct {
	Alarms int `json:"alarms" doc:"Number of alarms that were dismissed."`
}

// DiskUsage describes what uses the disks of the nodes.
type DiskUsage struct {
	Nodes   []NodeDiskUsage `json:"nodes" doc:"The nodes, sorted by name."`
	Missing []string        `json:"missing,omitempty" doc:"Cluster nodes that did not respond."`
}

// NodeDiskUsage describes what uses the disk of one node. All sizes are in bytes.
type NodeDiskUsage struct {
	Node string `json:"node"`
	Disk
	Used    int64            `json:"used" doc:"Size of the node's write-ahead log and session store, in bytes."`
	Kinds   map[string]int64 `json:"kinds" doc:"The parts of 'used' by kind of data, in bytes. The keys are the values of an item's 'kind'."`
	Items   []DiskUsageItem  `json:"items" doc:"The parts of 'used', largest first. Empty ones are not listed."`
	Omitted int              `json:"omitted,omitempty" doc:"Number of smaller items that the parameter 'limit' has excluded."`
}

// DiskUsageItem is the disk space of one queue, backlog or connector, or of a whole other kind.
type DiskUsageItem struct {
	Kind    string `json:"kind" enum:"queue,backlog,connector,sessions,retained,history,reclaimable" doc:"Kind of data. 'backlog': the backlog of a shared subscription group. 'reclaimable': deleted data that waits to be freed, and log space that is allocated for reuse."`
	Name    string `json:"name,omitempty" doc:"Name of the queue, the shared subscription or the connector."`
	Bytes   int64  `json:"bytes" doc:"Estimated disk space on this node, in bytes."`
	Command string `json:"command,omitempty" example:"millrace queue purge orders" doc:"Command that permanently deletes the messages. A word in capitals is a placeholder."`
}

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

// NodeSummary describes one node in the overview of a cluster.
type NodeSummary struct {
	Name        string     `json:"name"`
	Zone        string     `json:"zone,omitempty"`
	Version     string     `json:"version"`
	Started     string     `json:"started" format:"date-time"`
	Ready       bool       `json:"ready"`
	Clients     uint64     `json:"clients" doc:"Number of connected clients whose sessions the node serves."`
	Connections uint64     `json:"connections" doc:"Number of open connections to the node."`
	MessagesIn  float64    `json:"messages_in" doc:"Messages received per second."`
	MessagesOut float64    `json:"messages_out" doc:"Messages sent per second."`
	Latency     Latency    `json:"latency"`
	Memory      Memory     `json:"memory"`
	Disk        Disk       `json:"disk"`
	Listeners   []Listener `json:"listeners,omitempty"`
}

// TimelineEvent is something that happened to a cluster.
type TimelineEvent struct {
	Time     string   `json:"time" format:"date-time"`
	Kind     string   `json:"kind" enum:"alarm,node,backlog,config,admin"`
	Code     string   `json:"code,omitempty" doc:"Code of the alarm."`
	Severity string   `json:"severity,omitempty" enum:"critical,warning" doc:"Omitted unless the event is the start of a problem."`
	Subject  string   `json:"subject,omitempty" doc:"The subject of the alarm, the node that changed, the caller who made the change, or the group whose backlog was deleted."`
	Text     string   `json:"text"`
	Nodes    []string `json:"nodes,omitempty" doc:"Nodes that recorded the event. Only set in a cluster."`
	Impact   *Impact  `json:"impact,omitempty" doc:"Duration and effect of a node's failure or stop, or of an alarm."`

	// MeasureImpact is set on the node that measures the outage.
	MeasureImpact func() *Impact `json:"-"`
}

// Impact is the effect of the outage or alarm that begins with a TimelineEvent. For a start after a
// crash, it is the effect of that crash.
type Impact struct {
	Seconds      int64   `json:"seconds" doc:"Duration, to be read with 'bound'."`
	Bound        string  `json:"bound" enum:"about,at least,at most" doc:"'at least': the outage continues, or no node has seen its end. 'at most': the time of a crash is not known."`
	Clients      *int    `json:"clients,omitempty" doc:"Number of clients that were disconnected. Omitted if unknown."`
	ExactClients bool    `json:"exact_clients,omitempty" doc:"Whether the node counted its clients when it stopped. Otherwise 'clients' is its last reported count."`
	Dropped      *uint64 `json:"dropped,omitempty" doc:"Estimated number of messages dropped meanwhile: from the queue of an alarm about a queue or connector, otherwise by the running nodes for any reason. Omitted if unknown."`
	Text         string  `json:"text,omitempty" doc:"The other fields as a phrase."`
}

// TraceQuery selects the events that a trace records. An event must match all fields that are set.
type TraceQuery struct {
	Client  string `json:"client,omitempty" doc:"Client ID. Traces the client's actions, the messages it receives, and the delivery of the messages it publishes."`
	Topic   string `json:"topic,omitempty" doc:"Topic filter to trace."`
	Address string `json:"address,omitempty" doc:"Client IP address or network to trace, such as 10.0.0.0/8."`
}

// NewTrace is the body of a request to start a trace.
type NewTrace struct {
	TraceQuery
	Node     string `json:"node,omitempty" doc:"Node on which to run the trace. By default, the trace covers all cluster nodes that are running when the trace starts."`
	Duration string `json:"lasting,omitempty" doc:"Duration of the trace. The default is 5m and the maximum is 1h."`
}

// Trace describes a time-limited recording of broker events.
type Trace struct {
	ID int `json:"id"`
	TraceQuery
	Ends    string   `json:"ends" format:"date-time"`
	Ended   bool     `json:"ended"`
	Records uint64   `json:"records"`
	Lost    uint64   `json:"lost" doc:"Number of records discarded because the trace buffer was full. The oldest records are discarded first."`
	Missing []string `json:"missing,omitempty" doc:"Cluster nodes on which the trace did not start. Only set in the response to the request that starts the trace."`
}

// TraceRecord is one event in a trace.
type TraceRecord struct {
	Seq      uint64 `json:"seq"`
	Time     string `json:"time" format:"date-time"`
	Event    string `json:"event" doc:"Type of event. Client events: 'connected', 'disconnected', 'connect_refused' (the broker refused a CONNECT), 'connection_refused' (the broker closed the connection because of a client error), 'subscribed' and 'subscribe_refused'. Message events: 'publish' (the broker received the message), 'publish_refused', 'matched' (the broker looked up matching subscriptions), 'denied' (a subscriber is not authorized to receive the message), 'sent', 'queued', 'dropped', 'acknowledged' (a subscriber acknowledged the message) and 'answered' (the broker responded to the publisher)."`
	Client   string `json:"client,omitempty"`
	Address  string `json:"address,omitempty"`
	Topic    string `json:"topic,omitempty" doc:"Topic of the message, or topic filter of the subscription. Long values are truncated."`
	QoS      int    `json:"qos"`
	PacketID int    `json:"packet_id,omitempty"`
	Code     int    `json:"code" doc:"MQTT 5.0 reason code."`
	Reason   string `json:"reason,omitempty" doc:"Name of the reason code. Omitted for Success (0x00)."`
	Detail   string `json:"detail,omitempty"`
	Node     string `json:"node,omitempty" doc:"Node that recorded the event. Only set in a cluster, where each node numbers its records separately."`
}

// TraceRecords is a page of the records of a trace.
type TraceRecords struct {
	Items   []TraceRecord `json:"items"`
	Next    uint64        `json:"next" doc:"Value to pass as the 'after' parameter of the next request. If the trace runs on several nodes, use 'cursor' instead."`
	Cursor  string        `json:"cursor" doc:"Value to pass as the 'cursor' parameter of the next request."`
	Skipped uint64        `json:"skipped,omitempty" doc:"Number of earlier records that were discarded before you could read them."`
	Missing []string      `json:"missing,omitempty" doc:"Cluster nodes that did not respond."`
	Ended   bool          `json:"ended" doc:"Whether the trace has ended and all its records have been returned."`
}

// Busy holds the per-second traffic rates of one of the busiest clients or topics.
type Busy struct {
	Name        string  `json:"name" doc:"Client ID or topic. Long values are truncated."`
	MessagesIn  float64 `json:"messages_in" doc:"Messages published per second."`
	MessagesOut float64 `json:"messages_out" doc:"Messages delivered per second."`
	BytesIn     float64 `json:"bytes_in" doc:"Payload bytes published per second."`
	BytesOut    float64 `json:"bytes_out"`
}
