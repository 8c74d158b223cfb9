package monitor

import (
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/platform/memory"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Sample fills in s from the counters of the node's components.
func (m *Monitor) Sample(s *metrics.Sample) {
	state := m.sources.Broker.State()
	s.Connections = state.Connections
	s.Clients = state.Clients
	s.Sessions = state.Sessions
	s.LoadingShards = uint64(m.sources.Broker.Shards.LoadingShards())
	s.Subscriptions = state.Subscriptions
	s.RetainedMessages, s.RetainedBytes = state.RetainedMessages, state.RetainedBytes
	s.Loops, s.LoopWait = uint64(len(m.sources.Poller.Loops())), m.loopWait.Load()
	s.LongestTurn, s.Broadcasts = m.longestTurn.Load(), uint64(m.sources.Broker.PendingBroadcasts())
	s.ListenerConnections = map[string]uint64{}
	s.ListenerRefused = map[string]uint64{}
	s.CertificateLeft = map[string]uint64{}
	today := m.clock.Date(m.clock.Now())
	for _, l := range m.sources.Listeners.Listeners() {
		s.ListenerConnections[l.Name()] = uint64(l.Connections())
		if ends := l.CertificateExpiry(); !ends.IsZero() {
			s.CertificateLeft[l.Name()] = uint64(max(0, ends.Sub(today).Seconds()))
		}
		refused := l.Refused()
		s.ListenerRefused[l.Name()] = refused.Total()
		for why, n := range refused {
			s.Refused[why] += n
		}
	}
	s.TLSHandshakes[0], s.TLSHandshakes[1] = m.sources.Poller.Handshakes()
	s.ConnectQueue, s.LoginsPending = uint64(m.sources.Poller.CPUSlots().Waiting()), uint64(m.sources.Broker.Access.PendingLogins())
	pacer := m.sources.Broker.Overload.Stats()
	s.ConnectsWaiting, s.ConnectsDelayed = uint64(pacer.WaitingConnects), pacer.DelayedConnects
	s.AdmissionLag, s.BackgroundTasks = uint64(pacer.Lag.Microseconds()), uint64(pacer.WaitingTasks)
	abandoned, shed := m.sources.Broker.Access.UnfinishedLogins()
	s.ConnectsAbandoned, s.ConnectsShed = [2]uint64{m.sources.Poller.AbandonedHandshakes(), abandoned}, [2]uint64{s.Refused[netpoll.Overloaded], shed}
	m.sampleOverload(s)
	m.sampleConnectors(s)
	c := m.sources.Broker.Count
	s.Connects = [2]uint64{c(broker.ConnectsAccepted), c(broker.ConnectsRefused)}
	for why := range s.ConnectsRefused {
		s.ConnectsRefused[why] = c(broker.RefusedPassword + broker.Counter(why))
	}
	s.QuotasMet = m.sources.Broker.Access.QuotaHitCounts()
	m.sampleAccess(s)
	for cause := range s.Disconnects {
		s.Disconnects[cause] = c(broker.Disconnects + broker.Counter(cause))
	}
	s.Takeovers = s.Disconnects[session.TakenOver]
	s.ProtocolErrors = c(broker.ProtocolErrors)
	s.KeepAliveTimeouts = s.Disconnects[session.KeepAliveExpired]
	s.SessionsCreated = c(broker.SessionsCreated)
	s.SessionsResumed = c(broker.SessionsResumed)
	s.SessionsExpired = c(broker.SessionsExpired)
	s.Bytes = [2]uint64{c(broker.BytesReceived), c(broker.BytesSent)}
	s.Packets = [2]uint64{c(broker.PacketsReceived), c(broker.PacketsSent)}
	calls := m.sources.Poller.Calls()
	s.NetworkCalls = [2]uint64{calls.Reads, calls.Writes}
	s.CoalescedWakeups = calls.Pauses
	for qos := range broker.Counter(3) {
		s.PublishesReceived[qos] = c(broker.PublishReceived0 + qos)
		s.PublishesSent[qos] = c(broker.PublishSent0 + qos)
	}
	s.PublishBytes = [2]uint64{c(broker.PublishBytesReceived), c(broker.PublishBytesSent)}
	s.PublishUnmatched = c(broker.PublishUnmatched)
	s.PublishRefused = c(broker.PublishRefused)
	for reason := range drop.Reasons {
		s.Dropped[reason] = m.sources.Broker.Drops().Count(reason)
	}
	if m.sources.Routing != nil {
		s.AwaitingOwner = m.sources.Routing.Waiting()
	}
	s.AckTime, s.DeliveryTime = m.sources.Broker.Latencies()
	s.Subscribes = c(broker.Subscribes)
	s.Unsubscribes = c(broker.Unsubscribes)
	s.MemoryLimit, s.MemoryInUse = uint64(m.sources.MemoryLimit), uint64(memory.InUse())
	for i := range s.MemoryReclaim {
		s.MemoryReclaim[i] = c(broker.ReclaimedOutput + broker.Counter(i))
	}
	s.SharedMoved = c(broker.SharedMoved)
	s.Reattached, s.ReattachFailures = c(broker.Reattached), c(broker.ReattachFailures)
	s.WillsPublished = c(broker.WillsPublished)
	s.RetainedSent = c(broker.RetainedSent)
	s.RetainedRefused = c(broker.RetainedRefused)
	s.QueueStored, s.QueueDelivered, s.QueueSettled = c(broker.QueueStored), c(broker.QueueDelivered), c(broker.QueueSettled)
	left := m.sources.Log.Dropped()
	s.LogLinesDropped = [2]uint64{left.Repeated, left.Unwritten}
	if m.sources.Recorder != nil {
		s.HistoryMessages = m.sources.Recorder.Counts()
	}
	m.sampleQueues(s)
	m.sampleCluster(s)
	m.sampleDisk(s)
}

// sampleDisk fills in the WAL, disk space and session table metrics.
func (m *Monitor) sampleDisk(s *metrics.Sample) {
	st := m.sources.Store
	l := st.WAL.Stats()
	s.LogBytes, s.LogRecords, s.LogSyncs, s.LogSyncTime = uint64(l.Written), uint64(l.Records), uint64(l.Syncs), l.SyncTimes
	s.LogSegments = [3]uint64{uint64(l.HotSegments), uint64(l.ColdSegments), uint64(l.FreeSegments)}
	s.DiskFree, s.DiskMinFree = uint64(max(0, st.WAL.FreeBytes())), uint64(st.MinFree())
	for kind, bytes := range st.Usage().ByKind {
		s.DiskUsed[kind] = uint64(bytes)
	}
	damage := st.ReportDamage()
	s.DamagedFiles, s.QuarantinedDirs = uint64(len(damage.Problems)), uint64(len(damage.Quarantined))
	s.LogRepairs, s.Scrubs = damage.Repairs, damage.Scrubs
	if st.WAL.Full() {
		s.LogFull = 1
	}
	if st.Sessions != nil {
		s.TableFailures = uint64(st.Sessions.Tables.Failures())
		if st.Sessions.Tables.WriteError() != nil {
			s.TablesFailing = 1
		}
	}
}

func (m *Monitor) sampleConnectors(s *metrics.Sample) {
	s.ConnectorUp, s.ConnectorSent = map[string]uint64{}, map[string]uint64{}
	s.ConnectorReceived, s.ConnectorSetAside = map[string]uint64{}, map[string]uint64{}
	s.ConnectorRewritten, s.ConnectorLost = map[string]uint64{}, map[string]uint64{}
	s.ConnectorSessionsLost, s.ConnectorFiltered = map[string]uint64{}, map[string]uint64{}
	s.ConnectorBirthBytes = map[string]uint64{}
	for _, c := range m.sources.Connectors.Status() {
		s.ConnectorBirthBytes[c.Name] = uint64(c.BirthBytes)
		s.ConnectorRewritten[c.Name], s.ConnectorLost[c.Name] = uint64(c.Rewritten), uint64(c.Lost)
		s.ConnectorSessionsLost[c.Name], s.ConnectorFiltered[c.Name] = uint64(c.SessionsLost), uint64(c.Filtered)
		s.ConnectorSent[c.Name], s.ConnectorReceived[c.Name], s.ConnectorSetAside[c.Name] = uint64(c.Sent), uint64(c.Received), uint64(c.SetAside)
		for _, p := range c.Connections() {
			if up, known := s.ConnectorUp[c.Name]; p.Sends && (!known || up == 1) {
				s.ConnectorUp[c.Name] = 0
				if p.Up {
					s.ConnectorUp[c.Name] = 1
				}
			}
		}
	}
}

// maxTenantLabels is the number of tenants that have their own metrics.
const maxTenantLabels = 100

func (m *Monitor) sampleAccess(s *metrics.Sample) {
	s.AccessRequests, s.AccessFailures = map[string]uint64{}, map[string]uint64{}
	for _, source := range m.sources.Access.SourceStatus() {
		s.AccessRequests[source.Setting], s.AccessFailures[source.Setting] = source.Requests, source.Failures
	}
	s.TenantClients = map[string]uint64{}
	s.TenantMessages = map[[2]string]uint64{}
	s.TenantBytes = map[[2]string]uint64{}
	for i, u := range m.sources.Broker.Tenants.Usage() {
		if i >= maxTenantLabels {
			u.Tenant = broker.OtherTenants
		}
		in, out := [2]string{u.Tenant, "in"}, [2]string{u.Tenant, "out"}
		s.TenantClients[u.Tenant] += uint64(max(0, u.Clients))
		s.TenantMessages[in] += uint64(u.MessagesIn)
		s.TenantMessages[out] += uint64(u.MessagesOut)
		s.TenantBytes[in] += uint64(u.BytesIn)
		s.TenantBytes[out] += uint64(u.BytesOut)
	}
}
