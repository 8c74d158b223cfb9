package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/tier"
)

func TestQoS0ConsumerGetsOnlyNewMessages(t *testing.T) {
	const old = 30
	no := start(t, 3)
	forEachJobRig(t, no, "look", func(r jobRig) {
		r.publishNumbered(r.t, 0, r.topic, old)
		r.awaitLaterTime()
		look := r.subscribe("look", r.filter, 0)
		r.awaitLaterTime()
		r.publish("new", 1)
		r.expect(look, "new")
		if r.node == 0 && r.isQueue() {
			r.awaitOutput(r.t, 0, "status", "qos0_consumers", fmt.Sprint(old, " messages"))
		}
		// The same consumer gets the others once it acknowledges them.
		look.Subscribe(r.filter, 1)
		for i := range old {
			look.Acknowledge(r.expect(look, fmt.Sprint(i)))
		}
		look.Leave()
	})
}

func TestQoS0ConsumerGetsNoDeadLetters(t *testing.T) {
	r := jobRig{nodes: standalone(t), t: t, topic: "$queue/jobs.dlq"}
	look := r.subscribe("look", r.topic, 0)
	r.publish("letter", 1)
	r.awaitOutput(t, 0, "status", "qos0_consumers", "dead letters")
	look.Quiet()
	r.expect(r.subscribe("operator", r.topic, 1), "letter")
}

func TestOlderMessagesOutlastQoS0ConsumerAndLeader(t *testing.T) {
	tier.SkipInGate(t, "moves a leader to each node")
	r := jobRig{nodes: start(t, 3), t: t, topic: "$queue/jobs"}
	r.publish("old", 1)
	r.awaitLaterTime()
	look := r.subscribe("look", r.topic, 0)
	for node := range 3 {
		r.leadOn(node, "jobs/0")
		r.publish(fmt.Sprint(node), 1)
		r.expect(look, fmt.Sprint(node))
	}
	r.expect(r.subscribe("worker", r.topic, 1), "old")
}

// awaitLaterTime separates two steps by more than the difference between the nodes' clocks.
func (jobRig) awaitLaterTime() { time.Sleep(50 * time.Millisecond) }
