package sim

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/test/support/wire"
)

// Liveness describes a run in which one node has a fault that never ends. Devices on the other
// nodes send requests, and each response has a deadline. See docs/design/simulation.md.
type Liveness struct {
	Fault lastingFault
	Node  int
	// By is the added delay of a distant node's links, the time of each write to a slow disk, or
	// the time between two changes of a flapping node's links.
	By time.Duration
	// RoundTrip is the shortest one between any two nodes. Each packet takes up to a tenth longer.
	RoundTrip time.Duration
}

type lastingFault string

const (
	isKilled    lastingFault = "killed"
	isUnplugged lastingFault = "unplugged"
	isFrozen    lastingFault = "frozen"
	isDeaf      lastingFault = "deaf" // it receives nothing from the other nodes
	isDistant   lastingFault = "distant"
	isFlapping  lastingFault = "flapping"
	hasSlowDisk lastingFault = "slow disk"
)

const (
	// failoverTime is how long after the loss of a node a response may wait for it, on a network
	// whose round trip takes no time.
	failoverTime = 500 * time.Millisecond
	// failoverTrips is the number of round trips that detection, an election and reattachment add.
	failoverTrips = 12
	// requestTrips is the number of round trips between nodes that one request may take.
	requestTrips = 12
	// pollTime is what timers and the client's own link may add to a response.
	pollTime = 25 * time.Millisecond

	// livenessTime is how long the devices run after the fault. It includes the end of the node's
	// epoch, and the detection of a slow disk.
	livenessTime = 10 * time.Second

	activeDevices = 12 // two thirds of them have persistent sessions
	idleDevices   = 40 // they only close their sockets, at the time of the fault

	// A run may cause this many frames and log entries for each request, and for each second.
	framesPerRequest, framesPerSecond   = 40, 400
	entriesPerRequest, entriesPerSecond = 20, 100
)

// planLiveness returns the plan for a seed that is at least firstLivenessSeed.
func planLiveness(seed uint64) *Plan {
	c := combiner{&Plan{Seed: seed}, rand.New(rand.NewPCG(seed, 11))}
	c.Nodes = pick(c.r, 3, 3, 3, 5)
	l := &Liveness{Node: c.r.IntN(c.Nodes), RoundTrip: time.Millisecond}
	l.Fault = pick(c.r, isKilled, isKilled, isUnplugged, isFrozen, isDeaf, isDistant, isFlapping, hasSlowDisk)
	l.By = c.between(20*time.Millisecond, 300*time.Millisecond)
	if l.Fault == isFlapping {
		l.By = c.between(100*time.Millisecond, 1500*time.Millisecond)
	}
	if c.oneIn(4) {
		l.RoundTrip = c.between(2*time.Millisecond, 300*time.Millisecond)
	}
	if l.Fault == isDistant {
		l.RoundTrip = min(l.RoundTrip, 320*time.Millisecond-l.By)
	}
	c.Liveness = l
	return c.Plan
}

// deadline returns when the response to a request is due.
func (r *livenessRun) deadline(sent time.Time) time.Time {
	trip := r.RoundTrip + r.RoundTrip/10
	failover := failoverTime - time.Millisecond*failoverTrips + trip*failoverTrips
	faultAt := r.faultAt.Load()
	switch {
	case faultAt == nil:
		return sent.Add(pollTime + requestTrips*trip)
	case r.Fault == isDistant:
		// All nodes must know a new client, filter or retained message. A sudden delay also looks
		// like a failure, so the node loses its leaderships, and later takes them back.
		trip += r.By
		return sent.Add(failover + (failoverTrips+requestTrips)*trip)
	case r.Fault == isFlapping: // each link that comes up can fail again
		return sent.Add(2*failover + requestTrips*trip)
	case r.Fault == hasSlowDisk: // all nodes must store a retained message
		return sent.Add(failover + requestTrips*(trip+2*r.By))
	}
	due := sent.Add(pollTime + requestTrips*trip)
	if recovered := faultAt.Add(failover + requestTrips*(trip-time.Millisecond)); recovered.After(due) {
		return recovered
	}
	return due
}

// livenessRun is the state of a plan with Liveness.
type livenessRun struct {
	*sequenceRun // for the admin API
	Liveness
	healthy   []*Machine
	faultAt   atomic.Pointer[time.Time] // nil before the fault
	isOver    atomic.Bool
	requests  atomic.Int64
	devices   sync.WaitGroup
	cleanEnds sync.Map // the wills of connections that have sent DISCONNECT
}

func (w *World) newLivenessRun(l Liveness) *livenessRun {
	r := &livenessRun{sequenceRun: &sequenceRun{World: w}, Liveness: l}
	r.api = &http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: w.clientProcess.DialContext, DisableKeepAlives: true}}
	r.healthy = without(w.nodes, r.Node)
	return r
}

// runLiveness runs a plan with Liveness.
func (w *World) runLiveness() (wait func()) {
	r := w.newLivenessRun(*w.plan.Liveness)
	r.awaitMoves()
	all := r.connectBystanders()
	var idle []*device
	for i := range idleDevices {
		idle = append(idle, r.newDevice(fmt.Sprint("idle", i), r.healthy[i%len(r.healthy)], true))
		r.devices.Go(func() { idle[i].connect() })
	}
	r.devices.Wait()
	for i := range activeDevices {
		d := r.newDevice(fmt.Sprint("device", i), r.healthy[i%len(r.healthy)], i < 2*activeDevices/3)
		r.devices.Go(func() { d.run(rand.New(rand.NewPCG(w.plan.Seed, uint64(200+i)))) })
	}
	r.sleep(time.Second + requestTrips*r.RoundTrip)
	frames, entries := r.countWork()
	r.requests.Store(0)
	heal := r.beginFault()
	for _, d := range idle {
		d.close()
		r.requests.Add(1)
		r.sleep(5 * time.Millisecond)
	}
	r.sleep(livenessTime)
	r.isOver.Store(true)
	r.devices.Wait()
	r.checkWork(frames, entries)
	for _, d := range all {
		d.close()
	}
	heal()
	return r.readers.Wait
}

// connectBystanders connects the receivers of the devices' messages, and a service that replies to
// requests. A clean subscriber is also on the faulty node.
func (r *livenessRun) connectBystanders() (all []*device) {
	add := func(name string, m *Machine, isPersistent bool, filter string) {
		d := r.newDevice(name, m, isPersistent)
		d.isBystander = true
		d.connect()
		d.subscribe(filter)
		d.isBystander = m == r.nodes[r.Node]
		all = append(all, d)
	}
	for _, m := range r.nodes {
		add("subscriber-"+m.Name, m, false, "data/#")
	}
	first, last := r.healthy[0], r.healthy[len(r.healthy)-1]
	add("watcher", first, false, "will/#")
	add("archive", last, true, "data/#")
	add("worker", first, true, "$share/workers/jobs/#")
	add("consumer", last, false, "$queue/orders")
	add("service", last, true, "calls")
	return all
}

// beginFault applies the fault, and returns a function that ends it, so that the nodes can stop.
func (r *livenessRun) beginFault() (heal func()) {
	m, isolation := r.nodes[r.Node], &Fault{Kind: cutNode, From: r.Node}
	r.logEvent("", "%s is %s from now on", m.Name, r.Fault)
	r.faultAt.Store(new(time.Now()))
	var faults []*Fault
	for i := range r.nodes {
		switch {
		case i == r.Node:
		case r.Fault == isDeaf:
			faults = append(faults, &Fault{Kind: oneWay, From: i, To: r.Node})
		case r.Fault == isDistant:
			faults = append(faults, &Fault{Kind: slow, From: i, To: r.Node, By: r.By / 2})
		case r.Fault == isUnplugged:
			faults = []*Fault{isolation}
		}
	}
	for _, f := range faults {
		r.setLinkFault(f, true)
	}
	switch r.Fault {
	case isKilled:
		m.Kill()
	case isFrozen:
		freezeProcess(m.processNumber())
	case hasSlowDisk:
		m.setDiskDelay(r.By)
	case isFlapping:
		r.devices.Go(func() {
			for isCut := true; !r.isOver.Load() || !isCut; isCut = !isCut {
				r.setLinkFault(isolation, isCut)
				r.sleep(r.By)
			}
		})
	}
	return func() {
		for _, f := range faults {
			r.setLinkFault(f, false)
		}
		freezeProcess(0)
		m.setDiskDelay(0)
	}
}

// countWork returns the frames and log entries of the healthy nodes so far.
func (r *livenessRun) countWork() (frames, entries float64) {
	for _, m := range r.healthy {
		request, _ := http.NewRequestWithContext(r.runCtx, http.MethodGet, "http://"+m.at(adminPort)+"/metrics", nil)
		request.Header.Set("Authorization", "Bearer "+adminToken)
		response, err := r.api.Do(request)
		if err != nil {
			r.reportViolation(ruleWait, "", "%s does not report its metrics: %v", m.Name, err)
			continue
		}
		for lines := bufio.NewScanner(response.Body); lines.Scan(); {
			line := lines.Text()
			value, _ := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
			if strings.HasPrefix(line, "millrace_cluster_frames_total") {
				frames += value
			} else if strings.HasPrefix(line, "millrace_log_records_total") {
				entries += value
			}
		}
		_ = response.Body.Close() // it was read completely
	}
	return frames / float64(len(r.healthy)), entries / float64(len(r.healthy))
}

// checkWork checks ruleWork, given the result of countWork before the fault.
func (r *livenessRun) checkWork(framesBefore, entriesBefore float64) {
	frames, entries := r.countWork()
	frames, entries = frames-framesBefore, entries-entriesBefore
	requests, seconds := float64(r.requests.Load()), time.Since(*r.faultAt.Load()).Seconds()
	text := fmt.Sprintf("%.0f requests in %.0f s cause %.0f frames and %.0f log entries on each node", requests, seconds, frames, entries)
	r.logEvent("", "%s", text)
	if frames > framesPerRequest*requests+framesPerSecond*seconds || entries > entriesPerRequest*requests+entriesPerSecond*seconds {
		r.reportViolation(ruleWork, "", "%s", text)
	}
}

// device is a client of a livenessRun. It has one request at a time, and acknowledges each message.
type device struct {
	r            *livenessRun
	name         string
	node         *Machine
	isPersistent bool
	isBystander  bool // nothing is expected of its connection

	socket      *scriptedSocket  // nil while it is offline
	responses   chan wire.Packet // of socket; closed when that ends
	connections int
	packetID    uint16
	replies     atomic.Int64
}

func (r *livenessRun) newDevice(name string, m *Machine, isPersistent bool) *device {
	return &device{r: r, name: name, node: m, isPersistent: isPersistent}
}

// run sends random requests until the run is over.
func (d *device) run(rng *rand.Rand) {
	// Only some devices use QoS 2, because a QoS 2 message changes how the broker routes all later
	// messages of its connection; see docs/design/publishing.md.
	usesQoS2 := rng.IntN(3) == 0
	for d.connect(); !d.r.isOver.Load() && d.socket != nil; {
		d.r.sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
		p := wire.Publish{Topic: pick(rng, "data/", "data/", "jobs/", "$queue/orders/") + d.name, QoS: pick[byte](rng, 0, 1, 1)}
		switch rng.IntN(12) {
		case 0:
			d.request("PINGREQ", wire.Pingreq(), wire.PINGRESP)
		case 1:
			d.subscribe("commands/" + d.name)
			d.request("UNSUBSCRIBE", wire.Unsubscribe(wire.V5, d.nextID(), []string{"commands/" + d.name}), wire.UNSUBACK)
		case 2:
			d.call()
		case 3:
			d.reconnect(rng.IntN(4) == 0, time.Duration(rng.IntN(500))*time.Millisecond)
		case 4:
			d.publish(wire.Publish{Topic: "status/" + d.name, Payload: "online", QoS: 1, Retain: true})
		case 5, 6:
			if usesQoS2 {
				p.QoS = 2
			}
			fallthrough
		default:
			d.publish(p)
		}
	}
	d.close()
}

func (d *device) nextID() uint16 {
	d.packetID++
	return d.packetID
}

func (d *device) connect() {
	d.connections++
	p := wire.Connect{Version: wire.V5, ClientID: d.name, Clean: !d.isPersistent}
	p.Will = &wire.Will{Topic: "will/" + d.name, Payload: fmt.Sprint(d.name, " ", d.connections), QoS: 1}
	if d.isPersistent {
		p.Props = []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}
	}
	sent := time.Now()
	s, ack, err := d.r.open(d.node, "", p)
	if err != nil || ack.Type != wire.CONNACK || ack.Code != 0 {
		d.r.reportViolation(ruleWait, d.name, "%s cannot connect to %s: %v", d.name, d.node.Name, err)
		return
	}
	d.checkResponse("CONNECT", sent)
	_ = s.SetReadDeadline(time.Time{})
	responses := make(chan wire.Packet, 64)
	d.socket, d.responses = s, responses
	d.r.readers.Go(func() { d.read(s, responses) })
}

// read handles the packets from the broker until the socket closes.
func (d *device) read(s *scriptedSocket, responses chan<- wire.Packet) {
	defer close(responses)
	for {
		p, err := s.read()
		switch {
		case err != nil:
			return
		case p.Type != wire.PUBLISH:
			responses <- p
		case strings.HasPrefix(p.Topic, "replies/"):
			d.replies.Add(1)
		case p.Topic == "calls":
			s.send(wire.Publish{Topic: string(p.Payload)}.Bytes(wire.V5))
		case strings.HasPrefix(p.Topic, "will/"):
			d.r.checkWill(string(p.Payload))
		}
		if p.Type == wire.PUBLISH && p.QoS() == 1 {
			s.send(wire.Ack(wire.PUBACK, p.ID))
		}
	}
}

// checkWill reports the will of a connection that has ended with a DISCONNECT.
func (r *livenessRun) checkWill(connection string) {
	if _, isClean := r.cleanEnds.Load(connection); isClean {
		name, _, _ := strings.Cut(connection, " ")
		r.reportViolation(ruleWill, name, "the will of connection %q is published after its DISCONNECT", connection)
	}
}

func (d *device) close() {
	if d.socket != nil {
		_ = d.socket.Close() // cannot fail
		d.socket = nil
	}
}

func (d *device) reconnect(isAbrupt bool, pause time.Duration) {
	d.r.logEvent(d.name, "%s leaves (abruptly: %t)", d.name, isAbrupt)
	if !isAbrupt {
		d.r.cleanEnds.Store(fmt.Sprint(d.name, " ", d.connections), true)
		d.socket.send(wire.Disconnect(wire.V5, 0))
	}
	d.close()
	d.r.sleep(pause)
	d.connect()
}

func (d *device) subscribe(filter string) {
	d.request("SUBSCRIBE", wire.Subscribe(wire.V5, d.nextID(), []wire.Sub{{Filter: filter, Options: 1}}), wire.SUBACK)
}

func (d *device) publish(p wire.Publish) {
	p.ID = d.nextID()
	what := fmt.Sprintf("PUBLISH at QoS %d to %s", p.QoS, p.Topic)
	switch p.QoS {
	case 0:
		d.r.requests.Add(1)
		d.socket.send(p.Bytes(wire.V5))
	case 1:
		d.request(what, p.Bytes(wire.V5), wire.PUBACK)
	default:
		d.request(what, p.Bytes(wire.V5), wire.PUBREC)
		d.request("PUBREL", wire.Ack(wire.PUBREL, p.ID), wire.PUBCOMP)
	}
}

// call sends a request right behind the SUBSCRIBE for its reply. The reply has QoS 0, which a
// failover may lose.
func (d *device) call() {
	topic := fmt.Sprint("replies/", d.name, "/", d.nextID())
	packets := wire.Subscribe(wire.V5, d.nextID(), []wire.Sub{{Filter: topic}})
	packets = append(packets, wire.Publish{Topic: "calls", Payload: topic, QoS: 1, ID: d.nextID()}.Bytes(wire.V5)...)
	d.request("SUBSCRIBE and PUBLISH", packets, wire.SUBACK, wire.PUBACK)
	d.r.sleep(2 * d.r.RoundTrip)
	d.request("UNSUBSCRIBE", wire.Unsubscribe(wire.V5, d.nextID(), []string{topic}), wire.UNSUBACK)
}

// request sends packets, and waits for responses of the given types, in any order.
func (d *device) request(what string, packets []byte, responses ...byte) {
	if d.socket == nil {
		return
	}
	sent, timeout := time.Now(), time.After(livenessTime+answerTime)
	d.socket.send(packets)
	for missing := len(responses); missing > 0; {
		select {
		case p, isOpen := <-d.responses:
			if !isOpen || p.Type == wire.DISCONNECT {
				d.r.reportViolation(ruleStay, d.name, "%s loses its connection to the healthy node %s at %s", d.name, d.node.Name, what)
				d.close()
				return
			}
			missing--
			if p.Code >= 0x80 {
				d.r.reportViolation(ruleWait, d.name, "%s gets %v for %s", d.name, p, what)
			}
		case <-timeout:
			d.r.reportViolation(ruleWait, d.name, "%s gets no response to %s", d.name, what)
			d.close()
			return
		}
	}
	d.checkResponse(what, sent)
}

// checkResponse checks ruleWait for a response that has just arrived.
func (d *device) checkResponse(what string, sent time.Time) {
	d.r.requests.Add(1)
	took := time.Since(sent).Round(time.Millisecond)
	d.r.logEvent(d.name, "%s on %s: %s takes %v", d.name, d.node.Name, what, took)
	if due := d.r.deadline(sent); time.Now().After(due) && !d.isBystander {
		d.r.reportViolation(ruleWait, d.name, "%s waits %v for %s at %s, instead of at most %v",
			d.name, took, what, d.r.report.formatTime(sent), due.Sub(sent).Round(time.Millisecond))
	}
}
