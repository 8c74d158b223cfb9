package sim

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	ledgerKey = "queues.declared.ledger."
	labelKey  = "limits.max_client_id"
)

// seededSettings are those of the file with which the cluster is created.
var seededSettings = model.Settings{Label: 500, MaxDepth: 2}

// bareSettings are those of a file without cluster settings.
var bareSettings = model.Settings{Label: config.Default().Limits.MaxClientID}

// listFile returns the settings of a node's file that sequences change.
func listFile(s model.Settings) []string {
	return []string{
		fmt.Sprint(labelKey, "=", s.Label), fmt.Sprint(ledgerKey, "max_depth=", s.MaxDepth), ledgerKey + "overflow=drop_oldest",
		// Set these explicitly, because sequences set their own queues.defaults.
		ledgerKey + "retention=work", ledgerKey + "max_age=0s", ledgerKey + "max_bytes=0",
	}
}

// editedFiles holds what an operator may leave in a node's file without applying it.
var editedFiles = map[string][]string{
	"old":         listFile(seededSettings),
	"new":         listFile(fileSettings["new"]),
	"conflicting": append(listFile(seededSettings), ledgerKey+"partitions=3"),
	"invalid":     append(listFile(model.Settings{Label: 498, MaxDepth: 1}), "access.rules=/missing/rules.yaml"),
}

// settingsVersion is a version of the cluster settings whose number is known.
type settingsVersion struct {
	number uint64
	model.Settings
}

func (g *generator) chooseSettingsSteps() {
	g.HasLedger = true
	apply := func() {
		g.sent++
		g.add(Step{Kind: applySettings, Settings: model.Settings{Label: 500 + g.sent, MaxDepth: pick(g.r, 0, 0, 0, 2)}, IsConfirmed: g.oneIn(3)})
	}
	rollBack := func() { g.add(Step{Kind: rollBackSettings, Window: g.r.IntN(3), IsConfirmed: g.oneIn(3)}) }
	edit := func() { g.add(Step{Kind: editFile, Name: pick(g.r, "old", "new", "conflicting", "invalid")}) }
	restart := func() {
		edit()
		g.add(Step{Kind: injectFault, Fault: Fault{Kind: pick(g.r, kill, restart), From: g.Steps[len(g.Steps)-1].Node, For: idleTime}})
	}
	fill := func() {
		for range 3 {
			g.add(Step{Kind: publishToLedger})
		}
	}
	g.choices = append(g.choices, apply, apply, rollBack, edit, restart, fill, fill)
	g.add(Step{Kind: applySettings, Settings: model.Settings{Label: 500}, Gap: untilIdle})
	fill()
}

// setUpSettings tells the model about the first version.
func (r *sequenceRun) setUpSettings() {
	r.mu.Lock()
	defer r.mu.Unlock()
	first := bareSettings
	if !r.StartsBare {
		first, r.versions = seededSettings, []settingsVersion{{1, seededSettings}}
	}
	r.model.AnswerSettings(r.model.ApplySettings(first, true), first, model.Accepted)
	for _, m := range r.nodes {
		r.model.CheckFile(m.Name, model.NodeFile{Settings: first}, first)
	}
}

// changeSettings applies new settings, or those of the version that is s.Window before the last.
func (r *sequenceRun) changeSettings(s Step) {
	r.mu.Lock()
	change := map[string]any{}
	set := map[string]string{labelKey: fmt.Sprint(s.Settings.Label), ledgerKey + "max_depth": fmt.Sprint(s.Settings.MaxDepth)}
	if s.Kind == rollBackSettings {
		v := r.versions[max(0, len(r.versions)-2-s.Window)]
		s.Settings, change["rollback"] = v.Settings, v.number
	} else if change["set"] = set; r.ChecksFiles {
		set[ledgerKey+"overflow"], set[config.RulesKey] = "drop_oldest", "rules.yaml"
		change["rules"] = fmt.Sprintln("rules: [{allow: all}, {allow: all, queues: ['*']}] #", s.Settings.Label)
	}
	r.mu.Unlock()
	r.requestSettings(s, change)
}

// requestSettings sends a change that results in s.Settings.
func (r *sequenceRun) requestSettings(s Step, change map[string]any) {
	change["confirm"], change["confirm_risks"] = s.IsConfirmed, true
	r.mu.Lock()
	op := r.model.ApplySettings(s.Settings, s.IsConfirmed)
	r.mu.Unlock()
	outcome, body := r.request(s.Node, http.MethodPost, "config", change)
	r.mu.Lock()
	defer r.mu.Unlock()
	var result struct{ Version uint64 }
	if outcome == model.Accepted && json.Unmarshal(body, &result) == nil {
		r.versions = append(r.versions, settingsVersion{result.Version, s.Settings})
	}
	r.model.AnswerSettings(op, s.Settings, outcome)
}

// editFile changes a machine's file, and reloads its node. The file stays for later starts.
func (r *sequenceRun) editFile(m *Machine, name string) {
	m.mu.Lock()
	m.file = name
	n := m.node
	m.mu.Unlock()
	if cfg, err := m.loadConfig(); err == nil && n != nil {
		r.logEvent("", "  the reload of %s returns %v", m.Name, n.Reload(cfg))
	}
}

// listFile returns the settings of the machine's edited file.
func (m *Machine) listFile() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.file == "" {
		return editedFiles["old"]
	}
	return editedFiles[m.file]
}

// checkSettings has the model check the settings of each node. The cluster must be idle.
func (r *sequenceRun) checkSettings() {
	var all []model.Settings
	for _, m := range slices.DeleteFunc(slices.Clone(r.nodes), func(m *Machine) bool { return !m.isUp() }) {
		cfg := m.node.Config()
		all = append(all, model.Settings{Label: cfg.Limits.MaxClientID, MaxDepth: cfg.Queues.Declared["ledger"].MaxDepth})
	}
	var ledger struct {
		Messages int
		Settings struct {
			MaxDepth int `json:"max_depth"`
		}
	}
	if r.ChecksFiles {
		r.checkFiles(all[0])
	}
	if outcome, body := r.request(0, http.MethodGet, "queues/ledger", nil); all[0] == bareSettings && outcome == model.Rejected {
		ledger.Messages = 0 // nothing has declared it
	} else if outcome != model.Accepted || json.Unmarshal(body, &ledger) != nil {
		r.reportViolation(model.RuleSettings, "", "the ledger is unavailable: %s", body)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.model.CheckSettings(append(all, model.Settings{Label: all[0].Label, MaxDepth: ledger.Settings.MaxDepth}), ledger.Messages)
}
