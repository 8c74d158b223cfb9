package node

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/accessfiles"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connect"
)

// ReloadFiles reads again what the node reads from files: certificates, users, and the settings if
// WithSettings says where they come from. What is wrong with the one does not keep the others from
// being used; the error joins all that is, and the log has it too. No connection is touched but
// those of users that are gone.
func (n *Node) ReloadFiles() error {
	names, err := n.ReloadCertificates()
	for _, err := range each(err) {
		n.log.Error("certificate not reloaded, the old one stays", "error", err)
	}
	if len(names) > 0 {
		n.log.Info("certificates reloaded", "listeners", names)
	}
	n.reload.Lock()
	next := n.config
	n.reload.Unlock()
	var wrong error
	if n.source != nil {
		next, wrong = n.source()
	}
	if wrong == nil {
		wrong = n.Reload(next)
	}
	for _, err := range each(wrong) {
		n.log.Error("settings not reloaded, the old ones stay", "error", err)
	}
	return errors.Join(err, wrong)
}

// each takes joined errors apart, for a record of each.
func each(err error) []error {
	if all, ok := err.(interface{ Unwrap() []error }); ok {
		return all.Unwrap()
	}
	if err != nil {
		return []error{err}
	}
	return nil
}

// Reload has the node take over what it can of cfg, which it does not change: access, the limits,
// connectors and the log level. They hold from now on; what a client was told when it connected
// holds for it until it connects again. What else has changed needs a restart, and is named in the
// log. The files of section access are read again even if nothing has changed. An error says what
// is wrong with cfg or these files, of which nothing is taken then; or that the queue of a
// connector could not be made or changed, and all connectors stay as they were.
func (n *Node) Reload(cfg *config.Config) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	n.reload.Lock()
	defer n.reload.Unlock()
	now, taken, restart := n.config.Reloaded(cfg.Completed())
	untold, err := n.readAccess(now)
	if err != nil {
		return err
	}
	if slices.Contains(taken, "connectors") {
		if err := n.setConnectors(now); err != nil {
			now.Connectors, untold = n.config.Connectors, errors.Join(untold, err)
			taken = slices.DeleteFunc(taken, func(key string) bool { return key == "connectors" })
		}
	}
	n.config = now
	if slices.Contains(taken, "log.level") {
		if err := n.logs.SetLevel(now.Log.Level); err != nil {
			return err
		}
	}
	if len(taken) > 0 {
		limits := brokerLimits(now)
		n.broker.SetLimits(&limits)
		n.listeners.SetLimits(listenerLimits(now))
		if slices.Contains(taken, "quotas") && n.shared == nil {
			n.broker.SetQuotas(quotas(now))
		}
		n.log.Info("settings reloaded", "changed", taken)
	}
	for _, key := range restart {
		n.log.Warn("a setting has changed, which needs a restart", "setting", key)
	}
	if len(taken)+len(restart) == 0 {
		n.log.Info("no setting has changed")
	}
	return untold
}

// declareTime is how long a reload waits for the queues of connectors.
const declareTime = 20 * time.Second

// setConnectors has the connectors of cfg run. The caller holds n.reload.
func (n *Node) setConnectors(cfg *config.Config) error {
	ctx, cancel := context.WithTimeout(context.Background(), declareTime)
	defer cancel()
	for name, k := range cfg.Connectors {
		if reflect.DeepEqual(k, n.config.Connectors[name]) {
			continue // it may have been paused since
		}
		s := catalog.QueueSettings{Queue: connect.Queue(&k, cfg.Queues.Defaults)}
		if err := n.store.Queues.Declare(ctx, connect.QueueOf(name), s); err != nil {
			return fmt.Errorf("connectors.%s: queue %s: %w", name, connect.QueueOf(name), err)
		}
	}
	for name := range n.config.Connectors {
		if _, stays := cfg.Connectors[name]; !stays {
			n.log.Warn("a connector is gone, and its queue goes on taking messages: delete it unless the connector comes back", "queue", connect.QueueOf(name))
		}
	}
	n.connectors.Set(cfg.Connectors)
	return nil
}

// readAccess reads users and rules again, tells the other nodes of a cluster what has changed in
// them, and has everybody feel it. After an error all is as it was; untold says what does not count
// because the others do not know it. The caller holds n.reload.
func (n *Node) readAccess(cfg *config.Config) (untold, err error) {
	if n.access.Authenticator == nil {
		return nil, nil
	}
	if n.shared != nil {
		if err = n.shared.Check(cfg); err != nil {
			return nil, err
		}
		untold = n.shared.Agree(context.Background(), cfg, true)
		n.shareQuotas()
	}
	if err = n.access.reload(cfg, n.keeps, n.shared); err != nil {
		return nil, err
	}
	n.broker.Review()
	n.log.Info("users and rules read again", "clients", n.Admits())
	n.access.warn(n.log)
	return untold, nil
}

// ReloadCertificates reads certificates and keys again, and gives the names of the listeners that
// use them from now on. Those that cannot be used stay as they were, and the error says which;
// connections that exist keep theirs.
func (n *Node) ReloadCertificates() (listeners []string, err error) {
	listeners, err = n.listeners.Reload()
	if n.admin != nil {
		there, wrong := n.admin.ReloadCertificate()
		if err = errors.Join(err, wrong); there && wrong == nil {
			listeners = append(listeners, "admin")
		}
	}
	return listeners, err
}

// joinAccess has a node of a cluster that starts go by what the others have.
func (n *Node) joinAccess(ctx context.Context, cfg *config.Config) (err error) {
	if n.store.Member.Mesh() == nil || n.access.Authenticator == nil || !n.keeps {
		return nil
	}
	c, err := accessfiles.Open(n.store.Replicas, n.store.Dir, cfg.Node.DataDir, n.log)
	if err != nil {
		return err
	}
	n.reload.Lock()
	defer n.reload.Unlock()
	if err = c.Check(cfg); err != nil {
		return err
	}
	for _, err := range each(c.Agree(ctx, cfg, false)) {
		n.log.Warn("users, rules and quotas are not all as this node has them", "detail", err)
	}
	n.shared = c
	n.shareQuotas()
	return n.access.reload(cfg, n.keeps, c)
}

// shareQuotas has the quotas of the cluster count if they have changed. The caller holds n.reload.
func (n *Node) shareQuotas() {
	if cfg := n.shared.NewQuotas(n.config); cfg != nil {
		n.broker.SetQuotas(quotas(cfg))
	}
}

// followAccess has the node go by what others change, until it stops.
func (n *Node) followAccess() {
	for {
		select {
		case <-n.watching.Done():
			return
		case <-n.store.Replicas.DocumentsChanged():
			n.followDocuments()
		}
	}
}

func (n *Node) followDocuments() {
	n.reload.Lock()
	defer n.reload.Unlock()
	c := n.shared
	if !c.Hear() {
		return
	}
	err := errors.Join(c.Show(n.config), n.access.reload(n.config, n.keeps, c))
	if err != nil {
		n.log.Error("what another node has changed about users and rules does not count here", "error", err)
	}
	n.broker.Review()
	n.shareQuotas()
	n.log.Info("another node has changed users, rules or quotas", "clients", n.Admits())
}
