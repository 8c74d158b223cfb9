package catalog

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

func TestAudienceThatOldNodesMisreadNeedsALevel(t *testing.T) {
	for value, want := range map[string]feature.Level{`"mqtt"`: feature.Base, `"any"`: feature.Keep, `"mqtt,iot"`: feature.Keep} {
		c := Change{Apply: &ApplyConfiguration{Version: &ConfigVersion{Settings: config.Document{"access.jwt.audience": value}}}}
		if got, _ := c.RequiredLevel(); got != want {
			t.Errorf("%s needs level %d, want %d", value, got, want)
		}
	}
}

func TestCompressionNeedsALevel(t *testing.T) {
	for key, want := range map[string]feature.Level{"connectors.lake.username": feature.Base, "connectors.lake.compression": feature.Keep} {
		c := Change{Apply: &ApplyConfiguration{Version: &ConfigVersion{Settings: config.Document{key: `"gzip"`}}}}
		if got, _ := c.RequiredLevel(); got != want {
			t.Errorf("%s needs level %d, want %d", key, got, want)
		}
	}
}
