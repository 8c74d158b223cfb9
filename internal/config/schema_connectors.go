package config

import "time"

// Connector is one entry of the section connectors.
type Connector struct {
	// Where the messages go: mqtt://HOST:PORT, mqtts, ws or wss for another broker, https://... or
	// http://... for a webhook, which gets a POST for each message, kafka://HOST:PORT,HOST:PORT or
	// kafkas for Kafka, exec:///PATH for a program that gets a line for each.
	URL string `yaml:"url"`

	// What is sent: topic filters, each alone, or as FILTER -> TOPIC with the same wildcards in the
	// same order ("sensors/# -> site7/sensors/#"). Kafka needs one of its topics there ("# ->
	// telemetry"). $queue/NAME is a durable queue. Of several that fit a topic the first counts.
	Out []string `yaml:"out"`

	// What is fetched from another broker and published here, written like out: filters there, and
	// what their topics are called here ("site7/cmd/# -> cmd/#"). Of Kafka: its topic, and the one
	// that records are published to, with %{key} for the key ("device-commands -> cmd/%{key}").
	In []string `yaml:"in"`

	// User name at the other side. Empty: none.
	Username string `yaml:"username"`

	// File whose first line is the password there. Read at each connect.
	PasswordFile string `yaml:"password_file"`

	// File whose first line is the secret that a webhook's requests are signed with, as Standard
	// Webhooks say: whsec_ and base64. Read at each connect. Empty: they are not signed.
	SecretFile string `yaml:"secret_file"`

	// Client identifier at the other broker; with several partitions -0, -1 and so on stand behind
	// it, and -in for the connection that messages come in by. Empty: one that is made of the
	// cluster's identity and the connector's name.
	ClientID string `yaml:"client_id"`

	// Protocol at the other broker: 5.0, or 3.1.1 where that is not spoken (5), or 3.1.1 alone.
	Version string `yaml:"version" one:"5|3.1.1"`

	// Whether another broker gets and gives each message once, by QoS 2, while it keeps the
	// session. Otherwise messages may come twice after a lost connection. Where that broker knows
	// QoS 1 alone the log says so. Kafka gets each message once by transactions, for those who read
	// committed records.
	ExactlyOnce bool `yaml:"exactly_once"`

	// Certificates, for mqtts, wss, https and kafkas. The other side's is always checked.
	TLS ConnectorTLS `yaml:"tls"`

	// Connections side by side, for good. Messages of one partition_key keep their order.
	Partitions int `yaml:"partitions" min:"1" max:"1000"`

	// What messages keep their order by, and the key of their records in Kafka: topic, level:N for
	// the Nth level of the topic, or property:NAME for a user property. Empty: topic.
	PartitionKey string `yaml:"partition_key"`

	// Bytes that wait for the other side at most. See overflow.
	MaxBytes Size `yaml:"max_bytes" min:"1MiB" max:"1024TiB"`

	// Age at which messages that wait are dropped. 0: none.
	MaxAge time.Duration `yaml:"max_age" min:"0" max:"876000h"`

	// What happens at max_bytes: the oldest make room (drop_oldest), or publishers here are refused
	// with 0x97 (reject).
	Overflow string `yaml:"overflow" one:"drop_oldest|reject"`

	// Whether what is retained here is sent when the connector is new. Later that needs millrace
	// connector sync.
	Retained bool `yaml:"retained"`

	// Messages per second that each connection sends at most. 0: no limit.
	Rate int `yaml:"rate" min:"0" max:"1000000"`

	// Longest time that connecting and the answer to a message may take.
	Timeout time.Duration `yaml:"timeout" min:"100ms" max:"10m"`

	// Whether nothing is sent for now. Messages wait.
	Paused bool `yaml:"paused"`
}

// ConnectorTLS is the section tls of a connector.
type ConnectorTLS struct {
	// File with the authorities that the other side's certificate is checked against, PEM. Empty:
	// those of the system.
	CA string `yaml:"ca"`

	// File with the client's certificate and its chain, PEM. Empty: none is shown.
	Cert string `yaml:"cert"`

	// File with the certificate's private key, PEM.
	Key string `yaml:"key"`
}
