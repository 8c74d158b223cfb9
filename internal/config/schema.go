package config

import "time"

// The comments below are what a user reads. The first sentence of a field says what it is; a limit
// says what happens when it is met. Tags: yaml is the key, min and max the accepted range, one the
// accepted words, secret marks what is never printed, reload what a running node takes over on
// SIGHUP, flag the flag of millrace queue where that is not the key.

// Config is every setting of a node. Make one with Default or Load.
type Config struct {
	// The node itself.
	Node Node `yaml:"node"`

	// Where clients connect, by a name of your choice that appears in logs and metrics. A file that
	// has this section replaces the default listener; flags and the environment add to it.
	Listeners map[string]Listener `yaml:"listeners"`

	// Who may connect, and how clients say who they are. docs/access.md walks through it.
	Access Access `yaml:"access"`

	// What a client, and all of them together, may take.
	Limits Limits `yaml:"limits"`

	// What some clients, users or tenants may take, by a name of your choice that appears in
	// metrics. A client has one quota: of those that name it in some way the first by name, or else
	// the one that names nobody. Each node counts for itself. docs/access.md has examples.
	Quotas map[string]Quota `yaml:"quotas" reload:"yes"`

	// What the broker offers of the protocol.
	MQTT MQTT `yaml:"mqtt"`

	// Durable queues: $queue/<name> for publishers and consumers, $stream/<name> for readers.
	// docs/queues.md tells what they do.
	Queues Queues `yaml:"queues"`

	// What was published, for whoever asks later. docs/history.md tells how.
	History PublishHistory `yaml:"history"`

	// Other brokers and webhooks that are sent what is published here, by a name of your choice
	// that appears in logs and metrics. What waits for them is in the durable queue
	// connector.<name>. docs/connectors.md has examples.
	Connectors map[string]Connector `yaml:"connectors" reload:"yes"`

	// The other nodes, with which this one keeps queues. docs/clustering.md tells how.
	Cluster Cluster `yaml:"cluster"`

	// What outlives the process, of sessions and retained messages.
	Sessions Sessions `yaml:"sessions"`

	// The disk that node.data_dir is on.
	Storage Storage `yaml:"storage"`

	// The $SYS topics.
	Sys Sys `yaml:"sys"`

	// The log, on standard error.
	Log Logging `yaml:"log"`

	// HTTP for operators: health, metrics, profiles. Never on a listener that clients use.
	Admin Admin `yaml:"admin"`

	// Spans of single messages, for an OpenTelemetry collector.
	Telemetry Telemetry `yaml:"telemetry"`

	// How sockets are served.
	Network Network `yaml:"network"`
}

// Node is the section node.
type Node struct {
	// Name of the node in logs, metrics and $SYS. Empty: the host's name.
	Name string `yaml:"name"`

	// Folder of everything that outlives the process. Made at start, readable by its owner only.
	DataDir string `yaml:"data_dir"`

	// Event loops. 0: one for each core.
	Loops int `yaml:"loops" min:"0" max:"1024"`

	// Memory that the process is to stay within, as GOMEMLIMIT says it to the garbage collector;
	// this setting goes before that variable. When three quarters of it are in use, the clients
	// that hold most of it pay: those that do not read or do not finish a packet lose their
	// connection, sessions lose the messages that waited longest, and who has many subscriptions
	// gets no more (0x97), or has to begin anew. The log names them. 0: GOMEMLIMIT, or without it
	// three quarters of what the machine or the container has (Linux; elsewhere there is no limit
	// then).
	MemoryLimit Size `yaml:"memory_limit" min:"0" max:"1024TiB"`

	// How long a node that was asked to stop (SIGTERM) waits for connected clients to take what is
	// being sent to them, before it closes their connections.
	DrainTimeout time.Duration `yaml:"drain_timeout" min:"0" max:"1h"`
}

// Listener is one entry of the section listeners.
type Listener struct {
	// What is spoken: mqtt (TCP), mqtts (TLS), ws (WebSocket), wss (WebSocket over TLS) or unix (a
	// socket in the file system). Both protocol versions, 3.1.1 and 5.0, are served on each.
	Type ListenerType `yaml:"type" one:"mqtt|mqtts|ws|wss|unix"`

	// HOST:PORT, or the path of a unix socket. Without a host, every address of the machine, IPv4
	// and IPv6. Empty: the port that is usual for the type: 1883, 8883, 8083 or 8084.
	Address string `yaml:"address"`

	// Who has to say who they are here: whoever must by section access (auto); everybody, also
	// where access.anonymous lets others in without a name (required); or nobody, and then no rules
	// hold either (off): for a port that programs you trust can reach, and nobody else.
	Login string `yaml:"login" one:"auto|required|off"`

	// Path of the WebSocket. Only for ws and wss; empty: /mqtt. /* is any.
	Path string `yaml:"path"`

	// Origins whose pages may connect, as a browser sends them (https://app.example.com). Empty, or
	// with * among them: every origin. Clients that are no browsers send none and may always
	// connect. Only for ws and wss.
	AllowedOrigins []string `yaml:"allowed_origins"`

	// Addresses or networks of proxies that say in X-Forwarded-For where their clients are
	// (10.0.0.7, 10.0.0.0/8). From others the header counts for nothing. Only for ws and wss.
	ForwardedBy []string `yaml:"forwarded_by"`

	// Certificates. Only for mqtts and wss, which need them.
	TLS TLS `yaml:"tls"`

	// Whether each connection begins with a PROXY protocol header, version 1 or 2, from a proxy,
	// whose addresses are then taken for the client's. A connection without one is closed: turn it
	// on only where the proxy alone can connect.
	ProxyProtocol bool `yaml:"proxy_protocol"`

	// Connections that this listener holds at once. More are closed as soon as they are accepted.
	// 0: no limit of its own.
	MaxConnections int `yaml:"max_connections" min:"0" max:"100000000"`
}

// TLS is the section tls of a listener.
type TLS struct {
	// File with the server's certificate and its chain, PEM. Read again on SIGHUP.
	Cert string `yaml:"cert"`

	// File with the certificate's private key, PEM. Read again on SIGHUP.
	Key string `yaml:"key"`

	// File with the authorities that clients' certificates are checked against, PEM. Needed unless
	// client_auth is none.
	ClientCA string `yaml:"client_ca"`

	// Whether a client shows a certificate: none is asked for, it is optional, or the handshake
	// fails without one (require).
	ClientAuth ClientAuth `yaml:"client_auth" one:"none|optional|require"`

	// Oldest TLS version that is accepted.
	MinVersion string `yaml:"min_version" one:"1.2|1.3"`

	// Largest record that is sent, in bytes of content. A client has to hold a whole one: small
	// devices often have a buffer for 4 KiB, some for less. Records begin at 1 KiB and grow with
	// what is sent. The certificate and its chain come in one record whatever this says.
	MaxRecordSize Size `yaml:"max_record_size" min:"512" max:"16KiB"`
}

// Access is the section access.
type Access struct {
	// Whether clients may connect without saying who they are: everybody (true), nobody (false), or
	// clients on the same machine, for as long as the node has no users (auto). What those say
	// about themselves then counts for nothing.
	Anonymous string `yaml:"anonymous" one:"auto|true|false" reload:"yes"`

	// File with users and the hashes of their passwords, one on each line; `millrace user` writes
	// it, and Mosquitto's password files are taken as they are, as is dynamic-security.json. Read
	// again on SIGHUP. Empty: the file users in node.data_dir, if there is one.
	Users string `yaml:"users" reload:"yes"`

	// File that says who may publish and subscribe to what. Its name says what it is: rules
	// (.yaml), or Mosquitto's files as they are: dynamic-security.json (.json), an ACL file (any
	// other). Read again on SIGHUP; docs/access.md has the rules. Empty: the file rules, rules.yaml
	// or rules.json in node.data_dir, where a backup that was restored has them. If there is none,
	// who may connect may do everything.
	Rules string `yaml:"rules" reload:"yes"`

	// Where in its certificate the user name of a client stands: in the common name of the subject,
	// or in its first alternative name of a kind. Who has one needs no password. none: certificates
	// only open the listener. See listeners.*.tls.client_auth.
	CertificateUser string `yaml:"certificate_user" one:"none|common_name|dns|email|uri" reload:"yes"`

	// File with lists of revoked certificates (CRL), PEM or DER. Clients with one of them are
	// refused, and lose their connection when the file is read again on SIGHUP.
	CRL string `yaml:"crl" reload:"yes"`

	// JSON Web Tokens, in place of a password or a user name.
	JWT JWT `yaml:"jwt"`

	// A server that is asked about clients, in the way of EMQX.
	HTTP HTTPAuth `yaml:"http"`

	// Order in which the ways to log in are tried, those that are set up: each lets a client in,
	// refuses it, or leaves it to the next.
	Order []string `yaml:"order" reload:"yes"`
}

// JWT is the section access.jwt.
type JWT struct {
	// Secret of tokens that are signed with HS256, HS384 or HS512.
	Secret string `yaml:"secret" secret:"true" reload:"yes"`

	// Public keys for RS, PS, ES and EdDSA: a file with PEM blocks or a JWK Set, or the URL of a
	// JWK Set, which is fetched every five minutes, and when a token has a key that is not in it.
	// Instead of secret.
	Keys string `yaml:"keys" reload:"yes"`

	// Issuer (iss) that a token must name. Empty: any.
	Issuer string `yaml:"issuer" reload:"yes"`

	// Audience (aud) that a token must name. Empty: any.
	Audience string `yaml:"audience" reload:"yes"`

	// Claim with the user name.
	UserClaim string `yaml:"user_claim" reload:"yes"`

	// Claim with the client identifier that the token is good for. Empty: it is good for all.
	ClientClaim string `yaml:"client_claim" reload:"yes"`

	// Claim with the groups of the user, as a list or with blanks between them. One called
	// superuser may do everything.
	GroupsClaim string `yaml:"groups_claim" reload:"yes"`
}

// HTTPAuth is the section access.http.
type HTTPAuth struct {
	// URL that is asked about each client that connects. It answers 204, or 200 with a JSON object:
	// result (allow, deny or ignore), is_superuser, client_attrs, acl, expire_at. Any other status
	// below 500 is ignore; without an answer the client is to come again. Empty: nobody is asked.
	URL string `yaml:"url" reload:"yes"`

	// POST sends a JSON object, GET a query.
	Method string `yaml:"method" one:"POST|GET" reload:"yes"`

	// What is sent, as NAME=TEXT. In the text ${username}, ${password}, ${clientid}, ${peerhost},
	// ${listener}, ${cert_common_name} and ${cert_subject} stand for what the client says.
	Fields []string `yaml:"fields" reload:"yes"`

	// Value of the header Authorization, by which the server knows the node. Empty: there is none.
	Authorization string `yaml:"authorization" secret:"true" reload:"yes"`

	// Longest time that an answer may take.
	Timeout time.Duration `yaml:"timeout" min:"100ms" max:"5s" reload:"yes"`

	// File with the authorities of the server, PEM. Empty: those of the system.
	CA string `yaml:"ca" reload:"yes"`
}

// Limits is the section limits. A limit of 0 is no limit, where 0 is accepted, unless it says
// otherwise.
type Limits struct {
	// Connections on all listeners together. More are closed as soon as they are accepted, unless
	// one that has sent nothing for a second makes room. 0: as many as the process may have
	// descriptors.
	MaxConnections int `yaml:"max_connections" min:"0" max:"100000000" reload:"yes"`

	// Connections accepted per second on all listeners together. More wait in the kernel's queue.
	AcceptRate int `yaml:"accept_rate" min:"0" max:"10000000" reload:"yes"`

	// How long after it was accepted a connection may take for TLS, WebSocket and the whole CONNECT
	// packet, before it is closed.
	ConnectTimeout time.Duration `yaml:"connect_timeout" min:"100ms" max:"10m" reload:"yes"`

	// Longest time that a client waits for the answer when its connections are refused again and
	// again, or end because of what it sends: many come back at once, and for ever. It begins after
	// 50 times for one client, and after 1,000 for all of an address. Likewise when two clients
	// keep taking over one client identifier from each other. 0: nobody waits.
	RefusalDelay time.Duration `yaml:"refusal_delay" min:"0" max:"1m"`

	// Largest packet before a client is accepted, CONNECT or AUTH: all that a stranger can make the
	// broker hold. A larger one closes the connection. max_packet_size counts in its place where
	// that is smaller.
	MaxConnectSize Size `yaml:"max_connect_size" min:"128" max:"256MiB" reload:"yes"`

	// Largest packet after CONNECT, told to 5.0 clients (Maximum Packet Size). A larger one closes
	// the connection with 0x95.
	MaxPacketSize Size `yaml:"max_packet_size" min:"128" max:"256MiB" reload:"yes"`

	// QoS 1 and 2 messages that a client may have on their way to the broker without an
	// acknowledgement, told to 5.0 clients (Receive Maximum). More close the connection with 0x93.
	ReceiveMaximum int `yaml:"receive_maximum" min:"1" max:"65535" reload:"yes"`

	// QoS 1 and 2 messages on their way to a client without its acknowledgement. A client's own
	// Receive Maximum counts where it is smaller. More wait in its queue.
	MaxInflight int `yaml:"max_inflight" min:"1" max:"65535" reload:"yes"`

	// How long a client may acknowledge nothing, while it has been sent as much as max_inflight
	// allows and more waits for it. Then its connection ends, and it is sent all of that again on
	// its next one. 0: for ever. After five minutes there is an alarm in any case.
	AckTimeout time.Duration `yaml:"ack_timeout" min:"0" max:"168h" reload:"yes"`

	// Messages that wait for one client, away or too slow. See queue_overflow.
	MaxQueuedMessages int `yaml:"max_queued_messages" min:"0" max:"100000000" reload:"yes"`

	// Bytes of topic, properties and payload that wait for one client. See queue_overflow. As many
	// may be on their way to it without its acknowledgement, and one message in any case.
	MaxQueuedBytes Size `yaml:"max_queued_bytes" min:"0" max:"1TiB" reload:"yes"`

	// What is dropped, and counted, when a client's queue is full: the message that waited longest,
	// or the new one.
	QueueOverflow SessionOverflow `yaml:"queue_overflow" one:"drop_oldest|drop_newest" reload:"yes"`

	// Bytes that may wait for one client because its connection does not take them. Past it QoS 0
	// messages for that client are dropped and counted, QoS 1 and 2 wait in its queue; nobody else
	// waits for it.
	MaxOutboundBuffer Size `yaml:"max_outbound_buffer" min:"16KiB" max:"1GiB" reload:"yes"`

	// Topic aliases that a client may set up, told to 5.0 clients, and that the broker uses towards
	// one that allows them. 0: none.
	TopicAliasMaximum int `yaml:"topic_alias_maximum" min:"0" max:"65535" reload:"yes"`

	// Bytes of a client identifier. A longer one is refused (0x85).
	MaxClientID int `yaml:"max_client_id" min:"23" max:"65535" reload:"yes"`

	// Levels of a topic or filter. More are refused as an invalid topic (0x90, 0x8F).
	MaxTopicLevels int `yaml:"max_topic_levels" min:"1" max:"65535" reload:"yes"`

	// Subscriptions of one client. More are refused in the SUBACK (0x97).
	MaxSubscriptions int `yaml:"max_subscriptions" min:"0" max:"100000000" reload:"yes"`

	// Bytes of all topic filters that one client subscribes to. Met as max_subscriptions is.
	MaxSubscriptionBytes Size `yaml:"max_subscription_bytes" min:"0" max:"1TiB" reload:"yes"`

	// Groups ($share/<group>/<filter>) in which one client may share the same filter. Each brings
	// it a copy of each message, and every publisher pays for them. Met as max_subscriptions is.
	MaxGroupsPerFilter int `yaml:"max_groups_per_filter" min:"0" max:"100000000" reload:"yes"`

	// Forms that the wildcard filters of one client and their beginnings may have: a/+/c and b/+/d
	// have one form, x/+/x, which begins with x/+ and x. Each costs every publisher a look for
	// subscribers, however many filters have it. Filters of up to six levels stay within the
	// default, whatever they are. Met as max_subscriptions is.
	MaxFilterForms int `yaml:"max_filter_forms" min:"0" max:"100000000" reload:"yes"`

	// Longest time that a session is kept for a client that is away; what a client asks beyond it
	// is cut, and 5.0 clients are told so. Also what a 3.1.1 client with clean session off gets. 0:
	// for ever.
	MaxSessionExpiry time.Duration `yaml:"max_session_expiry" min:"0" max:"1193046h" reload:"yes"`

	// Longest keep alive. A 5.0 client that asks for more, or for none, is told this one (Server
	// Keep Alive); a 3.1.1 client cannot be told and is held to what it asked for. 0: whatever a
	// client asks.
	MaxKeepAlive time.Duration `yaml:"max_keep_alive" min:"0" max:"65535s" reload:"yes"`

	// Keep alive that every 5.0 client is told in place of its own. 0: its own counts.
	ServerKeepAlive time.Duration `yaml:"server_keep_alive" min:"0" max:"65535s" reload:"yes"`

	// Retained messages on the node. A new one beyond it is refused: nobody gets it, a 5.0
	// publisher is answered 0x97, and the connection of a 3.1.1 publisher is closed, as its
	// protocol cannot say no. One of QoS 0, or a will, is delivered and not retained.
	MaxRetainedMessages int `yaml:"max_retained_messages" min:"0" max:"1000000000" reload:"yes"`

	// Bytes of topic, properties and payload of all retained messages. Met as max_retained_messages
	// is.
	MaxRetainedBytes Size `yaml:"max_retained_bytes" min:"0" max:"1TiB" reload:"yes"`
}

// Quota is one entry of the section quotas. It is for clients that fit in each list that is not
// empty; a * stands for any text. A number of 0 is no limit of the quota's own.
type Quota struct {
	// Users it is for.
	Users []string `yaml:"users"`

	// Groups of users, as the password file or a token has them.
	Groups []string `yaml:"groups"`

	// Client identifiers.
	Clients []string `yaml:"clients"`

	// Names of listeners.
	Listeners []string `yaml:"listeners"`

	// Whether it is only for clients without a user name that was proven.
	Anonymous bool `yaml:"anonymous"`

	// What each client may take.
	Client ClientQuota `yaml:"client"`

	// What all connections of one user may take together. Clients without a name count as one user.
	User UserQuota `yaml:"user"`

	// What all clients that have this quota may take together.
	Together SharedQuota `yaml:"together"`
}

// ClientQuota is the section client of a quota.
type ClientQuota struct {
	// Connects per second. More wait for their turn; where that is more than four seconds away the
	// connection is closed without an answer, so that the client comes again.
	ConnectRate int `yaml:"connect_rate" min:"0" max:"10000000"`

	// Messages per second that it publishes; as many may come at once. Beyond, they wait, so that
	// it slows down, and its pings are answered. Nothing is lost, but for messages of QoS 0 of a
	// client that has more than 1 MiB waiting for half its keep alive: they are refused and
	// counted.
	MessageRate int `yaml:"message_rate" min:"0" max:"1000000000"`

	// Bytes of its PUBLISH packets per second. Met as message_rate is.
	ByteRate Size `yaml:"byte_rate" min:"0" max:"1TiB"`

	// In place of limits.max_subscriptions. This and the next three count from the client's next
	// connect.
	MaxSubscriptions int `yaml:"max_subscriptions" min:"0" max:"100000000"`

	// In place of limits.max_inflight.
	MaxInflight int `yaml:"max_inflight" min:"0" max:"65535"`

	// In place of limits.max_queued_messages.
	MaxQueuedMessages int `yaml:"max_queued_messages" min:"0" max:"100000000"`

	// In place of limits.max_queued_bytes: with a kept session, also what it takes of the disk.
	MaxQueuedBytes Size `yaml:"max_queued_bytes" min:"0" max:"1TiB"`
}

// UserQuota is the section user of a quota.
type UserQuota struct {
	// Connections at once. More are refused (0x97).
	MaxConnections int `yaml:"max_connections" min:"0" max:"100000000"`

	// Connects per second. Met as client.connect_rate is.
	ConnectRate int `yaml:"connect_rate" min:"0" max:"10000000"`

	// Messages per second. Met as client.message_rate is.
	MessageRate int `yaml:"message_rate" min:"0" max:"1000000000"`

	// Bytes per second. Met as client.message_rate is.
	ByteRate Size `yaml:"byte_rate" min:"0" max:"1TiB"`

	// Durable queues that there are because the user published or subscribed to them. More are
	// refused (0x97). See queues.auto_create.
	MaxQueues int `yaml:"max_queues" min:"0" max:"1000000"`

	// Bytes that each of these queues keeps, where queues.defaults.max_bytes does not say less:
	// with max_queues, what the user's queues take of the disk.
	MaxQueueBytes Size `yaml:"max_queue_bytes" min:"0" max:"1024TiB"`
}

// SharedQuota is the section together of a quota.
type SharedQuota struct {
	// Connections at once. More are refused (0x97).
	MaxConnections int `yaml:"max_connections" min:"0" max:"100000000"`

	// Connects per second. Met as client.connect_rate is.
	ConnectRate int `yaml:"connect_rate" min:"0" max:"10000000"`

	// Messages per second. Met as client.message_rate is.
	MessageRate int `yaml:"message_rate" min:"0" max:"1000000000"`

	// Bytes per second. Met as client.message_rate is.
	ByteRate Size `yaml:"byte_rate" min:"0" max:"1TiB"`
}

// MQTT is the section mqtt.
type MQTT struct {
	// Highest QoS that is offered. A publish above it closes the connection with 0x9B; a
	// subscription is granted at most this.
	MaxQoS int `yaml:"max_qos" min:"0" max:"2" reload:"yes"`

	// Whether messages may be retained. If not, a retained publish closes the connection with 0x9A.
	RetainAvailable bool `yaml:"retain_available" reload:"yes"`

	// Whether filters may have + and #. If not, they are refused in the SUBACK (0xA2).
	WildcardSubscriptions bool `yaml:"wildcard_subscriptions" reload:"yes"`

	// Whether $share/<group>/<filter> may be subscribed to. If not, it is refused in the SUBACK
	// (0x9E).
	SharedSubscriptions bool `yaml:"shared_subscriptions" reload:"yes"`

	// Whether subscription identifiers are served. If not, a SUBSCRIBE that has one closes the
	// connection with 0xA1.
	SubscriptionIdentifiers bool `yaml:"subscription_identifiers" reload:"yes"`

	// Which member of a shared subscription gets the next message: each in turn (round_robin), the
	// one with the fewest unacknowledged messages (least_inflight), the same one for as long as it
	// is there and can take more (sticky), by a hash of the publisher (hash_client) or of the topic
	// (hash_topic), or any (random).
	SharedStrategy SharedStrategy `yaml:"shared_strategy" one:"round_robin|least_inflight|sticky|hash_client|hash_topic|random"`

	// Told to 5.0 clients that ask for response information, as the prefix of topics for replies.
	// Empty: nothing is told.
	ResponseInformation string `yaml:"response_information"`

	// Told to 5.0 clients that a draining node disconnects, as the server to use in its place: HOST
	// or HOST:PORT, several with spaces between them. Empty: they are told that the server shuts
	// down.
	ServerReference string `yaml:"server_reference"`
}

// Cluster is the section cluster.
type Cluster struct {
	// HOST:PORT where other nodes connect. Empty: the node is alone. Any other address than one of
	// the same machine needs certificates, see tls.
	Address string `yaml:"address"`

	// HOST:PORT that other nodes are told. Empty: the one above, where it has no host with an
	// address of the machine.
	Advertise string `yaml:"advertise"`

	// HOST:PORT of nodes to form a cluster with, or to join the one that they have; this one may be
	// among them. The same list on all nodes will do. Empty: a new node begins a cluster of its
	// own, which others can join. Nodes that have moved are looked for there too.
	Join []string `yaml:"join"`

	// A secret that all nodes of a cluster have in common. A node with another one is refused.
	// Nodes of one machine that have neither this nor certificates have to run as one user, or as
	// root.
	Token string `yaml:"token" secret:"true"`

	// With which certificate nodes trust each other; millrace cluster init makes the files. Each
	// connection between nodes then has TLS 1.3, and both sides show theirs.
	TLS ClusterTLS `yaml:"tls"`
}

// ClusterTLS is the section tls of cluster.
type ClusterTLS struct {
	// File with the node's certificate, PEM, for the DNS name node.millrace. Read again for each
	// connection.
	Cert string `yaml:"cert"`

	// File with the certificate's private key, PEM.
	Key string `yaml:"key"`

	// File with the authority of the cluster, PEM. Whoever has a certificate of it for that name
	// counts as a node.
	CA string `yaml:"ca"`
}

// Sessions is the section sessions.
type Sessions struct {
	// Whether sessions with an expiry interval, and retained messages, are kept in node.data_dir.
	// If so, a PUBLISH of QoS 1 or 2 that concerns them is acknowledged when it is on disk, as are
	// subscriptions. If not, they end with the process, whatever the clients were told.
	Durable bool `yaml:"durable"`
}

// Storage is the section storage.
type Storage struct {
	// Room on the disk of node.data_dir below which what would have to be stored is refused (0x97):
	// messages for queues, QoS 1 and 2 messages for sessions that are kept, retained messages.
	// Delivering, acknowledging and subscribing go on; below half of it new subscriptions are
	// refused too. What the log has ready to be used again counts as room.
	MinFree Size `yaml:"min_free" min:"64MiB" max:"1024TiB"`

	// Room from which messages are accepted again. 0: a quarter more than min_free.
	ResumeFree Size `yaml:"resume_free" min:"0" max:"1024TiB"`
}

// PublishHistory is the section history.
type PublishHistory struct {
	// Whether messages of ordinary topics are remembered. Nobody waits for that: what the disk does
	// not take in time is left out, and counted.
	Enabled bool `yaml:"enabled"`

	// Age at which they are forgotten.
	MaxAge time.Duration `yaml:"max_age" min:"1m" max:"876000h"`

	// Bytes that the files of the node's log may take for them; half or more of that are
	// messages, compressed. Beyond, the oldest are forgotten. The files may take 16 MiB in any
	// case. The nodes of a cluster have one bound, that of the node which started last. 0: a
	// hundredth of the disk, 1 GiB at most; 16 MiB on a node that has memory in place of a disk.
	MaxBytes Size `yaml:"max_bytes" min:"0" max:"1024TiB"`

	// Bytes per second that are remembered of one client, on average; 256 KiB may come at once.
	// What goes beyond is left out, and counted, so that a client that floods does not push out the
	// past of others. 0: no limit.
	MaxRate Size `yaml:"max_rate" min:"0" max:"1GiB"`

	// Filters of topics that are not remembered.
	Exclude []string `yaml:"exclude"`

	// Narrower bounds for some topics, by a name of your choice. All that match a topic hold.
	Topics map[string]HistoryTopics `yaml:"topics"`
}

// HistoryTopics is an entry of history.topics.
type HistoryTopics struct {
	// Filters of the topics.
	Filters []string `yaml:"filters"`

	// Age from which nobody sees their messages any more, no more than history.max_age. They leave
	// the disk at that one. 0: the same.
	MaxAge time.Duration `yaml:"max_age" min:"0s" max:"876000h"`

	// Bytes of their messages, together and before compression, that one node remembers within
	// history.max_age; an eighth may come at once. What goes beyond is left out, and counted, so
	// that they do not push out the past of others. 0: no limit.
	MaxBytes Size `yaml:"max_bytes" min:"0" max:"1024TiB"`
}

// Queues is the section queues.
type Queues struct {
	// For whom a queue that is used and does not exist is made, with the defaults below: everybody
	// (true), nobody (false), or clients that have logged in and those on the same machine (auto).
	// For the others a publish to it is refused (0x90, with auto 0x87), and so is a subscription
	// (0x8F, 0x87).
	AutoCreate string `yaml:"auto_create" one:"auto|true|false"`

	// Queues on the node, dead-letter queues among them. More are refused (0x97). 0: no limit.
	MaxQueues int `yaml:"max_queues" min:"0" max:"1000000"`

	// Partitions of all queues together. Met as max_queues is.
	MaxPartitions int `yaml:"max_partitions" min:"0" max:"10000000"`

	// Bytes of messages that may be on their way to the disk, all queues together. Beyond,
	// publishers to queues are not read until some have arrived.
	MaxUnsynced Size `yaml:"max_unsynced" min:"64KiB" max:"16GiB"`

	// Memory for what consumers read of the queues, all together. What is held stays within it and
	// a piece of the log, 256 KiB or one entry, for each of four readers; the garbage collector may
	// need as much again.
	ReadCache Size `yaml:"read_cache" min:"1MiB" max:"1TiB"`

	// Settings of queues that are made by use, and what a declared queue has where it says nothing.
	Defaults Queue `yaml:"defaults"`

	// Queues that are made at start, by name: 1 to 128 of A-Z a-z 0-9 . _ -. One that exists gets
	// these settings; what else was changed about it is undone. Queues that are not named here stay
	// as they are.
	Declared map[string]Queue `yaml:"declared"`
}

// Queue is the settings of a queue.
type Queue struct {
	// Logs that the messages are spread over, for good. Which one a message goes to follows from
	// the user property partition-key, else from the levels behind the queue's name; else they take
	// turns. Order is kept within a partition.
	Partitions int `yaml:"partitions" min:"1" max:"10000"`

	// What decides about the partition of a message whose publisher names no partition-key: the
	// topic, or the levels behind the queue's name (topic); one level of it (level:2); or a user
	// property (property:device). Empty: topic.
	PartitionKey string `yaml:"partition_key" omit:"empty"`

	// Nodes that keep each partition. 0: three where there are as many, else one. More than there
	// are nodes is refused but in the configuration: the rest follows when more nodes join.
	ReplicationFactor int `yaml:"replication_factor" flag:"replicas" min:"0" max:"7"`

	// Replicas that must be in sync, or else publishes are refused (0x83). 0: a majority. As for
	// replication_factor.
	MinISR int `yaml:"min_isr" min:"0" max:"7"`

	// When a publish is acknowledged: on disk on a majority of the replicas (quorum), on all that
	// are in sync (all), or on the leader alone (leader), which may lose it when the leader does.
	ReplicaSync string `yaml:"replica_sync" flag:"sync" one:"quorum|all|leader"`

	// Filters of ordinary topics whose messages are stored in the queue as well. They are delivered
	// as usual; the publisher's acknowledgement waits for both.
	Capture []string `yaml:"capture"`

	// How messages are kept: until every group has settled them (work), or by age, bytes and
	// number, whoever has read them (log).
	Retention string `yaml:"retention" one:"work|log"`

	// Age at which messages are dropped. 0: none.
	MaxAge time.Duration `yaml:"max_age" min:"0" max:"876000h"`

	// Bytes that the queue keeps, an equal share for each partition. See overflow. 0: no limit but
	// the disk.
	MaxBytes Size `yaml:"max_bytes" min:"0" max:"1024TiB"`

	// Messages that the queue keeps for its slowest group, an equal share for each partition. See
	// overflow. 0: no limit but the disk.
	MaxDepth int `yaml:"max_depth" min:"0" max:"1000000000000"`

	// What happens at max_bytes and max_depth: the new message is refused with 0x97 (reject), or
	// the oldest make room (drop_oldest). Retention log drops the oldest in any case.
	Overflow string `yaml:"overflow" one:"reject|drop_oldest"`

	// Messages that a consumer is sent at a time, unless it sets a Receive Maximum, which 3.1.1 has
	// none of. All partitions together. 0: 10.
	Prefetch int `yaml:"prefetch" min:"0" max:"65535"`

	// The same for consumer groups that differ, as GROUP=NUMBER.
	GroupPrefetch []string `yaml:"group_prefetch"`

	// Time after which a consumer group ends that has no subscriber, not even a session that is
	// away. It keeps messages no longer. 0: never.
	GroupExpiry time.Duration `yaml:"group_expiry" min:"0" max:"876000h"`

	// Time that a consumer has to settle a message before it is delivered again. It counts from
	// when the consumer can begin with it. 0: for ever.
	Lease time.Duration `yaml:"lease" min:"0" max:"876000h"`

	// Deliveries of a message to a group. After the last one without success it goes to the queue
	// <name>.dlq. 0: no limit.
	MaxDeliveries int `yaml:"max_deliveries" min:"0" max:"1000000"`

	// Pause before a message comes again that a consumer did not take. It doubles each time, up to
	// max_backoff.
	Backoff time.Duration `yaml:"backoff" min:"0" max:"8760h"`

	// Longest such pause.
	MaxBackoff time.Duration `yaml:"max_backoff" min:"0" max:"8760h"`

	// Who of a group gets a message: any member with room (shared), or of the messages of one key
	// one at a time, in order, to one member (key_ordered).
	Dispatch string `yaml:"dispatch" one:"shared|key_ordered"`

	// Time for which a message with a dedup-id keeps out another one with the same. 0: not at all.
	DedupWindow time.Duration `yaml:"dedup_window" min:"0" max:"8760h"`

	// Bytes of topic, properties and payload of a message. A larger one is refused (0x97). The log
	// takes no more than 15 MiB: that is what 0 means.
	MaxMessageSize Size `yaml:"max_message_size" min:"0" max:"15MiB"`

	// Whether nothing is delivered for now. Publishing goes on.
	Paused bool `yaml:"paused" flag:""`
}

// Sys is the section sys.
type Sys struct {
	// Whether $SYS/broker/... is published.
	Enabled bool `yaml:"enabled"`

	// Time between two publications.
	Interval time.Duration `yaml:"interval" min:"1s" max:"24h"`
}

// Logging is the section log.
type Logging struct {
	// Least severe records that are written. debug has a record for each connect and disconnect.
	Level string `yaml:"level" one:"debug|info|warn|error" reload:"yes"`

	// text for people, json for machines.
	Format string `yaml:"format" one:"text|json"`
}

// Network is the section network.
type Network struct {
	// epoll: event loops (Linux). portable: a goroutine for each connection, on every system, at
	// several times the memory. auto: epoll where there is one.
	Backend NetworkBackend `yaml:"backend" one:"auto|epoll|portable"`

	// How often clients by WebSocket are sent a ping, so that no proxy on the way takes an idle
	// page for one that is gone: most wait for a minute. 0: never.
	PingInterval time.Duration `yaml:"ping_interval" min:"0" max:"1h"`
}
