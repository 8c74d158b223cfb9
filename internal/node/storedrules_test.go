package node

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/configuration"
)

func TestAmbiguousRulesOpenOnlyIfStored(t *testing.T) {
	f := configuration.NewFile("rules.yaml", "rules:\n  - deny: all\n    users: anna, bert\n")
	entered := configuration.Content{Files: map[string]configuration.AccessFile{configuration.RulesKey: f}}
	if entered.CheckFiles(configuration.Content{}) == nil {
		t.Error("new rules are accepted")
	}
	if err := entered.CheckFiles(entered); err != nil {
		t.Errorf("stored rules prevent other changes: %v", err)
	}
	var log strings.Builder
	n := &Node{log: slog.New(slog.NewTextHandler(&log, nil))}
	if set, err := n.parseStoredRules(f); set == nil || err != nil || !strings.Contains(log.String(), "rules.yaml:3") {
		t.Errorf("got %v, %v, and the log %s", set, err, &log)
	}
}
