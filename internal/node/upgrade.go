package node

import (
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// This file asks for the decisions that an installation of feature level 0 needs, where it would
// otherwise start and then refuse its clients.

// checkOwnUpgrade looks for missing decisions in a node's own settings, if a version of feature
// level 0 was the last to use its data directory. The directory stays unchanged, so that version
// can run again. checksAudience is false if the caller has run checkChange.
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
	return errors.Join(err, cfg.CheckGroupsSeparator(), checkStoredPresenceReader(own))
}

// checkClusterUpgrade does the same for the cluster's settings, if this node has data and no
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
	if !needsPresenceGroup(n.config, state.Content) {
		return own.CheckGroupsSeparator()
	}
	return errors.Join(own.CheckGroupsSeparator(), checkPresenceReader(n.readAccess(state)))
}

// needsPresenceGroup reports whether presence is on, and the default rules decide who reads it.
func needsPresenceGroup(cfg *config.Config, content configuration.Content) bool {
	a := &cfg.Access
	hasRules := content.Files[configuration.RulesKey].Name != "" || a.PostgreSQL.ACLQuery != "" || a.Authorization.HTTP.URL != ""
	return cfg.Presence.Enabled && !hasRules
}

// checkStoredPresenceReader runs checkPresenceReader before a standalone node opens its directory.
func checkStoredPresenceReader(own *configuration.Own) error {
	if !needsPresenceGroup(own.Config, own.Content) {
		return nil
	}
	known := accessState{users: own.Content.Files[configuration.UsersKey]}
	table, err := storage.ReadCatalog(own.Config.Node.DataDir)
	if err == nil {
		known.created = table.Documents[catalog.Users]
	}
	missing := checkPresenceReader(known)
	if missing != nil && err != nil {
		return fmt.Errorf("%w (users from the admin API were not checked: %v)", missing, err)
	}
	return missing
}

// checkPresenceReader returns an error if there are users, and none of them may read presence.
func checkPresenceReader(s accessState) error {
	source := s.userSource()
	all, err := source.Load(nil)
	if err != nil || all.Len() == 0 {
		return nil // loading the users reports any error
	}
	for u := range all.Scan {
		if slices.Contains(u.Groups, rules.EventsGroup) {
			return nil
		}
	}
	return fmt.Errorf(`presence.enabled: without ACL rules, $presence and $events now need the group %s, and no user has it; `+
		`add it to each user that reads them, with the previous version. See "Built-in groups" in CHANGELOG.md`, rules.EventsGroup)
}
