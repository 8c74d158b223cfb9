package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/tools/simbuild"
)

// script builds a sequence by hand. Its six clients have sessions on all nodes.
type script struct {
	Sequence
	sent int
}

func newScript() *script {
	s := &script{Sequence: Sequence{Clients: []SequenceClient{{Name: "reader"}}}}
	for i := range 6 {
		s.Clients = append(s.Clients, SequenceClient{Name: fmt.Sprint("client", i+1)})
	}
	return s
}

func (s *script) add(step Step) *script {
	s.Steps = append(s.Steps, step)
	return s
}

func (s *script) wait(gap time.Duration) *script {
	s.Steps[len(s.Steps)-1].Gap = gap
	return s
}

func (s *script) connect(client, node int, expiry time.Duration) *script {
	return s.add(Step{Kind: connects, Client: client, Node: node, Connect: model.Connect{Expiry: expiry}})
}

// connectClean starts a clean session, which need not wait for the owner of a stored one.
func (s *script) connectClean(client, node int) *script {
	return s.add(Step{Kind: connects, Client: client, Node: node, Connect: model.Connect{CleanStart: true}})
}

func (s *script) subscribe(client int, sub model.Subscription) *script {
	return s.add(Step{Kind: subscribes, Client: client, Subscription: sub})
}

// publish publishes a retained message.
func (s *script) publish(client int, topic string, qos byte) *script {
	s.sent++
	return s.add(Step{Kind: publishes, Client: client, Publish: model.Publish{Topic: topic, Payload: fmt.Sprint("m", s.sent), QoS: qos, Retain: true}})
}

func (s *script) fault(f Fault) *script { return s.add(Step{Kind: injectFault, Fault: f}) }

// check runs the script on one standalone node or on a cluster.
func (s *script) check(t *testing.T, nodes int) {
	t.Helper()
	p := &Plan{Seed: 1, Nodes: nodes, Standalone: nodes == 1, Sequence: &s.Sequence}
	if report := run(t, p); len(report.Violations) > 0 {
		t.Errorf("%v%v", p, report)
	}
}

// A connection's publishes take effect in the order sent, although only QoS 2 messages wait for the
// outbox.
func TestPublishesKeepTheirOrderAcrossQoS(t *testing.T) {
	if delegate(t) {
		return
	}
	for _, nodes := range []int{1, 3} {
		s := newScript()
		s.HasQueue, s.Partitions, s.Queue = true, 1, model.QueueSettings{Capture: "t/#", MaxDeliveries: 5}
		s.subscribe(2, model.Subscription{Filter: "t/#", QoS: 1}).subscribe(3, model.Subscription{Filter: groupFilter("default"), QoS: 1}).wait(untilIdle)
		for qos := range byte(2) {
			s.publish(1, "t/a", 2).publish(1, "t/a", qos).publish(1, "t/b", qos).publish(1, "t/b", 2).add(Step{Kind: checkRetained})
		}
		s.check(t, nodes)
	}
	// Without a durable destination, a single node needs the outbox only for a retained message.
	s := newScript().connect(2, 0, 0).subscribe(2, model.Subscription{Filter: "t/#", QoS: 2}).wait(untilIdle)
	s.publish(1, "t/a", 2).publish(1, "t/a", 2)
	s.Steps[len(s.Steps)-1].Publish.Retain = false
	s.check(t, 1)
}

// Each of several SUBACKs waits until its subscription is committed. Otherwise the session's next
// owner does not have a subscription that the client was granted.
func TestEverySubackWaitsForItsCommit(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for client := 1; client < len(s.Clients); client++ {
		s.connect(client, 0, longExpiry)
	}
	s.wait(untilIdle).fault(Fault{Kind: cutNode, For: 3 * time.Second}).wait(time.Millisecond)
	for client := 1; client < len(s.Clients); client++ {
		s.subscribe(client, model.Subscription{Filter: "t/b", QoS: 1}).subscribe(client, model.Subscription{Filter: "t/a", QoS: 1})
	}
	s.check(t, 3)
}

// Overlapping subscriptions give one copy for each identifier, at the highest QoS of the
// subscriptions that have this identifier or none.
func TestEqualIdentifiersGiveOneCopy(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for client, identifiers := range [][3]uint32{{1, 2, 1}, {1, 1, 2}, {0, 1, 2}, {1, 2, 0}} {
		for i, filter := range []string{"t/a", "t/+", "t/#"} {
			s.subscribe(client+1, model.Subscription{Filter: filter, QoS: byte(2 - i), ID: identifiers[i]})
		}
	}
	s.wait(untilIdle).publish(5, "t/a", 2).check(t, 1)
}

// A node that returns reads a retained message from a connection that its client has replaced. The
// client's newer message must stay.
func TestReplacedConnectionChangesNothing(t *testing.T) {
	for name, f := range map[string]Fault{
		"short freeze": {Kind: freeze, For: 1500 * time.Millisecond},
		"long freeze":  {Kind: freeze, For: 6 * time.Second},
		"short outage": {Kind: unplug, For: 2500 * time.Millisecond},
		"long outage":  {Kind: unplug, For: 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			s := newScript()
			for client := 1; client < len(s.Clients); client++ {
				expiry := time.Duration(client/3) * longExpiry
				s.connect(client, 0, expiry).wait(untilIdle).fault(f).wait(time.Millisecond)
				s.publish(client, "t/a", 0).publish(client, "t/b", 1).wait(time.Millisecond)
				s.connect(client, 1, expiry).publish(client, "t/a", 1).publish(client, "t/b", 1)
				if client%2 == 0 {
					s.add(Step{Kind: disconnects, Client: client})
				}
				s.add(Step{Kind: checkRetained})
			}
			s.check(t, 3)
		})
	}
}

// An isolated node has a client's unanswered message, and accepts a clean session of that client,
// which retains a newer one. The first connection must not be reattached to repeat its message.
func TestReplacedConnectionIsNotReattached(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for client := 1; client < len(s.Clients); client++ {
		s.connect(client, 0, longExpiry).wait(untilIdle).fault(Fault{Kind: cutNode, For: 6 * time.Second}).wait(time.Millisecond)
		s.publish(client, "t/a", 2).wait(time.Millisecond).connectClean(client, 0).publish(client, "t/a", 1).add(Step{Kind: checkRetained})
	}
	s.check(t, 3)
}

// An owner is paused before it routes a retained message from its outbox. The client then retains
// a newer one, on the same connection or in a clean session. That message must stay.
func TestOutboxReplacesNoNewerRetainedMessage(t *testing.T) {
	for name, reconnects := range map[string]bool{"same connection": false, "clean session": true} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			s := newScript()
			for client := 1; client < len(s.Clients); client++ {
				s.connect(client, 1, longExpiry).wait(untilIdle).publish(client, "t/a", 2).wait(300 * time.Microsecond)
				s.fault(Fault{Kind: freeze, For: 1500 * time.Millisecond}).wait(time.Millisecond)
				if reconnects {
					s.connectClean(client, 1)
				}
				s.publish(client, "t/a", 1).add(Step{Kind: checkRetained})
			}
			s.check(t, 3)
		})
	}
}

// While a peer is silent, a node's retained messages all rank at that peer's watermark. Those in
// the outbox must still take effect in their order.
func TestOutboxKeepsOrderWhilePeerIsSilent(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for client := 1; client < len(s.Clients); client++ {
		s.connect(client, 0, longExpiry).wait(untilIdle).fault(Fault{Kind: freeze, From: 2, For: 2 * time.Second}).wait(300 * time.Millisecond)
		s.publish(client, "t/a", 2).publish(client, "t/a", 2).publish(client, "t/a", 2).add(Step{Kind: checkRetained})
	}
	s.check(t, 3)
}

// The other nodes accept a client as soon as they have lost the link to its node. That node reads
// an older retained message before it learns of the new connection, and sometimes after a third
// node has sent it the newer message.
func TestQuicklyReplacedConnectionChangesNothing(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for outage := 300 * time.Millisecond; outage < 2*time.Second; outage += 110 * time.Millisecond {
		s.connect(1, 0, 0).wait(untilIdle).fault(Fault{Kind: slow, To: 1, By: 80 * time.Millisecond, For: 3 * time.Second})
		s.fault(Fault{Kind: unplug, For: outage}).wait(time.Millisecond)
		s.publish(1, "t/a", 1).wait(time.Millisecond).connect(1, 1, 0).publish(1, "t/a", 1).add(Step{Kind: checkRetained})
	}
	s.check(t, 3)
}

// As before, but the third node has a later value than the client's, from another client.
func TestReplacedConnectionLosesAgainstOtherClients(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for outage := 300 * time.Millisecond; outage < 2*time.Second; outage += 110 * time.Millisecond {
		s.connect(1, 0, 0).connect(2, 2, 0).wait(untilIdle).fault(Fault{Kind: slow, To: 1, By: 80 * time.Millisecond, For: 3 * time.Second})
		s.fault(Fault{Kind: unplug, For: outage + time.Second}).wait(time.Millisecond)
		s.publish(1, "t/a", 1).wait(time.Millisecond).connect(1, 1, 0).publish(1, "t/a", 1).wait(time.Second)
		s.publish(2, "t/a", 1).add(Step{Kind: checkRetained})
	}
	s.check(t, 3)
}

// A node is unreachable for just long enough that its client is accepted by another node.
func TestShortOutageReplacesNoRetainedMessage(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for outage := 200 * time.Millisecond; outage < 500*time.Millisecond; outage += 35 * time.Millisecond {
		s.connect(1, 0, 0).wait(time.Minute).fault(Fault{Kind: unplug, For: outage}).wait(time.Millisecond)
		s.publish(1, "t/a", 1).wait(time.Millisecond).connect(1, 1, 0).publish(1, "t/a", 1).add(Step{Kind: checkRetained})
	}
	s.check(t, 3)
}

// A machine is lost while its retained messages have reached only one of the other nodes.
func TestSurvivorsAgreeOnRetainedMessages(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for client := 1; client < len(s.Clients); client++ {
		s.connect(client, 0, longExpiry).wait(untilIdle)
		s.fault(Fault{Kind: slow, To: 2, By: 80 * time.Millisecond, For: time.Second}).wait(time.Millisecond)
		s.publish(client, "t/a", 2).publish(client, "t/b", 1).wait(20 * time.Millisecond)
		s.add(Step{Kind: loseNode}).add(Step{Kind: checkRetained}).add(Step{Kind: startNode}).wait(untilIdle)
	}
	s.check(t, 3)
}

// A session keeps its routes when it is resumed without an expiry interval, and when another
// session repeats and removes the same filter.
func TestSessionKeepsItsAddress(t *testing.T) {
	if delegate(t) {
		return
	}
	s, sub := newScript(), model.Subscription{Filter: "t/#", QoS: 1}
	s.Clients[6].Name = nameInShard("f", 0)
	for client := 1; client < len(s.Clients); client++ {
		s.subscribe(client, sub).subscribe(client, sub).wait(untilIdle)
	}
	for client := 1; client < 4; client++ {
		s.connect(client, client%3, 0).publish(5, "t/a", 1).publish(6, "t/b", 1).wait(untilIdle)
	}
	s.add(Step{Kind: unsubscribes, Client: 1, Subscription: sub})
	for client := 2; client < 6; client++ {
		s.add(Step{Kind: unsubscribes, Client: client, Subscription: sub})
	}
	s.check(t, 3)
}

// A node waits for its copy of the catalog without spinning, which would stop simulated time.
func TestAlterWaitsForTheCatalog(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	s.HasQueue, s.Partitions, s.Queue = true, 1, model.QueueSettings{MaxDeliveries: 5}
	for link := range 3 {
		s.fault(Fault{Kind: lossy, From: link, To: (link + 1) % 3, For: 5 * time.Second})
		for i := range 12 {
			s.add(Step{Kind: configureQueue, Node: i % 3, Queue: model.QueueSettings{MaxDeliveries: 1 + i}}).wait(400 * time.Millisecond)
		}
	}
	s.check(t, 3)
}

// A change of a queue waits for the cluster, and another change on the same node waits for that.
func TestOverlappingQueueChanges(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newQueueScript(model.QueueSettings{})
	for _, kind := range []stepKind{configureQueue, pauseQueue, configureQueue, resumeQueue} {
		s.add(Step{Kind: kind, Queue: s.Queue})
	}
	s.check(t, 3)
}

// A change of a queue reaches a partition that has no leader at that moment.
func TestQueueChangesWhileItsLeaderIsIsolated(t *testing.T) {
	if delegate(t) {
		return
	}
	for node := range 3 {
		s := newQueueScript(model.QueueSettings{})
		s.add(Step{Kind: pauseQueue, Gap: untilIdle}).fault(Fault{Kind: cutNode, From: node, For: 6 * time.Second}).wait(20 * time.Millisecond)
		s.add(Step{Kind: resumeQueue, Node: (node + 1) % 3, Gap: untilIdle}).enqueue(2, queueTopics[0]).check(t, 3)
	}
}

// Applying a ban waits for the event loops, and another change of the bans waits for that.
func TestOverlappingTenantDeletions(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	s.Clients[1].Tenant = sequenceTenant
	s.publish(1, "t/a", 1).wait(untilIdle)
	for node := range 6 {
		s.add(Step{Kind: deleteTenant, Node: node % 3})
	}
	p := &Plan{Seed: 1, Nodes: 3, SmallTurns: true, Sequence: &s.Sequence}
	if report := run(t, p); len(report.Violations) > 0 {
		t.Errorf("%v%v", p, report)
	}
}

// A member whose window is filled by another subscription keeps no message of its group waiting.
func TestFullMemberHoldsNoMessage(t *testing.T) {
	if delegate(t) {
		return
	}
	s, sub := newScript(), model.Subscription{Filter: "$share/g/t/#", QoS: 1}
	s.subscribe(6, sub)
	for client := 1; client < 5; client++ { // some are not on the leader's node
		s.add(Step{Kind: connects, Client: client, Window: 1, Connect: model.Connect{Expiry: longExpiry}}).add(Step{Kind: responds, Client: client})
		s.subscribe(client, model.Subscription{Filter: "t/b", QoS: 1}).wait(untilIdle)
	}
	s.publish(5, "t/b", 1).wait(untilIdle)
	for client := 1; client < 5; client++ {
		s.subscribe(client, sub).wait(untilIdle)
	}
	for range 10 {
		s.publish(5, "t/a", 1)
	}
	s.wait(untilIdle).check(t, 3)
}

// A QoS 2 message stays with a clean member when the backlog gets a new leader.
func TestCleanMemberKeepsQoS2Message(t *testing.T) {
	if delegate(t) {
		return
	}
	s, sub := newScript(), model.Subscription{Filter: "$share/g/t/#", QoS: 2}
	s.subscribe(1, sub).wait(untilIdle).add(Step{Kind: disconnects, Client: 1})
	s.connect(2, 0, 0).add(Step{Kind: responds, Client: 2}).subscribe(2, sub).wait(untilIdle)
	s.publish(3, "t/a", 2).wait(untilIdle)
	for node := range 3 {
		s.add(Step{Kind: drainNode, Node: node}).wait(untilIdle)
	}
	s.check(t, 3)
}

// A dead node keeps no message in an outbox, from which later subscriptions would receive it.
func TestOutboxDoesNotWaitForADeadNode(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 200323190})
}

// A node that stops is marked as stopped while its links are still open.
func TestOutboxDoesNotWaitForAStoppedNode(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 200151813})
}

// A publisher's failure closes the socket, also if its session has just been attached on that node.
func TestPublisherFailsAfterReattachment(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 62000061})
}

// A member that goes offline with an open QoS 2 delivery gives up its keys.
func TestOfflineMemberKeepsNoKeys(t *testing.T) {
	if delegate(t) {
		return
	}
	s, sub := newScript(), model.Subscription{Filter: groupFilter("default"), QoS: 2}
	s.HasQueue, s.Partitions, s.Queue = true, 1, model.QueueSettings{KeyOrdered: true, MaxDeliveries: 5, Lease: time.Second}
	s.add(readDeadLetters)
	for client := 1; client < 5; client++ { // some are on the leader's node
		s.add(Step{Kind: responds, Client: client}).subscribe(client, sub).wait(idleTime).publish(5, queueTopics[0], 2).wait(idleTime)
		s.add(Step{Kind: disconnects, Client: client}).wait(idleTime).subscribe(6, sub)
		for key := range 20 {
			s.publish(5, fmt.Sprint(model.QueueTopic, "/", key), 1)
		}
		s.wait(3 * time.Second).add(Step{Kind: checkRetained}).add(Step{Kind: unsubscribes, Client: 6, Subscription: sub}).wait(idleTime)
	}
	s.check(t, 3)
}

// Random sequences agree with the reference model. "make simulate SEED=200000000" runs many more.
func TestSequences(t *testing.T) {
	t.Parallel()
	for i := range tier.Choose[uint64](40, 400) {
		t.Run(fmt.Sprint(firstSequenceSeed+i), func(t *testing.T) {
			t.Parallel()
			checkCase(t, simbuild.Case{Seed: firstSequenceSeed + i, Schedule: tier.Seed(t) - 1})
		})
	}
}

// A partition does not spin while an old message waits for a command that cannot be proposed yet.
func TestMaxAgeWaitsForThePreviousCommand(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	s.HasQueue, s.Partitions, s.Queue = true, 1, model.QueueSettings{MaxDeliveries: 5, MaxAge: time.Second}
	s.publish(1, queueTopics[0], 1).wait(100 * time.Millisecond).fault(Fault{Kind: slowDisk, By: 100 * time.Second, For: 2 * time.Second})
	s.check(t, 1)
}

func (s *script) enqueue(client int, topic string) *script {
	s.publish(client, topic, 1).Steps[len(s.Steps)-1].Publish.Retain = false
	return s
}

func newQueueScript(settings model.QueueSettings) *script {
	s := newScript()
	settings.MaxDeliveries, settings.Lease = 2, 2*time.Second
	s.HasQueue, s.Partitions, s.Queue, s.Defaults = true, 1, settings, settings
	return s
}

// A queue loses no message in silence.
func TestQueueAccountsForEachMessage(t *testing.T) {
	workers, stream := model.Subscription{Filter: groupFilter("workers"), QoS: 1}, model.Subscription{Filter: model.StreamTopic + "/#", QoS: 1}
	for name, build := range map[string]func() *script{
		"outside the filter": func() *script {
			s := newQueueScript(model.QueueSettings{})
			return s.subscribe(1, model.Subscription{Filter: narrowFilter, QoS: 1}).wait(untilIdle).enqueue(2, queueTopics[1])
		},
		"offline group": func() *script {
			s := newQueueScript(model.QueueSettings{})
			s.subscribe(1, workers).subscribe(2, model.Subscription{Filter: groupFilter("default"), QoS: 1}).wait(untilIdle)
			s.add(Step{Kind: disconnects, Client: 1, Gap: untilIdle}).add(Step{Kind: deleteQueue, Gap: untilIdle})
			return s.add(Step{Kind: configureQueue, Queue: s.Queue, Gap: untilIdle}).enqueue(2, queueTopics[0]).wait(untilIdle)
		},
		"second failure": func() *script {
			s := newQueueScript(model.QueueSettings{Log: true})
			s.add(readDeadLetters).add(Step{Kind: responds, Client: 1, Result: model.Poisoned}).subscribe(1, workers).wait(untilIdle).enqueue(2, queueTopics[0]).wait(untilIdle)
			return s.add(Step{Kind: seekEarliest, Name: "workers", Gap: untilIdle})
		},
		"moved reader": func() *script {
			s := newQueueScript(model.QueueSettings{Log: true})
			for client := 1; client < 6; client++ {
				s.add(Step{Kind: responds, Client: client}).subscribe(client, stream)
			}
			s.wait(untilIdle).enqueue(6, queueTopics[0]).enqueue(6, queueTopics[0]).wait(untilIdle)
			for node := range 3 {
				s.add(Step{Kind: drainNode, Node: node, Gap: untilIdle})
			}
			for client := 1; client < 6; client++ {
				s.connect(client, 0, longExpiry)
			}
			return s
		},
	} {
		t.Run(name, func(t *testing.T) {
			if !delegate(t) {
				build().check(t, 3)
			}
		})
	}
}

// The successor of a lost node sends its wills to other nodes and awaits their results, even at QoS
// 0. The results of the later messages on those links must not be mistaken for them.
func TestWillAtQoS0KeepsLaterAcknowledgementsInStep(t *testing.T) {
	for member := range 2 {
		t.Run(fmt.Sprint("member on n", member+1), func(t *testing.T) {
			if delegate(t) {
				return
			}
			s := newScript()
			s.connect(0, member, 0).subscribe(0, model.Subscription{Filter: "$share/g/t/#", QoS: 1})
			for client := 1; client < len(s.Clients); client++ {
				will := model.Publish{Topic: "t/will", Payload: fmt.Sprint("will", client)}
				s.add(Step{Kind: connects, Client: client, Node: 2, Connect: model.Connect{Will: will}})
			}
			s.wait(untilIdle).fault(Fault{Kind: kill, From: 2, For: 400 * time.Millisecond}).wait(untilIdle)
			s.connect(1, 1-member, 0).publish(1, "t/a", 1).wait(untilIdle)
			s.check(t, 3)
		})
	}
}

// A node that resumes after a pause reads the end of a connection before it learns that the client
// has returned through another node.
func TestWillOfPausedNodeKeepsNewerRetainedMessage(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	for i, ms := range []int{140, 200, 400, 700, 1500} {
		client, will := i+1, model.Publish{Topic: "t/a", Payload: fmt.Sprint("will", i), QoS: 1, Retain: true}
		s.add(Step{Kind: connects, Client: client, Connect: model.Connect{Will: will}}).wait(untilIdle)
		s.fault(Fault{Kind: freeze, For: time.Duration(ms) * time.Millisecond}).wait(time.Millisecond).add(Step{Kind: dropsSocket, Client: client})
		s.connect(client, 1, 0).publish(client, "t/a", 1).wait(untilIdle).add(Step{Kind: checkRetained})
	}
	s.check(t, 3)
}

// A single node syncs acknowledgements late, but a power loss must not undo a failed delivery.
func TestDeliveryCountSurvivesPowerLoss(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newQueueScript(model.QueueSettings{Backoff: 4 * time.Second})
	s.add(readDeadLetters).add(Step{Kind: responds, Client: 1, Result: model.Failed})
	for range 8 {
		s.subscribe(1, model.Subscription{Filter: groupFilter("workers"), QoS: 1}).wait(untilIdle)
		s.enqueue(2, queueTopics[0]).wait(untilIdle).fault(Fault{Kind: kill, For: 100 * time.Millisecond}).wait(untilIdle)
	}
	s.check(t, 1)
}

// A member that its leaders reject must not answer each rejection with a join for every partition.
// The simulation would then not get past that moment.
func TestMembersRaceWithDifferentFilters(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newQueueScript(model.QueueSettings{})
	s.Partitions = 2
	wide, narrow := model.Subscription{Filter: groupFilter("workers"), QoS: 1}, model.Subscription{Filter: narrowFilter, QoS: 1}
	for round := range 36 {
		first, second := 1+round%6, 1+(round+1+round/18)%6
		s.connect(first, round%3, longExpiry).connect(second, round/3%3, longExpiry).wait(untilIdle)
		s.subscribe(first, wide).wait(time.Duration(round/6)*200*time.Microsecond).subscribe(second, narrow).wait(untilIdle)
		for _, client := range []int{first, second} {
			s.add(Step{Kind: connects, Client: client, Connect: model.Connect{CleanStart: true}}).wait(untilIdle)
		}
		s.add(Step{Kind: deleteQueue, Gap: untilIdle}).add(Step{Kind: configureQueue, Queue: s.Queue, Gap: untilIdle})
	}
	s.check(t, 3)
}

// While a node is unreachable, nothing proves that an offline group has no subscribers. It must
// also outlive a queue that is deleted before its partitions have had a leader.
func TestOfflineGroupOutlivesTwoRecreations(t *testing.T) {
	for node := range 3 {
		t.Run(nameOf(node), func(t *testing.T) {
			if delegate(t) {
				return
			}
			s := newQueueScript(model.QueueSettings{})
			s.subscribe(1, model.Subscription{Filter: groupFilter("workers"), QoS: 1})
			s.subscribe(2, model.Subscription{Filter: groupFilter("default"), QoS: 1}).wait(untilIdle)
			s.add(Step{Kind: disconnects, Client: 1, Gap: untilIdle}).add(Step{Kind: deleteQueue, Gap: untilIdle})
			create := Step{Kind: configureQueue, Node: (node + 1) % 3, Queue: s.Queue, Gap: 20 * time.Millisecond}
			s.add(Step{Kind: loseNode, Node: node}).add(create)
			s.add(Step{Kind: deleteQueue, Node: create.Node, Gap: create.Gap}).add(create)
			s.wait(untilIdle).add(Step{Kind: configureQueue, Queue: s.Queue, Gap: untilIdle}).enqueue(2, queueTopics[0]).wait(untilIdle)
			s.check(t, 3)
		})
	}
}

// Only a command changes the cluster settings, whatever the file of a starting node contains.
func TestFilesDoNotChangeTheSettings(t *testing.T) {
	if delegate(t) {
		return
	}
	s := newScript()
	s.HasLedger = true
	s.add(Step{Kind: applySettings, Settings: model.Settings{Label: 501}, Gap: untilIdle})
	for i, name := range []string{"old", "new", "conflicting", "invalid"} {
		s.add(Step{Kind: publishToLedger}).add(Step{Kind: editFile, Node: i % 3, Name: name, Gap: untilIdle})
		s.add(Step{Kind: loseNode, Node: i % 3, Gap: untilIdle}).add(Step{Kind: []stepKind{replaceNode, startNode}[i%2], Gap: untilIdle})
	}
	s.add(Step{Kind: rollBackSettings, Gap: untilIdle}).add(Step{Kind: rollBackSettings, IsConfirmed: true, Gap: untilIdle})
	s.check(t, 3)
}

// A node runs what its operator has last asked for, or raises an alarm.
func TestFileSequences(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(firstFileSeed+seed), func(t *testing.T) {
			t.Parallel()
			checkCase(t, simbuild.Case{Seed: firstFileSeed + seed})
		})
	}
}

// A group ends with the deleted session of its last member, so it keeps no later message.
func TestGroupEndsWithADeletedSession(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 200400890})
}

// Devices keep publishing while their sessions fail over, wherever those arrive.
func TestPublishesDoNotWaitForAFailover(t *testing.T) {
	if delegate(t) {
		return
	}
	for victim := 1; victim < 3; victim++ {
		s := newScript()
		s.MaxPublishDelay = 5 * time.Millisecond
		for client := 1; client < len(s.Clients); client++ {
			s.connect(client, 0, longExpiry)
		}
		s.wait(untilIdle)
		for round := range 20 {
			for client := 1; client < len(s.Clients); client++ {
				s.publish(client, "t/a", 1)
				s.Steps[len(s.Steps)-1].Publish.Retain = false
			}
			if s.wait(50 * time.Millisecond); round == 0 {
				s.fault(Fault{Kind: kill, From: victim, For: 5 * time.Second})
			}
		}
		s.check(t, 3)
	}
}

// A consumer that reconnects gets messages again, although it had declined one of a remote leader.
func TestReconnectedConsumerIsUnblocked(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 200402671})
}

// A publisher stays connected while another node deletes the backlog of a group that has ended.
func TestEndOfAGroupDisconnectsNoPublisher(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 200402755})
}

// The cluster is not idle while it stores a failed delivery. Here, a chain of retries outlasts
// idleTime, and the next step cuts the power.
func TestIdleClusterHasStoredItsFailedDeliveries(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 200800073})
}

// A member leaves while its claims are undecided, and the owner of its session fails as it gives
// the messages back. The next owner sends them, so they must not reach the backlog afterwards.
func TestFormerOwnerDoesNotReturnSentMessages(t *testing.T) {
	for name, kind := range map[string]faultKind{"freeze": freeze, "isolation": cutNode} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			s := newScript()
			forEachMember := func(add func(client int)) {
				for client := 1; client < len(s.Clients); client++ {
					add(client)
				}
			}
			forEachMember(func(client int) {
				s.connect(client, 0, longExpiry).subscribe(client, model.Subscription{Filter: sharedFilter, QoS: 2})
			})
			for round := range 6 {
				node, other := round%3, (round+1)%3
				forEachMember(func(client int) { s.connect(client, node, longExpiry) })
				s.connect(0, other, longExpiry).wait(untilIdle)
				for _, to := range []int{other, (node + 2) % 3} {
					s.fault(Fault{Kind: slow, From: node, To: to, By: 10 * time.Millisecond, For: time.Second})
				}
				for range 40 {
					s.publish(0, "t/a", 2).wait(3 * time.Millisecond)
				}
				forEachMember(func(client int) { s.add(Step{Kind: dropsSocket, Client: client}) })
				s.wait(time.Duration(5+round/3*10) * time.Millisecond).fault(Fault{Kind: kind, From: node, For: 2 * time.Second})
				forEachMember(func(client int) { s.connect(client, other, longExpiry) })
				s.wait(untilIdle)
			}
			s.check(t, 3)
		})
	}
}

// Two of five nodes fail, and some members' sessions lose their quorum with undecided claims. Other
// members get those messages. The backlog must still know that when the sessions return, for the
// 5 minutes that guarantee-exceptions.md states.
func TestClaimsOutlastALostQuorum(t *testing.T) {
	if delegate(t) {
		return
	}
	const survivor, outage = 2, 4*time.Minute + 30*time.Second
	s := newScript()
	for i := range 30 {
		s.Clients = append(s.Clients, SequenceClient{Name: fmt.Sprint("member", i)})
	}
	for client := 1; client < len(s.Clients); client++ {
		s.connect(client, survivor, longExpiry).subscribe(client, model.Subscription{Filter: sharedFilter, QoS: 2})
	}
	s.connect(0, survivor, longExpiry).wait(untilIdle)
	for from := range survivor {
		for to := survivor; to < 5; to++ {
			s.fault(Fault{Kind: slow, From: from, To: to, By: 10 * time.Millisecond, For: time.Second})
		}
	}
	for range 100 {
		s.publish(0, "t/a", 2).publish(0, "t/a", 2).publish(0, "t/a", 2).wait(3 * time.Millisecond)
	}
	s.fault(Fault{Kind: killPair, From: 0, To: 1, For: outage}).wait(outage - 15*time.Second)
	// A new message advances the backlog's clock.
	s.connectClean(0, survivor).wait(3*time.Second).publish(0, "t/a", 1).wait(untilIdle)
	s.check(t, 5)
}

// A takeover interrupts a SUBSCRIBE, so its backlog ends before it has a leader. The messages that
// wait for that leader must not hold up their publisher.
func TestDeletedBacklogReleasesItsPublishers(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 202000506})
}

// A seek that has moved a new group in one partition does not report that the group is missing.
func TestSeekDuringTheCreationOfItsGroup(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 271081718})
}

// A node joins, and a replica of a new queue moves to it before its first node has created it.
func TestQueueIsCreatedWhileANodeIsReplaced(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 271081689})
}

// An operator deletes a session, and its owner is cut off before that is committed. The session may
// survive, but only with all of its messages.
func TestSessionSurvivesAnUncommittedDeletionWhole(t *testing.T) {
	if delegate(t) {
		return
	}
	for node := range 3 { // one of them owns the session
		s := newScript()
		s.connect(1, node, longExpiry).subscribe(1, model.Subscription{Filter: "t/+", QoS: 1})
		s.connectClean(0, node).wait(untilIdle)
		s.add(Step{Kind: dropsSocket, Client: 1}).wait(untilIdle)
		s.fault(Fault{Kind: cutNode, From: node, For: 5 * time.Second}).wait(time.Millisecond)
		s.add(Step{Kind: deleteSession, Client: 1, Node: node}).wait(5 * time.Millisecond)
		s.add(Step{Kind: publishes, Publish: model.Publish{Topic: "t/a", Payload: "m1", QoS: 1}}).wait(untilIdle)
		s.connect(1, node, longExpiry).wait(untilIdle)
		s.check(t, 3)
	}
}

// A session without an expiry interval ends when its shard moves. Explain still knows that its
// client was subscribed and connected until then.
func TestExplainKnowsASessionThatEndedWithAMove(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 272000101})
}

// A node fails after it has sent a message, and the session's next owner drops that message.
func TestExplainDoubtsADropAfterAFailover(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 272000102})
}

// A purge drops a message that is in flight. Its client has received it all the same.
func TestExplainKnowsThatAPurgedMessageWasSent(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 272000466})
}

// A session moves after a QoS 0 message. Explain does not take its client for offline until then.
func TestExplainTellsAMoveFromAReconnect(t *testing.T) {
	for _, seed := range []uint64{272000845, 272000915} {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			checkCase(t, simbuild.Case{Seed: seed})
		})
	}
}
