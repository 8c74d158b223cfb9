package millrace

import (
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
)

// Config holds all settings of a node. The zero value is not valid; start from [Defaults] or
// [LoadConfig].
//
// Its fields mirror the YAML configuration file, with keys in Go case: limits.max_packet_size is
// Limits.MaxPacketSize. The sections are Node, Listeners, Access, Limits, Quotas, MQTT, Queues,
// History, Connectors, Cluster, Sessions, Storage, Presence, Sys, Log, Admin, Telemetry and
// Network. docs/reference/configuration.md lists every setting with its default. An embedded node
// uses the logger passed to [Start] instead of the Log section, and the context passed to
// [Node.Stop] instead of the Node.DrainTimeout setting.
//
// Config and the types of its fields are declared in an internal package. This package exports an
// alias for each of them, so you never need to import the internal package. To list the documented
// fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Config
//
// This example configures listeners, a durable queue and an MQTT bridge:
//
//	cfg := millrace.Defaults()
//	cfg.Listeners = map[string]millrace.Listener{
//		"tcp": {Type: millrace.MQTT, Address: ":1883"},
//		"web": {Type: millrace.WS, Address: ":8083"},
//	}
//
//	orders := cfg.Queues.Defaults
//	orders.Partitions = 4
//	orders.MaxBytes = 2 * millrace.GiB
//	cfg.Queues.Declared["orders"] = orders
//
//	cloud := millrace.DefaultConnector()
//	cloud.URL = "mqtts://broker.example.com:8883"
//	cloud.Out = []string{"sensors/# -> site7/sensors/#"}
//	cfg.Connectors["cloud"] = cloud
type Config = config.Config

// Defaults returns a new Config with the default settings: an MQTT listener named "mqtt" on port
// 1883, the admin API on 127.0.0.1:18083, and data in ./millrace-data. Until authentication is
// configured or [WithAccess] is used, only local clients may connect.
func Defaults() *Config { return config.Default() }

// DefaultConnector returns a Connector with the default settings. Set its URL and at least one
// route in Out or In.
func DefaultConnector() Connector { return config.DefaultConnector() }

// LoadConfig reads a YAML configuration file. Settings that the file omits keep their defaults. The
// error lists every problem with its line number.
func LoadConfig(file string) (*Config, error) { return config.Load(config.Source{File: file}) }

// Check reports the problems that would prevent a node from starting with cfg, joined into one
// error. It changes nothing. Check does not report that an address or the data directory is already
// in use, so you can call it while a node is running.
func Check(cfg *Config) error { return node.Check(cfg) }

// NodeConfig (Config.Node) configures the node name, data directory and memory limit. To list its
// fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Node
type NodeConfig = config.Node

// Listener (an entry of Config.Listeners) configures an address that clients connect to. Only Type
// is required; Address defaults to the standard port of the type. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Listener
type Listener = config.Listener

// TLS (Listener.TLS) configures the certificates of an [MQTTS] or [WSS] listener. To list its
// fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.TLS
type TLS = config.TLS

// AccessConfig (Config.Access) configures the built-in authentication and ACL. To list its fields,
// run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Access
type AccessConfig = config.Access

// JWT (AccessConfig.JWT) configures authentication with JSON Web Tokens. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.JWT
type JWT = config.JWT

// PostgreSQLAccess (AccessConfig.PostgreSQL) configures users and ACL rules in PostgreSQL. To list
// its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.PostgreSQLAccess
type PostgreSQLAccess = config.PostgreSQLAccess

// Authorization (AccessConfig.Authorization) configures the sources of permissions. To list its
// fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Authorization
type Authorization = config.Authorization

// HTTPAuthorization (Authorization.HTTP) configures authorization by an HTTP service. To list its
// fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.HTTPAuthorization
type HTTPAuthorization = config.HTTPAuthorization

// AccessCache (AccessConfig.Cache) configures the cache for external answers. To list its fields,
// run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.AccessCache
type AccessCache = config.AccessCache

// HTTPAuth (AccessConfig.HTTP) configures authentication by an HTTP service. To list its fields,
// run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.HTTPAuth
type HTTPAuth = config.HTTPAuth

// Limits (Config.Limits) configures the limits that apply to all clients. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Limits
type Limits = config.Limits

// Quota (an entry of Config.Quotas) configures rate limits and quotas for a set of clients. To
// list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Quota
type Quota = config.Quota

// ClientQuota (Quota.Client) configures the limits for each matching client. To list its fields,
// run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.ClientQuota
type ClientQuota = config.ClientQuota

// TenantQuota (Quota.Tenant) configures the limits for each matching tenant. To list its fields,
// run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.TenantQuota
type TenantQuota = config.TenantQuota

// UserQuota (Quota.User) configures the limits for each matching user. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.UserQuota
type UserQuota = config.UserQuota

// SharedQuota (Quota.Together) configures the limits for all matching clients combined. To list
// its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.SharedQuota
type SharedQuota = config.SharedQuota

// MQTTConfig (Config.MQTT) configures optional protocol features. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.MQTT
type MQTTConfig = config.MQTT

// QueuesConfig (Config.Queues) configures durable queues. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Queues
type QueuesConfig = config.Queues

// Queue (an entry of Config.Queues.Declared) configures a durable queue. The zero value is not
// valid; start from a copy of Config.Queues.Defaults. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Queue
type Queue = config.Queue

// HistoryConfig (Config.History) configures the message history. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.PublishHistory
type HistoryConfig = config.PublishHistory

// HistoryTopics (an entry of Config.History.Topics) configures history retention for a set of
// topics. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.HistoryTopics
type HistoryTopics = config.HistoryTopics

// Connector (an entry of Config.Connectors) configures an MQTT bridge, Kafka connector, webhook,
// PostgreSQL or InfluxDB writer, or local program. The zero value is not valid; start from
// [DefaultConnector]. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Connector
type Connector = config.Connector

// ConnectorTLS (Connector.TLS) configures a connector's certificates. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.ConnectorTLS
type ConnectorTLS = config.ConnectorTLS

// ClusterConfig (Config.Cluster) configures cluster membership. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Cluster
type ClusterConfig = config.Cluster

// ClusterTLS (ClusterConfig.TLS) configures the certificates for connections between nodes. To
// list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.ClusterTLS
type ClusterTLS = config.ClusterTLS

// SessionsConfig (Config.Sessions) configures the storage of persistent sessions. To list its
// fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Sessions
type SessionsConfig = config.Sessions

// StorageConfig (Config.Storage) configures disk space thresholds. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Storage
type StorageConfig = config.Storage

// PresenceConfig (Config.Presence) configures the retained statuses of clients. To list its fields,
// run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Presence
type PresenceConfig = config.Presence

// SysConfig (Config.Sys) configures the $SYS topics. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Sys
type SysConfig = config.Sys

// LogConfig (Config.Log) configures the logger of the millrace command. An embedded node uses the
// logger passed to [Start] instead. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Logging
type LogConfig = config.Logging

// AdminConfig (Config.Admin) configures the admin API and dashboard. An empty Address disables
// them. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Admin
type AdminConfig = config.Admin

// AdminTLS (AdminConfig.TLS) configures the certificate of the admin listener. To list its fields,
// run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.AdminTLS
type AdminTLS = config.AdminTLS

// OIDC (AdminConfig.OIDC) configures single sign-on for the dashboard. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.OIDC
type OIDC = config.OIDC

// TelemetryConfig (Config.Telemetry) configures OpenTelemetry tracing. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Telemetry
type TelemetryConfig = config.Telemetry

// NetworkConfig (Config.Network) configures network I/O. To list its fields, run:
//
//	go doc github.com/millrace-mq/millrace/internal/config.Network
type NetworkConfig = config.Network

// ListenerType is the transport of a [Listener].
type ListenerType = config.ListenerType

// Listener types. Each serves both MQTT 3.1.1 and 5.0.
const (
	MQTT  ListenerType = config.TypeMQTT  // TCP
	MQTTS ListenerType = config.TypeMQTTS // TLS
	WS    ListenerType = config.TypeWS    // WebSocket
	WSS   ListenerType = config.TypeWSS   // WebSocket over TLS
	Unix  ListenerType = config.TypeUnix  // Unix domain socket
)

// Size is a number of bytes, such as 16 * [MiB].
type Size = config.Size

// Units of [Size].
const (
	KiB Size = config.KiB
	MiB Size = config.MiB
	GiB Size = config.GiB
	TiB Size = config.TiB
)

// Secret is a string that holds a token, password or key. It is masked when it is printed, logged
// or encoded. Convert it to a string to use its value.
type Secret = config.Secret

// URL is a string that holds a location. Like a [Secret], it is masked in output, except for its
// scheme and host.
type URL = config.URL

// SecretPairs is a list of strings that hold HTTP headers or request fields. Like a [Secret], their
// values are masked in output.
type SecretPairs = config.SecretPairs

// ClientAuth is a string that selects whether a TLS listener requests client certificates: "none",
// "optional" or "require".
type ClientAuth = config.ClientAuth

// SessionOverflow is a string that selects which message a full session queue drops: "drop_oldest"
// or "drop_newest".
type SessionOverflow = config.SessionOverflow

// HistoryOverflow is a string that selects which messages are omitted or deleted when the message
// history is nearly full: "omit_heaviest" or "delete_oldest".
type HistoryOverflow = config.HistoryOverflow

// SharedStrategy is a string that selects the member of a shared subscription that receives a
// message: "round_robin", "least_inflight", "sticky", "hash_client", "hash_topic" or "random".
type SharedStrategy = config.SharedStrategy

// NetworkBackend is a string that selects the implementation of network I/O: "auto", "epoll" or
// "portable".
type NetworkBackend = config.NetworkBackend
