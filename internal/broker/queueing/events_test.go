package queueing_test

import (
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// A consumer could not tell a message at $queue/NAME/$events/... from a captured event.
func TestClientsCannotPublishEventsToQueues(t *testing.T) {
	n := nodetest.NewDiskRig(t)
	c := n.Connect("p", mqtt.V5, true)
	for topic, allowed := range map[string]bool{
		"$events/clients/a/connected":           false,
		"$queue/ev/$events/clients/a/connected": false,
		"$queue/ev/a/$events/b":                 true,
		"$queue/ev":                             true,
	} {
		if err := n.Publish(c, topic, 1, false); (err == nil) != allowed {
			t.Errorf("%s: got %v, want it to be allowed: %v", topic, err, allowed)
		}
	}
}
