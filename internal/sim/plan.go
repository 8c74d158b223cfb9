package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Plan is a run: who is there, and what happens to them. A seed makes one, and Shrink makes it
// smaller.
type Plan struct {
	Seed   uint64
	Nodes  int
	Length time.Duration // in which messages are published and faults begin
	People []PlannedClient
	Faults []Fault

	History bool // nodes keep one

	lies  bool         // disks say that they have what they have not
	plant func(*World) // changes what was seen, before it is judged: for tests of the rules
}

// PlannedClient is a simulated client and how it behaves.
type PlannedClient struct {
	Name  string
	Role  clientRole
	Node  int // that it likes best; when it does not answer others are asked
	QoS   byte
	Topic string // or a filter

	Pace time.Duration // between two messages
	Size int           // of a message, in bytes
	Kept bool          // its session outlives the connection
	Stay time.Duration // it leaves after that; 0: never
	Away time.Duration // and comes back after that
	Rude bool          // it leaves without a word
}

type clientRole byte

const (
	publisher clientRole = iota
	subscriber
	member // of a shared group
	writer // of retained messages
	friend // has a will, and a retained message that says that it is there
)

// topics are those of publishers.
const topics = 2

// Make gives the plan of a seed.
func Make(seed uint64) *Plan {
	r := rand.New(rand.NewPCG(seed, 7))
	p := &Plan{Seed: seed, Nodes: 3, Length: time.Duration(10+r.IntN(50)) * time.Second}
	add := func(name string, one PlannedClient) {
		one.Name, one.Node = name, r.IntN(p.Nodes)
		p.People = append(p.People, one)
	}
	for i := range 2 + r.IntN(3) {
		one := PlannedClient{Role: publisher, QoS: qos(r), Topic: fmt.Sprint("t/", r.IntN(topics)), Pace: time.Duration(10+r.IntN(200)) * time.Millisecond, Size: 10, Kept: r.IntN(3) == 0}
		if r.IntN(3) == 0 {
			one.Size = 2000
		}
		add(fmt.Sprint("publisher", i+1), one)
	}
	for i := range 1 + r.IntN(3) {
		add(fmt.Sprint("subscriber", i+1), goes(r, 4, PlannedClient{Role: subscriber, QoS: 1 + byte(r.IntN(2)), Topic: filter(r)}))
	}
	for i := range r.IntN(3) {
		add(fmt.Sprint("kept", i+1), goes(r, 2, PlannedClient{Role: subscriber, QoS: 1 + byte(r.IntN(2)), Topic: filter(r), Kept: true}))
	}
	for g := range r.IntN(3) {
		kept, topic := r.IntN(2) == 0, filter(r)
		for i := range 2 + r.IntN(2) {
			add(fmt.Sprintf("group%d-%d", g+1, i+1), goes(r, 2, PlannedClient{Role: member, QoS: 1 + byte(r.IntN(2)), Topic: fmt.Sprintf("$share/group%d/%s", g+1, topic), Kept: kept}))
		}
	}
	for i := range r.IntN(3) {
		name := fmt.Sprint("writer", i+1)
		one := PlannedClient{Role: writer, QoS: 1, Topic: "kept/" + name, Pace: time.Duration(50+r.IntN(1000)) * time.Millisecond}
		if r.IntN(2) == 0 {
			one.Stay = time.Duration(r.Int64N(int64(p.Length)))
		}
		add(name, one)
	}
	for i := range r.IntN(3) {
		name := fmt.Sprint("friend", i+1)
		add(name, goes(r, 2, PlannedClient{Role: friend, QoS: 1, Topic: "is/" + name}))
	}
	if r.IntN(2) == 0 {
		add("reader", goes(r, 1, PlannedClient{Role: subscriber, QoS: 1, Topic: "kept/#"}))
	}
	add("watcher", PlannedClient{Role: subscriber, QoS: 1, Topic: "is/#"})
	for range r.IntN(6) {
		p.Faults = append(p.Faults, fault(r, p))
	}
	if seed >= wider {
		p.widen(r, add)
	}
	if seed >= varied {
		p.vary(r)
	}
	if seed >= staggered {
		p.stagger(r)
	}
	if crowded <= seed && seed < tangled {
		p.crowd(r)
	}
	if seed >= tangled {
		p.tangle(r)
	}
	return p
}

// The first seeds whose plans have what was added later. Those below stay as they were when some of
// them broke a promise.
const (
	wider     = 10_000_000
	varied    = 20_000_000
	staggered = 30_000_000
	crowded   = 40_000_000
	tangled   = 50_000_000
)

// tangle has a node end and come back while both links of one node, it or another, are bad: a new
// process knows nothing of those that it does not meet. More publishers keep their
// session, and so follow their shards to it, and wills are of QoS 2.
func (p *Plan) tangle(r *rand.Rand) {
	ends := faultOf(r, p, kill, restart)
	ends.For = time.Duration(r.Int64N(int64(8 * time.Second)))
	at := r.IntN(p.Nodes)
	for i := range 2 {
		f := faultOf(r, p, lossy, lossy, lossy, flapping, cutLink, oneWay)
		f.From, f.To = at, (at+1+i)%p.Nodes
		f.At = max(calm, ends.At+time.Duration(r.IntN(6000)-4000)*time.Millisecond)
		f.For = ends.For + time.Duration(2+r.IntN(12))*time.Second
		p.Faults = append(p.Faults, f)
	}
	p.Faults = append(p.Faults, ends)
	for i := range p.People {
		switch one := &p.People[i]; {
		case one.Role == publisher:
			one.Kept = one.Kept || r.IntN(2) == 0
		case one.Role == friend, one.Topic == "is/#":
			one.QoS = 2
		}
	}
}

// crowd adds two or three long faults of links. Links that end as soon as they are made take
// several at a time, which chance seldom brings together.
func (p *Plan) crowd(r *rand.Rand) {
	for range 2 + r.IntN(2) {
		f := faultOf(r, p, lossy, lossy, slow, slow, flapping, cutLink, oneWay, smallOnly)
		f.At, f.For = calm+(f.At-calm)/2, p.Length/2
		p.Faults = append(p.Faults, f)
	}
}

// stagger has all nodes lose power in one plan of four, and a majority start without the rest:
// where all come back at once, one that is needed is never missed.
func (p *Plan) stagger(r *rand.Rand) {
	if r.IntN(4) == 0 {
		f := fault(r, p)
		f.Kind = twoBack
		p.Faults = append(p.Faults, f)
	}
}

// vary has publishers say less in seven plans of eight. Logs that rest meet faults then, and as
// messages are most of what a run costs, there is time for twice as many faults. Half of those with
// a will keep their session.
func (p *Plan) vary(r *rand.Rand) {
	slower := []time.Duration{1, 4, 8, 16, 16, 16, 32, 32}[r.IntN(8)]
	for i := range p.People {
		switch one := &p.People[i]; one.Role {
		case friend:
			one.Kept = r.IntN(2) == 0
		case publisher:
			one.Pace = min(one.Pace*slower, answerTime/2) // who says less seems to have no answer
		}
	}
}

// widen adds those who are owed most when nodes die: kept sessions that wait for wills, and a group
// of them that is to have each message once.
func (p *Plan) widen(r *rand.Rand, add func(name string, one PlannedClient)) {
	p.History = r.IntN(2) == 0
	for i := range 3 {
		name := fmt.Sprint("resident", i+1)
		one := goes(r, 2, PlannedClient{Role: friend, QoS: 1, Topic: "is/" + name})
		one.Away = mournTime + time.Second
		add(name, one)
		add(fmt.Sprint("mourner", i+1), PlannedClient{Role: subscriber, QoS: 1, Topic: "is/#", Kept: true})
	}
	if r.IntN(2) == 0 {
		return
	}
	for i := range 3 {
		add(fmt.Sprint("exact", i+1), PlannedClient{Role: publisher, QoS: 2, Topic: "e/0", Pace: time.Duration(50+r.IntN(300)) * time.Millisecond, Size: 10, Kept: true})
		add(fmt.Sprint("sharer", i+1), goes(r, 1, PlannedClient{Role: member, QoS: 2, Topic: "$share/exact/e/0", Kept: true}))
	}
}

func qos(r *rand.Rand) byte { return []byte{0, 1, 1, 1, 2, 2}[r.IntN(6)] }

func filter(r *rand.Rand) string { return []string{"t/#", "t/0", "t/1"}[r.IntN(3)] }

// goes has one of so many come and go.
func goes(r *rand.Rand, of int, p PlannedClient) PlannedClient {
	if r.IntN(of) == 0 {
		p.Stay, p.Away, p.Rude = time.Duration(100+r.IntN(8000))*time.Millisecond, time.Duration(r.IntN(3000))*time.Millisecond, r.IntN(2) == 0
	}
	return p
}

// String says who is there.
func (p *Plan) String() string {
	var b strings.Builder
	for _, one := range p.People {
		fmt.Fprintf(&b, "            %v\n", one)
	}
	return b.String()
}

// String says what a person does.
func (p PlannedClient) String() string {
	does := []string{"publishes to", "subscribes to", "subscribes to", "retains below", "says that it is there in"}[p.Role]
	s := fmt.Sprintf("%s %s %s at QoS %d", p.Name, does, p.Topic, p.QoS)
	if p.Pace > 0 {
		s += fmt.Sprintf(", every %v", p.Pace)
	}
	if p.Size > 1000 {
		s += ", long messages"
	}
	if p.Kept {
		s += ", in a session that is kept"
	}
	switch {
	case p.Stay > 0 && p.Role == writer:
		s += fmt.Sprintf(", for %v", p.Stay)
	case p.Stay > 0:
		s += fmt.Sprintf("; it leaves after %v, and comes back %v later", p.Stay, p.Away)
	}
	return s
}

// Smaller gives plans that lack something of p, those first that are most likely to break the same
// promise: with those people alone who had to do with it.
func (p *Plan) Smaller(w *Violation) (all []*Plan) {
	with := func(people []PlannedClient, faults []Fault, length time.Duration) {
		q := *p
		q.People, q.Faults, q.Length = people, faults, length
		all = append(all, &q)
	}
	concerned := slices.DeleteFunc(slices.Clone(p.People), func(one PlannedClient) bool {
		return !slices.Contains(w.who, one.Name) && one.Name != "watcher"
	})
	if len(concerned) < len(p.People) {
		with(concerned, p.Faults, p.Length)
	}
	for i := range p.Faults {
		with(p.People, without(p.Faults, i), p.Length)
	}
	if p.Length > 2*time.Second {
		with(p.People, p.Faults, p.Length/2)
	}
	for i := range p.People {
		with(without(p.People, i), p.Faults, p.Length)
	}
	return all
}

func without[T any](all []T, i int) []T { return slices.Delete(slices.Clone(all), i, i+1) }
