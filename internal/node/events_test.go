package node

import (
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

// A consumer could not tell a message at $queue/NAME/$events/... from a captured event.
func TestClientsCannotPublishEventsToQueues(t *testing.T) {
	n := newTight(t)
	c := n.connect("p", mqtt.V5, true)
	for topic, allowed := range map[string]bool{
		"$events/clients/a/connected":           false,
		"$queue/ev/$events/clients/a/connected": false,
		"$queue/ev/a/$events/b":                 true,
		"$queue/ev":                             true,
	} {
		if err := n.publish(c, topic, 1, false); (err == nil) != allowed {
			t.Errorf("%s: got %v, want it to be allowed: %v", topic, err, allowed)
		}
	}
}
