package sim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// The names that sequences use. There are few, so that operations meet.
var (
	sequenceTopics = []string{"t/a", "t/b"}
	queueTopics    = []string{model.QueueTopic + "/a", model.QueueTopic + "/b"}
	// quietTopics are for the subscriptions of a failover, so that few other filters match them.
	quietTopics = []string{"u/a", "u/b"}
	groupNames  = []string{"default", "workers"}
)

const (
	sequenceTenant = "acme"
	sharedFilter   = "$share/g/t/#"
	longExpiry     = time.Hour
	// deadLetterReader is the index of the client that consumes the dead-letter queue. It takes no
	// other steps.
	deadLetterReader = 0
)

// generator builds the sequence for a seed. Each sequence has a random subset of the features,
// because many bugs need the same few operations several times, and other operations hide them.
type generator struct {
	combiner
	*Sequence
	features map[string]bool
	filters  []string    // for ordinary and shared subscriptions
	choices  []func()    // each appends a few steps
	faults   []func()    // likewise
	commands []func()    // likewise; the operator's commands for the queue
	scenes   []func()    // each appends an episode; see sequence_scenes.go
	groups   []string    // the consumer groups that clients join
	nodeOf   map[int]int // where each client has connected
	sent     int

	// The focus of the current episode.
	client        int
	topic, filter string
}

// generateSequence returns the plan for a seed that is at least firstSequenceSeed. Half of the
// plans have faults.
func generateSequence(seed uint64) *Plan {
	p := &Plan{Seed: seed, Sequence: new(Sequence)}
	g := &generator{combiner: combiner{p, rand.New(rand.NewPCG(seed, 9))}, Sequence: p.Sequence, features: map[string]bool{}, nodeOf: map[int]int{}}
	p.Nodes = pick(g.r, 1, 3, 3, 3)
	p.Standalone = p.Nodes == 1 && !g.oneIn(4)
	p.Settings = []string{"mqtt.shared_strategy=" + pick(g.r, "least_inflight", "least_inflight", "round_robin", "sticky", "hash_client", "hash_topic", "random")}
	g.chooseClients()
	g.chooseSettings()
	g.chooseClientSteps()
	if g.has("queue") {
		g.chooseQueueSteps()
	}
	g.chooseOperatorSteps()
	if g.oneIn(2) {
		g.chooseFaults()
	}
	g.chooseScenes()
	for g.client = 1; g.client < len(g.Sequence.Clients); g.client++ {
		g.filter = pick(g.r, g.filters...)
		g.connect()
		if g.HasQueue && !g.oneIn(3) {
			g.joinQueue()
			if g.sometimes("failing consumers", 2) {
				g.add(Step{Kind: responds, Result: pick(g.r, model.Withheld, model.Failed, model.Failed, model.Poisoned)})
			}
		} else if !g.oneIn(3) {
			g.subscribe()
		}
	}
	g.Steps[len(g.Steps)-1].Gap = untilIdle
	for range 4 + g.r.IntN(10) {
		g.client = 1 + g.r.IntN(len(g.Sequence.Clients)-1)
		g.topic, g.filter = pick(g.r, sequenceTopics...), pick(g.r, g.filters...)
		pick(g.r, g.scenes...)()
	}
	if len(g.faults) > 0 && g.Nodes > 1 && g.has("share") {
		g.addBusyGroup()
	}
	if len(g.faults) > 0 && g.Nodes > 1 && g.has("retain") {
		g.addRetainedUpdate()
	}
	if g.has("share") {
		g.addWorkerScenes(pick(g.r, workerScenes...), pick(g.r, workerScenes...))
	}
	return p
}

// has reports whether the sequence has a feature, which half of the sequences have.
func (g *generator) has(feature string) bool {
	if _, ok := g.features[feature]; !ok {
		g.features[feature] = g.oneIn(2)
	}
	return g.features[feature]
}

// sometimes is true in one of n calls if the sequence has the feature.
func (g *generator) sometimes(feature string, n int) bool { return g.has(feature) && g.oneIn(n) }

// offer adds a choice with the given weight to half of the sequences.
func (g *generator) offer(to *[]func(), weight int, add func()) {
	if g.oneIn(2) {
		*to = append(*to, slices.Repeat([]func(){add}, weight)...)
	}
}

// chooseClients names the clients so that they often share a session shard.
func (g *generator) chooseClients() {
	shards := []int{0, g.r.IntN(sessionstore.Shards), g.r.IntN(sessionstore.Shards)}
	hasTenant := !g.Standalone && g.oneIn(6)
	g.Sequence.Clients = []SequenceClient{{Name: "reader"}}
	for i := range pick(g.r, 2, 3, 3, 4) {
		c := SequenceClient{Name: nameInShard(string(rune('a'+i)), pick(g.r, shards...))}
		if hasTenant && i < 2 {
			c.Tenant = sequenceTenant
		}
		g.Sequence.Clients = append(g.Sequence.Clients, c)
	}
}

// nameInShard returns a client ID with the prefix whose session is in the shard.
func nameInShard(prefix string, shard int) string {
	for n := 0; ; n++ {
		if name := fmt.Sprint(prefix, n); sessionstore.ShardOf(name) == shard {
			return name
		}
	}
}

// chooseSettings enables features that must not change what clients receive.
func (g *generator) chooseSettings() {
	g.History = g.oneIn(8) || firstExplainSeed <= g.Seed && g.Seed < firstFileSeed
	g.SegmentSize = pick[int64](g.r, 0, 512<<10) // a message must fit in a quarter
	if g.oneIn(4) {
		g.Settings = append(g.Settings, "presence.enabled=true")
	}
	if g.oneIn(4) {
		for _, limit := range strings.Fields(`client.connect_rate client.message_rate user.max_connections user.message_rate user.max_queues
			tenant.max_connections tenant.max_retained_messages tenant.max_sessions tenant.max_subscriptions together.max_connections together.message_rate`) {
			g.Settings = append(g.Settings, "quotas.default."+limit+"=10000")
		}
		g.Settings = append(g.Settings, "quotas.default.client.byte_rate=1GiB", "quotas.default.tenant.max_queued_bytes=1GiB")
	}
	if !g.Standalone && !g.hasTenant() {
		g.Login = pick(g.r, anonymous, anonymous, anonymous, withPassword, withSCRAM)
	}
	g.AsksService = g.oneIn(5)
}

func (g *generator) hasTenant() bool { return g.Sequence.Clients[1].Tenant != "" }

// addEpisode appends steps that mostly concern one client, one topic and one filter, and overlap.
func (g *generator) addEpisode() {
	length := 1 + g.r.IntN(6)
	faultAt := -1
	if len(g.faults) > 0 && g.oneIn(3) {
		faultAt = g.r.IntN(length)
	}
	gaps := []time.Duration{0, 0, 0, 0, 200 * time.Microsecond, time.Millisecond, 20 * time.Millisecond}
	for i := range length {
		if i > 0 && g.oneIn(4) {
			g.client = 1 + g.r.IntN(len(g.Sequence.Clients)-1)
		}
		if i == faultAt {
			pick(g.r, g.faults...)()
			g.Steps[len(g.Steps)-1].Gap = pick(g.r, gaps...)
			gaps = append(gaps, 300*time.Millisecond, 1500*time.Millisecond)
		}
		pick(g.r, g.choices...)()
		if last := &g.Steps[len(g.Steps)-1]; last.Gap == 0 {
			last.Gap = pick(g.r, gaps...)
		}
	}
	if g.oneIn(2) {
		g.Steps[len(g.Steps)-1].Gap = untilIdle
	}
	if n := len(g.Steps); g.Login != anonymous {
		rival := model.Connect{CleanStart: n&1 != 0, Expiry: time.Duration(n>>1&1) * longExpiry}
		g.Steps = append(g.Steps, Step{Kind: claimClientIDs, Node: n % g.Nodes, Connect: rival})
	}
}

func (g *generator) add(s Step) {
	s.Client, s.Node = g.client, g.r.IntN(g.Nodes)
	if s.Kind == connects {
		g.nodeOf[s.Client] = s.Node
	}
	g.Steps = append(g.Steps, s)
}

// step returns a choice that appends a step of the given kind.
func (g *generator) step(kind stepKind) func() { return func() { g.add(Step{Kind: kind}) } }

func (g *generator) chooseClientSteps() {
	g.filters = pick(g.r, []string{"t/#"}, []string{"t/a", "t/b"})
	if g.has("overlap") {
		g.filters = []string{"t/a", "t/+", "t/#", "#"}
	}
	if g.has("share") {
		g.filters = append(g.filters, slices.Repeat([]string{sharedFilter}, pick(g.r, 1, 8))...)
	}
	g.choices = []func(){g.publish, g.publish, g.publish, g.publish, g.subscribe, g.connect}
	g.offer(&g.choices, 3, g.publish)
	g.offer(&g.choices, 3, g.subscribe)
	g.offer(&g.choices, 2, g.connect)
	g.offer(&g.choices, 3, g.unsubscribe)
	g.offer(&g.choices, 2, g.step(disconnects))
	g.offer(&g.choices, 1, g.step(dropsSocket))
	g.offer(&g.choices, 1, g.step(pings))
	if g.Login == withSCRAM {
		g.offer(&g.choices, 1, g.step(reauthenticates))
	}
	g.offer(&g.choices, 1, func() {
		g.add(Step{Kind: changeExpiry, Connect: model.Connect{Expiry: pick(g.r, 0, 3*time.Second, longExpiry)}})
	})
	g.offer(&g.choices, 2, func() { g.add(Step{Kind: responds, Result: pick(g.r, model.Withheld, model.Acknowledged)}) })
}

func (g *generator) connect() {
	s := Step{Kind: connects, Aliases: g.sometimes("aliases", 2)}
	p := &s.Connect
	p.V311, p.CleanStart, p.Expiry = g.sometimes("3.1.1", 3), g.sometimes("clean start", 3), longExpiry
	if g.sometimes("clean session", 2) {
		p.Expiry = 0
	} else if g.sometimes("short expiry", 3) {
		p.Expiry = 3 * time.Second
	}
	if p.V311 {
		p.CleanStart, p.Expiry = p.Expiry == 0, min(p.Expiry, 1)*longExpiry
	}
	if g.sometimes("window", 2) {
		s.Window = 1 + g.r.IntN(2)
	}
	if g.sometimes("will", 3) {
		g.sent++
		p.Will = model.Publish{Topic: "t/will", Payload: fmt.Sprint("will", g.sent), QoS: byte(g.r.IntN(3))}
	}
	g.add(s)
}

func (g *generator) subscribe() {
	if g.oneIn(2) {
		g.filter = pick(g.r, g.filters...)
	}
	g.subscribeAgain()
}

// subscribeAgain subscribes to the filter of the episode, with new options.
func (g *generator) subscribeAgain() {
	sub := model.Subscription{Filter: g.filter, QoS: qos(g.r), RetainAsPublished: g.sometimes("options", 2)}
	isShared := g.filter[0] == '$'
	if sub.NoLocal = !isShared && g.sometimes("options", 4); g.has("options") {
		sub.RetainHandling = byte(g.r.IntN(3))
	}
	if isShared {
		sub.ID = 9
	} else if g.has("identifiers") {
		sub.ID = pick[uint32](g.r, 0, 1, 1, 2)
	}
	g.add(Step{Kind: subscribes, Subscription: sub})
}

func (g *generator) unsubscribe() {
	g.add(Step{Kind: unsubscribes, Subscription: model.Subscription{Filter: g.filter}})
}

func (g *generator) publish() { g.publishTo(g.topic) }

func (g *generator) publishTo(topic string) {
	if g.sometimes("bursts", 4) {
		g.publishBurst(topic)
		return
	}
	for range pick(g.r, 1, 1, 2, 3) {
		g.sent++
		s := Step{Kind: publishes, Publish: model.Publish{Topic: topic, Payload: fmt.Sprint("m", g.sent), QoS: qos(g.r)}}
		p := &s.Publish
		p.Retain = g.has("retain") && !g.oneIn(4)
		if g.sometimes("message expiry", 10) {
			p.Expiry = pick(g.r, 2*time.Second, longExpiry)
		}
		if p.Retain && topic[0] != '$' && !g.HasQueue && g.oneIn(6) {
			p.Payload = ""
		} else if g.sometimes("large", 8) {
			s.Padding = pick(g.r, 17, 17, 70) << 10
		}
		if topic[0] == '$' {
			if p.HasDedupID = g.sometimes("dedup-id", 2); g.sometimes("delay", 10) {
				p.Delay = 2 * time.Second
			}
		}
		g.add(s)
	}
}

// publishBurst publishes messages that differ only in their payloads, which the broker routes
// together.
func (g *generator) publishBurst(topic string) {
	p := model.Publish{Topic: topic, QoS: byte(g.r.IntN(3))}
	for range 3 + g.r.IntN(5) {
		g.sent++
		p.Payload = fmt.Sprint("m", g.sent)
		g.add(Step{Kind: publishes, Publish: p, Padding: pick(g.r, 0, 0, 1000)})
	}
}

func (g *generator) chooseQueueSteps() {
	g.HasQueue, g.Partitions, g.MaxDepth = true, pick(g.r, 1, 1, 2), pick(g.r, 0, 10_000)
	g.groups = pick(g.r, groupNames[:1], groupNames[1:], groupNames, groupNames)
	g.Defaults = model.QueueSettings{Log: g.oneIn(2), MaxDeliveries: 5, Lease: 2 * time.Second, Backoff: 100 * time.Millisecond}
	if g.oneIn(3) {
		g.Defaults.MaxAge = time.Second
	}
	g.Queue, g.MaxBytes = g.chooseQueueSettings(), pick(g.r, 0, 1<<30)
	publish := g.publishToQueue
	inGroup := func(kind stepKind) func() {
		return func() {
			g.add(Step{Kind: kind, Name: pick(g.r, g.groups...), Position: pick(g.r, "earliest", "time:1999-01-01T00:00:00Z")})
		}
	}
	configure := func() { g.add(Step{Kind: configureQueue, Queue: g.chooseQueueSettings()}) }
	if g.oneIn(2) { // leave out most ordinary messages
		g.choices = slices.Clone(g.choices[4:])
	}
	g.choices = append(g.choices, publish, publish, publish, publish, publish, g.joinQueue)
	g.offer(&g.choices, 1, func() { g.add(Step{Kind: unsubscribes, Subscription: g.chooseQueueSubscription()}) })
	g.offer(&g.choices, 4, func() {
		g.add(Step{Kind: responds, Result: pick(g.r, model.Failed, model.Failed, model.Poisoned, model.Acknowledged)})
	})
	g.offer(&g.commands, 1, g.step(purgeQueue))
	g.offer(&g.commands, 2, inGroup(seekEarliest))
	g.offer(&g.commands, 1, inGroup(pick(g.r, seekLatest, deleteGroup)))
	g.offer(&g.commands, 2, g.step(redrive))
	g.offer(&g.commands, 1, configure)
	g.offer(&g.commands, 1, func() { g.step(pick(g.r, pauseQueue, resumeQueue, resumeQueue))() })
	g.offer(&g.commands, 1, func() {
		g.add(Step{Kind: deleteQueue, Gap: pick(g.r, 20*time.Millisecond, untilIdle)})
		pick(g.r, configure, configure, publish)()
	})
	g.choices = append(g.choices, g.commands...)
	if !g.oneIn(4) {
		g.Steps = append(g.Steps, readDeadLetters)
		if g.oneIn(5) {
			g.Steps[0].Gap = untilIdle
			g.Steps = append(g.Steps, Step{Kind: disconnects, Client: deadLetterReader})
		}
	}
}

func (g *generator) publishToQueue() {
	if g.Sequence.Clients[g.client].Tenant == "" {
		g.publishTo(pick(g.r, queueTopics...))
	}
}

// readDeadLetters is the step with which deadLetterReader subscribes.
var readDeadLetters = Step{Kind: subscribes, Client: deadLetterReader, Subscription: model.Subscription{Filter: model.DeadLetters + "/#", QoS: 1}}

func (g *generator) chooseQueueSettings() model.QueueSettings {
	s := g.Defaults
	s.MaxAge, s.MaxDeliveries, s.Backoff = 0, pick(g.r, 2, 3), pick(g.r, 100*time.Millisecond, 100*time.Millisecond, 4*time.Second)
	s.KeyOrdered = g.has("key order") && !g.oneIn(3)
	if g.has("capture") {
		s.Capture = pick(g.r, "t/#", "t/#", "t/a", "")
	}
	return s
}

// groupFilter returns the filter with which clients join a consumer group.
func groupFilter(group string) string {
	if group == groupNames[0] {
		return model.QueueTopic + "/#"
	}
	return "$share/" + group + "/" + model.QueueTopic + "/#"
}

// chooseQueueSubscription returns a subscription to the stream, or to the client's own group. Each
// client uses only one group, because a delivery does not tell the model which group it is for.
func (g *generator) chooseQueueSubscription() model.Subscription {
	sub := model.Subscription{Filter: groupFilter(g.groups[g.client%len(g.groups)]), QoS: pick[byte](g.r, 1, 1, 2)}
	if g.sometimes("stream", 2) {
		sub.Filter = model.StreamTopic + "/#"
	}
	if sub.Filter == groupFilter(groupNames[1]) && g.has("group filters") && !g.sometimes("changing filters", 2) {
		sub.Filter = narrowFilter
	}
	return sub
}

// narrowFilter joins the second group, and selects only some messages.
var narrowFilter = strings.TrimSuffix(groupFilter(groupNames[1]), "#") + "a"

func (g *generator) joinQueue() {
	if g.Sequence.Clients[g.client].Tenant == "" {
		g.add(Step{Kind: subscribes, Subscription: g.chooseQueueSubscription()})
	}
}

// harmlessRequests are API requests that must not change what clients receive. Each has a method, a
// path and optionally a body.
var harmlessRequests = []string{
	"GET overview", "GET clients", "GET clients?connected=false", "GET clients?topic=t/a&waiting=1", "GET sessions", "GET subscriptions", "GET subscriptions?topic=t/a",
	"GET clients/{client}", "GET clients/{client}/connections", "GET refusals", "GET retained", "GET retained/messages?filter=%23", "GET tenants", "GET usage",
	"GET busiest?seconds=1&by=clients", "GET busiest?seconds=1&by=topics", "GET cluster/check/retained",
	"GET queues", "GET queues/jobs", "GET queues/jobs/groups", "GET queues/jobs/partitions", "GET queues/jobs/messages", "GET queues/jobs.dlq/messages",
	`POST traces {"topic":"#"}`, `POST traces {"client":"{client}"}`, "POST access/invalidate",
}

// historyRequests are like harmlessRequests, for a cluster with a message history.
var historyRequests = []string{"GET history/messages?filter=%23", "GET history/retained?filter=%23", "DELETE history/messages?filter=t/a"}

func (g *generator) chooseOperatorSteps() {
	if g.has("retain") {
		g.choices = append(g.choices, g.step(checkRetained))
		g.offer(&g.choices, 1, func() { g.add(Step{Kind: clearRetained, Name: pick(g.r, "t/a", "#")}) })
	}
	if g.hasTenant() {
		g.choices = append(g.choices, g.step(pick(g.r, deleteTenant, deleteTenant, suspendTenant)))
	} else if g.oneIn(8) {
		g.choices = append(g.choices, g.step(purgeClient))
	} else if !g.Standalone && !g.AsksService && g.oneIn(4) {
		g.choices = append(g.choices, slices.Repeat([]func(){func() {
			s := Step{Kind: setRules}
			if !g.oneIn(3) {
				s.Denial = model.Denial{Client: g.Sequence.Clients[g.client].Name, Action: pick(g.r, "publish", "receive"), Topic: g.topic}
			}
			g.add(s)
		}}, 2)...)
	} else if !g.Standalone && g.oneIn(3) { // a rollback would also undo a change of the rules
		g.chooseSettingsSteps()
	}
	g.offer(&g.choices, 1, func() { g.step(pick(g.r, deleteSession, kickClient))() })
	g.offer(&g.choices, 2, func() { g.add(Step{Kind: callAPI, Name: pick(g.r, harmlessRequests...)}) })
	g.offer(&g.choices, 2, func() { g.add(Step{Kind: makeMistake, Name: pick(g.r, slices.Sorted(maps.Keys(mistakes))...)}) })
	g.offer(&g.choices, 1, func() {
		g.sent++
		p := model.Publish{Topic: g.topic, Payload: fmt.Sprint("m", g.sent), QoS: 1, Retain: g.has("retain")}
		if g.HasQueue && g.oneIn(2) {
			p.Topic, p.Retain = pick(g.r, queueTopics...), false
		}
		g.add(Step{Kind: publishToAPI, Publish: p})
	})
	if g.History {
		g.choices = append(g.choices, func() { g.add(Step{Kind: callAPI, Name: pick(g.r, historyRequests...)}) })
	}
	if !slices.Contains(g.filters, "#") && g.oneIn(4) { // # matches the imported topics
		g.choices = append(g.choices, g.step(importSessions))
	}
	if !slices.Contains(g.filters, "#") && g.oneIn(6) {
		g.choices = append(g.choices, g.step(matchManyFilters))
	}
	if g.oneIn(4) {
		g.add(Step{Kind: watchEvents})
	}
}

func (g *generator) chooseFaults() {
	fault := func(kinds ...faultKind) func() {
		return func() {
			f := Fault{Kind: pick(g.r, kinds...), From: g.r.IntN(g.Nodes), By: pick[time.Duration](g.r, 20, 80, 300) * time.Millisecond}
			f.To, f.For = (f.From+1+g.r.IntN(2))%g.Nodes, pick[time.Duration](g.r, 100, 1500, 1500, 6000)*time.Millisecond
			g.add(Step{Kind: injectFault, Fault: f})
		}
	}
	g.faults = []func(){fault(kill, restart)}
	if g.Nodes == 1 {
		g.offer(&g.faults, 1, fault(slowDisk, freeze))
		return
	}
	g.offer(&g.faults, 1, fault(killAll, rolling, slowDisk))
	g.offer(&g.faults, 2, fault(cutNode, cutNode, cutLink, oneWay, lossy))
	g.offer(&g.faults, 3, fault(freeze, freeze, unplug))
	g.offer(&g.faults, 2, g.step(drainNode))
	g.offer(&g.faults, 3, func() { g.step(pick(g.r, loseNode, loseNode, loseNode, stopNode, startNode, replaceNode))() })
	if g.oneIn(2) { // a slow link widens the races of the faults that follow it
		g.faults = append(g.faults, slices.Repeat([]func(){fault(slow)}, len(g.faults)/2+1)...)
	}
}
