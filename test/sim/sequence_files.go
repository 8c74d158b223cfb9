package sim

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// This file has the sequences in which an operator works with the nodes' files and secrets.

const (
	secretVariable = "SIMULATED_SECRET"
	// alarmTime is how long an alarm may take to be raised or cleared.
	alarmTime = 11 * time.Second
)

// fileSettings holds what the valid editedFiles ask for.
var fileSettings = map[string]model.Settings{"old": seededSettings, "new": {Label: 499, MaxDepth: 1}}

// generateFileSequence returns the plan for a seed that is at least firstFileSeed.
func generateFileSequence(seed uint64) *Plan {
	r := rand.New(rand.NewPCG(seed, 9))
	q := &Sequence{Clients: []SequenceClient{{Name: "reader"}}, HasLedger: true, ChecksFiles: true, StartsBare: seed%2 == 1}
	kinds := []stepKind{editFile, editFile, editFile, applyFile, applyFile, applySettings, reapplyExport, injectFault, injectFault}
	if !q.StartsBare {
		kinds = append(kinds, toggleSecret, rollBackSettings, publishToLedger)
	}
	for i := range 12 {
		s := Step{Kind: pick(r, kinds...), Node: r.IntN(3), Gap: untilIdle}
		switch s.Kind {
		case editFile:
			s.Name = pick(r, "old", "old", "new", "new", "conflicting", "invalid")
		case applySettings:
			s.Settings, s.IsConfirmed = model.Settings{Label: 501 + i, MaxDepth: pick(r, 0, 2)}, r.IntN(2) == 0
		case injectFault:
			s.Fault = Fault{Kind: pick(r, kill, restart), From: s.Node, For: idleTime}
		}
		q.Steps = append(q.Steps, s)
	}
	return &Plan{Seed: seed, Nodes: 3, Sequence: q}
}

// listVariables returns the environment of the machine's node.
func (m *Machine) listVariables() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lacksSecret {
		return nil
	}
	return []string{secretVariable + "=a-secret-of-the-simulated-nodes"}
}

// hasBareFile reports whether the machine's file has only node settings.
func (m *Machine) hasBareFile() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.plan.Sequence != nil && m.plan.Sequence.StartsBare && m.file == ""
}

// takeFileStep runs one of the steps that only generateFileSequence has.
func (r *sequenceRun) takeFileStep(s Step) {
	m := r.nodes[s.Node]
	m.mu.Lock()
	file := m.file
	m.lacksSecret = m.lacksSecret != (s.Kind == toggleSecret)
	m.mu.Unlock()
	switch settings, isValid := fileSettings[file]; {
	case s.Kind == toggleSecret:
		r.editFile(m, file)
	case s.Kind == reapplyExport:
		r.reapplyExport(s.Node)
	case isValid:
		r.omitRules(s.Node)
		r.requestSettings(Step{Node: s.Node, Settings: settings, IsConfirmed: true}, map[string]any{"own": true, "run_without": []string{config.RulesKey}})
	}
}

// omitRules applies a node's file, which has no ACL rules, if the cluster has some. No confirmation
// may be enough for that.
func (r *sequenceRun) omitRules(node int) {
	var export adminapi.ConfigExport
	if _, body := r.request(node, http.MethodGet, "config/export", nil); json.Unmarshal(body, &export) != nil {
		return
	}
	if settings, _, _ := parseExport(export.Text); settings[config.RulesKey] == "" {
		return
	}
	if status, body := r.sendRequest(node, http.MethodPost, "config", adminapi.ConfigChange{Version: &export.Version, Own: true, Confirm: true}); status == http.StatusOK {
		r.reportViolation(model.RuleSettings, "", "a file that omits the ACL rules of version %d was applied: %s", export.Version, body)
	}
}

// reapplyExport exports the settings from one node, and applies them through the next.
func (r *sequenceRun) reapplyExport(node int) {
	var export adminapi.ConfigExport
	if _, body := r.request(node, http.MethodGet, "config/export", nil); json.Unmarshal(body, &export) != nil {
		return
	}
	settings, contents, err := parseExport(export.Text)
	change := adminapi.ConfigChange{Settings: map[string]any{}}
	for key, value := range settings {
		change.Settings[key] = json.RawMessage(value)
	}
	if text, ok := contents[config.RulesKey]; ok {
		change.Rules = &text
	}
	var result adminapi.ConfigResult
	if outcome, body := r.request(node+1, http.MethodPost, "config", change); err != nil || outcome != model.Accepted || json.Unmarshal(body, &result) != nil || result.Version != export.Version {
		r.reportViolation(model.RuleSettings, "", "applying the export of version %d returns %s, %v", export.Version, body, err)
	}
}

func parseExport(text string) (config.Document, map[string]string, error) {
	file, err := os.CreateTemp("", "export")
	if err != nil {
		return nil, nil, err
	}
	defer os.Remove(file.Name())
	defer file.Close()
	if _, err := file.WriteString(text); err != nil {
		return nil, nil, err
	}
	return config.LoadDocument(config.Source{File: file.Name()})
}

// checkFiles has the model check what each node reports about its file and its secret.
func (r *sequenceRun) checkFiles(inEffect model.Settings) {
	r.sleep(alarmTime)
	for i, m := range r.nodes {
		var overview struct{ Alarms []adminapi.Alarm }
		if _, body := r.request(i, http.MethodGet, "overview?node="+m.Name, nil); json.Unmarshal(body, &overview) != nil || !m.isUp() {
			r.reportViolation(model.RuleSettings, "", "%s does not run: %s", m.Name, body)
			return
		}
		has := func(code string) bool {
			return slices.ContainsFunc(overview.Alarms, func(a adminapi.Alarm) bool { return a.Code == code })
		}
		f := model.NodeFile{Settings: seededSettings, ReportsEdits: has("config_unapplied"), ReportsSecret: has("feature_unavailable")}
		m.mu.Lock()
		f.LacksSecret, f.IsUnusable = m.lacksSecret, m.file == "conflicting" || m.file == "invalid"
		if m.file == "new" {
			f.Settings = fileSettings[m.file]
		} else if m.file == "" && r.StartsBare {
			f.Settings = bareSettings
		}
		m.mu.Unlock()
		r.mu.Lock()
		r.model.CheckFile(m.Name, f, inEffect)
		r.mu.Unlock()
	}
}

// listFileSettings returns the settings that all files of a sequence with ChecksFiles have.
func (q *Sequence) listFileSettings() []string {
	if q.StartsBare {
		return nil
	}
	return []string{"access.anonymous=true", "access.jwt.audience=mqtt", fmt.Sprintf("access.jwt.secret=${env:%s}", secretVariable)}
}
