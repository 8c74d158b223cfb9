package node

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// This file reports the edits of a cluster node's own configuration that are not in effect.

// updateStatus changes the node's status. The caller must hold n.reload.
func (n *Node) updateStatus(change func(*adminapi.ConfigStatus)) {
	status := adminapi.ConfigStatus{Node: n.name}
	if previous := n.status.Load(); previous != nil {
		status = *previous
	}
	change(&status)
	n.status.Store(&status)
}

// reviewEdits compares own with the current cluster settings, and updates the status and the
// baseline. The caller must hold n.reload.
func (n *Node) reviewEdits(own *configuration.Own, ignoresEdits bool) {
	if n.settings.IsStandalone {
		return
	}
	if n.baseline == nil {
		if err := n.store.Dir.ReadJSON(datadir.BaselineFile, &n.baseline); err != nil {
			n.log.Warn("failed to read the record of this node's configuration", "error", err)
		}
	}
	if n.baseline == nil {
		n.baseline = n.settings.Read(own).Format10Baseline(own)
		n.isBaselineUnsaved = len(n.baseline) > 0
	}
	unapplied, next := n.markRewrittenFiles(own).Compare(own, n.settings.Read(own).Content, ignoresEdits)
	if n.isBaselineUnsaved || !maps.Equal(next, n.baseline) {
		text, _ := json.Marshal(next) // cannot fail for strings
		err := n.store.Dir.Write(datadir.BaselineFile, string(text)+"\n")
		if n.isBaselineUnsaved = err != nil; err != nil {
			n.log.Warn("failed to save the record of this node's configuration", "error", err)
		}
	}
	n.baseline = next
	n.updateStatus(func(s *adminapi.ConfigStatus) {
		if s.Unapplied, s.Invalid = unapplied, ""; len(unapplied) > 0 && own.Problem() != nil {
			s.Invalid = secrets.Mask(own.Problem().Error())
		}
	})
}

// markRewrittenFiles returns the baseline without the keys of the password file and the ACL rules
// if those files were written since the last review, so that they count as edited. The digest alone
// can miss an edit: the content may have changed and changed back, for example when an operator
// adds and applies a user, and then removes that user from the file. The caller must hold n.reload.
func (n *Node) markRewrittenFiles(own *configuration.Own) configuration.Baseline {
	baseline, times := maps.Clone(n.baseline), map[string]time.Time{}
	for key, f := range own.Files {
		info, err := os.Stat(f.Name)
		if err != nil {
			continue
		}
		last, isKnown := n.accessFileTimes[key]
		times[key] = info.ModTime()
		if isKnown && !last.Equal(times[key]) && !slices.Contains(n.status.Load().Unapplied, key) && baseline.IsUnchanged(own, key) {
			delete(baseline, key)
		}
	}
	n.accessFileTimes = times
	return baseline
}

// reviewFile reads the node's own configuration, and calls reviewEdits. An operator who applies a
// file need not have reloaded it, and must still learn when a later edit is not in effect.
func (n *Node) reviewFile() {
	if n.settings.IsStandalone {
		return
	}
	own, err := nodeConfig{n}.ReadOwn()
	n.reload.Lock()
	defer n.reload.Unlock()
	if err != nil { // use the last valid configuration; a reload reports the error
		own = n.own.Load()
	}
	n.reviewEdits(own, false)
}

func (n *Node) warnIfUnapplied() {
	if s := n.status.Load(); s.Invalid != "" {
		n.log.Warn("this node's configuration has invalid cluster settings, which it does not use", "error", s.Invalid)
	} else if len(s.Unapplied) > 0 {
		n.log.Warn("this node's configuration has edits of cluster settings that are not in effect; run `millrace config apply FILE`", "settings", s.Unapplied)
	}
}
