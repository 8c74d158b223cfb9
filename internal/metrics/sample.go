package metrics

// Sample is the state of a node at one moment, and the totals of its work since it started. Each
// field is one metric: its tags hold the name, what it means, and for arrays and maps the label and
// its values. A name that ends in _total is a counter, any other a gauge.
type Sample struct {
	Connections uint64 `metric:"connections" help:"Open connections, whether they have sent CONNECT yet or not."`
	Clients     uint64 `metric:"clients_connected" help:"Clients that are connected."`
	Sessions    uint64 `metric:"sessions" help:"Sessions, of connected clients and of those that are away."`

	ListenerConnections map[string]uint64 `metric:"listener_connections" label:"listener" help:"Open connections of a listener."`
	ListenerRefused     map[string]uint64 `metric:"listener_refused_total" label:"listener" help:"Connections that a listener closed before they could send CONNECT."`
	CertificateLeft     map[string]uint64 `metric:"listener_certificate_seconds_left" label:"listener" help:"Time until the certificate of a listener ends; 0 when it has. Only listeners with TLS have one."`
	Refused             [6]uint64         `metric:"connections_refused_total" label:"reason" values:"limit,descriptors,proxy_header,tls,websocket,timeout" help:"The same by the reason: limits.max_connections or that of the listener, no descriptors or memory, no valid PROXY header, a failed TLS handshake, no valid WebSocket request, a handshake that took too long."`

	Connects        [2]uint64            `metric:"connects_total" label:"result" values:"accepted,refused" help:"CONNECT packets answered, by the answer."`
	ConnectsRefused [5]uint64            `metric:"connects_refused_total" label:"reason" values:"password,not_authorized,client_id,no_answer,other" help:"CONNECT packets refused. password: unknown user, wrong password or token. not_authorized: a name is needed, the will may not be published, a revoked certificate. client_id: not valid, or another user's. no_answer: nobody could say in time who the client is; it is to come again."`
	Disconnects     [10]uint64           `metric:"disconnects_total" label:"cause" values:"lost,disconnect,taken_over,keep_alive_timeout,protocol_error,over_limit,server_shutdown,kicked,redirected,removed" help:"Ended connections of clients. lost: the network, or the client without a DISCONNECT. kicked: by an operator. removed: with the session, whose filters took too much memory."`
	Takeovers       uint64               `metric:"takeovers_total" help:"Connections that ended because another one took their session over."`
	QuotasMet       map[[2]string]uint64 `metric:"quotas_met_total" label:"quota,limit" help:"Times that clients met what a quota of the section quotas has for them, by its name and that of the limit. max_connections and max_queues: refused. connect_rate: had to wait, or to come again. message_rate, byte_rate: not read for a while."`

	ProtocolErrors    uint64 `metric:"protocol_errors_total" help:"Connections closed because of what the client sent."`
	KeepAliveTimeouts uint64 `metric:"keep_alive_timeouts_total" help:"Connections closed because the client was silent for one and a half times its keep alive."`

	SessionsCreated uint64 `metric:"sessions_created_total" help:"Sessions that began."`
	SessionsResumed uint64 `metric:"sessions_resumed_total" help:"Sessions that a client came back to."`
	SessionsExpired uint64 `metric:"sessions_expired_total" help:"Sessions that ended because their time was over."`

	Bytes   [2]uint64 `metric:"bytes_total" label:"direction" values:"received,sent" help:"Bytes of MQTT packets."`
	Packets [2]uint64 `metric:"packets_total" label:"direction" values:"received,sent" help:"MQTT packets of every type."`

	NetworkCalls [2]uint64 `metric:"network_calls_total" label:"call" values:"read,write" help:"System calls that read from connections and wrote to them. millrace_packets_total by these is how many packets go at once: few at a low rate, since none waits for another, many under load."`

	PublishesReceived [3]uint64 `metric:"publishes_received_total" label:"qos" values:"0,1,2" help:"PUBLISH packets from clients."`
	PublishesSent     [3]uint64 `metric:"publishes_sent_total" label:"qos" values:"0,1,2" help:"PUBLISH packets to clients."`
	PublishBytes      [2]uint64 `metric:"publish_payload_bytes_total" label:"direction" values:"received,sent" help:"Bytes of payload in PUBLISH packets."`
	PublishUnmatched  uint64    `metric:"publishes_unmatched_total" help:"Messages that nobody had subscribed to."`
	PublishRefused    uint64    `metric:"publishes_refused_total" help:"Messages that the broker did not take: not authorized, a quota, an invalid topic."`

	Dropped [5]uint64 `metric:"messages_dropped_total" label:"reason" values:"slow_consumer,queue_full,expired,too_large,slow_node" help:"Messages not delivered to one subscriber: it does not read (limits.max_outbound_buffer), its queue was full (limits.max_queued_messages, _bytes), the message expired, the client takes no packets of that size, another node does not take them as fast as they come."`

	AwaitingOwner uint64 `metric:"messages_awaiting_home" help:"Messages of QoS 1 and 2 that were published on this node of a cluster for persistent sessions that no node serves at the moment. Each is delivered when one does; after five seconds its publisher's connection ends without an acknowledgement."`

	MemoryLimit   uint64    `metric:"memory_limit_bytes" help:"Memory that the process is to stay within (node.memory_limit); 0: no limit."`
	MemoryInUse   uint64    `metric:"memory_in_use_bytes" help:"Heap in use at the last garbage collection. Beyond three quarters of the limit the clients that hold most pay."`
	MemoryReclaim [5]uint64 `metric:"memory_reclaimed_total" label:"from" values:"unread_output,unfinished_packets,unacknowledged_messages,waiting_messages,subscriptions" help:"Times that a client paid because memory was short, by what it held most of. The log names the clients."`

	Subscriptions  uint64 `metric:"subscriptions" help:"Subscriptions of all sessions."`
	Subscribes     uint64 `metric:"subscribes_total" help:"Filters subscribed to."`
	Unsubscribes   uint64 `metric:"unsubscribes_total" help:"Filters unsubscribed from."`
	SharedMoved    uint64 `metric:"shared_moved_total" help:"Messages of shared subscriptions that went to another member, because the first one was gone."`
	WillsPublished uint64 `metric:"wills_published_total" help:"Wills published."`

	RetainedMessages uint64 `metric:"retained_messages" help:"Retained messages."`
	RetainedBytes    uint64 `metric:"retained_bytes" help:"Bytes of topic, properties and payload of the retained messages."`
	RetainedSent     uint64 `metric:"retained_sent_total" help:"Retained messages sent to new subscriptions."`
	RetainedRefused  uint64 `metric:"retained_refused_total" help:"Messages that were not retained, because limits.max_retained_messages or _bytes was met."`

	Queues          uint64 `metric:"queues" help:"Durable queues, dead-letter queues among them."`
	QueuePartitions uint64 `metric:"queue_partitions" help:"Partitions of all durable queues on this node."`
	QueueDepth      uint64 `metric:"queue_depth" help:"Messages in all durable queues, as queues.defaults.max_depth counts them."`
	QueueBytes      uint64 `metric:"queue_bytes" help:"Bytes of the messages in all durable queues."`
	QueueDropped    uint64 `metric:"queue_dropped_total" help:"Messages of durable queues taken by retention, overflow and purges, since the queues were made."`
	// Of the queues and groups that are farthest behind: there may be many thousands.
	OneQueueDepth       map[string]uint64    `metric:"one_queue_depth" label:"queue" help:"Messages in a durable queue, as max_depth counts them. This metric and the next seven have the 100 queues with the most messages, and of these the 1000 groups with the most left to do."`
	OneQueueBytes       map[string]uint64    `metric:"one_queue_bytes" label:"queue" help:"Bytes of the messages in a durable queue."`
	OneQueueOldest      map[string]uint64    `metric:"one_queue_oldest_seconds" label:"queue" help:"Age of the oldest message in a durable queue; 0 without one."`
	OneQueueDeadLetters map[string]uint64    `metric:"one_queue_dead_letters" label:"queue" help:"Messages in the dead-letter queue of a durable queue."`
	GroupLag            map[[2]string]uint64 `metric:"queue_group_lag" label:"queue,group" help:"Messages that a consumer group has not settled."`
	GroupOldest         map[[2]string]uint64 `metric:"queue_group_oldest_seconds" label:"queue,group" help:"Age of the oldest message that a consumer group has not settled; 0 without one."`
	GroupMembers        map[[2]string]uint64 `metric:"queue_group_members" label:"queue,group" help:"Connected consumers of a group."`
	GroupDeadLetters    map[[2]string]uint64 `metric:"queue_group_dead_letters_total" label:"queue,group" help:"Messages that a consumer group failed at, since it was made or moved."`

	HistoryMessages [2]uint64 `metric:"history_messages_total" label:"result" values:"stored,dropped" help:"Messages published here that are remembered (history), and those that are not, since the disk did not take them in time, they were more than history.max_rate or history.topics allow, or they were too large."`

	QueueStored    uint64 `metric:"queue_stored_total" help:"Messages stored in durable queues, repeats of a dedup-id among them."`
	QueueDelivered uint64 `metric:"queue_delivered_total" help:"Messages of durable queues sent to consumers, repeats among them."`
	QueueSettled   uint64 `metric:"queue_settled_total" help:"Messages of durable queues that consumers acknowledged, with any code."`

	ConnectorUp       map[string]uint64 `metric:"connector_up" label:"connector" help:"1 if this node has the connections that a connector needs here, otherwise 0. Nodes that lead no partition of its queue need none, and do not have this. What waits is in the metrics of the queue connector.NAME."`
	ConnectorSent     map[string]uint64 `metric:"connector_sent_total" label:"connector" help:"Messages that the other side of a connector has acknowledged to this node."`
	ConnectorReceived map[string]uint64 `metric:"connector_received_total" label:"connector" help:"Messages of the other side of a connector that were published here by this node."`
	ConnectorSetAside map[string]uint64 `metric:"connector_set_aside_total" label:"connector" help:"Messages that the other side of a connector refused for good, which are in connector.NAME.dlq, or that could not be published here: connector.NAME.refused."`

	ClusterNodes         [2]uint64            `metric:"cluster_nodes" label:"state" values:"up,down" help:"Nodes of the cluster, by whether this one has a link to them; itself is up. 0 without a cluster, as all that follow. Where one of them has the label node, that is the number of another node in millrace cluster status."`
	PartitionsLed        uint64               `metric:"cluster_partitions_led" help:"Partitions of durable queues that this node leads."`
	PartitionsLeaderless uint64               `metric:"cluster_partitions_without_leader" help:"Partitions of durable queues without a leader that this node knows: publishes to them wait, and are refused after five seconds."`
	Elections            uint64               `metric:"cluster_elections_total" help:"Times that this node began to lead a partition or the catalog, by an election or because another node handed over."`
	ReplicasOutOfSync    map[string]uint64    `metric:"cluster_replicas_out_of_sync" label:"node" help:"Replicas on another node that do not keep up, of the partitions that this one leads."`
	ReplicaLag           map[string]uint64    `metric:"cluster_replica_lag_entries" label:"node" help:"Entries of the log that the replica lacks which lacks most, of those on another node."`
	ReplicaLagBytes      map[string]uint64    `metric:"cluster_replica_lag_bytes" label:"node" help:"The same in bytes."`
	ReplicaLagTime       map[string]uint64    `metric:"cluster_replica_lag_milliseconds" label:"node" help:"For how long a replica on another node has lacked the oldest entry that it lacks, at most."`
	NodeBytes            map[[2]string]uint64 `metric:"cluster_bytes_total" label:"node,direction" help:"Bytes sent to another node and received from it, heartbeats and snapshots aside."`
	NodeRoundTrip        map[string]uint64    `metric:"cluster_round_trip_microseconds" label:"node" help:"Time from a question to another node until its answer, with what was to be sent before. Measured each five seconds."`
	NodeSkew             map[string]uint64    `metric:"cluster_clock_skew_milliseconds" label:"node" help:"Difference between the times with which this node and another one store messages, which max_age, delays and expiry go by; to within half a round trip."`

	LogLinesDropped [2]uint64 `metric:"log_lines_dropped_total" label:"reason" values:"repeated,unwritten" help:"Lines that the node's log on standard error lacks: the same message came too often, or nobody read the log in time."`

	LogBytes    uint64    `metric:"log_written_bytes_total" help:"Bytes written to the log on disk."`
	LogRecords  uint64    `metric:"log_records_total" help:"Records appended to the log on disk."`
	LogSyncs    uint64    `metric:"log_syncs_total" help:"Times that the log was made safe on disk."`
	LogSyncTime uint64    `metric:"log_sync_microseconds_total" help:"Time that these took: by millrace_log_syncs_total, how long whoever stores something waits for the disk."`
	LogSegments [3]uint64 `metric:"log_segments" label:"kind" values:"hot,cold,free" help:"Segment files of the log: in use, of long-lived backlog, and ready for new use."`
	DiskFree    uint64    `metric:"disk_free_bytes" help:"Room on the disk of node.data_dir, segments that the log can use again counted in."`
	DiskMinFree uint64    `metric:"disk_min_free_bytes" help:"storage.min_free: with less room, what would have to be stored is refused."`
	LogFull     uint64    `metric:"log_full" help:"1 from when the disk has less room than storage.min_free until it has storage.resume_free, otherwise 0: messages that would have to be stored are refused."`

	TablesFailing uint64 `metric:"tables_failing" help:"1 while tables with the state of sessions cannot be written, which is tried again until it succeeds; otherwise 0."`
	TableFailures uint64 `metric:"table_failures_total" help:"Times that writing tables with the state of sessions failed."`

	Loops    uint64 `metric:"loops" help:"Event loops."`
	LoopWait uint64 `metric:"loop_wait_microseconds" help:"How long a packet waits until its event loop looks after it: of the slowest loop, the mean of the last 10 seconds."`
}
