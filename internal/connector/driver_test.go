package connector

import (
	"maps"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
)

func TestEveryKindHasADriver(t *testing.T) {
	if got, want := slices.Sorted(maps.Keys(kinds)), slices.Sorted(slices.Values(config.ConnectorKinds())); !slices.Equal(got, want) {
		t.Errorf("the drivers are %v, and connectorKinds in internal/config has %v", got, want)
	}
}
