package queues

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
)

// A message that lacks the property or topic level named by the rule is keyed by its topic.
func TestPartitionKey(t *testing.T) {
	props := mqtt.UserProperties(nil).Append("device", "7")
	for rule, want := range map[string]string{
		"": "a/b/c", "topic": "a/b/c", "level:1": "a", "level:2": "b", "level:3": "c", "level:4": "a/b/c", "property:device": "7", "property:plant": "a/b/c",
	} {
		by, err := config.ParsePartitionKey(rule)
		if got := PartitionKey(&by, []byte("a/b/c"), props); err != nil || string(got) != want {
			t.Errorf("%q: %q, %v; not %q", rule, got, err, want)
		}
	}
}
