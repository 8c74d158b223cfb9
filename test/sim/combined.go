package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// PlannedQueue is a declared durable queue with one partition.
type PlannedQueue struct {
	Name     string
	Capture  []string // topic filters, each a topic name or a prefix followed by "#"
	MaxDepth int      // queue depth above which publishes are rejected; 0 means no limit
}

const (
	// maxQueuePayload is max_message_size of every planned queue, in bytes.
	maxQueuePayload = 4096
	// oversizedPayload is the size of a payload that every planned queue rejects, in bytes.
	oversizedPayload = maxQueuePayload + 1000
)

// stores reports whether the queue stores the messages that are published to topic.
func (q *PlannedQueue) stores(topic string) bool {
	for _, filter := range q.Capture {
		if matchTopic(filter, topic) {
			return true
		}
	}
	return topic == "$queue/"+q.Name
}

// matchTopic reports whether topic matches filter, which is either a topic name or a prefix
// followed by "#".
func matchTopic(filter, topic string) bool {
	prefix, wildcard := strings.CutSuffix(filter, "#")
	return filter == topic || wildcard && strings.HasPrefix(topic, prefix)
}

// combiner builds the plans for seeds from firstCombinedSeed upward. It enables each feature
// independently, so that a run of many seeds covers the interactions between features.
type combiner struct {
	*Plan
	r *rand.Rand
}

// combineFeatures returns the plan for a seed that is at least firstCombinedSeed.
func combineFeatures(seed uint64) *Plan {
	c := combiner{&Plan{Seed: seed}, rand.New(rand.NewPCG(seed, 8))}
	c.Nodes = pick(c.r, 1, 1, 1, 3, 3, 3, 3, 3, 3, 5)
	if seed >= firstRaceSeed {
		c.Nodes = pick(c.r, 1, 3, 3, 3, 3, 5)
	} else if seed >= firstDamageSeed {
		c.Nodes = pick(c.r, 3, 3, 3, 5)
	} else if seed >= firstDoubleFailureSeed {
		c.Nodes, c.Replicas = 5, pick(c.r, 3, 5, 5)
	}
	c.Standalone = c.Nodes == 1 && !c.oneIn(4)
	c.Length = c.between(15*time.Second, 50*time.Second)
	c.SegmentSize = pick[int64](c.r, 256<<10, 1<<20)
	if c.oneIn(2) {
		c.addQueues()
	}
	c.addPublishers()
	c.addSubscribers()
	if c.oneIn(2) {
		c.addReplay()
	}
	if c.oneIn(2) {
		c.addRetained()
	}
	if c.oneIn(3) {
		c.addWills()
	}
	c.addOutages()
	if c.Nodes > 1 && c.oneIn(3) {
		c.addShortPartitions()
	}
	if c.oneIn(2) {
		c.addDiskPressure()
	}
	for range pick(c.r, 0, 0, 1, 3) {
		c.Faults = append(c.Faults, c.newFault(reload, 0))
	}
	if firstDamageSeed <= seed && seed < firstAccessSeed {
		c.addDamage()
	}
	if firstDoubleFailureSeed <= seed && seed < firstDamageSeed {
		c.Faults = append(c.Faults, c.newFault(pick(c.r, killPair, cutPair), c.between(time.Second, 25*time.Second)))
	} else if c.Nodes == 5 {
		c.separateOutages()
	}
	if firstAccessSeed <= seed && seed < firstRaceSeed {
		c.addDemotedUsers()
	}
	if c.Nodes > 1 {
		c.limitLoad(pick(c.r, 15, 15, 30, 30, 30, 60, 60, 150.0))
	}
	if seed >= firstRaceSeed {
		c.addRaces()
	}
	c.captureWills()
	if c.oneIn(2) {
		c.addVisitors()
	}
	return c.Plan
}

// presenceQueue captures the wills of presence clients, and the events of their disconnects.
const presenceQueue = "presence"

// captureWills adds presenceQueue and its consumer to a plan that has presence clients.
func (c combiner) captureWills() {
	capture := []string{"is/#"}
	for _, p := range c.Clients {
		if p.Role == presenceClient {
			capture = append(capture, "$events/clients/"+p.Name+"/disconnected")
		}
	}
	if len(capture) > 1 {
		c.Queues = append(c.Queues, PlannedQueue{Name: presenceQueue, Capture: capture})
		c.addClient("consumer", PlannedClient{Role: consumer, QoS: 1, Topic: "$queue/" + presenceQueue})
	}
}

// limitLoad slows the publishers down until they cause about the given number of Raft proposals per
// second. Proposals account for most of the CPU time of a run.
func (c combiner) limitLoad(most float64) {
	var load float64
	for _, p := range c.Clients {
		if p.Role != publisher {
			continue
		}
		proposals := 1
		if p.Persistent && p.QoS == 2 {
			proposals += 3
		}
		for _, to := range c.Clients {
			if to.Role == consumer && c.isStored(p.Topic) || to.Persistent && to.Role != publisher && to.subscribesTo(&publishedMessage{topic: p.Topic}) {
				proposals += int(min(p.QoS, to.QoS))
			}
		}
		load += float64(proposals*max(p.Burst, 1)) / p.Interval.Seconds()
	}
	for i := range c.Clients {
		if p := &c.Clients[i]; p.Role == publisher && load > most {
			p.Interval = min(time.Duration(float64(p.Interval)*load/most).Truncate(time.Millisecond), 2*time.Second)
		}
	}
}

func pick[T any](r *rand.Rand, among ...T) T { return among[r.IntN(len(among))] }

func (c combiner) oneIn(n int) bool { return c.r.IntN(n) == 0 }

// between returns a random duration in [least, most), truncated to milliseconds.
func (c combiner) between(least, limit time.Duration) time.Duration {
	return (least + time.Duration(c.r.Int64N(int64(limit-least)))).Truncate(time.Millisecond)
}

// addClient adds a client at a random node. Its name is kind followed by a number.
func (c combiner) addClient(kind string, one PlannedClient) {
	one.Name, one.Node = fmt.Sprint(kind, len(c.Clients)+1), c.r.IntN(c.Nodes)
	if one.Role == retainedWriter || one.Role == presenceClient {
		one.Topic += one.Name
	}
	c.Clients = append(c.Clients, one)
}

// newFault returns a fault at a random time and node.
func (c combiner) newFault(kind faultKind, duration time.Duration) Fault {
	f := Fault{Kind: kind, At: warmupTime + c.between(0, c.Length), For: duration, From: c.r.IntN(c.Nodes)}
	f.By = c.between(time.Millisecond, 500*time.Millisecond)
	if kind == setDate {
		f.By = time.Duration(c.r.IntN(48)-24) * time.Hour
	}
	if c.Nodes > 1 {
		f.To = (f.From + 1 + c.r.IntN(c.Nodes-1)) % c.Nodes
	}
	return f
}

// addQueues adds one or both of the following queues: a queue that fills up while its consumers
// stall, and a queue without a depth limit. Both store the topic t/0, so one queue can reject a
// message that the other has space for.
func (c combiner) addQueues() {
	which := c.r.IntN(4)
	if which > 0 {
		c.Queues = append(c.Queues, PlannedQueue{Name: "work", Capture: []string{"t/0", "kept/#"}, MaxDepth: 5 + c.r.IntN(30)})
		for range 1 + c.r.IntN(2) {
			c.Faults = append(c.Faults, c.newFault(stalledConsumers, c.between(2*time.Second, 20*time.Second)))
		}
	}
	if which < 2 {
		c.Queues = append(c.Queues, PlannedQueue{Name: "audit", Capture: []string{"t/#"}})
	}
	for _, q := range c.Queues {
		for range 1 + c.r.IntN(2) {
			c.addClient("consumer", PlannedClient{Role: consumer, QoS: 1, Topic: "$queue/" + q.Name})
		}
	}
}

func (c combiner) addPublishers() {
	slowest := pick(c.r, 100*time.Millisecond, 400*time.Millisecond, time.Second, time.Second)
	for range 2 + c.r.IntN(3) {
		one := PlannedClient{
			Role: publisher, QoS: pick[byte](c.r, 0, 1, 1, 1, 1, 2, 2, 2), Topic: fmt.Sprint("t/", c.r.IntN(topics)), Size: pick(c.r, 10, 10, 2000),
			Interval: c.between(slowest/3, slowest), Persistent: c.oneIn(2), V311: c.oneIn(3), Window: pick(c.r, 1, 8, 64),
		}
		one.Retries = !one.Persistent && one.QoS == 1 && !c.oneIn(4)
		if len(c.Queues) > 0 && c.oneIn(6) {
			one.Topic = "$queue/" + pick(c.r, c.Queues...).Name
		}
		if one.QoS > 0 && c.isStored(one.Topic) && c.oneIn(4) {
			one.OversizedEvery = 10 + c.r.IntN(30)
		}
		if c.oneIn(4) {
			one.Burst = 2 + c.r.IntN(4)
			one.Interval = min(one.Interval*time.Duration(one.Burst), time.Second)
		}
		c.addClient("publisher", one)
	}
}

// addSubscribers adds clean, persistent and shared subscriptions to the same two topics.
func (c combiner) addSubscribers() {
	subscription := func(kept bool) PlannedClient {
		return PlannedClient{Role: subscriber, QoS: 1 + byte(c.r.IntN(2)), Topic: filter(c.r), Persistent: kept, V311: c.oneIn(4)}
	}
	for range 1 + c.r.IntN(2) {
		c.addClient("subscriber", withReconnects(c.r, 4, subscription(false)))
	}
	for range pick(c.r, 0, 1, 2, 4) {
		c.addClient("persistent", withReconnects(c.r, 2, subscription(true)))
	}
	for range pick(c.r, 0, 1, 3) {
		one := subscription(true)
		one.OnlineFor, one.OfflineFor = c.between(100*time.Millisecond, 3*time.Second), c.between(10*time.Second, 90*time.Second)
		c.addClient("offline", one)
	}
	for g := range c.r.IntN(3) {
		kept, topic := c.oneIn(2), fmt.Sprintf("$share/group%d/%s", g+1, filter(c.r))
		for range 1 + c.r.IntN(3) {
			c.addClient("member", withReconnects(c.r, 2, PlannedClient{Role: member, QoS: 1 + byte(c.r.IntN(2)), Topic: topic, Persistent: kept}))
		}
	}
}

// addReplay adds subscribers that replay the history slowly enough for faults to interrupt them,
// and one subscriber that reads the whole history at the end.
func (c combiner) addReplay() {
	c.History, c.HistoryRate = true, pick(c.r, 0, 0, 1024)
	for range 1 + c.r.IntN(3) {
		one := PlannedClient{
			Role: subscriber, QoS: 1 + byte(c.r.IntN(2)), Topic: filter(c.r), Persistent: !c.oneIn(3), V311: c.oneIn(4), Replay: true,
			ConnectDelay: warmupTime + c.between(0, c.Length), Interval: pick(c.r, 0, 50*time.Millisecond, 500*time.Millisecond), Window: pick(c.r, 1, 4),
		}
		if c.oneIn(2) {
			one.OnlineFor, one.OfflineFor, one.Abrupt = c.between(100*time.Millisecond, 5*time.Second), c.between(time.Second, 10*time.Second), c.oneIn(2)
		}
		c.addClient("replayer", one)
	}
	c.addClient("latecomer", PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", Replay: true, ConnectDelay: warmupTime + c.Length})
}

func (c combiner) addRetained() {
	for range 1 + c.r.IntN(2) {
		one := PlannedClient{Role: retainedWriter, QoS: 1 + byte(c.r.IntN(2)), Topic: "kept/", Interval: c.between(200*time.Millisecond, time.Second)}
		if c.oneIn(2) {
			one.OnlineFor = c.between(time.Second, c.Length)
		}
		c.addClient("writer", one)
	}
	c.addClient("reader", withReconnects(c.r, 1, PlannedClient{Role: subscriber, QoS: 1, Topic: "kept/#"}))
}

func (c combiner) addWills() {
	qos := 1 + byte(c.r.IntN(2))
	for range 1 + c.r.IntN(3) {
		one := withReconnects(c.r, 2, PlannedClient{Role: presenceClient, QoS: qos, Topic: "is/", Persistent: c.oneIn(2)})
		if c.oneIn(2) {
			one.OfflineFor = willTimeout + time.Second
		}
		c.addClient("friend", one)
	}
	c.addClient("watcher", PlannedClient{Role: subscriber, QoS: qos, Topic: "is/#"})
	c.addClient("watcher", PlannedClient{Role: subscriber, QoS: qos, Topic: "is/#", Persistent: true})
}

// addOutages adds faults of nodes, links, disks and clocks.
func (c combiner) addOutages() {
	for range c.r.IntN(4) {
		kind := faultKind(c.r.IntN(int(numRandomKinds)))
		if c.Nodes == 1 {
			kind = pick(c.r, killAll, killAll, rolling, slowDisk, badDisk, setDate)
		}
		longest := pick(c.r, 100*time.Millisecond, 500*time.Millisecond, 2*time.Second, 6*time.Second, 20*time.Second)
		c.Faults = append(c.Faults, c.newFault(kind, c.between(longest/3, longest)))
	}
}

// addShortPartitions adds network partitions that last just long enough for sessions to move to
// other nodes. It also adds persistent subscribers in several shards, and a publisher with many
// messages in flight during each partition.
func (c combiner) addShortPartitions() {
	node := c.r.IntN(c.Nodes)
	for range 2 + c.r.IntN(4) {
		f := c.newFault(pick(c.r, cutNode, cutNode, cutNode, oneWay), c.between(200*time.Millisecond, 1500*time.Millisecond))
		f.From, f.To = node, (node+1)%c.Nodes
		c.Faults = append(c.Faults, f)
	}
	for range 5 {
		c.addClient("persistent", PlannedClient{Role: subscriber, QoS: 1 + byte(c.r.IntN(2)), Topic: "t/2", Persistent: true})
	}
	one := PlannedClient{Role: publisher, QoS: pick[byte](c.r, 1, 1, 1, 2), Topic: "t/2", Size: 10, Interval: 2 * time.Second, Surges: true, Persistent: c.oneIn(2), Window: 64}
	one.Retries = !one.Persistent && one.QoS == 1
	c.addClient("publisher", one)
	c.Clients[len(c.Clients)-1].Node = node
}

// addDiskPressure adds faults in which a disk is low on space or full. The node often restarts soon
// afterwards, which exposes messages that it acknowledged but kept only in memory.
func (c combiner) addDiskPressure() {
	for range 1 + c.r.IntN(2) {
		f := c.newFault(pick(c.r, lowDisk, lowDisk, fullDisk), c.between(2*time.Second, 20*time.Second))
		c.Faults = append(c.Faults, f)
		if c.Nodes > 1 && c.oneIn(3) {
			second := f
			second.From = f.To
			c.Faults = append(c.Faults, second)
		}
		if c.oneIn(2) {
			end := c.newFault(pick(c.r, kill, restart), c.between(0, 2*time.Second))
			end.From, end.At = f.From, f.At+f.For+c.between(-2*time.Second, 6*time.Second)
			c.Faults = append(c.Faults, end)
		}
	}
}

// separateOutages delays node and link faults so that they do not overlap. With the default of
// three replicas, a five-node cluster tolerates only one outage at a time. Faults that would
// start long after the last publish are removed.
func (c combiner) separateOutages() {
	slices.SortStableFunc(c.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	var free time.Duration
	for i := range c.Faults {
		if f := &c.Faults[i]; f.disrupts() {
			f.At = max(f.At, free)
			free = f.At + f.For + answerTime
		}
	}
	c.Faults = slices.DeleteFunc(c.Faults, func(f Fault) bool { return f.At > 2*c.Length })
}

// isStored reports whether any queue stores the messages that are published to topic.
func (p *Plan) isStored(topic string) bool {
	return slices.ContainsFunc(p.Queues, func(q PlannedQueue) bool { return q.stores(topic) })
}

// hasDefaults reports whether the nodes keep their default limits.
func (p *Plan) hasDefaults() bool { return p.Keeping != nil || p.Overload != nil || p.Disaster != nil }

// listSettings returns the settings that the plan applies to every node, as KEY=VALUE.
func (p *Plan) listSettings() []string {
	if p.hasDefaults() {
		return nil
	}
	// Set history.max_bytes explicitly. Its default depends on the capacity of the disk, and some
	// faults change that capacity.
	settings := []string{fmt.Sprint("history.enabled=", p.History), "history.max_bytes=1GiB"}
	if p.hasUsers() {
		settings = append(settings, "access.anonymous=true")
	}
	if p.Presence {
		settings = append(settings, "presence.enabled=true", "queues.declared."+statusQueue+".capture=$presence/#", "queues.declared."+statusQueue+".max_deliveries=0")
	}
	if p.Replicas > 0 {
		settings = append(settings, fmt.Sprint("cluster.replication_factor=", p.Replicas))
	}
	if p.Scrub {
		settings = append(settings, fmt.Sprint("storage.scrub_interval=", scrubInterval))
	}
	if p.HistoryRate > 0 {
		settings = append(settings, fmt.Sprint("history.max_rate=", p.HistoryRate))
	}
	for _, q := range p.Queues {
		key := "queues.declared." + q.Name
		settings = append(settings, key+".capture="+strings.Join(q.Capture, ","), fmt.Sprint(key, ".max_depth=", q.MaxDepth),
			fmt.Sprint(key, ".max_message_size=", maxQueuePayload), key+".max_deliveries=0")
	}
	return settings
}
