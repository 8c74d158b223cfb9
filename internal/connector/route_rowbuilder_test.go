package connector

import (
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	_ "github.com/millrace-mq/millrace/internal/connector/kinds" // for their row formats
)

func TestRowSizeLimitCoversDefaultColumnsAndEscapes(t *testing.T) {
	for _, c := range []struct{ url, format, topic string }{
		{"postgres://db/iot", "", strings.Repeat("x", 5000)},
		{"http://db/", config.FormatNDJSON, strings.Repeat("x", 5000)},
		{"http://db/", config.FormatNDJSON, strings.Repeat(`"`, 1000)},
	} {
		program, _ := transform.Compile(transform.Spec{Each: "payload"})
		route := config.ConnectorRoute{Filter: "#", Topic: "#", Transform: &config.RouteTransform{Program: program}}
		route.Transform.Each = "payload"
		b := newRowBuilder(&config.Connector{URL: config.URL(c.url), Format: c.format}, []config.ConnectorRoute{route})
		out, err := b.applyRoutes(&transform.Input{Topic: c.topic, Payload: []byte("[" + strings.Repeat("0,", 3000) + "0]")}, nil, nil)
		if err == nil && c.format != "" {
			_, err = b.encodeRows(&out, time.Time{}, 0, 0)
		}
		if err == nil || !strings.Contains(err.Error(), "exceed the limit") {
			t.Errorf("%s with the topic %.5s...: got %v", c.url, c.topic, err)
		}
	}
}
