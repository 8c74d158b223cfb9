package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Plan describes one simulation: its nodes, clients and faults. Make derives a plan from a seed,
// and Smaller shrinks a failing one.
type Plan struct {
	Seed    uint64
	Nodes   int
	Length  time.Duration // length of the period in which faults start
	Clients []PlannedClient
	Faults  []Fault
	// Sequence, if it is not nil, replaces the clients and faults, and the model checks the run.
	Sequence *Sequence
	// Fills, if there are any, replace the clients and faults, and run on small disks.
	Fills []Fill
	// Liveness, if it is not nil, replaces the clients and faults.
	Liveness *Liveness
	// Keeping, if it is not nil, replaces the clients and faults, and runs with default settings.
	Keeping *Keeping
	// Overload, if it is not nil, replaces the clients and faults, and makes work take time.
	Overload *Overload
	// Disaster, if it is not nil, replaces the clients and faults, and promotes a standby.
	Disaster *Disaster

	History     bool // enables message history
	HistoryRate int  // history.max_rate in bytes per second; 0 means the default
	Presence    bool // enables the retained statuses of clients, and adds their observers
	Queues      []PlannedQueue
	Standalone  bool     // run a single node with clustering disabled
	Replicas    int      // cluster.replication_factor; 0 means the default
	SegmentSize int64    // log segment size in bytes; 0 means 1 MiB
	Settings    []string // further settings of all nodes, as KEY=VALUE
	Scrub       bool     // nodes scrub their data every scrubInterval
	SmallTurns  bool     // see node.WithSmallTurns
	SpreadFrom  int64    // see node.WithSpreadFrom

	fakeSync    bool         // disks report a successful sync without persisting the data
	leftBytes   int64        // payload bytes that script or plant stores and does not consume
	script      func(*World) // runs in addition to the planned clients
	plant       func(*World) // alters the recorded events before the checks, to test the checker
	plantStatus func(*World) // like plant, for checkStatuses
}

// PlannedClient describes a simulated client and its behavior.
type PlannedClient struct {
	Name  string
	Role  clientRole
	Node  int // preferred node; the client tries the others if it is unreachable
	QoS   byte
	Topic string // topic name, or topic filter for a receiver

	Interval   time.Duration // interval between messages
	Size       int           // payload size in bytes
	Persistent bool          // the client uses a persistent session
	OnlineFor  time.Duration // time until the client disconnects; 0 means never
	OfflineFor time.Duration // time that the client stays offline before it reconnects
	Abrupt     bool          // the client closes its connection without DISCONNECT

	NewIDs bool // a presence client takes a new client ID for each connection
	V311   bool // the client uses MQTT 3.1.1 instead of 5.0
	// Window limits the unacknowledged messages of a publisher or an MQTT 5.0 subscriber; 0 means
	// the broker's limit.
	Window         int
	Burst          int           // messages that a publisher sends at a time; 0 means 1
	Surges         bool          // the publisher speeds up to surgePace during short link faults
	Retries        bool          // a publisher with a clean session resends unanswered messages
	OversizedEvery int           // every nth message is too large for the queues; 0 means none
	Replay         bool          // the subscription first replays the whole message history
	ConnectDelay   time.Duration // delay of a subscriber's first connection
}

type clientRole byte

const (
	publisher clientRole = iota
	subscriber
	member         // member of a shared subscription group
	retainedWriter // publishes retained messages
	presenceClient // publishes a retained online message and has a will message
	consumer       // consumes from a queue
	demotedUser    // publishes as a user that loses the permission after OnlineFor
	visitor        // only connects and disconnects; see runVisitor
	racer          // subscribes while a retained message is published; see runRacer
)

// topics is the number of topics that publishers choose from.
const topics = 2

// Make returns the plan for a seed.
func Make(seed uint64) *Plan {
	if seed >= firstSpreadSeed {
		return planSpread(seed)
	}
	if seed >= firstFileSeed {
		return generateFileSequence(seed)
	}
	if seed >= firstSequenceSeed {
		return generateSequence(seed)
	}
	if seed >= firstDisasterSeed {
		return planDisaster(seed)
	}
	if seed >= firstOverloadSeed {
		return planOverload(seed)
	}
	if seed >= firstKeptSeed {
		return planKeeping(seed)
	}
	if seed >= firstLivenessSeed {
		return planLiveness(seed)
	}
	if seed >= firstSpaceSeed {
		return planFills(seed)
	}
	if seed >= firstCombinedSeed {
		return combineFeatures(seed)
	}
	r := rand.New(rand.NewPCG(seed, 7))
	p := &Plan{Seed: seed, Nodes: 3, Length: time.Duration(10+r.IntN(50)) * time.Second}
	add := func(name string, one PlannedClient) {
		one.Name, one.Node = name, r.IntN(p.Nodes)
		p.Clients = append(p.Clients, one)
	}
	for i := range 2 + r.IntN(3) {
		one := PlannedClient{Role: publisher, QoS: qos(r), Topic: fmt.Sprint("t/", r.IntN(topics)), Interval: time.Duration(10+r.IntN(200)) * time.Millisecond, Size: 10, Persistent: r.IntN(3) == 0}
		if r.IntN(3) == 0 {
			one.Size = 2000
		}
		add(fmt.Sprint("publisher", i+1), one)
	}
	for i := range 1 + r.IntN(3) {
		add(fmt.Sprint("subscriber", i+1), withReconnects(r, 4, PlannedClient{Role: subscriber, QoS: 1 + byte(r.IntN(2)), Topic: filter(r)}))
	}
	for i := range r.IntN(3) {
		add(fmt.Sprint("kept", i+1), withReconnects(r, 2, PlannedClient{Role: subscriber, QoS: 1 + byte(r.IntN(2)), Topic: filter(r), Persistent: true}))
	}
	for g := range r.IntN(3) {
		kept, topic := r.IntN(2) == 0, filter(r)
		for i := range 2 + r.IntN(2) {
			add(fmt.Sprintf("group%d-%d", g+1, i+1), withReconnects(r, 2, PlannedClient{Role: member, QoS: 1 + byte(r.IntN(2)), Topic: fmt.Sprintf("$share/group%d/%s", g+1, topic), Persistent: kept}))
		}
	}
	for i := range r.IntN(3) {
		name := fmt.Sprint("writer", i+1)
		one := PlannedClient{Role: retainedWriter, QoS: 1, Topic: "kept/" + name, Interval: time.Duration(50+r.IntN(1000)) * time.Millisecond}
		if r.IntN(2) == 0 {
			one.OnlineFor = time.Duration(r.Int64N(int64(p.Length)))
		}
		add(name, one)
	}
	for i := range r.IntN(3) {
		name := fmt.Sprint("friend", i+1)
		add(name, withReconnects(r, 2, PlannedClient{Role: presenceClient, QoS: 1, Topic: "is/" + name}))
	}
	if r.IntN(2) == 0 {
		add("reader", withReconnects(r, 1, PlannedClient{Role: subscriber, QoS: 1, Topic: "kept/#"}))
	}
	add("watcher", PlannedClient{Role: subscriber, QoS: 1, Topic: "is/#"})
	for range r.IntN(6) {
		p.Faults = append(p.Faults, randomFault(r, p))
	}
	if seed >= firstExtraClientsSeed {
		p.addExtraClients(r, add)
	}
	if seed >= firstSlowPublisherSeed {
		p.slowPublishers(r)
	}
	if seed >= firstMajorityRestartSeed {
		p.addMajorityRestart(r)
	}
	if firstLongLinkFaultSeed <= seed && seed < firstBadLinkRestartSeed {
		p.addLongLinkFaults(r)
	}
	if seed >= firstBadLinkRestartSeed {
		p.addBadLinkRestart(r)
	}
	return p
}

// Each constant is the lowest seed whose plan can include the feature that the constant names. A
// new feature must not change the plans of lower seeds, because some of those plans are regression
// tests.
const (
	firstExtraClientsSeed    = 10_000_000
	firstSlowPublisherSeed   = 20_000_000
	firstMajorityRestartSeed = 30_000_000
	firstLongLinkFaultSeed   = 40_000_000
	firstBadLinkRestartSeed  = 50_000_000
	firstCombinedSeed        = 60_000_000
	firstDoubleFailureSeed   = 70_000_000
	firstDamageSeed          = 80_000_000
	firstAccessSeed          = 90_000_000
	firstRaceSeed            = 100_000_000
	firstSpaceSeed           = 110_000_000
	firstLivenessSeed        = 120_000_000
	firstKeptSeed            = 130_000_000
	firstOverloadSeed        = 140_000_000
	firstDisasterSeed        = 150_000_000
	firstSequenceSeed        = 200_000_000
	firstExplainSeed         = 272_000_000
	firstFileSeed            = 300_000_000
	firstSpreadSeed          = 1_000_000_000
)

// addBadLinkRestart adds faults on both links of one node, and restarts a node at about the same
// time. The two nodes may be the same. The restarted node then has no information about the peers
// that it cannot reach.
//
// It also gives more publishers a persistent session, so that their sessions can move to the
// restarted node, and raises will messages to QoS 2.
func (p *Plan) addBadLinkRestart(r *rand.Rand) {
	ends := randomFaultOf(r, p, kill, restart)
	ends.For = time.Duration(r.Int64N(int64(8 * time.Second)))
	at := r.IntN(p.Nodes)
	for i := range 2 {
		f := randomFaultOf(r, p, lossy, lossy, lossy, flapping, cutLink, oneWay)
		f.From, f.To = at, (at+1+i)%p.Nodes
		f.At = max(warmupTime, ends.At+time.Duration(r.IntN(6000)-4000)*time.Millisecond)
		f.For = ends.For + time.Duration(2+r.IntN(12))*time.Second
		p.Faults = append(p.Faults, f)
	}
	p.Faults = append(p.Faults, ends)
	for i := range p.Clients {
		switch one := &p.Clients[i]; {
		case one.Role == publisher:
			one.Persistent = one.Persistent || r.IntN(2) == 0
		case one.Role == presenceClient, one.Topic == "is/#":
			one.QoS = 2
		}
	}
}

// addLongLinkFaults adds two or three long, overlapping link faults. They test links that fail
// right after they are established. That takes several simultaneous faults, and randomly timed
// faults rarely overlap.
func (p *Plan) addLongLinkFaults(r *rand.Rand) {
	for range 2 + r.IntN(2) {
		f := randomFaultOf(r, p, lossy, lossy, slow, slow, flapping, cutLink, oneWay, smallOnly)
		f.At, f.For = warmupTime+(f.At-warmupTime)/2, p.Length/2
		p.Faults = append(p.Faults, f)
	}
}

// addMajorityRestart adds a majorityRestart fault to one plan in four: all nodes lose power, and
// one stays down until the others are ready. Restarting all nodes together would hide a dependency
// on one particular node.
func (p *Plan) addMajorityRestart(r *rand.Rand) {
	if r.IntN(4) == 0 {
		f := randomFault(r, p)
		f.Kind = majorityRestart
		p.Faults = append(p.Faults, f)
	}
}

// slowPublishers makes two changes to the plan:
//
//   - In seven of eight plans, it slows the publishers down, so that faults also hit idle logs.
//     This also doubles the number of faults that can be tested in a given time, because messages
//     dominate the cost of a run.
//   - It gives each presence client a persistent session with a probability of one half.
func (p *Plan) slowPublishers(r *rand.Rand) {
	slower := []time.Duration{1, 4, 8, 16, 16, 16, 32, 32}[r.IntN(8)]
	for i := range p.Clients {
		switch one := &p.Clients[i]; one.Role {
		case presenceClient:
			one.Persistent = r.IntN(2) == 0
		case publisher:
			// Cap the interval. checkAnswers reports a violation of ruleAnswer if a publisher has
			// received no acknowledgement for answerTime, even if it sent nothing.
			one.Interval = min(one.Interval*slower, answerTime/2)
		}
	}
}

// addExtraClients adds the clients with the strongest guarantees under node failures: persistent
// sessions that subscribe to will messages, and a persistent shared subscription group that must
// receive each message exactly once.
func (p *Plan) addExtraClients(r *rand.Rand, add func(name string, one PlannedClient)) {
	p.History = r.IntN(2) == 0
	for i := range 3 {
		name := fmt.Sprint("resident", i+1)
		one := withReconnects(r, 2, PlannedClient{Role: presenceClient, QoS: 1, Topic: "is/" + name})
		one.OfflineFor = willTimeout + time.Second
		add(name, one)
		add(fmt.Sprint("mourner", i+1), PlannedClient{Role: subscriber, QoS: 1, Topic: "is/#", Persistent: true})
	}
	if r.IntN(2) == 0 {
		return
	}
	for i := range 3 {
		add(fmt.Sprint("exact", i+1), PlannedClient{Role: publisher, QoS: 2, Topic: "e/0", Interval: time.Duration(50+r.IntN(300)) * time.Millisecond, Size: 10, Persistent: true})
		add(fmt.Sprint("sharer", i+1), withReconnects(r, 1, PlannedClient{Role: member, QoS: 2, Topic: "$share/exact/e/0", Persistent: true}))
	}
}

func qos(r *rand.Rand) byte { return []byte{0, 1, 1, 1, 2, 2}[r.IntN(6)] }

func filter(r *rand.Rand) string { return []string{"t/#", "t/0", "t/1"}[r.IntN(3)] }

// withReconnects returns a copy of p that may disconnect and reconnect periodically. The integer
// argument sets the odds: for example, 4 means that one copy in four does so.
func withReconnects(r *rand.Rand, of int, p PlannedClient) PlannedClient {
	if r.IntN(of) == 0 {
		p.OnlineFor, p.OfflineFor, p.Abrupt = time.Duration(100+r.IntN(8000))*time.Millisecond, time.Duration(r.IntN(3000))*time.Millisecond, r.IntN(2) == 0
	}
	return p
}

// String describes the nodes and clients of the plan.
func (p *Plan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "            %d nodes (standalone: %t) with %s\n", p.Nodes, p.Standalone, strings.Join(append(p.listSettings(), p.Settings...), " "))
	if p.SpreadFrom > 0 {
		fmt.Fprintf(&b, "            backlogs spread from %d bytes per second\n", p.SpreadFrom)
	}
	for _, one := range p.Clients {
		fmt.Fprintf(&b, "            %v\n", one)
	}
	for _, f := range p.Fills {
		fmt.Fprintf(&b, "            %s\n", formatFields(f))
	}
	if p.Liveness != nil {
		fmt.Fprintf(&b, "            %+v\n", *p.Liveness)
	}
	if p.Keeping != nil {
		fmt.Fprintf(&b, "            %s\n", formatFields(*p.Keeping))
	}
	if p.Disaster != nil {
		fmt.Fprintf(&b, "            %s\n", formatFields(*p.Disaster))
	}
	if p.Overload != nil {
		fmt.Fprintf(&b, "            %s\n", formatFields(*p.Overload))
	}
	if p.Sequence != nil {
		b.WriteString(p.Sequence.String())
	}
	return b.String()
}

// String describes the client's behavior.
func (p PlannedClient) String() string {
	does := []string{"publishes to", "subscribes to", "subscribes to", "publishes retained messages under", "publishes its presence to", "consumes from", "publishes as a user to", "", "races with retained messages under"}[p.Role]
	s := fmt.Sprintf("%s %s %s at QoS %d", p.Name, does, p.Topic, p.QoS)
	if p.Role == visitor {
		s = fmt.Sprintf("%s connects up to %d times after %v", p.Name, p.Burst, p.ConnectDelay)
	}
	if p.Interval > 0 {
		s += fmt.Sprintf(", every %v", p.Interval)
	}
	if p.Size > 1000 {
		s += ", large messages"
	}
	if p.Persistent {
		s += ", with a persistent session"
	}
	if p.NewIDs {
		s += ", with a new ID each time"
	}
	if p.V311 {
		s += ", with MQTT 3.1.1"
	}
	if p.Burst > 1 && p.Role != visitor {
		s += fmt.Sprintf(", in bursts of %d messages", p.Burst)
	}
	if p.OversizedEvery > 0 {
		s += fmt.Sprintf(", with one message in %d oversized", p.OversizedEvery)
	}
	if p.Replay {
		s += fmt.Sprintf(", replaying the history after %v", p.ConnectDelay)
	}
	switch {
	case p.Role == demotedUser:
		s += fmt.Sprintf(", and loses that permission after %v", p.OnlineFor)
	case p.OnlineFor > 0 && p.Role == retainedWriter:
		s += fmt.Sprintf(", for %v", p.OnlineFor)
	case p.OnlineFor > 0:
		s += fmt.Sprintf("; disconnects after %v and reconnects %v later", p.OnlineFor, p.OfflineFor)
	}
	return s
}

// Smaller returns variants of the plan with fewer clients, fewer faults or a shorter length. The
// first variant, which is the most likely to reproduce the violation, keeps only the clients
// involved in it.
func (p *Plan) Smaller(w *Violation) (all []*Plan) {
	with := func(people []PlannedClient, faults []Fault, length time.Duration) {
		q := *p
		q.Clients = people
		q.Faults = faults
		q.Length = length
		all = append(all, &q)
	}
	concerned := slices.DeleteFunc(slices.Clone(p.Clients), func(one PlannedClient) bool {
		return !slices.Contains(w.clients, one.Name) && one.Name != "watcher" && one.Role != consumer
	})
	if len(concerned) < len(p.Clients) {
		with(concerned, p.Faults, p.Length)
	}
	for i := range p.Faults {
		with(p.Clients, without(p.Faults, i), p.Length)
	}
	if p.Length > 2*time.Second {
		with(p.Clients, p.Faults, p.Length/2)
	}
	for i := range p.Clients {
		with(without(p.Clients, i), p.Faults, p.Length)
	}
	return all
}

func without[T any](all []T, i int) []T { return slices.Delete(slices.Clone(all), i, i+1) }
