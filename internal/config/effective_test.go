package config

import (
	"testing"
)

// Only the settings that differ from their defaults are marked, also within list entries.
func TestSettingsAreMarkedAsChanged(t *testing.T) {
	var flags []Flag
	for key, value := range map[string]string{
		"limits.max_inflight": "7", "limits.max_queued_messages": "auto", "admin.token": "0123456789abcdef0123",
		"listeners.web.type": "ws", "queues.declared.jobs.partitions": "3",
	} {
		flags = append(flags, Flag{Name: key, Key: key, Value: value})
	}
	c, err := Load(Source{Flags: flags})
	if err != nil {
		t.Fatal(err)
	}
	changed := map[string]string{}
	for _, s := range c.ListSettings() {
		if s.Changed {
			changed[s.Key] = s.Default
		}
	}
	if _, ok := changed["admin.token"]; !ok || len(changed) != 4 || changed["limits.max_inflight"] != "1024" || changed["queues.declared.jobs.partitions"] != "1" {
		t.Error("the changed settings and their defaults are", changed)
	}
}
