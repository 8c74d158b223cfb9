package config

import "time"

// Limits holds the settings of the limits section. Where 0 is accepted, it means no limit unless
// stated otherwise.
type Limits struct {
	// Maximum number of concurrent connections across all listeners. At the limit, a new connection
	// replaces one that has been open for a second without sending any data; if there is no such
	// connection, the new one is closed immediately. 0: limited only by the process's file
	// descriptor limit.
	MaxConnections int `yaml:"max_connections" min:"0" max:"100000000" reload:"yes" label:"Maximum connections" help:"Concurrent connections per node. 0 means only the file descriptor limit." example:"50000"`

	// Rate limit for new connections per second, across all listeners. Excess connections wait in
	// the kernel's accept queue. 0: no limit.
	AcceptRate int `yaml:"accept_rate" min:"0" max:"10000000" reload:"yes"`

	// Time within which a new connection must complete the TLS and WebSocket handshakes and send
	// its whole CONNECT packet. Otherwise it is closed. Time that a TLS handshake spends waiting
	// for the CPU does not count, up to two minutes.
	ConnectTimeout time.Duration `yaml:"connect_timeout" min:"100ms" max:"10m" reload:"yes"`

	// Maximum delay of the response to a client that is repeatedly refused, or repeatedly
	// disconnected because of the packets it sends. The delay slows down clients that reconnect in
	// a tight loop (flapping). It starts after 50 refusals of one client, or 1,000 refusals from
	// one IP address. It also applies when two clients keep taking over the same client ID. 0: no
	// delay.
	RefusalDelay time.Duration `yaml:"refusal_delay" min:"0" max:"1m"`

	// Number of accepted connections within flapping_window at which a client ID is banned for the
	// duration of flapping_ban. Each node counts only the sessions that it serves. 0: flapping
	// clients are not banned.
	FlappingConnects int `yaml:"flapping_connects" min:"0" max:"1000000" reload:"yes"`

	// What identifies a flapping client that changes its client ID. After flapping_connects
	// connections with different IDs that each lasted less than five seconds, the node refuses new
	// sessions of that user, that IP address, or that user from that address. Connected clients and
	// existing sessions are not affected. client_id: only client IDs are counted.
	FlappingBy string `yaml:"flapping_by" one:"user_and_address|user|address|client_id" reload:"yes"`

	// Period in which connections are counted for flapping_connects.
	FlappingWindow time.Duration `yaml:"flapping_window" min:"1s" max:"24h" reload:"yes"`

	// Duration of the ban of a flapping client.
	FlappingBan time.Duration `yaml:"flapping_ban" min:"1s" max:"8760h" reload:"yes"`

	// Maximum size of a CONNECT or AUTH packet before the client is accepted. It limits the memory
	// that an unauthenticated client can use. A larger packet closes the connection. If
	// max_packet_size is smaller, that limit applies instead.
	MaxConnectSize Size `yaml:"max_connect_size" min:"128" max:"256MiB" reload:"yes"`

	// Maximum size of a packet after CONNECT, advertised to MQTT 5.0 clients as Maximum Packet
	// Size. A larger packet closes the connection with Packet too large (0x95).
	MaxPacketSize Size `yaml:"max_packet_size" min:"128" max:"256MiB" reload:"yes" label:"Maximum packet size" help:"A client that sends a larger packet is disconnected." example:"4MiB"`

	// Maximum number of unacknowledged QoS 1 and 2 messages that a client may have in flight to the
	// broker, advertised to MQTT 5.0 clients as Receive Maximum. At the limit, the broker stops
	// reading from the client until it has sent acknowledgements. If the limit is used up by QoS 2
	// messages that the client has not released, another publish closes the connection with Receive
	// Maximum exceeded (0x93).
	ReceiveMaximum int `yaml:"receive_maximum" min:"1" max:"65535" reload:"yes"`

	// Maximum number of unacknowledged QoS 1 and 2 messages in flight to one client. If the
	// client's Receive Maximum is lower, that limit applies. Further messages are queued in the
	// client's session. A client that acknowledges in batches, such as Telegraf, needs a value of
	// at least its batch size.
	MaxInflight int `yaml:"max_inflight" min:"1" max:"65535" reload:"yes" label:"Messages in flight per client" help:"QoS 1 and 2 messages that a client has not acknowledged yet." example:"100"`

	// Maximum time that a client may go without acknowledging any message while its in-flight
	// window (max_inflight) is full and more messages are queued. The client is then disconnected,
	// and the unacknowledged messages are redelivered when it reconnects. 0: no timeout. Regardless
	// of this setting, an alarm is raised after five minutes.
	AckTimeout time.Duration `yaml:"ack_timeout" min:"0" max:"168h" reload:"yes"`

	// Maximum time that a member of a shared subscription group may take for one message of the
	// group's backlog, however empty its window is. It starts when the member has acknowledged its
	// earlier messages. The member is then disconnected, and its messages go to other members. A
	// shorter ack_timeout applies too. 0: no timeout.
	GroupAckTimeout time.Duration `yaml:"group_ack_timeout" min:"0" max:"168h" reload:"yes"`

	// Maximum number of QoS 1 and 2 messages queued for one offline or slow client. See
	// queue_overflow. auto: persistent sessions grow while the disk has room, and sessions that are
	// not stored on disk queue 1,000 messages. 0: no messages are queued.
	MaxQueuedMessages int `yaml:"max_queued_messages" min:"0" max:"100000000" auto:"yes" reload:"yes" label:"Queued messages per client" help:"QoS 1 and 2 messages that are stored for an offline or slow client." example:"50000"`

	// Number of messages by which a client's queue may exceed max_queued_messages during a burst of
	// up to one minute, while the client is connected and keeps acknowledging. max_queued_bytes
	// still applies. 0: max_queued_messages is a strict limit.
	MaxBurstMessages int `yaml:"max_burst_messages" min:"0" max:"100000000" reload:"yes"`

	// Maximum size of the messages queued for one client, counting topics, properties and payloads.
	// See queue_overflow. The same limit applies separately to unacknowledged messages in flight,
	// but one message may always be in flight. auto: persistent sessions grow while the disk has
	// room, and 16MiB applies to sessions that are not stored on disk and to messages in flight.
	// 0: no limit.
	MaxQueuedBytes Size `yaml:"max_queued_bytes" min:"0" max:"1TiB" auto:"yes" reload:"yes" label:"Queue size per client" help:"Total size of the messages that are stored for one client." example:"256MiB"`

	// Message to drop when a client's queue is full: the oldest queued message (drop_oldest) or the
	// new message (drop_newest). Drops are counted in the metrics.
	QueueOverflow SessionOverflow `yaml:"queue_overflow" one:"drop_oldest|drop_newest" reload:"yes" label:"Full client queue" help:"Which message is dropped when a client's queue is full." example:"drop_newest"`

	// Maximum amount of unsent output buffered for a slow client. Above it, QoS 0 messages to that
	// client are dropped and counted, and QoS 1 and 2 messages are queued in its session. Other
	// clients are not slowed down.
	MaxOutboundBuffer Size `yaml:"max_outbound_buffer" min:"16KiB" max:"1GiB" reload:"yes"`

	// Maximum number of topic aliases per connection, in each direction. It is advertised to MQTT
	// 5.0 clients as Topic Alias Maximum, and also limits the aliases that the broker uses for a
	// client that accepts them. 0: topic aliases are disabled.
	TopicAliasMaximum int `yaml:"topic_alias_maximum" min:"0" max:"65535" reload:"yes"`

	// Maximum length of a client ID, in bytes. A client with a longer ID is refused with Client
	// Identifier not valid (0x85).
	MaxClientID int `yaml:"max_client_id" min:"23" max:"65535" reload:"yes"`

	// Maximum number of levels in a topic name or filter. One with more levels is rejected with
	// Topic Name invalid (0x90) or Topic Filter invalid (0x8F).
	MaxTopicLevels int `yaml:"max_topic_levels" min:"1" max:"65535" reload:"yes"`

	// Maximum number of subscriptions per client. Further subscriptions are rejected in the SUBACK
	// with Quota exceeded (0x97). 0: no limit.
	MaxSubscriptions int `yaml:"max_subscriptions" min:"0" max:"100000000" reload:"yes"`

	// Maximum total size of one client's topic filters. Further subscriptions are rejected with
	// Quota exceeded (0x97). 0: no limit.
	MaxSubscriptionBytes Size `yaml:"max_subscription_bytes" min:"0" max:"1TiB" reload:"yes"`

	// Maximum number of shared subscription groups ($share/<group>/<filter>) that one client may
	// join for the same filter. Each group can deliver another copy of a message to the client,
	// which adds work to every matching publish. Further subscriptions are rejected with Quota
	// exceeded (0x97). 0: no limit.
	MaxGroupsPerFilter int `yaml:"max_groups_per_filter" min:"0" max:"100000000" reload:"yes"`

	// Maximum number of shared subscription groups that have a backlog, which is every group with a
	// persistent member at QoS 1 or 2. One user or tenant can create four fifths of the ones that
	// the others have left. A subscription that needs another one is rejected with Quota exceeded
	// (0x97). 0: no limit.
	MaxGroupBacklogs int `yaml:"max_group_backlogs" min:"0" max:"1000000" reload:"yes"`

	// How long the backlog of a shared subscription group outlives the group's last subscription.
	// It keeps receiving messages meanwhile, so that a worker can restart with a new session. auto:
	// it is deleted after a week, and only if it is full or disk space is short. 0: it is deleted
	// at once, as in MQTT 5.0, section 4.8.2.
	GroupBacklogExpiry time.Duration `yaml:"group_backlog_expiry" min:"0" max:"8760h" auto:"yes" reload:"yes"`

	// Maximum size of the backlog of one shared subscription group, on disk. Above it, the oldest
	// messages are dropped and counted. auto: the backlog may grow while it is smaller than the
	// free disk space, and then rejects the messages that have no other receiver. 0: no limit.
	MaxGroupBacklogBytes Size `yaml:"max_group_backlog_bytes" min:"0" max:"1024TiB" auto:"yes" reload:"yes"`

	// Maximum number of messages in that backlog, including those in flight. 0: no limit.
	MaxGroupBacklogMessages int `yaml:"max_group_backlog_messages" min:"0" max:"1000000000" reload:"yes"`

	// Maximum number of distinct wildcard patterns (forms) among one client's filters and their
	// prefixes. A form depends only on the positions of the wildcards: a/+/c and b/+/d both have
	// the form x/+/x, whose prefixes are x/+ and x. Each form adds one lookup to every publish,
	// however many filters share it. Filters of up to six levels never exceed the default. Further
	// subscriptions are rejected with Quota exceeded (0x97). 0: no limit.
	MaxFilterForms int `yaml:"max_filter_forms" min:"0" max:"100000000" reload:"yes"`

	// Maximum time that the session of an offline client is kept. A longer Session Expiry Interval
	// is reduced to this value, which MQTT 5.0 clients receive in the CONNACK. auto: a session
	// lasts as long as its client has asked, but on a nearly full disk, sessions that have been
	// offline for a week are deleted, oldest first. 0: no limit.
	MaxSessionExpiry time.Duration `yaml:"max_session_expiry" min:"0" max:"1193046h" auto:"yes" reload:"yes" label:"Maximum session expiry" help:"How long the session of an offline client is kept. With auto, as long as the client has asked." example:"30d"`

	// Session expiry for MQTT 3.1.1 clients that connect with clean session off. These clients
	// cannot request an expiry interval. The value is limited by max_session_expiry. 0:
	// max_session_expiry.
	MQTT3SessionExpiry time.Duration `yaml:"mqtt3_session_expiry" min:"0" max:"1193046h" reload:"yes"`

	// Maximum keep alive interval. An MQTT 5.0 client that requests a longer interval, or disables
	// keep alive, is assigned this value as Server Keep Alive. MQTT 3.1.1 has no way to override
	// the interval, so those clients keep their own. 0: no limit.
	MaxKeepAlive time.Duration `yaml:"max_keep_alive" min:"0" max:"65535s" reload:"yes"`

	// Keep alive interval assigned to every MQTT 5.0 client as Server Keep Alive, overriding the
	// one that it requested. 0: use the client's interval.
	ServerKeepAlive time.Duration `yaml:"server_keep_alive" min:"0" max:"65535s" reload:"yes"`

	// Maximum number of retained messages on the node. At the limit, a new retained QoS 1 or 2
	// message is rejected and not delivered. An MQTT 5.0 publisher receives Quota exceeded (0x97);
	// an MQTT 3.1.1 publisher is disconnected, because that version cannot reject a publish. A QoS
	// 0 message or a will message is delivered but not retained. 0: no limit.
	MaxRetainedMessages int `yaml:"max_retained_messages" min:"0" max:"1000000000" reload:"yes" label:"Maximum retained messages" help:"Further retained messages are rejected. 0 means no limit." example:"500000"`

	// Maximum total size of all retained messages, counting topics, properties and payloads.
	// Enforced like max_retained_messages. 0: no limit.
	MaxRetainedBytes Size `yaml:"max_retained_bytes" min:"0" max:"1TiB" reload:"yes"`
}

// Quota is an entry of the quotas section. It applies to clients that match all of its non-empty
// selector lists, in which * matches any text. A value of 0 means that the quota does not set that
// limit.
type Quota struct {
	// User names that the quota applies to.
	Users []string `yaml:"users"`

	// User groups that the quota applies to, as defined in the password file or a JWT.
	Groups []string `yaml:"groups"`

	// Tenants that the quota applies to; * matches every tenant.
	Tenants []string `yaml:"tenants"`

	// Client IDs that the quota applies to, as the clients send them: without $tenants/NAME/.
	Clients []string `yaml:"clients"`

	// Names of the listeners that the quota applies to.
	Listeners []string `yaml:"listeners"`

	// Whether the quota applies only to anonymous clients, which have no authenticated user name.
	Anonymous bool `yaml:"anonymous"`

	// Limits for each client.
	Client ClientQuota `yaml:"client"`

	// Limits shared by all connections of one user. All anonymous clients count as one user.
	User UserQuota `yaml:"user"`

	// Limits shared by the clients of one tenant. They apply in addition to a client's own quota.
	Tenant TenantQuota `yaml:"tenant"`

	// Limits shared by all clients that have this quota.
	Together SharedQuota `yaml:"together"`
}

// ClientQuota holds the settings of a quota's client section.
type ClientQuota struct {
	// Rate limit for connection attempts per second, per client. Excess attempts are delayed. If
	// the delay would exceed four seconds, the connection is closed without a CONNACK so that the
	// client retries.
	ConnectRate int `yaml:"connect_rate" min:"0" max:"10000000"`

	// Rate limit for published messages per second, per client, with bursts of up to the same
	// number. Excess messages are delayed, which slows the publisher down; its pings are still
	// answered. No message is lost, with one exception: if more than 1 MiB of a client's input
	// stays delayed for half its keep alive interval, its QoS 0 messages are rejected and counted.
	MessageRate int `yaml:"message_rate" min:"0" max:"1000000000"`

	// Rate limit for bytes of PUBLISH packets per second, per client. Enforced like message_rate.
	ByteRate Size `yaml:"byte_rate" min:"0" max:"1TiB"`

	// Overrides limits.max_subscriptions. A change takes effect when the client next connects.
	MaxSubscriptions int `yaml:"max_subscriptions" min:"0" max:"100000000"`

	// Overrides limits.max_inflight. A change takes effect when the client next connects.
	MaxInflight int `yaml:"max_inflight" min:"0" max:"65535"`

	// Overrides limits.max_queued_messages, and disables limits.max_burst_messages. A change
	// takes effect when the client next connects.
	MaxQueuedMessages int `yaml:"max_queued_messages" min:"0" max:"100000000"`

	// Overrides limits.max_queued_bytes. For a durable session, it also limits the disk space of
	// the queued messages. A change takes effect when the client next connects.
	MaxQueuedBytes Size `yaml:"max_queued_bytes" min:"0" max:"1TiB"`
}

// UserQuota holds the settings of a quota's user section.
type UserQuota struct {
	// Maximum number of concurrent connections per user. Further connections are refused with Quota
	// exceeded (0x97).
	MaxConnections int `yaml:"max_connections" min:"0" max:"100000000"`

	// Rate limit for connection attempts per second, per user. Enforced like client.connect_rate.
	ConnectRate int `yaml:"connect_rate" min:"0" max:"10000000"`

	// Rate limit for published messages per second, per user. Enforced like client.message_rate.
	MessageRate int `yaml:"message_rate" min:"0" max:"1000000000"`

	// Rate limit for published bytes per second, per user. Enforced like client.message_rate.
	ByteRate Size `yaml:"byte_rate" min:"0" max:"1TiB"`

	// Maximum number of durable queues that a user may auto-create by publishing or subscribing. A
	// request that would create another is rejected with Quota exceeded (0x97). See
	// queues.auto_create.
	MaxQueues int `yaml:"max_queues" min:"0" max:"1000000"`

	// Size limit (max_bytes) of each queue that the user auto-creates, unless
	// queues.defaults.max_bytes is lower.
	MaxQueueBytes Size `yaml:"max_queue_bytes" min:"0" max:"1024TiB"`
}

// TenantQuota holds the settings of a quota's tenant section.
type TenantQuota struct {
	// Maximum number of concurrent connections per tenant. Further connections are refused with
	// Quota exceeded (0x97).
	MaxConnections int `yaml:"max_connections" min:"0" max:"100000000"`

	// Rate limit for connection attempts per second, per tenant. Enforced like client.connect_rate.
	ConnectRate int `yaml:"connect_rate" min:"0" max:"10000000"`

	// Rate limit for published messages per second, per tenant. Enforced like client.message_rate.
	MessageRate int `yaml:"message_rate" min:"0" max:"1000000000"`

	// Rate limit for published bytes per second, per tenant. Enforced like client.message_rate.
	ByteRate Size `yaml:"byte_rate" min:"0" max:"1TiB"`

	// Maximum number of durable queues that a tenant's clients may auto-create together. It
	// replaces user.max_queues.
	MaxQueues int `yaml:"max_queues" min:"0" max:"1000000"`

	// Maximum size of a message from a tenant's clients, counting its topic, properties and
	// payload. A larger one is rejected with Quota exceeded (0x97).
	MaxMessageSize Size `yaml:"max_message_size" min:"0" max:"256MiB"`

	// Size limit (max_bytes) of each queue that a tenant's clients auto-create, unless
	// queues.defaults.max_bytes or user.max_queue_bytes is lower.
	MaxQueueBytes Size `yaml:"max_queue_bytes" min:"0" max:"1024TiB"`

	// Maximum number of a tenant's retained messages in the cluster, including presence statuses.
	// Enforced like limits.max_retained_messages.
	MaxRetainedMessages int `yaml:"max_retained_messages" min:"0" max:"1000000000"`

	// Maximum total size of a tenant's retained messages in the cluster, including presence
	// statuses. Enforced like limits.max_retained_bytes.
	MaxRetainedBytes Size `yaml:"max_retained_bytes" min:"0" max:"1TiB"`

	// Maximum number of a tenant's sessions in the cluster, whether their clients are connected or
	// offline. A client without a session is then refused with Quota exceeded (0x97).
	MaxSessions int `yaml:"max_sessions" min:"0" max:"1000000000"`

	// Maximum number of subscriptions of all a tenant's sessions in the cluster, except those to
	// queues. Further ones are rejected with Quota exceeded (0x97).
	MaxSubscriptions int `yaml:"max_subscriptions" min:"0" max:"1000000000"`

	// Maximum size of the messages that are queued in all a tenant's sessions in the cluster. Above
	// it, the sessions with the longest queues drop their oldest messages.
	MaxQueuedBytes Size `yaml:"max_queued_bytes" min:"0" max:"1TiB"`
}

// SharedQuota holds the settings of a quota's "together" section.
type SharedQuota struct {
	// Maximum number of concurrent connections across all clients with this quota. Further
	// connections are refused with Quota exceeded (0x97).
	MaxConnections int `yaml:"max_connections" min:"0" max:"100000000"`

	// Rate limit for connection attempts per second, across all clients with this quota. Enforced
	// like client.connect_rate.
	ConnectRate int `yaml:"connect_rate" min:"0" max:"10000000"`

	// Rate limit for published messages per second, across all clients with this quota. Enforced
	// like client.message_rate.
	MessageRate int `yaml:"message_rate" min:"0" max:"1000000000"`

	// Rate limit for published bytes per second, across all clients with this quota. Enforced like
	// client.message_rate.
	ByteRate Size `yaml:"byte_rate" min:"0" max:"1TiB"`
}
