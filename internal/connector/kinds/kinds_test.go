package kinds

import (
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
)

func TestEveryKindHasADriver(t *testing.T) {
	if got, want := driver.Registered(), slices.Sorted(slices.Values(config.ConnectorKinds())); !slices.Equal(got, want) {
		t.Errorf("the drivers are %v, and connectorKinds in internal/config has %v", got, want)
	}
}

func TestConnectTimeoutCoversEachAddress(t *testing.T) {
	for url, n := range map[string]time.Duration{
		"https://u:a,b@a/x,y": 1, "exec:///bin/a,b": 1, "kafka://a,b,c": 3, "postgres://u@a:1,[::1]:2/db": 2, "postgres:///db?host=a,b": 2,
	} {
		if got := driver.NewInstance(nil, "c", config.Connector{URL: config.URL(url), Timeout: time.Second}).ConnectTimeout(); got != n*time.Second {
			t.Errorf("%s: got %s, want %d seconds", url, got, n)
		}
	}
}
