package metrics

import (
	"github.com/millrace-mq/millrace/internal/platform/latency"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
)

// Sample holds the state of a node at one moment and its totals since startup. Each field is one
// metric. The struct tags give the metric's name and help text. For arrays and maps, they also give
// the labels and label values. A metric whose name ends in _total is a counter, a
// latency.Distribution is a histogram, and any other is a gauge. A field with the tag unit holds a
// duration in that unit, and is exposed in seconds.
type Sample struct {
	Connections uint64 `metric:"connections" help:"Open connections, including those that have not sent CONNECT yet."`
	Clients     uint64 `metric:"clients_connected" help:"Connected clients."`
	Sessions    uint64 `metric:"sessions" help:"Sessions, including those of offline clients."`

	Alarms map[[3]string]uint64 `metric:"alarms" label:"code,severity,subject" help:"Active alarms of the node. The 'subject' label names the queue, group, connector, listener or node. Alarms about clients have no subject, and are counted per code. A series exists only while its alarm is active."`

	LoadingShards uint64 `metric:"session_shards_loading" help:"Session shards that this node serves while it still loads their sessions. Until this is 0, the counts of sessions and subscriptions are incomplete."`

	ListenerConnections map[string]uint64 `metric:"listener_connections" label:"listener" help:"Open connections per listener."`
	ListenerRefused     map[string]uint64 `metric:"listener_refused_total" label:"listener" help:"Connections that a listener closed before receiving CONNECT."`
	CertificateLeft     map[string]uint64 `metric:"listener_certificate_seconds_left" label:"listener" help:"Seconds until the listener's TLS certificate expires; 0 if it has expired. Reported only for TLS listeners."`
	Refused             [7]uint64         `metric:"connections_refused_total" label:"reason" values:"limit,descriptors,proxy_header,tls,websocket,timeout,overload" help:"Connections closed before CONNECT, by reason. 'limit': limits.max_connections or the listener's connection limit was reached. 'descriptors': out of file descriptors or memory. 'proxy_header': invalid PROXY protocol header. 'tls': the TLS handshake failed. 'websocket': invalid WebSocket request. 'timeout': the handshake timed out. 'overload': the queue of TLS handshakes was full."`

	TLSHandshakes     [2]uint64 `metric:"tls_handshakes_total" label:"kind" values:"full,resumed" help:"Completed TLS handshakes with clients. The 'kind' label separates full handshakes from resumed TLS sessions."`
	ConnectQueue      uint64    `metric:"connect_queue_length" help:"TLS handshakes and password checks that are waiting for a free CPU core."`
	ConnectsWaiting   uint64    `metric:"connects_waiting" help:"Authenticated clients that wait to be accepted, so that connected clients are not delayed."`
	ConnectsDelayed   uint64    `metric:"connects_delayed_total" help:"Authenticated clients that had to wait to be accepted."`
	AdmissionLag      uint64    `metric:"admission_lag_seconds" unit:"us" help:"Highest recent wait in an event loop, a Raft worker, the session store or a link to another node. The node slows new connections while it exceeds 25 ms. It is 0 while few clients connect and no failover is in progress."`
	BackgroundTasks   uint64    `metric:"background_tasks_waiting" help:"Tasks that yield to the traffic of connected clients after a failover, such as will messages."`
	LoginsPending     uint64    `metric:"logins_pending" help:"Clients whose authentication is queued or in progress. When this number reaches 4,096, additional clients are refused and must retry."`
	ConnectsAbandoned [2]uint64 `metric:"connects_abandoned_total" label:"stage" values:"tls,login" help:"Connections that closed while they waited for their TLS handshake or authentication, usually because the client timed out."`
	ConnectsShed      [2]uint64 `metric:"connects_shed_total" label:"stage" values:"tls,login" help:"Connections that the node closed because it was overloaded, by stage. 'tls': queued TLS handshakes reached their memory limit, one eighth of node.memory_limit. 'login': too many clients were waiting for authentication, or authentication timed out."`

	PublishersWaiting uint64 `metric:"publishers_waiting" help:"Publishers whose next message stays unread, because the broker finishes earlier work first."`
	PublisherWaits    uint64 `metric:"publisher_waits_total" help:"Times that a publisher has begun to wait."`
	PublisherWaitTime uint64 `metric:"publisher_wait_seconds_total" unit:"us" help:"Time that all publishers together have waited. Divide its rate by that of millrace_publisher_waits_total for the mean wait."`
	QueuesBehind      uint64 `metric:"queues_behind" help:"Queues and backlogs whose publishers were slowed in the last 10 seconds, because the broker could not deliver faster. If a backlog grows while this is 0, its consumers are behind."`
	ThrottledPeriods  uint64 `metric:"cpu_throttled_periods_total" help:"Scheduling periods, usually of 100 ms, in which the node has reached the CPU limit of its container."`
	ThrottledTime     uint64 `metric:"cpu_throttled_seconds_total" unit:"us" help:"Time for which the CPU limit has stopped the node, summed over the CPUs."`

	Connects        [2]uint64            `metric:"connects_total" label:"result" values:"accepted,refused" help:"CONNECT packets processed, by result."`
	ConnectsRefused [5]uint64            `metric:"connects_refused_total" label:"reason" values:"password,not_authorized,client_id,no_answer,other" help:"CONNECT packets refused, by reason. 'password': the user is unknown, or the password or token is wrong. 'not_authorized': a required user name is missing, the will message is not allowed, or the certificate is revoked. 'client_id': the client ID is invalid or belongs to another user. 'no_answer': authentication did not complete in time; the client should retry."`
	Disconnects     [10]uint64           `metric:"disconnects_total" label:"cause" values:"lost,disconnect,taken_over,keep_alive_timeout,protocol_error,over_limit,server_shutdown,kicked,redirected,removed" help:"Client disconnections, by cause. 'lost': the network failed, or the client closed the connection without DISCONNECT. 'kicked': an operator disconnected the client. 'removed': the broker deleted the session because its subscriptions used too much memory."`
	Takeovers       uint64               `metric:"takeovers_total" help:"Connections closed because another connection took over their session."`
	QuotasMet       map[[2]string]uint64 `metric:"quotas_met_total" label:"quota,limit" help:"Times that a client reached a quota limit, by quota name and limit. At max_connections or max_queues, the broker refuses the request. At connect_rate, the connection is delayed or the client must retry. At message_rate or byte_rate, the broker pauses reading from the client."`

	AccessRequests map[string]uint64 `metric:"access_requests_total" label:"source" help:"Requests to an HTTP service or PostgreSQL for authentication or authorization. Cached answers are not counted."`
	AccessFailures map[string]uint64 `metric:"access_request_failures_total" label:"source" help:"Requests for authentication or authorization that failed or timed out. A denial is not a failure."`

	TenantClients  map[string]uint64    `metric:"tenant_clients" label:"tenant" help:"Connected clients of a tenant whose sessions this node serves. After the first 100 tenants, the rest share the label (other)."`
	TenantMessages map[[2]string]uint64 `metric:"tenant_messages_total" label:"tenant,direction" help:"Messages received from (in) and sent to (out) a tenant's clients."`
	TenantBytes    map[[2]string]uint64 `metric:"tenant_payload_bytes_total" label:"tenant,direction" help:"Payload bytes received from (in) and sent to (out) a tenant's clients."`

	ProtocolErrors    uint64 `metric:"protocol_errors_total" help:"Connections closed because the client violated the protocol."`
	KeepAliveTimeouts uint64 `metric:"keep_alive_timeouts_total" help:"Connections closed because the client sent nothing for 1.5 times its keep alive interval."`

	SessionsCreated  uint64 `metric:"sessions_created_total" help:"Sessions created."`
	SessionsResumed  uint64 `metric:"sessions_resumed_total" help:"Sessions resumed by a reconnecting client."`
	Reattached       uint64 `metric:"reattached_total" help:"Connections to this node that stayed open when their session moved to another node."`
	ReattachFailures uint64 `metric:"reattach_failures_total" help:"Connections to this node that were closed because they could not be kept open when their session moved to another node."`
	SessionsExpired  uint64 `metric:"sessions_expired_total" help:"Sessions deleted because their expiry interval elapsed."`

	Bytes   [2]uint64 `metric:"bytes_total" label:"direction" values:"received,sent" help:"Bytes of MQTT packets received and sent."`
	Packets [2]uint64 `metric:"packets_total" label:"direction" values:"received,sent" help:"MQTT packets of all types received and sent."`

	NetworkCalls [2]uint64 `metric:"network_calls_total" label:"call" values:"read,write" help:"Read and write system calls on connections. Divide millrace_packets_total by this metric to get the number of packets per call. That ratio is low under light load and rises with load."`

	CoalescedWakeups uint64 `metric:"coalesced_wakeups_total" help:"Event loop wake-ups that were delayed by up to network.coalesce_interval, so that one wake-up could handle packets from many clients."`

	PublishesReceived [3]uint64 `metric:"publishes_received_total" label:"qos" values:"0,1,2" help:"PUBLISH packets received from clients."`
	PublishesSent     [3]uint64 `metric:"publishes_sent_total" label:"qos" values:"0,1,2" help:"PUBLISH packets sent to clients."`
	PublishBytes      [2]uint64 `metric:"publish_payload_bytes_total" label:"direction" values:"received,sent" help:"Payload bytes in PUBLISH packets."`
	PublishUnmatched  uint64    `metric:"publishes_unmatched_total" help:"Published messages that matched no subscription."`
	PublishRefused    uint64    `metric:"publishes_refused_total" help:"Publishes rejected by the broker, for example because of an ACL rule, a quota or an invalid topic."`

	Dropped [drop.Reasons]uint64 `metric:"messages_dropped_total" label:"reason" help:"Messages that the broker accepted and later discarded. A message is counted once for each destination, such as a subscriber or a queue, that lost the message. See 'Drop reasons' in the metrics reference."`

	AwaitingOwner uint64 `metric:"messages_awaiting_home" help:"QoS 1 and 2 messages published on this node that are waiting for a persistent session to fail over. The messages are delivered once a cluster node takes over the session. If the failover takes more than five seconds, the publisher is disconnected without an acknowledgement."`

	MemoryLimit   uint64    `metric:"memory_limit_bytes" help:"Memory limit of the process (node.memory_limit); 0 means no limit."`
	MemoryInUse   uint64    `metric:"memory_in_use_bytes" help:"Heap memory in use at the last garbage collection. Above three quarters of node.memory_limit, the broker frees caches and closes connections with large buffers. Above seven eighths, it refuses new work for persistent sessions."`
	MemoryReclaim [5]uint64 `metric:"memory_reclaimed_total" label:"from" values:"unread_output,unfinished_packets,unacknowledged_messages,waiting_messages,subscriptions" help:"Connections that the broker closed because the node was low on memory. The 'from' label shows what used most of that connection's memory. No persistent session loses a message. The node's log lists the affected clients."`

	Subscriptions  uint64 `metric:"subscriptions" help:"Current subscriptions across all sessions."`
	Subscribes     uint64 `metric:"subscribes_total" help:"Subscriptions made by clients, counted once per topic filter."`
	Unsubscribes   uint64 `metric:"unsubscribes_total" help:"Subscriptions removed by UNSUBSCRIBE, counted once per topic filter."`
	SharedMoved    uint64 `metric:"shared_moved_total" help:"Shared subscription messages reassigned to another group member because the original member left."`
	WillsPublished uint64 `metric:"wills_published_total" help:"Will messages published."`

	RetainedMessages uint64 `metric:"retained_messages" help:"Retained messages currently stored."`
	RetainedBytes    uint64 `metric:"retained_bytes" help:"Total size of the retained messages, including topics, properties and payloads."`
	RetainedSent     uint64 `metric:"retained_sent_total" help:"Retained messages sent to new subscriptions."`
	RetainedRefused  uint64 `metric:"retained_refused_total" help:"Messages not retained because limits.max_retained_messages or limits.max_retained_bytes was reached."`

	Queues          uint64 `metric:"queues" help:"Durable queues, including dead-letter queues."`
	QueuePartitions uint64 `metric:"queue_partitions" help:"Partitions of all durable queues on this node."`
	QueueDepth      uint64 `metric:"queue_depth" help:"Number of messages that count toward the max_depth limit, summed over all durable queues and backlogs of shared subscription groups."`
	QueueBytes      uint64 `metric:"queue_bytes" help:"Total size of the messages in all durable queues and backlogs of shared subscription groups."`
	QueueDropped    uint64 `metric:"queue_dropped_total" help:"Messages removed from durable queues by retention, overflow or purge since the queues were created."`
	// The per-queue and per-consumer-group metrics cover only the largest backlogs, because there
	// may be thousands of queues.
	OneQueueDepth       map[string]uint64    `metric:"one_queue_depth" label:"queue" help:"Number of messages in a durable queue that count toward its max_depth limit. Per-queue metrics cover the 100 queues with the most messages. Within those queues, per-group metrics cover the 1000 consumer groups with the highest lag."`
	OneQueueBytes       map[string]uint64    `metric:"one_queue_bytes" label:"queue" help:"Size of the messages in a durable queue."`
	OneQueueOldest      map[string]uint64    `metric:"one_queue_oldest_seconds" label:"queue" help:"Age of the oldest message in a durable queue; 0 if the queue is empty."`
	OneQueueDeadLetters map[string]uint64    `metric:"one_queue_dead_letters" label:"queue" help:"Messages in the dead-letter queue of a durable queue."`
	GroupLag            map[[2]string]uint64 `metric:"queue_group_lag" label:"queue,group" help:"Messages that a consumer group has not finished processing."`
	GroupOldest         map[[2]string]uint64 `metric:"queue_group_oldest_seconds" label:"queue,group" help:"Age of the oldest message that a consumer group has not finished processing; 0 if there is none."`
	GroupMembers        map[[2]string]uint64 `metric:"queue_group_members" label:"queue,group" help:"Connected consumers in a consumer group."`
	GroupDeadLetters    map[[2]string]uint64 `metric:"queue_group_dead_letters_total" label:"queue,group" help:"Messages that a consumer group has dead-lettered since the group was created or its read position was last moved."`

	SharedBacklogs     uint64            `metric:"shared_backlogs" help:"Backlogs of shared subscription groups that this node leads."`
	SharedMessages     uint64            `metric:"shared_backlog_messages" help:"Messages in all backlogs that this node leads."`
	SharedMessageBytes uint64            `metric:"shared_backlog_message_bytes" help:"Size of all backlogs that this node leads."`
	SharedDepth        map[string]uint64 `metric:"shared_backlog_depth" label:"group" help:"Messages in the backlog of a shared subscription group. A node reports the 100 largest backlogs that it leads."`
	SharedBytes        map[string]uint64 `metric:"shared_backlog_bytes" label:"group" help:"Size of the backlog of a shared subscription group."`
	SharedOldest       map[string]uint64 `metric:"shared_backlog_oldest_seconds" label:"group" help:"Age of the oldest message in the backlog of a shared subscription group; 0 if it is empty."`
	SharedMembers      map[string]uint64 `metric:"shared_backlog_members" label:"group" help:"Connected members of a shared subscription group that has a backlog."`

	HistoryMessages [2]uint64 `metric:"history_messages_total" label:"result" values:"stored,dropped" help:"Messages published on this node, by whether the message history stored them. 'dropped': not stored, because the disk could not keep up, the message was too large, or history.when_full, history.max_rate or history.topics excluded the message."`

	QueueStored    uint64 `metric:"queue_stored_total" help:"Messages accepted by durable queues. Includes messages that were discarded as duplicates because of their 'dedup-id' property."`
	QueueDelivered uint64 `metric:"queue_delivered_total" help:"Messages delivered from durable queues to consumers, including redeliveries."`
	QueueSettled   uint64 `metric:"queue_settled_total" help:"Messages from durable queues that consumers acknowledged, with any reason code."`

	ConnectorUp           map[string]uint64 `metric:"connector_up" label:"connector" help:"1 if all of the connector's connections on this node are up, otherwise 0. Reported only by nodes that lead a partition of the connector's queue, 'connector.NAME'. That queue's metrics show the connector's backlog."`
	ConnectorSent         map[string]uint64 `metric:"connector_sent_total" label:"connector" help:"Messages that this node sent through a connector and that the remote endpoint acknowledged."`
	ConnectorFiltered     map[string]uint64 `metric:"connector_filtered_total" label:"connector" help:"Messages that this node did not send through a connector because the connector's routes filtered them out."`
	ConnectorReceived     map[string]uint64 `metric:"connector_received_total" label:"connector" help:"Messages that this node received through a connector and published locally."`
	ConnectorSetAside     map[string]uint64 `metric:"connector_set_aside_total" label:"connector" help:"Messages that a connector could not deliver. Outbound messages that the remote endpoint rejected permanently are moved to 'connector.NAME.dlq'. Inbound messages that could not be published locally are moved to 'connector.NAME.refused'."`
	ConnectorBirthBytes   map[string]uint64 `metric:"connector_sparkplug_birth_bytes" label:"connector" help:"Memory that this node uses for the Sparkplug B birth certificates of a connector. Each partition evicts current certificates above 32 MiB."`
	ConnectorRewritten    map[string]uint64 `metric:"connector_messages_rewritten_total" label:"connector" help:"Messages that a connector wrote again because PostgreSQL had lost their rows, for example in a failover."`
	ConnectorLost         map[string]uint64 `metric:"connector_messages_lost_total" label:"connector" help:"Messages whose rows PostgreSQL lost and that the connector could not write again, because the queue no longer had them."`
	ConnectorSessionsLost map[string]uint64 `metric:"connector_sessions_lost_total" label:"connector" help:"Times that a connector reconnected and the remote broker reported that the connector's previous session no longer existed. Inbound messages may have been lost, and messages sent with exactly_once may have been duplicated. Some brokers never report a session."`

	ClusterNodes         [2]uint64            `metric:"cluster_nodes" label:"state" values:"up,down" help:"Number of cluster nodes that this node is connected to ('up') or not connected to ('down'). This node counts itself as 'up'. All cluster metrics are 0 or absent on a standalone node. The 'node' label of other cluster metrics holds the peer's name."`
	PartitionsLed        uint64               `metric:"cluster_partitions_led" help:"Partitions of durable queues that this node leads."`
	PartitionsLeaderless uint64               `metric:"cluster_partitions_without_leader" help:"Partitions of durable queues with no leader known to this node. Publishes to them wait for up to five seconds and are then rejected."`
	GroupsWithoutQuorum  uint64               `metric:"cluster_groups_without_quorum" help:"Raft groups that have had no leader or no quorum for about three seconds, as seen by this node. Raft groups replicate queue partitions, sessions and cluster metadata."`
	Elections            uint64               `metric:"cluster_elections_total" help:"Times that this node became the leader of a partition or of the cluster metadata (the catalog), by election or leadership transfer."`
	ReplicasOutOfSync    map[string]uint64    `metric:"cluster_replicas_out_of_sync" label:"node" help:"Out-of-sync replicas on a peer, among the partitions that this node leads."`
	ReplicaLag           map[string]uint64    `metric:"cluster_replica_lag_entries" label:"node" help:"Replication lag of the slowest replica on a peer, in log entries."`
	ReplicaLagBytes      map[string]uint64    `metric:"cluster_replica_lag_bytes" label:"node" help:"Replication lag of the slowest replica on a peer, in bytes."`
	ReplicaLagTime       map[string]uint64    `metric:"cluster_replica_lag_seconds" unit:"ms" label:"node" help:"Replication lag of the slowest replica on a peer, measured as the age of the oldest log entry that the replica is missing."`
	NodeBytes            map[[2]string]uint64 `metric:"cluster_bytes_total" label:"node,direction" help:"Bytes sent to and received from a peer, excluding heartbeats and snapshots."`
	NodeFrames           uint64               `metric:"cluster_frames_total" help:"Frames sent to peers for replication and routing, excluding heartbeats, snapshots and proxied client connections."`
	StandbyLag           map[string]uint64    `metric:"standby_lag_seconds" unit:"ms" label:"standby" help:"Age of the recovery point of a standby, before which it has everything that was acknowledged. While no recovery point is known, the time since the node has waited for one."`
	NodeRoundTrip        map[string]uint64    `metric:"cluster_round_trip_seconds" unit:"us" label:"node" help:"Round-trip time to a peer, including time in the send queue. Measured every five seconds."`
	NodeSkew             map[string]uint64    `metric:"cluster_clock_skew_seconds" unit:"ms" label:"node" help:"Clock skew between this node and a peer. The measurement error is at most half the round-trip time. Each node timestamps stored messages with its own clock, so skew affects max_age, delays and expiry."`

	LogLinesDropped [2]uint64 `metric:"log_lines_dropped_total" label:"reason" values:"repeated,unwritten" help:"Log lines that were not written to standard error. 'repeated': the same message occurred too often. 'unwritten': the process that reads standard error was too slow."`

	LogBytes    uint64               `metric:"log_written_bytes_total" help:"Bytes written to the write-ahead log."`
	LogRecords  uint64               `metric:"log_records_total" help:"Records appended to the write-ahead log."`
	LogSyncs    uint64               `metric:"log_syncs_total" help:"Syncs (fsync) of the write-ahead log."`
	LogSyncTime latency.Distribution `metric:"log_sync_duration_seconds" help:"Duration of a sync (fsync) of the write-ahead log."`
	LogSegments [3]uint64            `metric:"log_segments" label:"kind" values:"hot,cold,free" help:"Segment files of the write-ahead log. 'hot' files are in active use, 'cold' files hold long-lived backlog, and 'free' files are ready for reuse."`
	DiskFree    uint64               `metric:"disk_free_bytes" help:"Free space on the disk of node.data_dir, including reusable log segments."`
	DiskUsed    [7]uint64            `metric:"disk_used_bytes" label:"kind" values:"queue,backlog,connector,sessions,retained,history,reclaimable" help:"Estimated disk space of the write-ahead log and the session store, by kind of data. 'backlog': backlogs of shared subscription groups. 'reclaimable': deleted data that waits to be freed, and log space that is allocated for reuse."`
	DiskMinFree uint64               `metric:"disk_min_free_bytes" help:"Value of storage.min_free. When free disk space falls below this value, messages that need to be stored are rejected."`
	LogFull     uint64               `metric:"log_full" help:"Becomes 1 when free disk space falls below storage.min_free, and returns to 0 when free space rises to storage.resume_free. While the value is 1, messages that need to be stored are rejected."`

	DamagedFiles    uint64 `metric:"damaged_files" help:"Files of the write-ahead log or the session store that are known to be corrupt and have not been repaired."`
	QuarantinedDirs uint64 `metric:"quarantined_directories" help:"Directories with corrupt data that remain in node.data_dir after the node was rebuilt from its peers."`
	LogRepairs      uint64 `metric:"log_repairs_total" help:"Times that corruption in the write-ahead log was repaired while the node was running."`
	Scrubs          uint64 `metric:"scrubs_total" help:"Completed background checks of all stored data; see storage.scrub_interval."`

	TablesFailing uint64 `metric:"tables_failing" help:"1 while session state cannot be written to disk, otherwise 0. The node retries until the write succeeds."`
	TableFailures uint64 `metric:"table_failures_total" help:"Failed attempts to write session state to disk."`

	Loops        uint64               `metric:"loops" help:"Number of event loops."`
	AckTime      latency.Distribution `metric:"ack_duration_seconds" help:"Time from reading a QoS 1 or 2 PUBLISH to its PUBACK or PUBREC, including disk syncs and replication."`
	DeliveryTime latency.Distribution `metric:"delivery_duration_seconds" help:"Time from reading a message to passing it to a subscriber's connection. For a durable queue or a backlog, it includes storing the message and waiting for a consumer. Redeliveries, replays and messages that wait in a session are not counted."`

	LoopWait    uint64 `metric:"loop_wait_seconds" unit:"us" help:"Event loop lag: the time that a packet waits for the slowest event loop, averaged over the last 10 seconds."`
	LongestTurn uint64 `metric:"loop_longest_turn_seconds" unit:"us" help:"Elapsed time of the longest event loop iteration (turn) in the last minute, updated every second. A loop reads no new packets until the iteration ends."`
	Broadcasts  uint64 `metric:"broadcasts_pending" help:"Messages that are currently being delivered and have 128 or more subscribers."`
}
