package configuration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// This file completes the cluster settings of a catalog in data format 10.

// upgradeRetryDelay is the time between two attempts of upgradeFormat10.
const upgradeRetryDelay = 100 * time.Millisecond

// hasFormat10Backlogs reports whether the catalog lacks the expiry and the delivery limit of
// backlogs. Later formats store an expiry of 0 only if a setting asks for that.
func (s *State) hasFormat10Backlogs() bool {
	_, isSet := s.Settings["limits.group_backlog_expiry"]
	return !isSet && s.table.Configuration.Backlogs.Expiry == 0
}

// upgradeFormat10 commits the current settings again if the catalog lacks values that derive from
// them. It retries until that has succeeded on any node, or ctx is done.
//
// A backlog without an expiry ends with its last subscriber. That cannot happen before this call
// returns, because subscribers are counted only after the sessions have been restored.
func (s *VersionStore) upgradeFormat10(ctx context.Context, own *Own) error {
	for {
		state := s.Read(own)
		if !state.hasFormat10Backlogs() {
			return nil
		}
		cfg, err := own.Config.With(state.Settings)
		if err == nil {
			_, err = s.Commit(ctx, &Proposal{From: state, Content: state.Content, Config: cfg, Author: "upgrade of " + own.Config.Node.Name})
		}
		if err == nil {
			return nil
		}
		isTemporary := errors.Is(err, catalog.ErrOutdated) || errors.Is(err, replog.ErrNotLeader) || errors.Is(err, replog.ErrUnknown)
		if !isTemporary || !clock.Sleep(ctx, upgradeRetryDelay) {
			return fmt.Errorf("failed to upgrade the stored cluster settings: %w", err)
		}
	}
}

// Format10Baseline returns the baseline of a node that has none. Format 10 recorded earlier values
// in the catalog instead, so these count as outdated and not as edits. For a catalog in a later
// format, the result is empty.
func (s *State) Format10Baseline(own *Own) Baseline {
	b := Baseline{}
	for key, digests := range s.table.Configuration.Replaced {
		if digest := own.digest(key); slices.Contains(digests, digest) {
			b[key] = digest
		}
	}
	return b
}
