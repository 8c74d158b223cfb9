package node

import (
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// This file keeps a start or a reload from ending a protection by omission. The catalog has the
// previous cluster settings, also in a backup. datadir.ProtectionFile adds the node settings and
// whether the files had content, and Check can read it while a node runs.

// loadProtections reads the record of the node's last run. The caller must hold n.reload.
func (n *Node) loadProtections() {
	if err := n.store.Dir.ReadJSON(datadir.ProtectionFile, &n.protections); err != nil {
		n.log.Warn("failed to read the record of this node's protections", "error", err)
		n.areProtectionsUnsaved = true
	}
}

// checkNodeProtections returns an error if own omits a protection among the node settings. The
// caller must hold n.reload.
func (n *Node) checkNodeProtections(own *configuration.Own) error {
	return checkOwnProtections(n.protections.OfNode(), own, n.access.hasExternal)
}

// checkOwnProtections returns an error if own omits a protection of previous, or contradicts its
// node.run_without.
func checkOwnProtections(previous configuration.ProtectionRecord, own *configuration.Own, hasProgramAccess bool) error {
	p, runWithout := own.Config.Protections(own.Settings, hasProgramAccess), own.Config.Node.RunWithout
	return cmp.Or(p.CheckRunWithout(runWithout), previous.Check(own.Content, p, runWithout))
}

// checkProtections returns an error if p, which puts own into effect, omits any protection. The
// caller must hold n.reload.
func (n *Node) checkProtections(own *configuration.Own, p *configuration.Proposal) error {
	previous := n.protections.Union(configuration.ProtectionRecord{Names: p.From.Settings.Protections().List()})
	next, runWithout := own.Config.Protections(p.Settings, n.access.hasExternal), own.Config.Node.RunWithout
	return cmp.Or(checkOwnProtections(configuration.ProtectionRecord{}, own, n.access.hasExternal), previous.Check(p.Content, next, runWithout))
}

// saveProtections records the protections that a start without cluster.address would need from the
// node's own configuration. The caller must hold n.reload.
func (n *Node) saveProtections(own *configuration.Own, state *configuration.State) {
	content := state.Content
	if n.settings.IsStandalone { // the settings from the admin API stay without the file
		content = own.Content
	}
	next := content.RecordProtections(own.Config.Protections(content.Settings, n.access.hasExternal))
	if n.areProtectionsUnsaved || !next.Equal(n.protections) {
		text, _ := json.Marshal(next) // cannot fail for strings
		err := n.store.Dir.Write(datadir.ProtectionFile, string(text)+"\n")
		if n.areProtectionsUnsaved = err != nil; err != nil {
			n.log.Warn("failed to save the record of this node's protections", "error", err)
		}
	}
	n.protections = next
}

// predictOmissions returns the error with which a start would refuse own, as far as
// datadir.ProtectionFile shows that.
func predictOmissions(own *configuration.Own) error {
	var previous configuration.ProtectionRecord
	// The file is missing before the first start, and a start also goes on if it is unreadable.
	text, _ := os.ReadFile(filepath.Join(own.Config.Node.DataDir, datadir.ProtectionFile))
	_ = json.Unmarshal(text, &previous)
	if own.Config.Cluster.Address != "" {
		previous = previous.OfNode()
	}
	// The options of an embedding program are not known here.
	previous.Names = slices.DeleteFunc(previous.Names, func(name string) bool { return name == config.ProgramAccess })
	return checkOwnProtections(previous, own, false)
}
