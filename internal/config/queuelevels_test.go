package config

import (
	"slices"
	"strings"
	"testing"
)

func TestQueueSettingsHaveLevels(t *testing.T) {
	base := 0
	for _, key := range QueueKeys() {
		switch level, ok := QueueSettingLevel(key); {
		case !ok:
			t.Errorf("%s has no feature level: add it to queueSettingLevels with a level that has not been released", key)
		case level == 0:
			base++
		case slices.Contains(Default().Queues.Defaults.NonZeroKeys(), key):
			t.Errorf("the default of %s must be zero, or no queue can be created during a rolling upgrade", key)
		}
	}
	if base != 23 {
		t.Errorf("level 0 has %d settings, and the first release has exactly 23", base)
	}
}

func TestNewerSettingIsOmittedAtZero(t *testing.T) {
	queueSettingLevels["max_depth"] = 1
	defer func() { queueSettingLevels["max_depth"] = 0 }()
	for _, depth := range []int{0, 5} {
		text, err := Queue{MaxDepth: depth}.MarshalJSON()
		if err != nil || strings.Contains(string(text), "max_depth") != (depth != 0) || !strings.Contains(string(text), "max_bytes") {
			t.Errorf("depth %d: %s, %v", depth, text, err)
		}
	}
	// A request must still be able to reset the setting.
	if text, err := new(Queue).MarshalKeys([]string{"max_depth"}); err != nil || string(text) != `{"max_depth":0}` {
		t.Errorf("%s, %v", text, err)
	}
}
