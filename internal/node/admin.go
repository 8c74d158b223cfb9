package node

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/listener"
	"github.com/millrace-mq/millrace/internal/metrics"
	"github.com/millrace-mq/millrace/internal/monitor"
)

// openAdmin starts the admin listener, unless there is to be none. Until serveAdmin it tells how
// far the start is.
func (n *Node) openAdmin(cfg *config.Config) (err error) {
	if cfg.Admin.Address != "" {
		n.admin, err = admin.Start(n.adminOptions(cfg))
	}
	n.answers = admin.NewPeerRPCHandlers(n.admin)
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

// serveAdmin has the admin API serve the node, which is whole now: at its own listener, if it has
// one, and at those of other nodes.
func (n *Node) serveAdmin(cfg *config.Config) {
	parts := admin.NodeComponents{
		Name: n.name, Version: Version, Clock: n.poller.Clock(), Broker: n.broker, Listeners: n.listeners, Queues: n.store.Queues,
		Replicas: n.store.Replicas, Connectors: n.connectors, Past: n.past.Load(), Users: n.access.Authenticator, Routing: n.routing,
	}
	if n.store.Member.Mesh() != nil {
		parts.Member = n.store.Member
	}
	n.answers.Serve(&parts)
	if n.admin == nil {
		return
	}
	o := n.adminOptions(cfg)
	o.NodeComponents = parts
	o.Monitor = n.startMonitor()
	o.Metrics = metrics.Handler(Version, n.name, o.Monitor.Sample, n.log)
	o.Backup, o.Reload, o.Access = n.Backup, n.ReloadFiles, n.accessFiles
	o.Enter = func() (net.Conn, error) { return n.enter(adminDoor) }
	n.admin.Serve(o)
}

// startMonitor has the node followed, until it stops.
func (n *Node) startMonitor() *monitor.Monitor {
	parts := monitor.Sources{
		Poller: n.poller, Broker: n.broker, Listeners: n.listeners, Store: n.store, Connectors: n.connectors, Log: n.logs,
		Routing: n.routing, MemoryLimit: n.memory,
	}
	if past := n.past.Load(); past != nil {
		parts.Recorder = past.Recorder
	}
	m := monitor.New(parts)
	n.watchers.Go(func() { m.Run(n.watching.Done()) })
	return m
}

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

// AdminAddr is where the admin listener is; nil when there is none.
func (n *Node) AdminAddr() net.Addr {
	if n.admin == nil {
		return nil
	}
	return n.admin.Addr()
}
