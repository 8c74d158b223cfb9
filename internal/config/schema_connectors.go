package config

import "time"

// Connector is an entry of the connectors section.
type Connector struct {
	// Remote endpoint. The scheme selects the connector type. MQTT bridge: mqtt://HOST:PORT, or the
	// scheme mqtts, ws or wss. Webhook, which receives POST requests: an https:// or http://
	// URL. Kafka: kafka://HOST:PORT,HOST:PORT, or kafkas for TLS. PostgreSQL:
	// postgres://HOST:PORT/DATABASE. InfluxDB: the URL of its write endpoint, with format: influx.
	// Local program, which receives one line per message: exec:///PATH. Local routes, which
	// republish on this broker: local://. For failover, a bridge, webhook or database URL can list
	// several hosts, as in mqtts://HOST:PORT,HOST:PORT.
	URL URL `yaml:"url" label:"URL" help:"Address of the remote endpoint."`

	// Outbound routes. Each is a topic filter, or FILTER -> TOPIC to remap topics, with the same
	// wildcards in the same order on both sides ("sensors/# -> site7/sensors/#"). For Kafka, TOPIC
	// is required and names a Kafka topic ("# -> telemetry"). For PostgreSQL, it names a table.
	// The filter $queue/NAME forwards a durable queue. To filter or reshape messages, write a route
	// as a mapping with the keys from, to, where, each, columns, else, key, tags and types, as in
	// {from: sensors/+, where: payload.alarm == true}; see docs/integrations/transformations.md.
	// The first route that matches the topic and does not filter out the message applies.
	Out []string `yaml:"out" routes:"yes" label:"Outbound routes" help:"Messages that match a topic filter are sent."`

	// Inbound routes, whose messages are published on this broker. For an MQTT bridge, the syntax
	// is that of out, with the remote filter first and the local topic second ("site7/cmd/# ->
	// cmd/#"). For Kafka, use KAFKA-TOPIC -> MQTT-TOPIC, where %{key} inserts the record key
	// ("device-commands -> cmd/%{key}").
	In []string `yaml:"in" label:"Inbound routes" help:"Remote messages that are published on this broker."`

	// Local topic filters whose messages are not stored for later. Outbound messages are dropped if
	// the remote endpoint was unreachable when they were published, except for the current retained
	// message of a topic. So are inbound records from Kafka. A bridge's inbound route whose local
	// topics all match subscribes at QoS 0. Use it for setpoints and commands that must not arrive
	// late.
	LiveOnly []string `yaml:"live_only" label:"Live-only topics" help:"Messages on these topics are dropped during an outage." example:"setpoints/#"`

	// User name for the remote broker or database, or for HTTP Basic authentication. Empty: none.
	Username string `yaml:"username" label:"Username" help:"Leave it empty if the endpoint needs no authentication." example:"millrace"`

	// File whose first line is the password for username. It is read on each connection
	// attempt.
	PasswordFile string `yaml:"password_file" file:"yes" label:"Password file" help:"File on each node that contains the password." example:"/etc/millrace/secrets/password"`

	// File whose first line is the secret that signs webhook requests, in the Standard Webhooks
	// format: whsec_ followed by Base64. It is read on each connection attempt. Unset: requests are
	// not signed.
	SecretFile string `yaml:"secret_file" file:"yes" label:"Signing secret file" help:"File on each node with a whsec_ secret that signs the requests." example:"/etc/millrace/secrets/webhook"`

	// HTTP headers for webhook requests, as a mapping from names to values. They replace the
	// default headers of the same name.
	Headers SecretPairs `yaml:"headers" pairs:"yes" label:"HTTP headers" help:"Sent with each request." example:"X-Site: north"`

	// HTTP headers with secret values, as a mapping from names to files, such as {Authorization:
	// hook.token}. The first line of the file is the value. It is read on each connection attempt.
	HeaderFiles []string `yaml:"header_files" pairs:"yes" file:"yes" label:"Secret HTTP headers" help:"Each value is read from a file on each node." example:"Authorization: /etc/millrace/secrets/token"`

	// Maximum number of webhook requests in flight, per partition. Messages with the same partition
	// key are never in two requests at once. 0: 64.
	Concurrency int `yaml:"concurrency" min:"0" max:"1000" label:"Concurrent requests" help:"Requests in flight per partition. 0 means 64." example:"16"`

	// Maximum number of messages in one webhook request, whose body then has one line of JSON per
	// message. 0: one request per message, with the payload as its body; or 1000 if format is set.
	Batch int `yaml:"batch" min:"0" max:"1000" label:"Batch size" help:"Maximum number of messages in one request." example:"100"`

	// Format of HTTP requests that carry batches of rows: influx for the InfluxDB line protocol, or
	// ndjson for one JSON object per row. Empty: requests carry messages, as set by batch.
	Format string `yaml:"format" label:"Row format" help:"Sends batches of rows instead of messages." choices:"ndjson"`

	// SASL mechanism for Kafka: scram-sha-512, scram-sha-256 or plain. Empty: either SCRAM
	// mechanism, or PLAIN over TLS.
	SASLMechanism string `yaml:"sasl_mechanism" label:"SASL mechanism" help:"By default, SCRAM, or PLAIN over TLS." choices:"scram-sha-512|scram-sha-256|plain"`

	// Compression of the records sent to Kafka: none, gzip, snappy, lz4 or zstd. Azure Event Hubs
	// accepts only gzip, and its lower tiers only none. Empty: none.
	Compression string `yaml:"compression" label:"Compression" help:"By default, records are not compressed." choices:"none|gzip|snappy|lz4|zstd"`

	// Client ID on the remote MQTT broker. Both directions share one connection with this ID. A
	// suffix is appended for each further queue, and for each partition if there are several.
	// Empty: IDs derived from the cluster ID and the connector name, with one connection per
	// direction.
	ClientID string `yaml:"client_id" label:"Client ID" help:"By default, it is derived from the connector name." example:"site7-bridge"`

	// Whether the inbound routes use their own connection, whose ID is client_id followed by -in.
	SeparateInbound bool `yaml:"separate_inbound" label:"Separate inbound connection" help:"Inbound routes use the client ID followed by -in."`

	// Whether a bridge starts a clean session on each connection. The remote broker then queues no
	// inbound messages while the bridge is offline.
	CleanSession bool `yaml:"clean_session" label:"Clean session" help:"The remote broker queues nothing while the bridge is offline."`

	// Whether a bridge or a local route clears the retain flag of outbound messages. A bridge
	// always does so for an MQTT 5.0 broker that declares retained messages unavailable.
	StripRetain bool `yaml:"strip_retain" label:"Clear the retain flag" help:"Outbound messages are not retained at the destination."`

	// Local topic on which a bridge publishes a retained 1 when it connects, and 0 when it is not
	// connected. Empty: none.
	StatusTopic string `yaml:"status_topic" label:"Local status topic" help:"Has a retained 1 while the bridge is connected, otherwise 0." example:"bridges/cloud/status"`

	// Topic on the remote broker that has a retained 1 while the bridge is connected. A will
	// message sets it to 0. Empty: none.
	RemoteStatusTopic string `yaml:"remote_status_topic" label:"Remote status topic" help:"The same status, published on the remote broker." example:"site7/status"`

	// MQTT version for the remote broker. 5: use MQTT 5.0, and fall back to 3.1.1 if the broker
	// does not support it. 3.1.1: use only MQTT 3.1.1.
	Version string `yaml:"version" one:"5|3.1.1" label:"MQTT version" help:"Version 5 falls back to 3.1.1 if necessary."`

	// Whether to use exactly-once delivery. An MQTT bridge uses QoS 2 in both directions, and the
	// guarantee holds as long as the remote broker keeps the session. If that broker supports only
	// QoS 1, the node logs a message. A Kafka connector writes in transactions, so consumers that
	// read only committed records see each message once. If false, messages can be duplicated after
	// a lost connection. Local routes use QoS 2. A PostgreSQL connector always writes each message
	// exactly once.
	ExactlyOnce bool `yaml:"exactly_once" label:"Exactly-once delivery" help:"Prevents duplicates after a lost connection."`

	// TLS settings for mqtts, wss, https, kafkas and postgres URLs. The remote certificate is
	// always verified, with one exception: for a postgres URL without this section, the URL's
	// sslmode parameter applies.
	TLS ConnectorTLS `yaml:"tls"`

	// Number of parallel connections. Cannot be changed after the connector is created. Messages
	// with the same partition key stay in order.
	Partitions int `yaml:"partitions" min:"1" max:"1000" label:"Partitions" help:"Number of parallel connections. Cannot be changed later." example:"4"`

	// Source of the partition key, which determines message ordering and is the Kafka record key:
	// topic, level:N for the Nth topic level, or property:NAME for a user property. Empty: topic,
	// and the events of one client stay in order too.
	PartitionKey string `yaml:"partition_key" label:"Partition key" help:"Messages with the same key stay in order. By default, the topic." example:"level:2"`

	// Maximum size of the outbound backlog. See overflow. auto: the backlog may grow while it is
	// smaller than the free disk space.
	MaxBytes Size `yaml:"max_bytes" min:"1MiB" max:"1024TiB" auto:"yes" label:"Backlog size limit" help:"Maximum size of the messages that are not sent yet. auto follows the free disk space." example:"1GiB"`

	// Maximum age of a message in the backlog before it is dropped. 0: no limit.
	MaxAge time.Duration `yaml:"max_age" min:"0" max:"876000h" label:"Backlog age limit" help:"Older messages are dropped. 0 means no limit." example:"24h"`

	// How long a PostgreSQL connector keeps messages after writing them, so that it can write them
	// again if the database loses them in a failover or a restore. They count toward max_bytes, but
	// give way to the backlog, and are deleted early if disk space is low. 0: not kept.
	KeepWritten time.Duration `yaml:"keep_written" min:"0" max:"8760h" label:"Retention of written messages" help:"Lets the connector rewrite rows that the database loses." example:"6h"`

	// Action when the backlog reaches max_bytes: drop the oldest messages (drop_oldest), or reject
	// local publishes with Quota exceeded (0x97) (reject). auto: reject a message unless it has
	// another receiver; with an explicit max_bytes, drop the oldest messages.
	Overflow string `yaml:"overflow" one:"auto|drop_oldest|reject" label:"Full backlog" help:"Drop the oldest messages, or reject new publishes. auto rejects those without another receiver."`

	// Whether existing retained messages are forwarded when the connector is created. A bridge also
	// resends them after a change of url or out, and when the remote broker has lost its session.
	// On each reconnect, it fetches the remote broker's retained messages again.
	Retained bool `yaml:"retained" label:"Send retained messages" help:"Forwards the existing ones when the connector is created."`

	// Rate limit for outbound messages per second, per connection. 0: no limit.
	Rate int `yaml:"rate" min:"0" max:"1000000" label:"Rate limit" help:"Messages per second and connection. 0 means no limit." example:"500"`

	// Timeout for connecting to each address of the remote endpoint, and for a transfer that makes
	// no progress. A large message on a slow link can take longer.
	Timeout time.Duration `yaml:"timeout" min:"100ms" max:"10m" label:"Timeout" help:"Limit for connecting, and for a transfer without progress." example:"30s"`

	// Whether sending is paused. Messages accumulate in the backlog.
	Paused bool `yaml:"paused" label:"Paused" help:"Messages accumulate in the backlog."`
}

// ConnectorTLS holds the settings of a connector's tls section.
type ConnectorTLS struct {
	// CA certificates that verify the remote certificate: a PEM file, or a directory prepared with
	// `openssl rehash`, such as /etc/ssl/certs. Unset: the system's CA certificates.
	CA string `yaml:"ca" file:"yes" label:"CA certificate file" help:"Verifies the remote certificate. By default, the system's CAs do." example:"/etc/millrace/secrets/ca.pem"`

	// PEM file with the client certificate and its chain, for mutual TLS (mTLS). Unset: no client
	// certificate.
	Cert string `yaml:"cert" file:"yes" label:"Client certificate file" help:"PEM file for mutual TLS (mTLS)." example:"/etc/millrace/secrets/client.pem"`

	// PEM file with the private key of the client certificate.
	Key string `yaml:"key" file:"yes" label:"Client key file" help:"PEM file with the private key of the client certificate." example:"/etc/millrace/secrets/client.key"`
}
