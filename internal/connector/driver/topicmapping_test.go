package driver

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
)

func TestTopicMapping(t *testing.T) {
	for _, c := range []struct {
		out, from, to string
		kafka         bool
	}{
		{"# -> telemetry", "a/b", "telemetry", true}, {"a/+ -> ones", "a/b", "ones", true}, {"a/+ -> ones", "a/b/c", "", true},
		{"#", "a", "a", false}, {"#", "a/b/c", "a/b/c", false}, {"#", "/a//b/", "/a//b/", false},
		{"a/#", "a", "a", false}, {"a/#", "a/b", "a/b", false}, {"a/#", "b", "", false},
		{"# -> home7/#", "a/b", "home7/a/b", false},
		{"sensors/# -> site7/sensors/#", "sensors/1/t", "site7/sensors/1/t", false},
		{"sensors/# -> site7/#", "sensors", "site7", false},
		{"a/+/b/+ -> x/+/+", "a/1/b/2", "x/1/2", false}, {"a/+/b/+ -> x/+/+", "a/1/b", "", false}, {"a/+/b/+ -> x/+/+", "a/1/b/2/3", "", false},
		{"+/alarm/# -> alarms/+/from/#", "s7/alarm/fire/1", "alarms/s7/from/fire/1", false},
		{"+ -> +/end", "a", "a/end", false}, {"+ -> +/end", "", "/end", false},
		{"a -> b/c", "a", "b/c", false}, {"a -> b/c", "a/b", "", false},
	} {
		k := config.Connector{Out: []string{c.out}}
		if c.kafka {
			k.URL = "kafka://kafka"
		}
		routes := k.OutRoutes()
		if len(routes) != 1 {
			t.Fatalf("%s is invalid", c.out)
		}
		got, ok := AppendTopic([]byte("x"), NewTopicMappings(routes, c.kafka), []byte(c.from))
		if string(got) != "x"+c.to || ok != (c.to != "") {
			t.Errorf("%s: %q is sent as %q, %v, not %q", c.out, c.from, got[1:], ok, c.to)
		}
	}
}
