package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// reloadLock serializes changes of the settings. Its holder waits for the event loops and for other
// nodes, which the simulation does not allow for a sync.Mutex. Create it with a capacity of 1.
type reloadLock chan struct{}

// Lock acquires the lock.
func (l reloadLock) Lock() { l <- struct{}{} }

// Unlock releases the lock.
func (l reloadLock) Unlock() { <-l }

// ReloadFiles is like Reload with the configuration that WithSettings loads, or else with the
// current one. It also reloads the certificates, even if the rest fails. All errors are logged and
// returned joined.
func (n *Node) ReloadFiles() error {
	report, err := n.reloadFiles(false)
	return errors.Join(err, report.UnavailableError())
}

// reloadFiles implements ReloadFiles, and returns what it has applied. For ignoresEdits, see
// configuration.Baseline.Compare.
func (n *Node) reloadFiles(ignoresEdits bool) (report adminapi.ReloadReport, err error) {
	names, err := n.ReloadCertificates()
	for _, err := range splitErrors(err) {
		n.log.Error("failed to reload certificate, keeping the previous one", "error", err)
	}
	if len(names) > 0 {
		n.log.Info("certificates reloaded", "listeners", names)
	}
	cfg, loadErr := n.loadOwn()
	report, reloadErr := n.reloadWith(cfg, loadErr, ignoresEdits)
	for _, err := range splitErrors(reloadErr) {
		n.log.Error("failed to reload settings, keeping the previous ones", "error", err)
	}
	report.Certificates = names
	return report, errors.Join(err, reloadErr)
}

// loadOwn reads the node's own configuration again.
func (n *Node) loadOwn() (*config.Config, error) {
	if n.source == nil {
		return n.own.Load().Config, nil
	}
	return n.source()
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

// Reload makes cfg the node's own configuration, and rereads the files that the settings name. It
// does not modify cfg. Settings that need a restart are logged. Connections stay open, except those
// of clients that could no longer log in.
//
// A standalone node applies all settings. A cluster node applies only its node settings; see
// ApplyConfig.
//
// If cfg or a file is invalid, Reload returns an error and applies no setting. It still rereads the
// files of the previous configuration, so that a mistake elsewhere cannot delay a revocation. If
// only an unchanged feature lacks a secret or file, Reload applies the rest and returns an error.
// So does a cluster node, if the mistake is in a cluster setting.
func (n *Node) Reload(cfg *config.Config) error {
	report, err := n.reloadWith(cfg, nil, false)
	if report.Invalid != "" {
		err = errors.New(report.Invalid)
	}
	return errors.Join(err, report.UnavailableError())
}

// reloadWith implements Reload. loadErr is the reason why cfg is nil.
func (n *Node) reloadWith(cfg *config.Config, loadErr error, ignoresEdits bool) (report adminapi.ReloadReport, err error) {
	defer n.cleanUpUsers()
	n.reload.Lock()
	defer n.reload.Unlock()
	previous, oldFile, oldUsers := n.own.Load().Config, n.applied.users, n.access.CopyUsers()
	if err = loadErr; err == nil {
		report, err = n.replaceOwn(cfg)
	}
	crlErr, failure := err, ""
	if err != nil && cfg != previous {
		if _, retryErr := n.replaceOwn(previous); retryErr != nil {
			n.log.Error("failed to reload users and ACL rules", "error", retryErr)
		} else if cfg == nil || cfg.Access.CRL == previous.Access.CRL {
			crlErr = nil
		}
	}
	if crlErr == nil {
		n.staleCRL.Store(nil)
	} else if n.access.HasRevocationList() || cfg != nil && cfg.Access.CRL != "" {
		n.staleCRL.Store(&crlErr)
	}
	if err == nil {
		n.reviewEdits(n.own.Load(), ignoresEdits)
		report.Unapplied, report.Invalid = n.status.Load().Unapplied, n.status.Load().Invalid
		if n.applied.users != oldFile {
			report.KeptConnections = n.countKeptConnections(oldUsers)
		}
		n.logReload(&report)
	} else {
		failure = secrets.Mask(err.Error())
	}
	n.updateStatus(func(s *adminapi.ConfigStatus) { s.ReloadError = failure })
	return report, err
}

// findStaleCRL returns the reason why the certificate revocation lists may be outdated, or nil.
func (n *Node) findStaleCRL() *error {
	if text := n.status.Load().Unavailable[config.FeatureCRL]; text != "" {
		return new(errors.New(text))
	}
	return n.staleCRL.Load()
}

func (n *Node) logReload(report *adminapi.ReloadReport) {
	n.log.Info("users and ACL rules reloaded", "clients", n.Admits())
	if len(report.Applied) > 0 {
		n.log.Info("settings reloaded", "changed", report.Applied)
	}
	for _, key := range report.RestartRequired {
		n.log.Warn("changed setting requires a restart", "setting", key)
	}
	if report.KeptConnections > 0 {
		n.log.Warn("connections stay open with a replaced password", "connections", report.KeptConnections)
	}
	n.warnIfUnapplied()
	if len(report.Applied)+len(report.RestartRequired)+len(report.Unapplied) == 0 {
		n.log.Info("no settings changed")
	}
}

// commitTimeout is how long a reload waits for the catalog and for new queues.
const commitTimeout = 20 * time.Second

// replaceOwn puts cfg into effect as the node's own configuration. The caller must hold n.reload.
func (n *Node) replaceOwn(cfg *config.Config) (report adminapi.ReloadReport, err error) {
	own, err := configuration.ReadOwn(cfg, n.hasDataDir, n.own.Load())
	if err != nil {
		return report, err
	}
	ctx, cancel := context.WithTimeout(n.watchCtx, commitTimeout)
	defer cancel()
	if n.settings.IsStandalone {
		err = n.commitFile(ctx, own)
	} else {
		err = errors.Join(n.checkNodeProtections(own), checkListenersKeepQuotas(own.Config, n.settings.Read(own).Settings))
	}
	if err != nil {
		return report, err
	}
	if err := n.retireUnusedFiles(own); err != nil {
		return report, err
	}
	return n.applyVersion(ctx, own)
}

// commitFile commits the cluster settings of a standalone node's own configuration. The caller must
// hold n.reload.
func (n *Node) commitFile(ctx context.Context, own *configuration.Own) error {
	p, err := n.settings.ProposeFile(n.settings.Read(n.own.Load()), own, "reload")
	if err == nil {
		_, err = n.mergeSettings(p.Config)
	}
	if err == nil {
		err = n.checkProposal(own, p)
	}
	if err == nil {
		_, err = n.settings.Commit(ctx, p)
	}
	return err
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

// ApplyConfig is like Reload, and then makes the cluster settings of cfg those of all nodes. It
// deletes data if they say so, without asking, but ends no protection by omission.
func (n *Node) ApplyConfig(ctx context.Context, cfg *config.Config) error {
	report, err := n.reloadWith(cfg, nil, false)
	if err != nil || n.settings.IsStandalone {
		return errors.Join(err, report.UnavailableError())
	}
	own := n.own.Load()
	if err := own.Problem(); err != nil {
		return err
	}
	result, err := n.parts.ChangeConfig(ctx, "the program of "+n.name, adminapi.ConfirmsAll, func(current *configuration.State) (configuration.Content, error) {
		p := configuration.Proposal{From: current, Content: own.Content}
		return p.Content, p.CheckOmissions(own.Config.Node.RunWithout)
	})
	if i := slices.IndexFunc(result.Nodes, func(s adminapi.ConfigStatus) bool { return s.Error != "" }); i >= 0 {
		return fmt.Errorf("version %d is not in effect on %s: %s", result.Version, result.Nodes[i].Node, result.Nodes[i].Error)
	}
	return err
}
