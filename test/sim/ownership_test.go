package sim

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// withWaitingMessages returns a script in which a message waits for each of the clients 2 to 6.
// Client 1 has published it.
func withWaitingMessages() *script {
	s := newScript()
	s.Login = withPassword
	for client := 2; client < len(s.Clients); client++ {
		s.subscribe(client, model.Subscription{Filter: "t/#", QoS: 1}).wait(untilIdle).add(Step{Kind: disconnects, Client: client})
	}
	return s.wait(untilIdle).publish(1, "t/a", 1).wait(untilIdle)
}

// Another user is refused on every node, with or without a clean start and an expiry interval.
func TestOtherUserLeavesWaitingMessages(t *testing.T) {
	if delegate(t) {
		return
	}
	for _, nodes := range []int{1, 3} {
		s := withWaitingMessages()
		for node := range nodes {
			for _, rival := range []model.Connect{{}, {CleanStart: true}, {Expiry: time.Hour}, {CleanStart: true, Expiry: time.Hour}, {CleanStart: true, V311: true}} {
				s.add(Step{Kind: claimClientIDs, Node: node, Connect: rival})
			}
		}
		s.check(t, nodes)
	}
}

// The same holds while the sessions move to another node, which has yet to load them.
func TestOtherUserLeavesWaitingMessagesDuringFailover(t *testing.T) {
	if delegate(t) {
		return
	}
	for lost := range 3 {
		for _, rival := range []model.Connect{{CleanStart: true}, {Expiry: time.Hour}} {
			s := withWaitingMessages().add(Step{Kind: loseNode, Node: lost})
			for i := range 4 {
				s.add(Step{Kind: claimClientIDs, Node: (lost + 1 + i%2) % 3, Connect: rival})
			}
			s.check(t, 3)
		}
	}
}

// Queued messages are delivered although their publisher has lost its permission.
func TestRevocationLeavesWaitingMessages(t *testing.T) {
	if delegate(t) {
		return
	}
	denial := model.Denial{Client: "client1", Action: "publish", Topic: "t/a"}
	withWaitingMessages().add(Step{Kind: setRules, Denial: denial}).wait(untilIdle).check(t, 3)
}
