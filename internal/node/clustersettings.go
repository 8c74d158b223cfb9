package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// This file puts the catalog's version of the cluster settings into effect. A start, a reload and a
// change through any node all end in applySettings.

// configure commits this node's own cluster settings if it is standalone or creates the cluster;
// see configuration.VersionStore.Seed. It then gives the components the settings to start with. It
// returns the routes that the connectors had before. Sessions must not have been restored yet.
func (n *Node) configure(ctx context.Context) (previousRoutes []byte, err error) {
	n.reload.Lock()
	defer n.reload.Unlock()
	own := n.own.Load()
	n.settings = &configuration.VersionStore{Replicas: n.store.Replicas, Queues: n.store.Queues, IsStandalone: n.routing == nil, HistorySize: n.store.HistorySize()}
	previousRoutes = n.settings.Read(own).Routes()
	n.loadProtections()
	if !n.settings.IsStandalone { // Seed makes no proposal in an existing cluster
		if err := n.checkNodeProtections(own); err != nil {
			return nil, err
		}
	}
	if err := n.settings.Seed(ctx, own, func(p *configuration.Proposal) error { return n.checkProposal(own, p) }); err != nil {
		return nil, err
	}
	if err := n.retireUnusedFiles(own); err != nil {
		return nil, err
	}
	state := n.settings.Read(own)
	if n.config, err = own.Config.With(state.Settings); err == nil {
		err = errors.Join(checkClusterSettings(n.config), checkListenersKeepQuotas(own.Config, state.Settings), n.checkClusterUpgrade(state))
	}
	if err == nil {
		sysInterval, presence := startOptions(n.config)
		n.broker.SetStartOptions(n.config.Limits.RefusalDelay, sysInterval, presence)
		_, err = n.applySettings(ctx, own, state, n.config)
	}
	if err != nil && !n.settings.IsStandalone {
		return nil, fmt.Errorf("this node cannot use version %d of the cluster settings: %w", state.Version.Number, err)
	} else if err != nil {
		return nil, err
	}
	n.reviewEdits(own, false)
	n.warnIfUnapplied()
	return previousRoutes, nil
}

// checkProposal returns an error unless this node can use the settings from its own configuration.
// The caller must hold n.reload.
func (n *Node) checkProposal(own *configuration.Own, p *configuration.Proposal) error {
	if err := errors.Join(checkChange(p.From.Settings, p.Settings, p.Config), n.checkProtections(own, p)); err != nil {
		return err
	}
	if keys := p.From.Settings.ListLiteralSecrets(p.Settings); len(keys) > 0 {
		n.log.Warn("literal secrets are stored in the data directory and in backups; to avoid that, use a reference such as ${file:PATH}", "settings", keys)
	}
	return nil
}

// applyVersion puts the catalog's current version into effect, together with the node settings of
// own. The caller must hold n.reload.
func (n *Node) applyVersion(ctx context.Context, own *configuration.Own) (adminapi.ReloadReport, error) {
	state := n.settings.Read(own)
	next, err := own.Config.With(state.Settings)
	if err != nil {
		return adminapi.ReloadReport{}, err
	}
	return n.applySettings(ctx, own, state, next)
}

// A settingsChange is the result of mergeSettings.
type settingsChange struct {
	merged         *config.Config
	taken, restart []string // the keys that have changed in merged, and those that need a restart
}

// mergeSettings returns the current settings with the reloadable ones of next. The caller must hold
// n.reload.
func (n *Node) mergeSettings(next *config.Config) (c settingsChange, err error) {
	c.merged, c.taken, c.restart = n.config.Reloaded(next)
	if err := c.merged.Validate(); err != nil {
		return c, fmt.Errorf("some changed settings need a restart (%s), and their current values conflict with the other new settings: %w", strings.Join(c.restart, ", "), err)
	}
	return c, nil
}

// applySettings puts next into effect, which consists of the node settings of own and the cluster
// settings of state. The caller must hold n.reload.
func (n *Node) applySettings(ctx context.Context, own *configuration.Own, state *configuration.State, next *config.Config) (adminapi.ReloadReport, error) {
	c, err := n.mergeSettings(next)
	if err != nil {
		return adminapi.ReloadReport{}, err
	}
	next.RegisterSecrets()
	unavailable := findUnavailable(c.merged)
	if err := n.applyAccess(c.merged, unavailable, state); err != nil {
		return adminapi.ReloadReport{}, err
	}
	cfg, isStarting := c.merged, n.status.Load() == nil
	n.config = cfg
	n.own.Store(own)
	n.saveProtections(own, state)
	n.store.Queues.SetPolicy(queuePolicy(cfg))
	if isStarting || len(c.taken) > 0 {
		n.broker.SetLimits(new(brokerLimits(cfg)))
	}
	if isStarting || slices.Contains(c.taken, "quotas") {
		n.broker.Access.SetQuotas(quotas(cfg))
		n.warnAboutIdleQuotas(cfg)
	}
	if err = n.store.Queues.AwaitCatalog(ctx); err != nil && !n.settings.IsStandalone {
		n.log.Warn("a queue of the cluster settings is not available yet", "error", err)
		err = nil // the queue waits for other nodes, and opening it is retried
	}
	if !isStarting {
		n.bans.SetFlappingPolicy(flappingPolicy(cfg))
	}
	if n.isServing {
		n.listeners.SetLimits(listenerLimits(cfg))
		n.connectors.Set(n.connectorsToRun(cfg), state.Routes())
		if n.admin != nil {
			n.admin.SetTokens(string(cfg.Admin.Token), string(cfg.Admin.OperatorToken), string(cfg.Admin.ViewerToken))
		}
	}
	if slices.Contains(c.taken, "log.level") {
		err = errors.Join(err, n.logs.SetLevel(cfg.Log.Level))
	}
	n.updateStatus(func(s *adminapi.ConfigStatus) {
		previous := s.Unavailable
		s.Version, s.RestartRequired, s.Settings, s.Error = state.Version.Number, c.restart, cfg.ListSettings(), ""
		s.Unavailable = describeUnavailable(unavailable)
		n.logUnavailable(previous, s.Unavailable)
	})
	if len(unavailable) > 0 {
		wake.Signal(n.becameUnavailable)
	}
	n.routes = state.Routes()
	return adminapi.ReloadReport{Applied: c.taken, RestartRequired: c.restart, Unavailable: n.status.Load().Unavailable}, err
}

// connectorsToRun returns the connectors that this node starts. It omits those whose URL is an
// unresolved reference. A connector that only lacks a file is started, and reports the error
// itself.
func (n *Node) connectorsToRun(cfg *config.Config) map[string]config.Connector {
	if !cfg.Node.RunConnectors || n.store.Lineage().IsDrill {
		return nil
	}
	all := maps.Clone(cfg.Connectors)
	maps.DeleteFunc(all, func(_ string, k config.Connector) bool { return k.URL.IsReference() })
	return all
}

// isCurrent reports whether the version in this node's catalog is in effect. It does not block.
func (n *Node) isCurrent() bool {
	return n.status.Load().Version == n.store.Replicas.Table().Configuration.Current().Number
}

// watchDocuments applies changes of the cluster settings, the users and the bans, until the node
// stops.
func (n *Node) watchDocuments() {
	for {
		var retry <-chan time.Time
		if len(n.status.Load().Unavailable) > 0 {
			retry = time.After(unavailableRetryInterval)
		}
		select {
		case <-n.watchCtx.Done():
			return
		case <-retry:
			n.retryUnavailable()
		case <-n.becameUnavailable:
		case <-n.store.Replicas.DocumentsChanged():
			n.store.Replicas.ApplyDocuments(n.applyDocuments)
		}
	}
}

// applyDocuments puts the catalog's documents into effect.
func (n *Node) applyDocuments() {
	n.bans.Refresh()
	n.tenants.Wake()
	if missed := admin.LastMissedInvalidation(n.store.Replicas, n.name); missed != n.missedInvalidation {
		n.missedInvalidation = missed
		n.access.Invalidate("")
		n.broker.Access.RecheckRights()
	}
	n.applyChanges(false)
	n.cleanUpUsers()
}

// applyChanges puts a new version of the cluster settings and changed users into effect. If rereads
// is true, it reads the secrets and files of the current version again.
func (n *Node) applyChanges(rereads bool) {
	n.reload.Lock()
	number := n.store.Replicas.Table().Configuration.Current().Number
	isDue := rereads || n.status.Load().Version != number && n.failedVersion != number
	if isDue {
		ctx, cancel := context.WithTimeout(n.watchCtx, commitTimeout)
		defer cancel()
		if report, err := n.applyVersion(ctx, n.own.Load()); err != nil {
			n.log.Error("failed to apply the cluster settings; only their users and ACL rules are in effect", "version", number, "error", err)
			n.updateStatus(func(s *adminapi.ConfigStatus) { s.Error = secrets.Mask(err.Error()) })
			n.failedVersion = number
		} else if !rereads || len(report.Applied) > 0 {
			n.log.Info("cluster settings changed", "version", n.status.Load().Version, "changed", report.Applied, "restart_required", report.RestartRequired)
		}
	}
	n.applyUsersAndRules()
	if n.reload.Unlock(); isDue {
		n.reviewFile()
	}
}

// checkSettingsChange validates proposed cluster settings on this node, and changes nothing.
func (n *Node) checkSettingsChange(settings config.Document) (check adminapi.ConfigCheck, err error) {
	own := n.own.Load()
	current := n.store.Replicas.Table().Configuration.Current().Settings
	if configuration.CheckReferences(settings, current, own.Config) != nil {
		// The node's file may allow the reference after an edit that has not been reloaded yet.
		edited, err := n.loadOwn()
		if err == nil {
			err = configuration.CheckReferences(settings, current, edited)
		}
		if err != nil {
			return check, err
		}
	}
	next, err := own.Config.With(settings)
	if err != nil {
		return check, err
	}
	n.reload.Lock()
	c, err := n.mergeSettings(next)
	n.reload.Unlock()
	if err = cmp.Or(err, checkChange(current, settings, next), n.checkNewQuotaListeners(current, next)); err != nil {
		return check, err
	}
	limits, store := n.broker.LimitsInEffect(new(brokerLimits(next))), n.broker.Retained.Store()
	if limit := limits.Retained.MaxMessages; limit > 0 && int64(store.Len()) > limit && slices.Contains(c.taken, "limits.max_retained_messages") {
		return check, fmt.Errorf("limits.max_retained_messages: %d messages are already retained; clear some first, or raise the value", store.Len())
	}
	if limit := limits.Retained.MaxBytes; limit > 0 && store.Bytes() > limit && slices.Contains(c.taken, "limits.max_retained_bytes") {
		return check, fmt.Errorf("limits.max_retained_bytes: %d bytes are already retained; clear some first, or raise the value", store.Bytes())
	}
	if slices.ContainsFunc(c.taken, func(key string) bool { return key == "quotas" || strings.HasPrefix(key, "limits.") }) {
		all := quota.New(quotas(next))
		check.Excess = n.broker.CountExcess(func(who *broker.ClientIdentity) *session.Limits { return all.For(who).Limits(&limits.Session) })
	}
	check.Config = next
	return check, nil
}

// nodeConfig implements admin.Configurator.
type nodeConfig struct{ n *Node }

func (c nodeConfig) Store() *configuration.VersionStore { return c.n.settings }
func (c nodeConfig) Read() *configuration.State         { return c.n.settings.Read(c.n.own.Load()) }
func (c nodeConfig) Status() *adminapi.ConfigStatus     { return c.n.status.Load() }
func (c nodeConfig) Apply(rereads bool)                 { c.n.applyChanges(rereads) }

func (c nodeConfig) Check(settings config.Document) (adminapi.ConfigCheck, error) {
	return c.n.checkSettingsChange(settings)
}

func (c nodeConfig) ReadOwn() (*configuration.Own, error) {
	cfg, err := c.n.loadOwn()
	if err != nil {
		return nil, err
	}
	return configuration.ReadOwn(cfg, c.n.hasDataDir, c.n.own.Load())
}

// Config returns the settings in effect. The caller must not modify them.
func (n *Node) Config() *config.Config {
	n.reload.Lock()
	defer n.reload.Unlock()
	return n.config
}

// syncSettings waits until the cluster settings that were committed before the call are in this
// node's catalog.
func (n *Node) syncSettings(ctx context.Context) error {
	if n.settings.IsStandalone {
		return nil
	}
	return n.store.Replicas.Sync(ctx)
}

func flappingPolicy(cfg *config.Config) bans.FlappingPolicy {
	l := &cfg.Limits
	return bans.FlappingPolicy{
		Connects: l.FlappingConnects, Window: l.FlappingWindow, Ban: l.FlappingBan,
		ByUser: strings.Contains(l.FlappingBy, "user"), ByAddress: strings.Contains(l.FlappingBy, "address"),
	}
}
