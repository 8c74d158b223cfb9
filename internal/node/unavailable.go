package node

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// This file handles missing secrets and files. If a change of the settings affects the feature that
// needs them, the change is rejected. Otherwise only that feature is unavailable, until the secret
// or file exists again.

// unavailableRetryInterval is how often a node looks for the secrets and files that it lacks.
const unavailableRetryInterval = 5 * time.Second

// findUnavailable returns the features of cfg whose secrets or files this node cannot use.
func findUnavailable(cfg *config.Config) map[string]error {
	all := loginOptions(cfg).FindUnavailable()
	maps.Copy(all, cfg.ListUnresolved())
	for name, k := range cfg.Connectors {
		if feature := config.ConnectorFeature(name); all[feature] == nil {
			if err := connector.CheckFiles(name, k); err != nil {
				all[feature] = err
			}
		}
	}
	return all
}

// checkChange returns an error unless this node can change from the current cluster settings to the
// next ones. cfg holds the next settings, with their references resolved on this node.
func checkChange(current, next config.Document, cfg *config.Config) error {
	errs, unavailable := []error{checkClusterSettings(cfg), cfg.CheckDatabaseTLS(current, next)}, findUnavailable(cfg)
	// A cluster must be able to run on stored settings without an audience, in order to set one.
	if cfg.Cluster.Address == "" || current.ChangesFeature(next, config.FeatureJWT) {
		errs = append(errs, cfg.Access.JWT.CheckAudience())
	}
	for _, feature := range slices.Sorted(maps.Keys(unavailable)) {
		if current.ChangesFeature(next, feature) {
			errs = append(errs, unavailable[feature])
		}
	}
	return errors.Join(errs...)
}

// checkBeforeJoin returns an error unless this node can run all of a cluster's settings.
func (n *Node) checkBeforeJoin(settings config.Document) error {
	cfg, err := n.own.Load().Config.With(settings)
	if err != nil {
		return err
	}
	return checkChange(nil, settings, cfg)
}

// describeUnavailable returns the result of findUnavailable for display.
func describeUnavailable(all map[string]error) map[string]string {
	if len(all) == 0 {
		return nil
	}
	texts := map[string]string{}
	for feature, err := range all {
		texts[feature] = secrets.Mask(err.Error())
	}
	return texts
}

// retryUnavailable applies the settings again if the set of unavailable features has changed.
func (n *Node) retryUnavailable() {
	own := n.own.Load()
	cfg, err := own.Config.With(n.settings.Read(own).Settings)
	if err == nil && !maps.Equal(describeUnavailable(findUnavailable(cfg)), n.status.Load().Unavailable) {
		n.applyChanges(true)
	}
}

// logUnavailable logs the differences between two results of describeUnavailable.
func (n *Node) logUnavailable(previous, current map[string]string) {
	for _, feature := range slices.Sorted(maps.Keys(current)) {
		if current[feature] != previous[feature] {
			n.log.Error("failed to read a secret or file of a feature, retrying", "feature", feature, "error", current[feature])
		}
	}
	for _, feature := range slices.Sorted(maps.Keys(previous)) {
		if current[feature] == "" {
			n.log.Info("feature no longer lacks a secret or file", "feature", feature)
		}
	}
}
