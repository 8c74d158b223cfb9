package bench

import (
	"net/netip"
	"os"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// Connection states of a client.
const (
	stateClosed     = iota
	stateDialling   // TCP connect in progress
	stateSecuring   // TLS handshake
	stateUpgrading  // WebSocket handshake
	stateConnecting // CONNECT sent
	stateSubscribing
	stateUp
)

// client is one connection. It is kept small because a run may have half a million clients. State
// that is only needed occasionally is allocated separately, in buffers.
type client struct {
	fd      int32 // -1 if not connected
	state   uint8
	group   uint8
	flags   uint8
	_       uint8
	index   uint32 // index within its client group
	since   int64  // scheduled time of the connection attempt or of the last PINGREQ
	buffers *clientBuffers
}

const (
	flagBlocked  = 1 << iota // the socket buffer is full; waiting for EPOLLOUT
	flagPinged               // waiting for PINGRESP
	flagReceived             // at least one message was received
)

// clientBuffers holds a client's incomplete input, its unwritten output, and its codec if the
// transport is not plain TCP.
type clientBuffers struct {
	in, out []byte
	codec   transportCodec
}

// transportCodec is a layer between the socket and MQTT: TLS, WebSocket or both.
type transportCodec interface {
	// unwrap decodes bytes read from the socket and returns the MQTT bytes, which are valid until
	// the next call. The caller must write the second result, replies, to the socket unchanged.
	unwrap(b []byte) (plain, replies []byte, err error)
	// wrap encodes the given MQTT bytes for the socket and appends the result to dst.
	wrap(dst, plain []byte) []byte
}

// clientGroupState is the runtime state of a ClientGroup.
type clientGroupState struct {
	ClientGroup
	first    uint32 // index of the group's first client in eventLoop.clients
	readings Readings
	checker  *deliveryChecker // nil if received messages are not checked
	pubs     []publisher
}

// eventLoop drives all clients of one worker on a single thread.
type eventLoop struct {
	clock
	plan    Plan
	remotes []netip.AddrPort // addresses of the broker's nodes
	locals  []netip.Addr
	poll    *poller
	clients []client
	groups  []clientGroupState
	dialer  tlsHandshaker

	now     int64 // cached clock reading, updated after each socket read
	in      []byte
	out     []byte   // scratch buffer for packets to write to one socket
	acks    []byte   // acknowledgements for the packets of the current read
	framed  []byte   // outgoing packets after transport encoding
	dirty   []uint32 // client indexes of publishers that can send again
	pending []uint32 // clients with a connection attempt in progress

	packet       scratchPackets
	stage        *Stage
	driver       stageDriver
	from, to     int64 // measurement period; latency is recorded only for messages scheduled in it
	counters     counters
	reported     counters // counters at the end of the previous stage
	timed        latencies
	errors       map[string]uint64
	up           int
	lastActivity int64 // time of the last message, acknowledgement or new connection
	pinged       int   // number of PINGREQs scheduled so far
	pingFrom     int64
	// sent holds, for each publisher on any worker, the number of messages that it has sent in this
	// and all earlier stages. It is nil until the coordinator has provided these totals.
	sent []uint32
	// announce reports to the coordinator how many messages this worker's publishers have sent. The
	// coordinator replies with the totals, which are stored in eventLoop.sent.
	announce func(sent []uint32)
	// reportEvent sends this worker's outcome of a fleet event (such as EventBroadcast) to the
	// coordinator. The coordinator ends the event once all outcomes have arrived.
	reportEvent func(eventOutcome)
	eventEnded  bool
	samples     []latencySample // bystander messages of the current event
}

// scratchPackets holds packet structs that are reused for encoding and decoding.
type scratchPackets struct {
	connect   mqtt.Connect
	connack   mqtt.Connack
	subscribe mqtt.Subscribe
	suback    mqtt.Suback
}

// stageDriver runs one stage of a plan.
type stageDriver interface {
	// step performs the work that is due. It returns the deadline for the next call and whether the
	// stage is finished.
	step(now int64) (next int64, done bool)
	// changed is called when a client finishes connecting or is disconnected.
	changed(c *client, up bool)
	progress(now int64) float64
	// interrupt requests that the stage end early. It may be called repeatedly. It returns false if
	// the stage can end immediately, and true if step must still run to completion.
	interrupt() bool
}

func newEventLoop(p Plan) (*eventLoop, error) {
	var remotes []netip.AddrPort
	for _, a := range p.Target.Addresses {
		remote, err := netip.ParseAddrPort(a)
		if err != nil {
			return nil, err
		}
		remotes = append(remotes, remote)
	}
	poll, err := newPoller()
	if err != nil {
		return nil, err
	}
	DescriptorLimit()
	e := &eventLoop{
		clock: newClock(p.Epoch), plan: p, remotes: remotes, poll: poll, in: make([]byte, 256<<10),
		timed: newLatencies(), errors: map[string]uint64{},
	}
	for _, l := range p.Target.Locals {
		a, err := netip.ParseAddr(l)
		if err != nil {
			return nil, err
		}
		e.locals = append(e.locals, a)
	}
	if err := e.dialer.init(e); err != nil {
		return nil, err
	}
	e.populate()
	return e, nil
}

// populate allocates the clients of all groups in one slice.
func (e *eventLoop) populate() {
	total := 0
	for _, g := range e.plan.Groups {
		total += g.Count
	}
	e.clients = make([]client, 0, total)
	e.groups = make([]clientGroupState, len(e.plan.Groups))
	for i := range e.groups {
		g := &e.groups[i]
		g.ClientGroup = e.plan.Groups[i]
		g.first = uint32(len(e.clients))
		for n := range g.Count {
			e.clients = append(e.clients, client{fd: -1, group: uint8(i), index: uint32(n)})
		}
		if (g.Subscribe != "" || g.Filter != "") && !g.Ignore {
			g.checker = newDeliveryChecker(&g.ClientGroup, e.plan.Publishers, e.plan.Topics)
		}
	}
	readings := NewReadings(max(0, e.payload()-stampSize))
	for i := range e.groups {
		if g := &e.groups[i]; g.Publisher {
			e.populatePublishers(g)
		}
		e.groups[i].readings = readings
	}
}

// payload returns the payload size in bytes, which is the same for every message of the plan.
func (e *eventLoop) payload() int {
	for i := range e.plan.Groups {
		if g := &e.plan.Groups[i]; g.Payload > 0 {
			return g.Payload
		}
	}
	return stampSize
}

// close closes all sockets and the poller.
func (e *eventLoop) close() {
	for i := range e.clients {
		if c := &e.clients[i]; c.fd >= 0 {
			e.dialer.stopInline(uint32(i))
			closeSocket(c.fd, false)
		}
	}
	e.poll.close()
}

// run runs one stage, beginning at time start, and calls report after each sampling interval. The
// stage ends early if the stop callback returns true.
func (e *eventLoop) run(index int, start int64, stop func() bool, report func(intervalSample)) {
	e.stage, e.eventEnded = &e.plan.Stages[index], false
	e.from, e.to = start+int64(e.stage.WarmUp), int64(1)<<62
	if e.stage.Duration > 0 {
		e.to = e.from + int64(e.stage.Duration)
	}
	if e.stage.Op == opEvent {
		// Another worker may trigger the event slightly before this worker starts the stage. Wait
		// for the start by sleeping instead of running the event loop. Any messages that the event
		// causes then stay in the sockets until the stage driver exists and can count them.
		time.Sleep(time.Duration(start - e.clock.now()))
	}
	for now := e.clock.now(); now < start; now = e.clock.now() {
		e.turn(start)
	}
	e.lastActivity = start
	e.driver = e.newDriver(start)
	meter := newIntervalMeter(e, index, start, report)
	nextExpiry := start // scanning thousands of attempts in every turn would slow the loop
	for {
		now := e.clock.now()
		next, done := e.driver.step(now)
		next = min(next, e.ping(now))
		if len(e.pending) <= e.plan.Target.MaxPending || now >= nextExpiry {
			e.expirePending(now)
			nextExpiry = now + int64(expiryInterval)
		}
		meter.tick(now, done)
		if !done && stop() {
			done = !e.driver.interrupt()
		}
		if done {
			meter.tick(e.clock.now(), true)
			break
		}
		e.turn(min(next, meter.next))
	}
	e.driver = nil
	e.reported = e.counters
}

// turn runs one iteration of the event loop. It waits for socket events until the given deadline,
// and handles the events.
func (e *eventLoop) turn(deadline int64) {
	e.sendScheduled() // the wait must not count toward the latency of messages that are due
	n := e.poll.wait(time.Duration(deadline - e.clock.now()))
	for i := range n {
		ev := e.poll.event(i)
		if ev.client == wakeup {
			e.poll.clearWakeup()
			continue
		}
		c := &e.clients[ev.client]
		if c.fd < 0 {
			continue
		}
		if ev.out {
			e.handleWritable(c)
		}
		switch {
		case !ev.in || c.fd < 0:
		case c.state == stateSecuring:
			e.dialer.resumeInline(e, c)
		default:
			e.receive(c)
		}
	}
	e.dialer.collect(e)
	e.sendScheduled()
}

// sendScheduled writes the messages of the publishers that can send again.
func (e *eventLoop) sendScheduled() {
	for _, i := range e.dirty {
		e.send(&e.clients[i])
	}
	e.dirty = e.dirty[:0]
}

// handleWritable completes a pending TCP connect or flushes buffered output.
func (e *eventLoop) handleWritable(c *client) {
	switch {
	case c.state == stateDialling:
		if no := connectError(c.fd); no != 0 {
			e.fail(c, "connect: "+no.Error())
			return
		}
		e.poll.modify(c.fd, e.number(c), readable)
		e.startHandshake(c)
	case c.flags&flagBlocked != 0:
		e.drain(c)
	}
}

// number returns the index of c in eventLoop.clients.
func (e *eventLoop) number(c *client) uint32 { return e.groups[c.group].first + c.index }

// fail closes a connection after an error and records the reason for the result.
func (e *eventLoop) fail(c *client, why string) {
	if !e.isExpectedFailure(c, why) {
		e.errors[why]++
	}
	if c.state == stateUp {
		e.counters.Dropped++
	} else {
		e.counters.Failed++
	}
	e.closeClient(c, false)
}

// closeClient closes the client's socket and notifies the stage driver. If abruptly is set, the
// connection is reset.
func (e *eventLoop) closeClient(c *client, abruptly bool) {
	if c.fd < 0 {
		return
	}
	closeSocket(c.fd, abruptly)
	was := c.state
	if was == stateSecuring {
		e.dialer.stopInline(e.number(c))
	}
	c.fd = -1
	c.state = stateClosed
	c.flags = 0
	c.buffers = nil
	if was == stateUp {
		e.up--
	}
	if e.driver != nil {
		e.driver.changed(c, false)
	}
}

func cpuOfSelf() time.Duration {
	d, _ := processCPU(os.Getpid())
	return d
}
