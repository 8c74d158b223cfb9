package config

import (
	"strings"
	"testing"
)

func TestLiveOnlyMustHaveAnEffect(t *testing.T) {
	for filter, isValid := range map[string]bool{"site/#": true, "site/+": false, "site/setpoint": false} {
		_, err := Load(Source{Env: []string{
			"MILLRACE_CONNECTORS__UP__URL=mqtt://remote", "MILLRACE_CONNECTORS__UP__IN=site/#", "MILLRACE_CONNECTORS__UP__LIVE_ONLY=" + filter,
		}})
		if isValid != (err == nil) || err != nil && !strings.Contains(err.Error(), "only part of an inbound route") {
			t.Errorf("%s: %v", filter, err)
		}
	}
}
