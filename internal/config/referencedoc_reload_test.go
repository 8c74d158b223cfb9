package config

import (
	"strings"
	"testing"
)

func TestReloadableSettingsIncludeMaps(t *testing.T) {
	if got := reloadableSettings(); !strings.HasSuffix(got, "`quotas` and `connectors`") {
		t.Errorf("got %s", got)
	}
}
