package replicas

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

const (
	// settingsTimeout is the time limit for one attempt to store this node's settings.
	settingsTimeout = 5 * time.Second
	// settingsRetryDelay is the minimum time between two attempts.
	settingsRetryDelay = time.Second
)

// Configure replaces this node's placement settings. It does not block: the settings are stored in
// the catalog as soon as the cluster has a quorum.
func (con *Controller) Configure(s catalog.NodeSettings) {
	con.settings.Store(&s)
	con.NotifyWatchers()
}

// publishSettings proposes this node's settings if the catalog has different ones, and reports
// whether it made a proposal. A failure is only logged, because keepPublishingSettings retries.
func (con *Controller) publishSettings(ctx context.Context) (proposed bool) {
	c := catalog.ConfigureNode{Node: con.o.Peers.node, Settings: *con.settings.Load()}
	if con.Table().NodeSettings[c.Node] == c.Settings {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, settingsTimeout)
	defer cancel()
	switch err := con.Change(ctx, &catalog.Change{Configure: &c}); {
	case errors.Is(err, catalog.ErrNoNode): // this node was removed from the cluster
		return false
	case err != nil && !errors.Is(err, context.Canceled):
		con.log.Warn("failed to apply node.zone, retrying", "error", err)
	}
	return true
}

// keepPublishingSettings keeps the catalog's copy of this node's settings current, until Stop.
func (con *Controller) keepPublishingSettings() {
	for changed := con.Changed(); ; {
		wake, retry := changed, (<-chan time.Time)(nil)
		if con.publishSettings(con.stopping) {
			wake, retry = nil, time.After(settingsRetryDelay)
		}
		select {
		case <-con.stopping.Done():
			return
		case <-wake:
		case <-retry:
		}
	}
}
