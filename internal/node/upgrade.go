package node

import (
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// This file asks for the decisions that an installation of feature level 0 needs, where it would
// otherwise start and then refuse its clients.

// checkOwnUpgrade runs checkUpgrade on a node's own settings, if a version of feature level 0 was
// the last to use its data directory. The directory stays unchanged, so that version can run again.
// checksAudience is false if the caller has run checkChange.
func checkOwnUpgrade(own *configuration.Own, checksAudience bool) (err error) {
	cfg := own.Config
	if level, err := datadir.ReadLevel(vfs.OS{}, cfg.Node.DataDir); err != nil || level >= feature.Keep {
		return nil // opening the directory reports any error
	}
	if cfg.Cluster.Address != "" { // see Node.checkClusterUpgrade for the cluster settings
		return cfg.CheckGroupsSeparator()
	}
	if checksAudience {
		err = cfg.Access.JWT.CheckAudience()
	}
	return errors.Join(err, checkUpgrade(cfg, own.Content))
}

// checkClusterUpgrade runs checkUpgrade on the cluster's settings, if this node has data and no
// record of its protections. The other nodes still serve the clients, and can apply the decisions.
// The caller must hold n.reload.
func (n *Node) checkClusterUpgrade(state *configuration.State) error {
	_, err := n.store.Dir.Read(datadir.ProtectionFile)
	if n.settings.IsStandalone || !n.hadData || err == nil || n.store.Replicas.Allows(feature.Keep) {
		return nil
	}
	// Only the node's own configuration knows whether it names the separator.
	own := *n.own.Load().Config
	own.Access.JWT = n.config.Access.JWT
	return errors.Join(own.CheckGroupsSeparator(), checkPresenceReader(n.config, state.Content))
}

// checkUpgrade returns an error for each decision that is missing.
func checkUpgrade(cfg *config.Config, content configuration.Content) error {
	return errors.Join(cfg.CheckGroupsSeparator(), checkPresenceReader(cfg, content))
}

// checkPresenceReader returns an error if presence is enabled, and the default rules would let no
// back end read it.
func checkPresenceReader(cfg *config.Config, content configuration.Content) error {
	a, file := &cfg.Access, content.Files[configuration.UsersKey]
	hasRules := content.Files[configuration.RulesKey].Name != "" || a.PostgreSQL.ACLQuery != "" || a.Authorization.HTTP.URL != ""
	if !cfg.Presence.Enabled || hasRules {
		return nil
	}
	all, _ := users.Parse(file.Text, file.Name) // loading the users reports any error
	for _, u := range all {
		if slices.Contains(u.Groups, rules.EventsGroup) {
			return nil
		}
	}
	if len(all) == 0 {
		return nil
	}
	return fmt.Errorf(`presence.enabled: without ACL rules, $presence and $events now need the group %s, and no user has it; `+
		`add it to each user that reads them. See "Built-in groups" in CHANGELOG.md`, rules.EventsGroup)
}
