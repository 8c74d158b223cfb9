package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/accessfiles"
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/bans"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/node/storage"
)

// reloadLock serializes reloads. Its holder waits for the event loops and for other nodes, which
// the simulation does not allow for a sync.Mutex. Create it with a capacity of 1.
type reloadLock chan struct{}

// Lock acquires the lock.
func (l reloadLock) Lock() { l <- struct{}{} }

// Unlock releases the lock.
func (l reloadLock) Unlock() { <-l }

// ReloadFiles reloads certificates, users and ACL rules, and also the settings if WithSettings was
// used. Certificates and settings are reloaded independently, so a failure in one does not block
// the other. All errors are logged and returned joined. Existing connections stay open, except
// those of clients that could no longer log in.
func (n *Node) ReloadFiles() error {
	_, err := n.reloadFiles()
	n.awaitNodes()
	return err
}

// reloadFiles implements ReloadFiles, and returns what it has applied.
func (n *Node) reloadFiles() (report admin.ReloadReport, err error) {
	names, err := n.ReloadCertificates()
	for _, err := range splitErrors(err) {
		n.log.Error("failed to reload certificate, keeping the previous one", "error", err)
	}
	if len(names) > 0 {
		n.log.Info("certificates reloaded", "listeners", names)
	}
	n.reload.Lock()
	next := n.config
	n.reload.Unlock()
	var reloadErr error
	if n.source != nil {
		next, reloadErr = n.source()
	}
	if reloadErr == nil {
		report, reloadErr = n.applySettings(next)
	} else {
		_ = n.ReloadAccessFiles() // logs its error
	}
	for _, err := range splitErrors(reloadErr) {
		n.log.Error("failed to reload settings, keeping the previous ones", "error", err)
	}
	report.Certificates = names
	return report, errors.Join(err, reloadErr)
}

// splitErrors splits a joined error into its parts, so that each can be logged separately.
func splitErrors(err error) []error {
	if all, ok := err.(interface{ Unwrap() []error }); ok {
		return all.Unwrap()
	}
	if err != nil {
		return []error{err}
	}
	return nil
}

// Reload applies the reloadable settings of cfg: access, limits, quotas, connectors, admin tokens,
// the login mode of listeners, the replication factor and the log level. It does not modify cfg. A
// connected client keeps the limits that it received when it connected, until it reconnects.
// Changes to all other settings require a restart, and are only logged. The files named in the
// access section are reread even if no setting has changed.
//
// If cfg or one of those files is invalid, Reload returns an error and applies no setting. The same
// is true if a reloadable setting conflicts with the current value of a setting that requires a
// restart. An invalid cfg does not keep changes to the current access files from taking effect. If
// a connector's queue cannot be created or updated, Reload returns an error and leaves all
// connectors unchanged.
func (n *Node) Reload(cfg *config.Config) error {
	_, err := n.applySettings(cfg)
	n.awaitNodes()
	return err
}

// applySettings implements Reload, and returns the changed settings.
func (n *Node) applySettings(cfg *config.Config) (report admin.ReloadReport, err error) {
	n.reload.Lock()
	defer n.reload.Unlock()
	now, taken, restart, err := n.mergeSettings(cfg)
	if err != nil {
		if n.reloadCurrentAccess() == nil && cfg.Access.CRL != n.config.Access.CRL {
			n.recordAccessReload(cfg, err)
		}
		return report, err
	}
	unreplicated, err := n.reloadAccess(now)
	n.recordAccessReload(cfg, err)
	if err != nil {
		return report, err
	}
	if slices.Contains(taken, "connectors") {
		if err := n.setConnectors(now); err != nil {
			now.Connectors, unreplicated = n.config.Connectors, errors.Join(unreplicated, err)
			taken = slices.DeleteFunc(taken, func(key string) bool { return key == "connectors" })
		}
	}
	unreplicated = errors.Join(unreplicated, n.restoreCaptures(now))
	n.config = now
	report.Applied = taken
	report.RestartRequired = restart
	n.settings.Store(new(now.ListSettings()))
	if n.admin != nil {
		n.admin.SetTokens(string(now.Admin.Token), string(now.Admin.OperatorToken), string(now.Admin.ViewerToken))
	}
	n.bans.SetFlappingPolicy(flappingPolicy(now))
	if slices.Contains(taken, "cluster.replication_factor") {
		n.store.Replicas.Configure(membership.PlacementSettings(now))
	}
	if slices.Contains(taken, "log.level") {
		if err := n.logs.SetLevel(now.Log.Level); err != nil {
			return report, err
		}
	}
	if len(taken) > 0 {
		limits := brokerLimits(now)
		n.broker.SetLimits(&limits)
		n.listeners.SetLimits(listenerLimits(now))
		if slices.Contains(taken, "quotas") && (n.accessSync == nil || !n.hasDataDir) {
			n.broker.Access.SetQuotas(quotas(now))
		}
		n.log.Info("settings reloaded", "changed", taken)
	}
	for _, key := range restart {
		n.log.Warn("changed setting requires a restart", "setting", key)
	}
	if len(taken)+len(restart) == 0 {
		n.log.Info("no settings changed")
	}
	return report, unreplicated
}

// mergeSettings returns the current settings with the reloadable ones of cfg, and the keys of the
// changes that it took and of those that need a restart. The caller must hold n.reload.
func (n *Node) mergeSettings(cfg *config.Config) (merged *config.Config, taken, restart []string, err error) {
	if err := cfg.Validate(); err != nil {
		return nil, nil, nil, err
	}
	merged, taken, restart = n.config.Reloaded(cfg.Completed())
	if err := merged.Validate(); err != nil {
		return nil, nil, nil, fmt.Errorf("some changed settings need a restart (%s), and their current values conflict with the other new settings: %w", strings.Join(restart, ", "), err)
	}
	if n.config.Admin.Token != "" && merged.Admin.Token == "" {
		return nil, nil, nil, errors.New("admin.token: the setting is missing; restore it, or restart the node to run the admin API without a token")
	}
	return merged, taken, restart, errors.Join(connector.CheckFiles(merged.Connectors), n.checkRulesRemain(merged), n.checkUsersRemain(merged))
}

// ReloadAccessFiles rereads the files that the current access settings name: users, ACL rules, keys
// and CRLs. It changes no setting, so a mistake elsewhere in the configuration cannot delay a
// revocation.
func (n *Node) ReloadAccessFiles() error {
	n.reload.Lock()
	defer n.reload.Unlock()
	return n.reloadCurrentAccess()
}

// reloadCurrentAccess implements ReloadAccessFiles. The caller must hold n.reload.
func (n *Node) reloadCurrentAccess() error {
	var unreplicated error
	err := errors.Join(n.checkRulesRemain(n.config), n.checkUsersRemain(n.config))
	if err == nil {
		unreplicated, err = n.reloadAccess(n.config)
	}
	n.recordAccessReload(n.config, err)
	if err = errors.Join(unreplicated, err); err != nil {
		n.log.Error("failed to reload users and ACL rules", "error", err)
	}
	return err
}

// checkRulesRemain returns an error if ACL rules are in effect and next has none, because a node
// without rules allows everything. On a standalone node, an emptied file is an error too. The
// caller must hold n.reload.
func (n *Node) checkRulesRemain(next *config.Config) error {
	if n.access.rules.For(new(access.ClientIdentity)) == nil {
		return nil
	}
	path := accessfiles.Rules(next, n.hasDataDir)
	if text, err := os.ReadFile(path); err == nil && n.accessSync == nil && len(text) == 0 && !n.access.rules.IsEmpty() {
		return fmt.Errorf("access.rules: %s is empty, so the previous rules stay in effect. To deny everything, leave a comment line in the file", path)
	}
	if set, err := readRules(next, n.hasDataDir, n.accessSync); set != nil || err != nil {
		return nil // reloadAccess reports the error
	}
	if n.config.Access.Rules != "" {
		return errors.New("access.rules: the setting is missing or empty; restore it, or restart the node to run without ACL rules")
	}
	return fmt.Errorf("access.rules: the rules file in %s is missing; restore it, or restart the node to run without ACL rules", next.Node.DataDir)
}

// checkUsersRemain returns an error if the password file of a standalone node has lost several
// users at once, and is now empty. A failed deployment does that. The caller must hold n.reload.
func (n *Node) checkUsersRemain(next *config.Config) error {
	path := accessfiles.Users(next, n.hasDataDir)
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() || info.Size() > 0 || n.accessSync != nil || n.access.CopyUsers().Len() < 2 {
		return nil
	}
	return fmt.Errorf("access.users: %s is empty, so the previous users stay in effect. To remove all users, leave a comment line in the file", path)
}

// declareTimeout is how long a reload waits for connector queues to be created or updated.
const declareTimeout = 20 * time.Second

// setConnectors declares the queues of new and changed connectors, and then runs the connectors of
// cfg. The caller must hold n.reload.
func (n *Node) setConnectors(cfg *config.Config) error {
	ctx, cancel := context.WithTimeout(context.Background(), declareTimeout)
	defer cancel()
	for name, k := range cfg.Connectors {
		if q := n.store.Queues.Find([]byte(connector.QueueOf(name))); q != nil && len(q.Partitions) != k.Partitions {
			return fmt.Errorf("connectors.%s: %w: the queue's partition count is %d, but the configuration declares %d", name, catalog.ErrPartitions, len(q.Partitions), k.Partitions)
		}
	}
	for name, k := range cfg.Connectors {
		previous, existed := n.config.Connectors[name]
		if reflect.DeepEqual(k, previous) {
			continue
		}
		s := catalog.QueueSettings{Queue: connector.Queue(&k, cfg.Queues.Defaults)}
		if q := n.store.Queues.Find([]byte(connector.QueueOf(name))); q != nil && existed && k.Paused == previous.Paused {
			s.Paused = q.Settings().Paused // an operator may have paused or resumed the connector
		}
		if err := n.store.Queues.Declare(ctx, connector.QueueOf(name), s); err != nil {
			return fmt.Errorf("connectors.%s: queue %s: %w", name, connector.QueueOf(name), err)
		}
	}
	n.store.Queues.SaveDeclarations(storage.DeclaredQueues(cfg))
	n.connectors.Set(cfg.Connectors)
	return nil
}

// restoreCaptures makes the queue of each connector capture all of its routes. A failed reload, or
// the reload of another node, may have removed some. The caller must hold n.reload.
func (n *Node) restoreCaptures(cfg *config.Config) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), declareTimeout)
	defer cancel()
	for name, k := range cfg.Connectors {
		q := n.store.Queues.Find([]byte(connector.QueueOf(name)))
		missing := connector.UncapturedFilters(&k, q)
		if len(missing) == 0 {
			continue
		}
		previous := q.Settings()
		s := catalog.QueueSettings{Queue: previous.Clone()}
		s.Capture = append(s.Capture, missing...)
		if failure := n.store.Queues.Alter(ctx, q.Name, previous, s); failure != nil {
			err = errors.Join(err, fmt.Errorf("connectors.%s: queue %s: %w", name, q.Name, failure))
		}
	}
	return err
}

// reloadAccess rereads the users and ACL rules, replicates local changes to the cluster, and
// rechecks the rights of existing clients. The caller must hold n.reload.
//
// It returns two errors. The first describes local changes that did not take effect because they
// could not be replicated. If the second (err) is not nil, the previous configuration stays in
// effect, except for the users and ACL rules that the cluster has accepted.
func (n *Node) reloadAccess(cfg *config.Config) (unreplicated, err error) {
	if n.accessSync != nil {
		if err = n.accessSync.Check(cfg); err != nil {
			n.applySharedAccess()
			return nil, err
		}
		unreplicated = n.accessSync.PushChanges(context.Background(), cfg, true)
		n.applyClusterQuotas()
	}
	if err = n.applyAccess(func() error { return n.access.reload(cfg, n.hasDataDir, n.accessSync) }); err != nil {
		n.applySharedAccess()
		return nil, err
	}
	n.broker.Access.RecheckRights()
	n.log.Info("users and ACL rules reloaded", "clients", n.Admits())
	n.access.warnIfNoUsers(n.log)
	return unreplicated, nil
}

// ReloadCertificates reloads TLS certificates and keys, and returns the names of the listeners that
// were updated. A listener whose new certificate is unusable keeps the previous one and is named in
// the error. Existing connections stay open, unless their client certificate's CA was removed.
func (n *Node) ReloadCertificates() (listeners []string, err error) {
	listeners, err = n.listeners.Reload()
	if len(listeners) > 0 {
		n.broker.Access.RecheckRights()
	}
	if n.admin != nil {
		entry, reloadErr := n.admin.ReloadCertificate()
		err = errors.Join(err, reloadErr)
		if entry && reloadErr == nil {
			listeners = append(listeners, "admin")
		}
	}
	return listeners, err
}

// startAccessSync synchronizes the users, ACL rules and quotas of a starting node with the cluster.
// It does nothing on a standalone node.
func (n *Node) startAccessSync(ctx context.Context, cfg *config.Config) (err error) {
	if n.store.Member.Mesh() == nil {
		return nil
	}
	c := accessfiles.Follow(n.store.Replicas)
	if n.hasDataDir {
		if c, err = accessfiles.Open(n.store.Replicas, n.store.Dir, cfg.Node.DataDir, n.log); err != nil {
			return err
		}
	}
	n.reload.Lock()
	defer n.reload.Unlock()
	if err = c.Check(cfg); err != nil {
		return err
	}
	for _, err := range splitErrors(c.PushChanges(ctx, cfg, false)) {
		n.log.Warn("local users, ACL rules or quotas differ from those of the cluster", "detail", err)
	}
	n.accessSync = c
	n.applyClusterQuotas()
	return n.applyAccess(func() error { return n.access.reload(cfg, n.hasDataDir, c) })
}

// applyAccess calls apply, which puts the users and ACL rules in n.accessSync into effect, and
// tells the broker their version. The caller must hold n.reload.
func (n *Node) applyAccess(apply func() error) error {
	if n.accessSync == nil {
		return apply()
	}
	return n.broker.Access.ApplyAccessVersion(n.accessSync.Version(), apply)
}

// applySharedAccess applies the cluster's users, ACL rules and quotas to all clients, without
// reading local files. It does nothing on a standalone node. The caller must hold n.reload.
func (n *Node) applySharedAccess() {
	if n.accessSync == nil {
		return
	}
	if err := n.applyAccess(func() error { return n.access.applyShared(n.accessSync) }); err != nil {
		n.log.Error("failed to apply the cluster's users and ACL rules", "error", err)
	}
	n.broker.Access.RecheckRights()
	n.applyClusterQuotas()
}

// applyClusterQuotas applies the cluster's quotas if they have changed. The caller must hold
// n.reload.
func (n *Node) applyClusterQuotas() {
	if cfg := n.accessSync.NewQuotas(n.config); cfg != nil {
		n.broker.Access.SetQuotas(quotas(cfg))
	}
}

// watchAccessChanges applies changes that other nodes make to bans, users, ACL rules and quotas. It
// returns when the node stops.
func (n *Node) watchAccessChanges() {
	mirror := time.NewTicker(mirrorInterval)
	defer mirror.Stop()
	for {
		select {
		case <-n.watchCtx.Done():
			n.updateStaleMirror()
			return
		case <-mirror.C:
			n.updateStaleMirror()
		case <-n.store.Replicas.DocumentsChanged():
			n.store.Replicas.ApplyDocuments(n.applyDocuments)
		}
	}
}

// applyDocuments puts the catalog's bans, users, ACL rules and quotas into effect.
func (n *Node) applyDocuments() {
	n.bans.Refresh()
	n.tenants.Wake()
	if missed := admin.LastMissedInvalidation(n.store.Replicas, n.name); missed != n.missedInvalidation {
		n.missedInvalidation = missed
		n.access.Invalidate("")
		n.broker.Access.RecheckRights()
	}
	if n.accessSync != nil {
		n.reload.Lock()
		defer n.reload.Unlock()
		n.applyAccessChanges()
	}
}

// awaitNodes waits until a reload that did not come through the admin API is in effect on the other
// nodes. The caller must not hold n.reload.
func (n *Node) awaitNodes() {
	unconfirmed := n.store.Replicas.AwaitNodes(n.watchCtx)
	if len(unconfirmed) > 0 {
		n.log.Warn("nodes did not confirm a reload", "nodes", unconfirmed)
	}
}

// mirrorInterval is how often a cluster node writes changes to its copy of a large password file.
const mirrorInterval = 10 * time.Minute

func (n *Node) updateStaleMirror() {
	if n.staleMirror.Load() {
		n.reload.Lock()
		defer n.reload.Unlock()
		n.updateMirror()
	}
}

// updateMirror writes the cluster's users and rules to local files. The caller must hold n.reload.
func (n *Node) updateMirror() {
	n.staleMirror.Store(false)
	if err := n.accessSync.UpdateFiles(n.config); err != nil {
		n.log.Error("failed to write the users and ACL rules changed on another node to local files", "error", err)
	}
}

// applyAccessChanges applies the catalog's new documents. The caller must hold n.reload.
func (n *Node) applyAccessChanges() {
	c := n.accessSync
	if changes := c.PullUserChanges(); changes != nil {
		if err := n.applyAccess(func() error { return n.access.applySharedUsers(c) }); err != nil {
			n.log.Error("failed to apply the cluster's users", "error", err)
		}
		n.staleMirror.Store(true)
		n.broker.Access.RecheckUsers(users.ChangedNames(changes...))
	} else if c.HasRewrites() && c.PullChanges() {
		n.updateMirror()
		n.applySharedAccess()
		n.log.Info("users, ACL rules or quotas changed in the cluster", "clients", n.Admits())
	}
}

// EditUsers changes the users of the password file, on all nodes of a cluster, and applies the
// result to the connected clients of this node. It may call change again after a concurrent edit.
// If change fails, nothing is changed. The node must have a password file.
func (n *Node) EditUsers(ctx context.Context, change func(*users.File) error) error {
	path := n.accessFiles().Users
	n.reload.Lock()
	defer n.reload.Unlock()
	for c := n.accessSync; c != nil; {
		n.applyAccessChanges()
		f := n.access.CopyUsers()
		if _, version := c.UserChanges(); !c.HasEditableUsers() || version == 0 && f.Len() > 0 {
			break // the cluster does not have the local file yet
		}
		err := cmp.Or(change(f), context.Cause(ctx))
		if err == nil && f.Changes() != "" {
			err = c.ChangeUsers(ctx, f.Changes())
		}
		if !errors.Is(err, catalog.ErrOutdated) {
			n.applyAccessChanges()
			return err
		}
	}
	if n.accessSync == nil {
		if names, err := n.access.EditLoadedUsers(change); err != nil {
			return err
		} else if names != nil {
			n.broker.Access.RecheckUsers(names)
			return nil
		}
	}
	if err := users.Edit(path, change); err != nil {
		return err
	}
	return n.reloadCurrentAccess()
}

// recordAccessReload updates n.staleCRL after a reload. That field triggers the alarm about
// outdated certificate revocation lists. The argument err is the result of the reload, and cfg
// holds the settings that it tried to apply.
func (n *Node) recordAccessReload(cfg *config.Config, err error) {
	if err == nil {
		n.staleCRL.Store(nil)
	} else if n.access.HasRevocationList() || cfg.Access.CRL != "" {
		n.staleCRL.Store(&err)
	}
}

func flappingPolicy(cfg *config.Config) bans.FlappingPolicy {
	l := &cfg.Limits
	return bans.FlappingPolicy{
		Connects: l.FlappingConnects, Window: l.FlappingWindow, Ban: l.FlappingBan,
		ByUser: strings.Contains(l.FlappingBy, "user"), ByAddress: strings.Contains(l.FlappingBy, "address"),
	}
}
