package node

import (
	"context"
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/memory"
	"github.com/millrace-mq/millrace/internal/platform/telemetry"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/listener"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// brokerOptions converts the configuration to broker.Options, and starts the tracer if one is
// configured. Node.configure sets the cluster settings later.
func brokerOptions(cfg *config.Config, log *slog.Logger, o *options) (broker.Options, error) {
	var err error
	b := broker.Options{
		Limits: brokerLimits(cfg),
		Log:    log, Version: Version, Node: cfg.Node.Name,
		MemoryLimit:       memory.Limit(int64(cfg.Node.MemoryLimit)),
		MemoryInUse:       memory.InUse,
		ServerReference:   cfg.MQTT.ServerReference,
		Access:            o.access,
		Mechanisms:        o.mechanisms,
		OnConnectionEvent: o.onEvent, IsReservedClientID: isReservedClientID,
		Quotas: quota.New(nil),
	}
	if o.network != nil {
		// Disable the memory limit in simulations: the garbage collector reports the heap of the
		// whole process, not of one simulated node.
		b.MemoryLimit = 0
	}
	if t := &cfg.Telemetry; t.Endpoint != "" {
		b.Tracer, err = telemetry.Start(context.Background(), telemetry.Options{Endpoint: string(t.Endpoint), OneIn: t.OneIn, Node: cfg.Node.Name, Version: Version, Log: log})
	}
	return b, err
}

// brokerLimits returns the broker limits that can change at run time. These settings have the
// reload tag in config/schema*.go.
func brokerLimits(cfg *config.Config) broker.Limits {
	l := &cfg.Limits
	strategy, _ := broker.ParseStrategy(string(cfg.MQTT.SharedStrategy)) // already validated
	var expiries []broker.RetainedExpiry
	for _, rule := range cfg.MQTT.RetainedExpiry {
		filter, after, _ := config.ParseRetainedExpiry(rule) // already validated
		expiries = append(expiries, broker.RetainedExpiry{Filter: []byte(filter), After: after})
	}
	return broker.Limits{
		RetainedExpiry:     expiries,
		SharedStrategy:     strategy,
		ResponseInfo:       cfg.MQTT.ResponseInformation,
		OutageReasonCodes:  cfg.MQTT.OutageReasonCodes,
		Session:            sessionLimits(cfg),
		Retained:           retained.Limits{MaxMessages: int64(l.MaxRetainedMessages), MaxBytes: int64(l.MaxRetainedBytes)},
		MaxConnectSize:     uint32(l.MaxConnectSize),
		MaxClientID:        l.MaxClientID,
		MaxTopicLevels:     l.MaxTopicLevels,
		MaxOutboundBuffer:  int(l.MaxOutboundBuffer),
		GroupAckTimeout:    l.GroupAckTimeout,
		AckTimeout:         l.AckTimeout,
		WillGrace:          cfg.MQTT.WillGracePeriod,
		DisconnectOnDenial: cfg.Access.Authorization.OnDenial == "disconnect",
	}
}

// startOptions returns the arguments of broker.Broker.SetStartOptions that derive from a section.
func startOptions(cfg *config.Config) (sysInterval time.Duration, presence broker.PresenceOptions) {
	if cfg.Sys.Enabled {
		sysInterval = cfg.Sys.Interval
	}
	return sysInterval, broker.PresenceOptions{Enabled: cfg.Presence.Enabled, Expiry: cfg.Presence.Expiry}
}

func queuePolicy(cfg *config.Config) queues.Policy {
	q := &cfg.Queues
	return queues.Policy{
		AutoCreate: q.AutoCreate != "false", IsOpen: q.AutoCreate == "true", Defaults: catalog.QueueSettings{Queue: q.Defaults},
		MaxQueues: q.MaxQueues, MaxPartitions: q.MaxPartitions,
	}
}

// listenerLimits returns the listener limits that can change at run time.
func listenerLimits(cfg *config.Config) listener.Limits {
	l := &cfg.Limits
	return listener.Limits{MaxConnections: l.MaxConnections, AcceptRate: float64(l.AcceptRate), ConnectTimeout: l.ConnectTimeout}
}

// quotas converts the quotas section of the configuration to quota.Quota values.
func quotas(cfg *config.Config) []*quota.Quota {
	all := make([]*quota.Quota, 0, len(cfg.Quotas))
	for name, q := range cfg.Quotas {
		a := &quota.Quota{
			Name: name, ClientMatch: rules.ClientMatch{Users: q.Users, Groups: q.Groups, Clients: q.Clients, Listeners: q.Listeners, Tenants: q.Tenants},
			Session: quota.SessionQuota{
				MaxSubscriptions: q.Client.MaxSubscriptions, MaxInflight: q.Client.MaxInflight,
				MaxQueued: q.Client.MaxQueuedMessages, MaxQueuedBytes: int(q.Client.MaxQueuedBytes),
			},
			Client:    quotaLimits(0, q.Client.ConnectRate, q.Client.MessageRate, q.Client.ByteRate),
			User:      quotaLimits(q.User.MaxConnections, q.User.ConnectRate, q.User.MessageRate, q.User.ByteRate),
			Tenant:    quotaLimits(q.Tenant.MaxConnections, q.Tenant.ConnectRate, q.Tenant.MessageRate, q.Tenant.ByteRate),
			Together:  quotaLimits(q.Together.MaxConnections, q.Together.ConnectRate, q.Together.MessageRate, q.Together.ByteRate),
			MaxQueues: q.User.MaxQueues, MaxQueueBytes: int64(q.User.MaxQueueBytes), MaxTenantQueues: q.Tenant.MaxQueues,
			MaxTenantQueueBytes: int64(q.Tenant.MaxQueueBytes), MaxTenantMessageSize: int(q.Tenant.MaxMessageSize),
			Storage: quota.TenantStorage{
				RetainedMessages: int64(q.Tenant.MaxRetainedMessages), RetainedBytes: int64(q.Tenant.MaxRetainedBytes),
				Sessions: int64(q.Tenant.MaxSessions), Subscriptions: int64(q.Tenant.MaxSubscriptions), QueuedBytes: int64(q.Tenant.MaxQueuedBytes),
			},
		}
		if q.Anonymous {
			a.Anonymous = rules.Yes
		}
		all = append(all, a)
	}
	return all
}

func quotaLimits(connections, connects, messages int, bytes config.Size) quota.Limits {
	return quota.Limits{Connections: connections, Rates: [3]int64{quota.Connects: int64(connects), quota.Messages: int64(messages), quota.Bytes: int64(bytes)}}
}

func sessionLimits(cfg *config.Config) session.Limits {
	l, m := &cfg.Limits, &cfg.MQTT
	s := session.Limits{
		ReceiveMaximum: uint16(l.ReceiveMaximum), MaxPacketSize: uint32(l.MaxPacketSize),
		TopicAliasMaximum: uint16(l.TopicAliasMaximum), TopicAliasMaximumOut: uint16(l.TopicAliasMaximum),
		MaximumQoS: byte(m.MaxQoS), RetainAvailable: m.RetainAvailable, WildcardAvailable: m.WildcardSubscriptions,
		SubscriptionIDAvailable: m.SubscriptionIdentifiers, SharedAvailable: m.SharedSubscriptions,
		MaxInflight: uint16(l.MaxInflight), MaxBurst: l.MaxBurstMessages, IsExpiryAuto: l.MaxSessionExpiry == config.Auto,
		MaxQueued: config.Or(l.MaxQueuedMessages, session.BaseMaxQueued), IsMaxQueuedAuto: l.MaxQueuedMessages == config.Auto,
		MaxQueuedBytes: int(config.Or(l.MaxQueuedBytes, session.BaseMaxQueuedBytes)), IsMaxQueuedBytesAuto: l.MaxQueuedBytes == config.Auto,
		MaxSessionExpiry: session.Never, KeepAliveMax: uint16(l.MaxKeepAlive / time.Second),
		KeepAliveServer: uint16(l.ServerKeepAlive / time.Second), MaxSubscriptions: l.MaxSubscriptions,
		MaxSubscriptionBytes: int(l.MaxSubscriptionBytes), MaxGroups: l.MaxGroupsPerFilter, MaxFilterForms: l.MaxFilterForms,
	}
	if l.QueueOverflow == config.DropNewest {
		s.Overflow = session.DropNewest
	}
	s.MQTT3SessionExpiry = uint32((l.MQTT3SessionExpiry + time.Second - 1) / time.Second)
	if l.MaxSessionExpiry > 0 {
		s.MaxSessionExpiry = uint32(l.MaxSessionExpiry / time.Second)
	}
	return s
}

func backend(cfg *config.Config) netpoll.Backend {
	switch cfg.Network.Backend {
	case config.BackendEpoll:
		return netpoll.BackendEpoll
	case config.BackendPortable:
		return netpoll.BackendPortable
	}
	return netpoll.BackendAuto
}

func listenerOptions(name string, l *config.Listener, n *config.Network) listener.Options {
	o := listener.Options{
		Name: name, Type: listener.Type(l.Type), Address: l.Address, Path: l.Path, Origins: l.AllowedOrigins,
		ProxyProtocol: l.ProxyProtocol, MaxConnections: l.MaxConnections, PingInterval: n.PingInterval,
	}
	o.Proxies, _ = config.ParseNetworks(l.ForwardedBy) // already validated
	if !l.Type.Secure() {
		return o
	}
	o.TLS = &listener.TLS{CertFile: l.TLS.Cert, KeyFile: l.TLS.Key, MinVersion: l.TLS.MinVersion, MaxRecord: int(l.TLS.MaxRecordSize)}
	o.TLS.CipherSuites, _ = config.ParseCipherSuites(l.TLS.CipherSuites) // already validated
	if l.TLS.ClientAuth != config.ClientAuthNone {
		o.TLS.ClientCAFile, o.TLS.ClientOptional = l.TLS.ClientCA, l.TLS.ClientAuth == config.ClientAuthOptional
	}
	return o
}

// maxHandshakeQueueBytes limits the memory of queued TLS handshakes on a node that has no memory
// limit. On a node with a memory limit, queued handshakes may use an eighth of the node's limit.
const maxHandshakeQueueBytes = 1 << 30
