package cluster

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Every node, with or without a replica, can change the filter of a group without members and no
// other. A recreated queue keeps messages for a group whose members are offline.
func TestConsumerGroupsChangeThroughAnyNode(t *testing.T) {
	t.Parallel()
	c := start(t, 3, "queues.defaults.replication_factor=1")
	publish := func(topic string) {
		joinClean(t, c.addr(0), "publisher", "").Publish(wire.Publish{Topic: topic, Payload: "m", QoS: 1})
	}
	for _, node := range c.all() {
		group, topic := fmt.Sprint("$share/g", node, "/"), fmt.Sprint("$queue/q/", node)
		member := joinClean(t, c.addr(node), "member", "")
		member.Subscribe(group+"$queue/q/old", 1)
		member.Unsubscribe(group + "$queue/q/old")
		member.Subscribe(group+topic, 1)
		publish(topic)
		member.Deliver(topic, "m")
		for _, other := range c.all() {
			late := joinClean(t, c.addr(other), "late", "")
			late.Write(wire.Subscribe(wire.V5, late.ID(), []wire.Sub{{Filter: group + "$queue/q/old", Options: 1}}))
			if ack := late.Expect(wire.SUBACK); !slices.Equal(ack.Codes, []byte{byte(mqtt.TopicFilterInvalid)}) {
				t.Errorf("member on node %d, subscriber on node %d: %v", node+1, other+1, ack)
			}
		}
	}

	// The API returns when all nodes know the queue. A SUBSCRIBE that creates it does not.
	c.callAPI(within(t), 0, http.MethodPost, "/api/v1/queues", `{"name": "jobs"}`)
	offline, _ := joinPersistent(t, c.addr(1), wire.V5, "offline", "")
	offline.Subscribe("$share/offline/$queue/jobs", 1)
	offline.Leave()
	c.callAPI(within(t), 0, http.MethodDelete, "/api/v1/queues/jobs", "")
	online := joinClean(t, c.addr(2), "online", "")
	online.Subscribe("$queue/jobs", 1)
	for range 2 {
		publish("$queue/jobs")
		online.Deliver("$queue/jobs", "m")
	}
	mustResume(t, c.addr(1), wire.V5, "offline", "").Deliver("$queue/jobs", "m")
}
