package node

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/listener"
	"github.com/millrace-mq/millrace/internal/memory"
	"github.com/millrace-mq/millrace/internal/metrics"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/session"
)

// openAdmin starts the admin listener, unless there is to be none. Until serveAdmin it tells how
// far the start is.
func (n *Node) openAdmin(cfg *config.Config) (err error) {
	if cfg.Admin.Address != "" {
		n.admin, err = admin.Start(n.adminOptions(cfg))
	}
	return err
}

func (n *Node) adminOptions(cfg *config.Config) admin.Options {
	a := &cfg.Admin
	o := admin.Options{Address: a.Address, Token: a.Token, OperatorToken: a.OperatorToken, ViewerToken: a.ViewerToken, Pprof: a.Pprof, PublicMetrics: a.PublicMetrics, Ready: n.ready, Log: n.log}
	if a.TLS.Cert != "" {
		o.TLS = &listener.TLS{CertFile: a.TLS.Cert, KeyFile: a.TLS.Key}
	}
	if p := &a.OIDC; p.Issuer != "" {
		o.SignOn = &admin.SingleSignOn{
			Issuer: p.Issuer, ClientID: p.ClientID, ClientSecret: p.ClientSecret, URL: p.URL, GroupsClaim: p.GroupsClaim,
			Groups: map[admin.Role][]string{admin.Admin: p.Admins, admin.Operator: p.Operators, admin.Viewer: p.Viewers},
		}
	}
	return o
}

// serveAdmin has the admin listener serve the node, which is whole now.
func (n *Node) serveAdmin(cfg *config.Config) {
	if n.admin == nil {
		return
	}
	o := n.adminOptions(cfg)
	o.Metrics, o.Backup, o.Queues = metrics.Handler(Version, cfg.Node.Name, n.sample, n.log), n.backupFor, n.store.queues
	m := newMonitor(n)
	n.monitoring.Go(func() { m.run(n.unwatched) })
	now := n.poller.Clock()
	o.Clients, o.Traces, o.Retained, o.Monitor = n.clients(), traces{n.broker, now}, retainedMessages{n.broker, now}, m
	o.Gate, o.Connectors = accounts{n}, connectors{n}
	o.Busiest, o.History, o.RetainedAt, o.Forget = n.busiest, n.history, n.retainedAt, n.forget
	o.Tree, o.Enter = n.topicTree, func() (net.Conn, error) { return n.enter(adminDoor) }
	o.Reload, o.Access = n.ReloadFiles, n.accessFiles
	if m := n.store.member; m.mesh != nil {
		o.Cluster, o.RemoveNode, o.CompareRetained = m.describe, m.remove, m.equal
		o.OtherLogins = otherLogins{m}
		m.admin.Store(n.admin)
	}
	n.admin.Serve(o)
}

// backupFor is Backup for the admin listener.
func (n *Node) backupFor(ctx context.Context, w io.Writer, partial bool) error {
	err := n.Backup(ctx, w, partial)
	if errors.Is(err, ErrBackupRuns) || errors.Is(err, errBackupFull) || errors.Is(err, errBackupTables) || errors.Is(err, queues.ErrPartial) {
		err = conflictError{err}
	}
	return err
}

// conflictError is an admin.ErrConflict in other words.
type conflictError struct{ error }

// Is implements errors.Is.
func (conflictError) Is(target error) bool { return target == admin.ErrConflict }

// stopAdmin ends the admin listener last, so that it can tell that the node is leaving. Requests
// that take long, like profiles, are cut off.
func (n *Node) stopAdmin() error {
	if n.admin == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := n.admin.Stop(ctx); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

// ready says why clients should go elsewhere.
func (n *Node) ready() error {
	if n.leaving.Load() {
		return errors.New("the node is stopping")
	}
	if why := n.starting.halted(); why != "" {
		return errors.New(why)
	}
	if at := n.starting.String(); at != "" {
		return errors.New("the node is starting: " + at)
	}
	if why := n.unsettled.Load(); why != nil && *why != "" {
		return errors.New("the node serves, and is not ready yet: " + *why)
	}
	if n.Err() != nil {
		return errors.New("the disk failed") // what and where is for the log alone
	}
	if n.store.trouble() != nil {
		return errors.New("the state of sessions cannot be written; it is tried again")
	}
	return nil
}

// AdminAddr is where the admin listener is; nil when there is none.
func (n *Node) AdminAddr() net.Addr {
	if n.admin == nil {
		return nil
	}
	return n.admin.Addr()
}

// sample says in the words of metrics what the parts count.
func (n *Node) sample(s *metrics.Sample) {
	state := n.broker.State()
	s.Connections, s.Clients, s.Sessions = state.Connections, state.Clients, state.Sessions
	s.Subscriptions = state.Subscriptions
	s.RetainedMessages, s.RetainedBytes = state.RetainedMessages, state.RetainedBytes
	s.Loops, s.LoopWait = uint64(len(n.poller.Loops())), n.loopWait.Load()
	s.ListenerConnections, s.ListenerRefused, s.CertificateLeft = map[string]uint64{}, map[string]uint64{}, map[string]uint64{}
	clock := n.poller.Clock()
	today := clock.Date(clock.Now())
	for _, l := range n.listeners.Listeners() {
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
	n.sampleConnectors(s)
	c := n.broker.Count
	s.Connects = [2]uint64{c(broker.ConnectsAccepted), c(broker.ConnectsRefused)}
	for why := range s.ConnectsRefused {
		s.ConnectsRefused[why] = c(broker.RefusedPassword + broker.Counter(why))
	}
	s.QuotasMet = n.broker.QuotasMet()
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
	calls := n.poller.Calls()
	s.NetworkCalls = [2]uint64{calls.Reads, calls.Writes}
	for qos := range broker.Counter(3) {
		s.PublishesReceived[qos] = c(broker.PublishReceived0 + qos)
		s.PublishesSent[qos] = c(broker.PublishSent0 + qos)
	}
	s.PublishBytes = [2]uint64{c(broker.PublishBytesReceived), c(broker.PublishBytesSent)}
	s.PublishUnmatched = c(broker.PublishUnmatched)
	s.PublishRefused = c(broker.PublishRefused)
	s.Dropped = [5]uint64{c(broker.DroppedSlow), c(broker.DroppedQueueFull), c(broker.DroppedExpired), c(broker.DroppedTooLarge), c(broker.DroppedNode)}
	if n.routing != nil {
		s.AwaitingHome = n.routing.Waiting()
	}
	s.Subscribes = c(broker.Subscribes)
	s.Unsubscribes = c(broker.Unsubscribes)
	s.MemoryLimit, s.MemoryInUse = uint64(n.memory), uint64(memory.InUse())
	for i := range s.MemoryReclaim {
		s.MemoryReclaim[i] = c(broker.ReclaimedOutput + broker.Counter(i))
	}
	s.SharedMoved = c(broker.SharedMoved)
	s.WillsPublished = c(broker.WillsPublished)
	s.RetainedSent = c(broker.RetainedSent)
	s.RetainedRefused = c(broker.RetainedRefused)
	s.QueueStored, s.QueueDelivered, s.QueueSettled = c(broker.QueueStored), c(broker.QueueDelivered), c(broker.QueueSettled)
	left := n.logs.Dropped()
	s.LogLinesDropped = [2]uint64{left.Repeated, left.Unwritten}
	if n.past != nil {
		s.HistoryMessages = n.past.Counts()
	}
	n.store.sample(s)
}

// sample says in the words of metrics what is on disk.
func (st *store) sample(s *metrics.Sample) {
	st.sampleQueues(s)
	st.member.sample(s)
	l := st.wal.Stats()
	s.LogBytes, s.LogRecords, s.LogSyncs, s.LogSyncTime = uint64(l.Written), uint64(l.Records), uint64(l.Syncs), uint64(l.SyncTime.Microseconds())
	s.LogSegments = [3]uint64{uint64(l.HotSegments), uint64(l.ColdSegments), uint64(l.FreeSegments)}
	s.DiskFree, s.DiskMinFree = uint64(max(0, st.wal.Room())), uint64(st.minFree)
	if st.wal.Full() {
		s.LogFull = 1
	}
	if st.sessions != nil {
		s.TableFailures = uint64(st.sessions.store.Failures())
		if st.sessions.store.Trouble() != nil {
			s.TablesFailing = 1
		}
	}
}
