package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// Independent steps would rarely put a client into a certain state, disturb it there, and look at
// the result before other steps hide it. A scene is an episode that does these three things.

func (g *generator) chooseScenes() {
	g.scenes = slices.Repeat([]func(){g.addEpisode}, 4)
	g.offer(&g.scenes, 1, g.addBacklog)
	g.offer(&g.scenes, 1, g.addAbsence)
	g.offer(&g.scenes, 1, g.addDeparture)
	if g.HasQueue {
		g.offer(&g.scenes, 3, g.addFailedJob)
		g.offer(&g.scenes, 1, g.addBacklog)
	}
	if len(g.faults) > 0 && g.Nodes > 1 {
		g.offer(&g.scenes, 5, g.addFailover)
		g.offer(&g.scenes, 3, g.addMove)
	}
}

func (g *generator) wait(gap time.Duration) { g.Steps[len(g.Steps)-1].Gap = gap }

// forEachClient calls add with each client as the focus.
func (g *generator) forEachClient(add func()) {
	focus := g.client
	for g.client = 1; g.client < len(g.Sequence.Clients); g.client++ {
		add()
	}
	g.client = focus
}

// forOtherClients is like forEachClient, without the client in focus.
func (g *generator) forOtherClients(add func()) {
	focus := g.client
	g.forEachClient(func() {
		if g.client != focus {
			add()
		}
	})
}

// disturb waits until the cluster is idle, and appends a fault, a command or any other choice.
func (g *generator) disturb() {
	g.wait(untilIdle)
	from := pick(g.r, g.faults, g.faults, g.faults, g.commands, g.commands, g.choices)
	if len(from) == 0 {
		from = slices.Concat(g.faults, g.commands, g.choices[len(g.choices)-1:])
	}
	pick(g.r, from...)()
	g.wait(pick(g.r, 20*time.Millisecond, untilIdle, untilIdle))
}

// chooseDestination returns choices that subscribe to the queue or to topics, and publish there.
func (g *generator) chooseDestination() (subscribe, publish func()) {
	if g.HasQueue && !g.oneIn(4) {
		return g.joinQueue, g.publishToQueue
	}
	return g.subscribeAgain, g.publish
}

// addBacklog disturbs a client that has unacknowledged messages.
func (g *generator) addBacklog() {
	subscribe, publish := g.chooseDestination()
	g.add(Step{Kind: responds, Result: model.Withheld})
	subscribe()
	g.wait(20 * time.Millisecond)
	g.forOtherClients(publish)
	g.disturb()
	if g.oneIn(2) {
		g.connect()
	}
	g.add(Step{Kind: responds, Result: model.Acknowledged, Gap: untilIdle})
}

// addMove moves the sessions of clients that have unacknowledged messages.
func (g *generator) addMove() {
	subscribe, publish := g.chooseDestination()
	g.forEachClient(func() {
		g.add(Step{Kind: responds, Result: model.Withheld})
		subscribe()
	})
	g.wait(20 * time.Millisecond)
	publish()
	g.wait(untilIdle)
	g.add(Step{Kind: drainNode, Gap: untilIdle})
	g.forEachClient(func() {
		if !g.oneIn(3) {
			g.connect()
		}
		g.add(Step{Kind: responds, Result: model.Acknowledged})
	})
	g.wait(untilIdle)
}

// addAbsence publishes while a subscriber is offline.
func (g *generator) addAbsence() {
	subscribe, publish := g.chooseDestination()
	if g.has("share") {
		g.filter = sharedFilter
	}
	subscribe()
	if g.oneIn(2) {
		g.forOtherClients(subscribe)
	}
	g.wait(20 * time.Millisecond)
	g.add(Step{Kind: disconnects, Gap: untilIdle})
	if g.oneIn(2) {
		g.disturb()
	}
	g.forOtherClients(publish)
	g.wait(untilIdle)
}

// addDeparture has one of several subscribers of a filter change its subscription and remove it.
func (g *generator) addDeparture() {
	g.filter, g.topic = quietTopics[0], quietTopics[0]
	g.forEachClient(g.subscribeAgain)
	pick(g.r, g.subscribeAgain, g.subscribeAgain, g.connect, g.disturb)()
	g.unsubscribe()
	g.wait(untilIdle)
	g.forEachClient(g.publish)
	g.wait(untilIdle)
	g.forEachClient(g.unsubscribe)
}

// addFailedJob disturbs a queue that has a message in its backoff, or a dead letter.
func (g *generator) addFailedJob() {
	result := pick(g.r, model.Failed, model.Poisoned)
	g.forEachClient(func() { g.add(Step{Kind: responds, Result: result}) })
	g.joinQueue()
	g.publishToQueue()
	g.disturb()
	if g.oneIn(2) {
		g.forEachClient(func() { g.add(Step{Kind: responds, Result: model.Acknowledged}) })
	}
}

// addFailover has a node fail around the requests of all clients.
func (g *generator) addFailover() {
	node := g.nodeOf[g.client]
	if g.oneIn(2) { // the owner of its session may be another node
		node = g.r.IntN(g.Nodes)
	}
	sent := 0
	subscribe := func() {
		g.filter = quietTopics[sent%2]
		g.subscribeAgain()
	}
	request := pick(g.r, g.publish, g.publish, subscribe, func() {
		subscribe()
		g.unsubscribe()
	})
	add := func(choice func()) {
		g.forEachClient(choice)
		sent++
	}
	fault := func(kind faultKind) {
		f := Fault{Kind: kind, From: node, To: (node + 1 + g.r.IntN(2)) % g.Nodes, By: 300 * time.Millisecond, For: pick[time.Duration](g.r, 400, 1500, 2500, 6000) * time.Millisecond}
		g.add(Step{Kind: injectFault, Fault: f, Gap: time.Millisecond})
	}
	g.wait(untilIdle)
	if g.oneIn(2) { // the requests reach only some nodes
		fault(slow)
		add(request)
		g.wait(20 * time.Millisecond)
		if g.oneIn(2) {
			g.Steps = append(g.Steps, Step{Kind: loseNode, Node: node}, Step{Kind: checkRetained}, Step{Kind: pick(g.r, startNode, replaceNode)})
		} else {
			fault(pick(g.r, kill, restart))
		}
	} else {
		// The requests get no response, and the clients may try another node.
		add(func() {
			g.connect()
			g.Steps[len(g.Steps)-1].Node, g.nodeOf[g.client] = node, node
		})
		g.wait(untilIdle)
		kind := pick(g.r, cutNode, freeze, unplug)
		fault(kind)
		add(request)
		if g.oneIn(2) || kind != cutNode {
			add(g.connect)
		}
		add(request)
	}
	g.add(Step{Kind: checkRetained})
	for _, topic := range quietTopics {
		g.publishTo(topic)
		g.wait(untilIdle)
		g.filter = topic
		add(g.unsubscribe)
	}
}

// addBusyGroup has a node fail while QoS 2 messages are at every stage of their way to a group, and
// members leave.
func (g *generator) addBusyGroup() {
	node := g.r.IntN(g.Nodes)
	g.wait(untilIdle)
	g.forEachClient(func() {
		g.connect()
		g.add(Step{Kind: responds, Result: model.Acknowledged})
		g.add(Step{Kind: subscribes, Subscription: model.Subscription{Filter: sharedFilter, QoS: 2, ID: 9}})
	})
	g.wait(untilIdle)
	const delay = 10 * time.Millisecond
	for _, to := range []int{(node + 1) % g.Nodes, (node + 2) % g.Nodes} {
		g.add(Step{Kind: injectFault, Fault: Fault{Kind: slow, From: node, To: to, By: delay, For: time.Second}})
	}
	for range 20 + g.r.IntN(20) {
		g.sent++
		g.add(Step{Kind: publishes, Publish: model.Publish{Topic: g.topic, Payload: fmt.Sprint("m", g.sent), QoS: 2}, Gap: 3 * time.Millisecond})
	}
	g.forOtherClients(g.step(pick(g.r, dropsSocket, disconnects)))
	g.wait(time.Duration(g.r.Int64N(int64(3 * delay))))
	g.add(Step{Kind: injectFault, Fault: Fault{Kind: pick(g.r, freeze, freeze, cutNode, unplug, kill, restart), From: node, For: 1500 * time.Millisecond}})
	g.forOtherClients(g.connect)
	g.wait(untilIdle)
}

// addRetainedUpdate has a node fail while each client's retained message is at some stage of its
// way. The clients then retain newer ones, some on a new connection.
func (g *generator) addRetainedUpdate() {
	publish := func(qos byte) {
		g.sent++
		topic := sequenceTopics[g.client%len(sequenceTopics)]
		g.add(Step{Kind: publishes, Publish: model.Publish{Topic: topic, Payload: fmt.Sprint("m", g.sent), QoS: qos, Retain: true}})
	}
	clients := min(len(sequenceTopics), len(g.Sequence.Clients)-1) // one for each topic
	f := Fault{Kind: pick(g.r, freeze, freeze, cutNode, cutNode, unplug, kill), From: g.r.IntN(g.Nodes), For: pick[time.Duration](g.r, 400, 1500, 6000) * time.Millisecond}
	connect := func(p model.Connect) {
		g.add(Step{Kind: connects, Connect: p})
		if f.Kind == cutNode && !g.oneIn(3) { // an isolated node still accepts clean sessions
			g.Steps[len(g.Steps)-1].Node = f.From
		}
	}
	g.wait(untilIdle)
	for g.client = 1; g.client <= clients; g.client++ {
		connect(model.Connect{Expiry: longExpiry})
	}
	g.wait(untilIdle)
	isFaultFirst := g.oneIn(3)
	if isFaultFirst {
		g.Steps = append(g.Steps, Step{Kind: injectFault, Fault: f, Gap: time.Millisecond})
	}
	for g.client = 1; g.client <= clients; g.client++ {
		publish(pick[byte](g.r, 1, 2, 2, 2))
	}
	g.wait(time.Duration(1+g.r.IntN(6)) * 100 * time.Microsecond)
	if !isFaultFirst {
		g.Steps = append(g.Steps, Step{Kind: injectFault, Fault: f, Gap: time.Millisecond})
	}
	for g.client = 1; g.client <= clients; g.client++ {
		if !g.oneIn(3) {
			connect(pick(g.r, model.Connect{CleanStart: true}, model.Connect{CleanStart: true}, model.Connect{Expiry: longExpiry}))
		}
		publish(pick[byte](g.r, 1, 1, 2))
	}
	g.Steps = append(g.Steps, Step{Kind: checkRetained})
}
