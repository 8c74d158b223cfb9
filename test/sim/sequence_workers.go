package sim

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// These scenes are about the members of groups with a backlog. Each has a group and a topic of its
// own, so that it sees its backlog begin.

// The clients of the scenes. They are in the same tenant.
const firstWorker, secondWorker = 1, 2

// workerScene is a group, with a publisher that takes no other steps.
type workerScene struct {
	*generator
	name      string
	publisher int
}

var workerScenes = []func(workerScene){
	workerScene.addRedeploy, workerScene.addScaleUp, workerScene.addTwoSubscriptions, workerScene.addQoSChange, workerScene.addOrderlyExit,
}

func (g *generator) addWorkerScenes(scenes ...func(workerScene)) {
	publisher := len(g.Sequence.Clients)
	g.Sequence.Clients = append(g.Sequence.Clients, SequenceClient{g.Sequence.Clients[firstWorker].Tenant, "dispatcher"})
	for i, add := range scenes {
		g.wait(untilIdle)
		add(workerScene{g, fmt.Sprint("jobs", i), publisher})
		for _, client := range []int{firstWorker, secondWorker} {
			g.addFor(client, Step{Kind: responds, Result: model.Acknowledged})
		}
	}
	g.wait(untilIdle)
}

func (g *generator) addFor(client int, s Step) {
	g.client = client
	g.add(s)
}

func (s workerScene) subscription(qos byte) model.Subscription {
	return model.Subscription{Filter: "$share/w/" + s.name, QoS: qos, ID: 9}
}

// start gives a client a new persistent session.
func (s workerScene) start(client, window int, result model.Result) {
	s.addFor(client, Step{Kind: connects, Window: window, Connect: model.Connect{CleanStart: true, Expiry: longExpiry}})
	s.addFor(client, Step{Kind: responds, Result: result})
}

func (s workerScene) join(client int, qos byte) {
	s.addFor(client, Step{Kind: subscribes, Subscription: s.subscription(qos)})
}

func (s workerScene) leave(client int) {
	s.addFor(client, Step{Kind: unsubscribes, Subscription: s.subscription(0)})
}

func (s workerScene) publishJobs(count int, gap time.Duration) {
	for range count {
		s.sent++
		s.addFor(s.publisher, Step{Kind: publishes, Publish: model.Publish{Topic: s.name, Payload: fmt.Sprint("m", s.sent), QoS: 1}, Gap: gap})
	}
}

// addRedeploy ends the group's only subscription under traffic, and has another member follow.
func (s workerScene) addRedeploy() {
	s.start(firstWorker, 0, pick(s.r, model.Acknowledged, model.Withheld))
	s.join(firstWorker, 1)
	s.wait(untilIdle)
	s.publishJobs(3, 200*time.Microsecond)
	if s.oneIn(2) {
		s.leave(firstWorker)
	}
	s.start(firstWorker, 0, model.Acknowledged)
	s.publishJobs(5, pick(s.r, 0, time.Millisecond))
	if s.oneIn(2) {
		s.disturb()
	}
	s.wait(pick(s.r, time.Millisecond, untilIdle))
	s.start(secondWorker, 0, model.Acknowledged)
	s.join(secondWorker, 1)
}

// addScaleUp adds a member to a group whose first member hangs.
func (s workerScene) addScaleUp() {
	s.start(firstWorker, 0, model.Withheld)
	s.join(firstWorker, 1)
	s.wait(untilIdle)
	s.publishJobs(30, 0)
	s.wait(untilIdle)
	s.start(secondWorker, 0, model.Acknowledged)
	s.join(secondWorker, 1)
	s.wait(untilIdle)
}

// addTwoSubscriptions has a few messages of a group wait while their member has many others.
func (s workerScene) addTwoSubscriptions() {
	busy := s
	busy.name += "-busy"
	s.start(firstWorker, 1+s.r.IntN(2), model.Withheld)
	s.join(firstWorker, 1)
	s.addFor(firstWorker, Step{Kind: subscribes, Subscription: pick(s.r, busy.subscription(1), model.Subscription{Filter: busy.name, QoS: 1})})
	s.wait(untilIdle)
	busy.publishJobs(30, 0)
	s.wait(untilIdle)
	s.publishJobs(2, 0)
	s.wait(untilIdle)
}

// addQoSChange has the only member create the backlog under traffic, by raising its QoS.
func (s workerScene) addQoSChange() {
	s.start(firstWorker, 0, model.Acknowledged)
	s.join(firstWorker, 0)
	s.wait(untilIdle)
	for _, qos := range []byte{pick[byte](s.r, 1, 2), pick[byte](s.r, 0, 1)} {
		s.publishJobs(2, 200*time.Microsecond)
		s.join(firstWorker, qos)
		s.publishJobs(6, 200*time.Microsecond)
		s.wait(untilIdle)
	}
}

// addOrderlyExit has a member unsubscribe, and then acknowledge its messages.
func (s workerScene) addOrderlyExit() {
	s.start(firstWorker, 0, model.Withheld)
	s.join(firstWorker, 1)
	s.wait(untilIdle)
	s.publishJobs(6, 0)
	s.wait(untilIdle)
	s.start(secondWorker, 0, model.Acknowledged)
	s.join(secondWorker, 1)
	s.leave(firstWorker)
	s.wait(untilIdle)
}
