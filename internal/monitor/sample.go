package monitor

import (
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/memory"
	"github.com/millrace-mq/millrace/internal/metrics"
	"github.com/millrace-mq/millrace/internal/session"
)

// Sample says in the words of metrics what the parts count.
func (m *Monitor) Sample(s *metrics.Sample) {
	state := m.parts.Broker.State()
	s.Connections, s.Clients, s.Sessions = state.Connections, state.Clients, state.Sessions
	s.Subscriptions = state.Subscriptions
	s.RetainedMessages, s.RetainedBytes = state.RetainedMessages, state.RetainedBytes
	s.Loops, s.LoopWait = uint64(len(m.parts.Poller.Loops())), m.loopWait.Load()
	s.ListenerConnections, s.ListenerRefused, s.CertificateLeft = map[string]uint64{}, map[string]uint64{}, map[string]uint64{}
	today := m.clock.Date(m.clock.Now())
	for _, l := range m.parts.Listeners.Listeners() {
		s.ListenerConnections[l.Name()] = uint64(l.Connections())
		if ends := l.CertificateEnds(); !ends.IsZero() {
			s.CertificateLeft[l.Name()] = uint64(max(0, ends.Sub(today).Seconds()))
		}
		refused := l.Refused()
		s.ListenerRefused[l.Name()] = refused.Total()
		for why, n := range refused {
			s.Refused[why] += n
		}
	}
	m.sampleConnectors(s)
	c := m.parts.Broker.Count
	s.Connects = [2]uint64{c(broker.ConnectsAccepted), c(broker.ConnectsRefused)}
	for why := range s.ConnectsRefused {
		s.ConnectsRefused[why] = c(broker.RefusedPassword + broker.Counter(why))
	}
	s.QuotasMet = m.parts.Broker.QuotasMet()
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
	calls := m.parts.Poller.Calls()
	s.NetworkCalls = [2]uint64{calls.Reads, calls.Writes}
	for qos := range broker.Counter(3) {
		s.PublishesReceived[qos] = c(broker.PublishReceived0 + qos)
		s.PublishesSent[qos] = c(broker.PublishSent0 + qos)
	}
	s.PublishBytes = [2]uint64{c(broker.PublishBytesReceived), c(broker.PublishBytesSent)}
	s.PublishUnmatched = c(broker.PublishUnmatched)
	s.PublishRefused = c(broker.PublishRefused)
	s.Dropped = [5]uint64{c(broker.DroppedSlow), c(broker.DroppedQueueFull), c(broker.DroppedExpired), c(broker.DroppedTooLarge), c(broker.DroppedNode)}
	if m.parts.Routing != nil {
		s.AwaitingOwner = m.parts.Routing.Waiting()
	}
	s.Subscribes = c(broker.Subscribes)
	s.Unsubscribes = c(broker.Unsubscribes)
	s.MemoryLimit, s.MemoryInUse = uint64(m.parts.MemoryLimit), uint64(memory.InUse())
	for i := range s.MemoryReclaim {
		s.MemoryReclaim[i] = c(broker.ReclaimedOutput + broker.Counter(i))
	}
	s.SharedMoved = c(broker.SharedMoved)
	s.WillsPublished = c(broker.WillsPublished)
	s.RetainedSent = c(broker.RetainedSent)
	s.RetainedRefused = c(broker.RetainedRefused)
	s.QueueStored, s.QueueDelivered, s.QueueSettled = c(broker.QueueStored), c(broker.QueueDelivered), c(broker.QueueSettled)
	left := m.parts.Log.Dropped()
	s.LogLinesDropped = [2]uint64{left.Repeated, left.Unwritten}
	if m.parts.Recorder != nil {
		s.HistoryMessages = m.parts.Recorder.Counts()
	}
	m.sampleQueues(s)
	m.sampleCluster(s)
	m.sampleDisk(s)
}

// sampleDisk says in the words of metrics what is on disk.
func (m *Monitor) sampleDisk(s *metrics.Sample) {
	st := m.parts.Store
	l := st.WAL.Stats()
	s.LogBytes, s.LogRecords, s.LogSyncs, s.LogSyncTime = uint64(l.Written), uint64(l.Records), uint64(l.Syncs), uint64(l.SyncTime.Microseconds())
	s.LogSegments = [3]uint64{uint64(l.HotSegments), uint64(l.ColdSegments), uint64(l.FreeSegments)}
	s.DiskFree, s.DiskMinFree = uint64(max(0, st.WAL.Room())), uint64(st.MinFree())
	if st.WAL.Full() {
		s.LogFull = 1
	}
	if st.Sessions != nil {
		s.TableFailures = uint64(st.Sessions.Tables.Failures())
		if st.Sessions.Tables.Trouble() != nil {
			s.TablesFailing = 1
		}
	}
}

func (m *Monitor) sampleConnectors(s *metrics.Sample) {
	s.ConnectorUp, s.ConnectorSent = map[string]uint64{}, map[string]uint64{}
	s.ConnectorReceived, s.ConnectorSetAside = map[string]uint64{}, map[string]uint64{}
	for _, c := range m.parts.Connectors.Status() {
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
