package config

import (
	"cmp"
	"time"
)

// Default returns the default configuration: one listener on port 1883, all optional MQTT features
// enabled, and limits that a well-behaved client does not reach.
func Default() *Config {
	return &Config{
		Node: Node{
			DataDir:       "millrace-data",
			RunConnectors: true,
			DrainTimeout:  10 * time.Second,
		},
		Listeners: map[string]Listener{"mqtt": defaultListener(TypeMQTT)},
		Access: Access{
			Anonymous: "auto", CertificateUser: "none", Order: []string{"certificate", "jwt", "users", "postgresql", "http"},
			JWT: JWT{UserClaim: "sub", GroupsClaim: "groups", GroupsSeparator: "unknown"},
			HTTP: HTTPAuth{
				Method: "POST", Encoding: "json", Response: "emqx", Timeout: 4 * time.Second, MaxConcurrency: 64, Headers: []string{}, HeaderFiles: []string{},
				Fields: []string{"username=${username}", "password=${password}", "clientid=${clientid}", "peerhost=${peerhost}"},
			},
			PostgreSQL: PostgreSQLAccess{PasswordHash: "auto", SaltPosition: "prefix", Iterations: 4096, SaltEncoding: "base64", Timeout: 4 * time.Second, MaxConcurrency: 8},
			Authorization: Authorization{Order: []string{"rules", "postgresql", "http"}, NoMatch: "deny", OnDenial: "reject", HTTP: HTTPAuthorization{
				Method: "POST", Encoding: "json", Response: "emqx", Timeout: 4 * time.Second, MaxConcurrency: 64, Headers: []string{}, HeaderFiles: []string{},
				Fields: []string{"username=${username}", "clientid=${clientid}", "tenant=${tenant}", "action=${action}", "topic=${topic}"}, Wildcards: true,
			}},
			Cache: AccessCache{TTL: time.Minute, MaxEntries: 100_000},
		},
		Limits: Limits{
			ConnectTimeout:       10 * time.Second,
			RefusalDelay:         2 * time.Second,
			MaxConnectSize:       64 * KiB,
			MaxPacketSize:        16 * MiB,
			ReceiveMaximum:       1024,
			MaxInflight:          1024,
			MaxQueuedMessages:    Auto,
			MaxBurstMessages:     100_000,
			MaxQueuedBytes:       Auto,
			MaxGroupBacklogs:     10_000,
			GroupAckTimeout:      30 * time.Minute,
			GroupBacklogExpiry:   Auto,
			MaxGroupBacklogBytes: Auto,
			QueueOverflow:        DropOldest,
			MaxOutboundBuffer:    4 * MiB,
			TopicAliasMaximum:    32,
			MaxClientID:          1024,
			MaxTopicLevels:       200,
			MaxSubscriptions:     100_000,
			MaxSubscriptionBytes: 16 * MiB,
			MaxGroupsPerFilter:   16,
			MaxFilterForms:       256,
			FlappingBy:           "user_and_address",
			FlappingWindow:       time.Minute,
			FlappingBan:          5 * time.Minute,
			MaxSessionExpiry:     Auto,
			MaxRetainedMessages:  10_000_000,
			MaxRetainedBytes:     4 * GiB,
		},
		MQTT: MQTT{
			WillGracePeriod:         5 * time.Second,
			MaxQoS:                  2,
			RetainAvailable:         true,
			WildcardSubscriptions:   true,
			SharedSubscriptions:     true,
			SubscriptionIdentifiers: true,
			SharedStrategy:          LeastInflight,
		},
		Quotas:     map[string]Quota{},
		Connectors: map[string]Connector{},
		Cluster:    Cluster{Join: []string{}, FailureTimeout: 150 * time.Millisecond},
		Sessions:   Sessions{Durable: true},
		Storage:    Storage{ScrubInterval: 24 * time.Hour, ScrubRate: 8 * MiB},
		Queues: Queues{
			AutoCreate: "auto", MaxQueues: 10_000, MaxPartitions: 100_000, MaxUnsynced: 16 * MiB, ReadCache: 64 * MiB,
			Defaults: Queue{
				Partitions: 1, ReplicaSync: "quorum", Retention: "work", MaxBytes: Auto, Overflow: "reject",
				Prefetch: 10, GroupExpiry: Auto, GroupPrefetch: []string{}, Lease: 30 * time.Second, MaxDeliveries: 5, Backoff: time.Second, MaxBackoff: time.Minute,
				Dispatch: "shared", DedupWindow: 5 * time.Minute, MaxMessageSize: 1 * MiB, Capture: []string{},
			},
			Declared: map[string]Queue{},
		},
		History:  PublishHistory{Enabled: true, MaxAge: 24 * time.Hour, WhenFull: OmitHeaviest, Exclude: []string{}, Topics: map[string]HistoryTopics{}},
		Presence: Presence{Expiry: 30 * 24 * time.Hour},
		Sys:      Sys{Enabled: true, Interval: 10 * time.Second},
		Log:      Logging{Level: "info", Format: "text"},
		Admin: Admin{Address: "127.0.0.1:18083", OIDC: OIDC{
			GroupsClaim: "groups", GroupsSeparator: "unknown", Admins: []string{"millrace-admin"}, Operators: []string{"millrace-operator"}, Viewers: []string{"millrace-viewer"},
		}},
		Network: Network{Backend: BackendAuto, CoalesceInterval: time.Millisecond, PingInterval: 30 * time.Second},
	}
}

// maxRecordSize is the default TLS record size. It fits the TLS buffers of small devices. Each
// record costs less than a microsecond of CPU time, so larger records would gain little.
const maxRecordSize = 4 * KiB

// DefaultConnector returns the default settings of an entry in the connectors section.
func DefaultConnector() Connector {
	return Connector{
		Out: []string{}, In: []string{}, LiveOnly: []string{}, Headers: []string{}, HeaderFiles: []string{},
		Version: "5", Partitions: 1, MaxBytes: Auto, Overflow: "auto", Retained: true, Timeout: 10 * time.Second, KeepWritten: time.Hour,
	}
}

// defaultListener returns the default settings of a listener of type t.
func defaultListener(t ListenerType) Listener {
	l := Listener{Type: t}
	l.complete()
	return l
}

// complete sets the listener's empty settings to their defaults, some of which depend on its type.
func (l *Listener) complete() {
	l.TLS.ClientAuth = cmp.Or(l.TLS.ClientAuth, ClientAuthNone)
	l.TLS.MinVersion = cmp.Or(l.TLS.MinVersion, "1.2")
	l.TLS.TicketKeys = cmp.Or(l.TLS.TicketKeys, "shared")
	l.TLS.MaxRecordSize = cmp.Or(l.TLS.MaxRecordSize, maxRecordSize)
	l.Login = cmp.Or(l.Login, "auto")
	l.ClientID = cmp.Or(l.ClientID, "client")
	l.Address = cmp.Or(l.Address, l.Type.defaultAddress())
	if l.Path == "" && l.Type.WebSocket() {
		l.Path = "/mqtt"
	}
}
