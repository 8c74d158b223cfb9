package driver

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/topic"
)

// Services holds the parts of a node that drivers may use.
type Services struct {
	Log      *slog.Logger
	Queues   *queues.Set // contains the connectors' queues
	Retained *retained.Store
	Drops    *drop.Reporter
	// Enter opens an in-process connection to the local broker, which the named connector uses to
	// publish inbound messages and those of local routes.
	Enter func(connector string) (net.Conn, error)
	// CheckTopic returns an error if the local broker would reject every message on a topic.
	CheckTopic func(name []byte) error
	// Lineage identifies the cluster, or the node if it is standalone.
	Lineage catalog.Lineage
	// DefersSyncs is true if queues acknowledge messages before syncing them to disk. A power loss
	// can then discard the newest messages of a queue, and new messages reuse their offsets.
	DefersSyncs bool
	// IsDiskLow reports whether free disk space is running out. It may be nil.
	IsDiskLow func() bool
}

// Self returns the ShortIdentity of the local broker. It stays the same after a restore.
func (s *Services) Self() string { return ShortIdentity(s.Lineage.Origin) }

// Generation is like Self, but changes with each restore, because that reuses the offsets of
// queues.
func (s *Services) Generation() string { return ShortIdentity(s.Lineage.Cluster) }

// Now returns the node time in milliseconds.
func (s *Services) Now() int64 { return s.Queues.Clock().Now() }

// IsRetainedValue reports whether payload is the local retained value of a topic. An empty payload
// stands for no retained message.
func (s *Services) IsRetainedValue(name, payload []byte) bool {
	m := s.Retained.Get(name, s.Now())
	if m == nil {
		return len(payload) == 0
	}
	defer m.Release()
	return bytes.Equal(m.Payload, payload)
}

// Instance is one entry of the connectors section of the configuration, as its Driver sees it. Its
// methods are safe for concurrent use. Only the counters change while it runs.
type Instance struct {
	*Services
	Runner   Runner
	Name     string
	Settings config.Connector
	Kind     Kind
	In       []config.ConnectorRoute // the inbound routes
	// RemovedFilters lists the inbound filters that were removed from the settings.
	RemovedFilters []string
	Key            config.PartitionKey
	// IsDraft marks settings that are only tested. The test must leave nothing at the endpoint.
	IsDraft bool

	// These counters are described in connector.ConnectorStatus.
	Received, DeadLettered, SessionsLost atomic.Int64
	Rewritten, Lost, LostAt, ForkedAt    atomic.Int64

	liveOnly       [][]byte
	currentAddress atomic.Int32 // index of the address that last worked; see WithFailover
}

// NewInstance returns a connector for valid settings. The caller sets its Runner.
func NewInstance(s *Services, name string, o config.Connector) *Instance {
	c := &Instance{Services: s, Name: name, Settings: o, Kind: KindOf(&o)}
	c.In, _ = config.ParseInRoutes(o.In, c.Kind.HasNamedTopics)
	c.Key, _ = config.ParsePartitionKey(o.PartitionKey)
	for _, filter := range o.LiveOnly {
		c.liveOnly = append(c.liveOnly, []byte(filter))
	}
	return c
}

// Runner runs a connector on this node.
type Runner interface {
	// IsUp reports whether any connection is up.
	IsUp() bool
	// IsDelivering reports whether messages were sent, and no outbound connection is down.
	IsDelivering() bool
	// ResendRetained queues the retained messages again, because the endpoint may lack them. It
	// needs Kind.ResendsRetained.
	ResendRetained()
	// StoreRefused keeps an inbound message that cannot be published. After an error, the caller
	// must not acknowledge the message.
	StoreRefused(ctx context.Context, of *queues.Partition, m *partition.Message, why error) error
}

// ReportDrop reports a message that the connector neither delivers nor dead-letters.
func (c *Instance) ReportDrop(reason drop.Reason, topic []byte, detail string) {
	c.Drops.Report(drop.Event{Reason: reason, To: drop.Connector(c.Name), Topic: string(topic), Detail: detail})
}

// IsLiveOnly reports whether a local topic matches the live_only setting.
func (c *Instance) IsLiveOnly(name []byte) bool {
	return slices.ContainsFunc(c.liveOnly, func(filter []byte) bool { return topic.Match(filter, name) })
}

// LiveOnlyDetail explains the drop of a message that has missed its connection.
const LiveOnlyDetail = "the message is not kept for later delivery, because its topic matches the connector's live_only setting"

// BufferSize returns the number of messages that a sender can buffer.
func (c *Instance) BufferSize() int {
	if c.Kind.BufferSize != nil {
		return c.Kind.BufferSize(&c.Settings)
	}
	return MaxWindow
}

// CheckInterval returns how often the connector checks for a timeout.
func (c *Instance) CheckInterval() time.Duration { return min(time.Second, c.Settings.Timeout/4) }

// SeparateReceiverID returns the client ID of an inbound connection that no sender shares.
func (c *Instance) SeparateReceiverID() string {
	if c.Settings.ClientID != "" {
		return c.Settings.ClientID + "-in"
	}
	return fmt.Sprintf("millrace-%s-%s-in", c.Self(), c.Name)
}

// GroupStatus returns the local status of a consumer group in p.
func GroupStatus(p *queues.Partition, group string) partition.GroupInfo {
	for _, g := range p.LocalStatus().Groups {
		if g.Name == group {
			return g.GroupInfo
		}
	}
	return partition.GroupInfo{}
}

// HasBacklog reports whether a partition of a connector's own queue has unsettled messages.
func HasBacklog(p *queues.Partition) bool { return GroupStatus(p, queues.ConnectorGroup).Unsettled > 0 }

// AddJitter returns d plus or minus 25%.
func AddJitter(d time.Duration) time.Duration {
	if d <= 0 {
		return d
	}
	return d*3/4 + rand.N(d/2)
}

// SleepWithJitter sleeps for d plus or minus 25%. It returns false if ctx is done first.
func SleepWithJitter(ctx context.Context, d time.Duration) bool {
	return clock.Sleep(ctx, AddJitter(d))
}
