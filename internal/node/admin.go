package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/explain"
	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/node/migration"
	"github.com/millrace-mq/millrace/internal/node/monitor"
	"github.com/millrace-mq/millrace/internal/platform/memory"
	"github.com/millrace-mq/millrace/internal/transport/listener"
	"github.com/millrace-mq/millrace/mqtt"
)

// openAdmin starts the admin listener if admin.address is set. Until serveAdmin is called, the
// listener reports startup progress and does not serve the API.
func (n *Node) openAdmin(cfg *config.Config, listen func(network, address string) (net.Listener, error)) (err error) {
	if cfg.Admin.Address != "" {
		o := adminOptions(cfg, n.CheckReady, n.log)
		o.Listen, o.MemoryLimit = listen, memory.Limit(int64(cfg.Node.MemoryLimit))
		n.admin, err = admin.Start(o)
	}
	n.peerRPC = admin.NewPeerRPCHandlers(n.admin)
	return err
}

func adminOptions(cfg *config.Config, checkReady func() error, log *slog.Logger) admin.Options {
	a := &cfg.Admin
	o := admin.Options{Address: a.Address, Token: string(a.Token), OperatorToken: string(a.OperatorToken), ViewerToken: string(a.ViewerToken), Pprof: a.Pprof, PublicMetrics: a.PublicMetrics, MetricsToken: string(a.MetricsToken), Ready: checkReady, Log: log}
	if a.TLS.Cert != "" {
		o.TLS = &listener.TLS{CertFile: a.TLS.Cert, KeyFile: a.TLS.Key}
	}
	if p := &a.OIDC; p.Issuer != "" {
		o.SignOn = &admin.SingleSignOn{
			Issuer: p.Issuer, ClientID: p.ClientID, ClientSecret: string(p.ClientSecret), URL: p.URL, GroupsClaim: p.GroupsClaim, GroupsSeparator: p.GroupsSeparator, Scopes: p.Scopes,
			Groups: map[adminauth.Role][]string{adminauth.Admin: p.Admins, adminauth.Operator: p.Operators, adminauth.Viewer: p.Viewers},
		}
	}
	return o
}

// serveAdmin connects the fully started node to the admin API. From then on, the node handles admin
// RPCs from peers. If it has an admin listener, it also serves API requests there.
func (n *Node) serveAdmin(cfg *config.Config) {
	var timeline *admin.Timeline
	if n.admin != nil {
		timeline = admin.OpenTimeline(admin.TimelineOptions{
			Dir: n.store.Dir, Node: n.name, Version: Version, Log: n.log, LastRunning: n.store.LastRunning, CountClients: n.listeners.CountConnections,
		})
		n.watchers.Go(func() { timeline.Run(n.watchCtx) })
		n.store.Queues.OnBacklogDeleted(timeline.RecordDeletedBacklog)
	}
	parts := admin.NodeComponents{
		Name: n.name, Version: Version, Clock: n.poller.Clock(), Broker: n.broker, Listeners: n.listeners, Queues: n.store.Queues,
		Replicas: n.Replicas(), Connectors: n.connectors, Past: n.history.Load(), Users: n.access.Authenticator, Rules: n.access.rules, Routing: n.routing,
		Zone: cfg.Node.Zone, Bans: n.bans, Tenants: n.tenants, Monitor: n.newMonitor(timeline), CheckReady: n.CheckReady, ReloadNode: n.reloadFiles,
		Config: nodeConfig{n}, Timeline: timeline, Standbys: n.store.Standbys,
	}
	if parts.Replicas != nil {
		n.logs.SetNodeNames(parts.Monitor.NodeName)
	}
	parts.Importer = &migration.Importer{Broker: n.broker, Clock: parts.Clock, Users: parts.Users, MemoryLimit: n.memory}
	if n.store.Member.Mesh() != nil {
		parts.Member = n.store.Member
	}
	n.parts = parts
	n.access.OnRefusal(n.broker.Access.RecheckRights)
	n.peerRPC.Serve(&parts)
	n.watchers.Go(func() { parts.MeterTenants(n.watchCtx) })
	n.watchers.Go(func() { parts.DeleteTenants(n.watchCtx) })
	n.watchers.Go(func() { parts.Monitor.RecordLosses(n.watchCtx) })
	if n.admin == nil {
		return
	}
	o := adminOptions(cfg, n.CheckReady, n.log)
	o.NodeComponents = parts
	n.watchers.Go(func() { parts.Monitor.Run(n.watchCtx.Done()) })
	n.watchers.Go(func() { parts.CollectSeries(n.watchCtx) })
	o.Metrics = metrics.Handler(Version, n.name, o.Monitor.Scrape, n.log)
	o.Backup = n.Backup
	o.Explain = explain.Findings
	o.EditUsers = n.EditUsers
	o.Enter = func(asUser bool) (net.Conn, error) {
		if asUser {
			return n.connectInProcess(access.KeyListener)
		}
		return n.connectInProcess(adminListenerName)
	}
	o.LogInKey = func(clientID, user string) (*broker.ClientIdentity, broker.Rights, error) {
		who := &broker.ClientIdentity{Listener: access.KeyListener, Version: mqtt.V5, ClientID: clientID, User: user}
		rights, err := n.access.logInKey(who)
		return who, rights, err
	}
	n.admin.Serve(o)
}

func (n *Node) newMonitor(timeline *admin.Timeline) *monitor.Monitor {
	parts := monitor.Sources{
		Poller: n.poller, Broker: n.broker, Listeners: n.listeners, Store: n.store, Connectors: n.connectors, Log: n.logs,
		Routing: n.routing, MemoryLimit: n.memory, StaleCRL: n.findStaleCRL, Access: n.access.Authenticator, Record: timeline.Record,
		Settings: func() monitor.Settings {
			s := n.status.Load()
			return monitor.Settings{RestartRequired: s.RestartRequired, Unapplied: s.Unapplied, Error: s.Error, ReloadError: s.ReloadError, Unavailable: s.Unavailable}
		},
	}
	if past := n.history.Load(); past != nil {
		parts.Recorder = past.Recorder
	}
	return monitor.New(parts)
}

// stopAdmin stops the admin listener. It runs last during shutdown so that /readyz can report that
// the node is stopping. Long requests, such as profiles, are aborted after one second.
func stopAdmin(s *admin.Server) error {
	if s == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := s.Stop(ctx); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

// AdminAddr returns the address of the admin listener, or nil if it is disabled.
func (n *Node) AdminAddr() net.Addr {
	if n.admin == nil {
		return nil
	}
	return n.admin.Addr()
}

// ReadMetrics returns the current metrics of a started node, except those that need a running
// monitor. It works without an admin listener and is safe for concurrent use.
func (n *Node) ReadMetrics() *metrics.Sample {
	s := new(metrics.Sample)
	n.newMonitor(nil).Sample(s)
	return s
}
