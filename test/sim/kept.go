package sim

import (
	"context"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Keeping describes a run that checks ruleKept. The nodes have their default settings. Messages are
// stored for a receiver that is offline, something happens that must not cost them, and the
// receiver returns.
type Keeping struct {
	Scene  keepScene
	Holder fillStore // where the messages wait
	QoS    byte
	V311   bool // the receivers use MQTT 3.1.1
	// Messages is the number of messages to store, and Size is their size in bytes.
	Messages, Size int
	// Absence is how long the receiver stays offline after the last of them.
	Absence time.Duration
	// Downtime, if it is not 0, is how long all nodes are without power after the absence.
	Downtime time.Duration
	// IsEarly and IsVariant select among the forms of a scene; see its function.
	IsEarly, IsVariant bool
	// Fault begins with the publishes, and LateFault with the absence, if they have a duration.
	Fault, LateFault Fault
}

const (
	// roomyCapacity is the size of the disks in scenes that do not need a small one, in bytes.
	roomyCapacity = 32 << 30
	// keepRate is the speed of the publisher, in bytes per second.
	keepRate = 2 << 20
	// keepBurstBytes and keepBurst limit the messages that the publisher sends at a time.
	keepBurstBytes, keepBurst = 256 << 10, 50
	// patience is how long a publisher or a receiver waits for progress.
	patience = 40 * time.Second
)

// planKeeping returns the plan for a seed that is at least firstKeptSeed. Consecutive seeds take
// the scenes in turn.
func planKeeping(seed uint64) *Plan {
	c := combiner{&Plan{Seed: seed, Length: 3 * time.Second}, rand.New(rand.NewPCG(seed, 13))}
	c.Nodes = pick(c.r, 1, 3)
	c.Standalone = c.Nodes == 1 && !c.oneIn(4)
	k := newKeeping(keepScenes[(seed-firstKeptSeed)%uint64(len(keepScenes))], c.r)
	k.QoS, k.V311, k.IsEarly, k.IsVariant = pick[byte](c.r, 1, 1, 2), c.oneIn(3), c.oneIn(2), c.oneIn(2)
	kinds := []faultKind{kill, restart, killAll}
	if c.Nodes > 1 {
		kinds = append(kinds, kill, cutNode, rolling)
	}
	for _, f := range []*Fault{&k.Fault, &k.LateFault} {
		if c.oneIn(2) {
			*f = c.newFault(pick(c.r, kinds...), c.between(500*time.Millisecond, 8*time.Second))
			f.At -= warmupTime
		}
	}
	if !k.hasSmallDisk() && c.oneIn(4) {
		k.Downtime = time.Duration(2+c.r.IntN(60)) * 24 * time.Hour
	}
	c.Keeping = k
	return c.Plan
}

// keepRun is the state of a run with a Keeping.
type keepRun struct {
	*sequenceRun // for the admin API
	*Keeping
	topic     string
	backend   *keepReceiver // the receiver for which the messages wait
	publisher *client.Client
	sent      int
	accepted  []int // the numbers of the acknowledged messages, in ascending order
	rejected  int
}

// runKeeping runs the scene of the plan.
func (w *World) runKeeping() (wait func()) {
	r := &keepRun{sequenceRun: &sequenceRun{World: w}, Keeping: w.plan.Keeping, topic: "jobs/eu"}
	r.api = &http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: w.clientProcess.DialContext, DisableKeepAlives: true}}
	r.awaitMoves()
	filter := r.topic
	switch r.Holder {
	case inQueue:
		r.topic, filter = "$queue/jobs/eu", "$queue/jobs/#"
	case inBacklog:
		filter = "$share/workers/jobs/eu"
	}
	r.backend = r.newReceiver("backend", filter)
	r.play()
	if r.publisher != nil {
		r.publisher.Close()
	}
	return func() {}
}

// during runs f and a fault at once, and returns when both have ended. A fault without a duration
// is left out.
func (r *keepRun) during(fault *Fault, f func()) {
	var faults sync.WaitGroup
	if fault.For > 0 {
		faults.Go(func() { r.injectFault(fault) })
	}
	f()
	faults.Wait()
}

// optionsOf returns the options of a client, which has a user of the same name if there are users.
func (r *keepRun) optionsOf(name string) client.Options {
	if !r.hasLogins() {
		return client.Options{CleanStart: true}
	}
	return client.Options{CleanStart: true, Username: name, Password: []byte(name)}
}

// connect returns a connection to any node. The result is nil if ctx is canceled, or after a
// violation.
func (r *keepRun) connect(ctx context.Context, name string, o client.Options) *client.Client {
	dialing, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	c, _ := r.dial(&PlannedClient{Name: name, Node: len(name) + int(r.plan.Seed/16%3)}, dialing, o)
	if c == nil && ctx.Err() == nil {
		r.reportViolation(ruleConnect, name, "%s cannot connect", name)
	}
	return c
}

// publishBurst publishes up to count messages at once, and records their outcomes.
func (r *keepRun) publishBurst(count int) {
	if r.publisher == nil {
		if r.publisher = r.connect(r.runCtx, "meter", r.optionsOf("meter")); r.publisher == nil {
			return
		}
	}
	ctx, cancel := context.WithTimeout(r.runCtx, patience)
	defer cancel()
	var tokens []*client.Token
	first, isBroken := r.sent, false
	for range min(count, keepBurst, keepBurstBytes/r.Size) {
		token, err := r.publisher.Start(ctx, &mqtt.Publish{Topic: []byte(r.topic), QoS: r.QoS, Payload: numberedPayload(r.sent, r.Size)})
		r.sent++
		if isBroken = err != nil; isBroken {
			break
		}
		tokens = append(tokens, token)
	}
	for i, token := range tokens {
		switch err := token.Wait(ctx); {
		case err == nil:
			r.accepted = append(r.accepted, first+i)
		case isRejection(err):
			if r.rejected++; r.rejected == 1 {
				r.logEvent("", "message %d is rejected: %v", first+i, err)
			}
		default:
			isBroken = true
		}
	}
	if isBroken {
		r.publisher.Close()
		r.publisher = nil
	}
	r.sleep(max(100*time.Millisecond, time.Duration(len(tokens)*r.Size)*time.Second/keepRate))
}

// publish publishes until the plan's number of messages is accepted. It returns false if none is
// accepted for too long.
func (r *keepRun) publish() (isComplete bool) {
	r.during(&r.Fault, func() {
		for last := time.Now(); len(r.accepted) < r.Messages && time.Since(last) < patience && !r.hasViolation(); {
			before := len(r.accepted)
			if r.publishBurst(r.Messages - before); len(r.accepted) > before {
				last = time.Now()
			}
		}
	})
	r.logEvent("", "%d of %d messages are accepted", len(r.accepted), r.sent)
	return len(r.accepted) == r.Messages
}

// store is like publish for messages that the disk can hold.
func (r *keepRun) store() {
	if !r.publish() {
		r.reportViolation(ruleKept, "", "only %d of %d messages are accepted", len(r.accepted), r.Messages)
	}
}

// stayAway lets the absence and the downtime pass. It calls meanwhile with a context that ends with
// the absence, unless meanwhile is nil.
func (r *keepRun) stayAway(meanwhile func(context.Context)) {
	r.during(&r.LateFault, func() {
		ctx, cancel := context.WithTimeout(r.runCtx, r.Absence)
		defer cancel()
		if meanwhile != nil {
			meanwhile(ctx)
		}
		<-ctx.Done()
	})
	if r.Downtime > 0 {
		r.logEvent("", "all nodes are without power for %v", r.Downtime)
		r.forEachNode(func(m *Machine) {
			r.restartNode(m, time.Second, func(m *Machine) {
				m.Kill()
				m.setDate(r.Downtime)
			})
		})
		r.sleep(2 * recoveryTime)
	}
}

// keepReceiver is a client with a persistent session that never expires.
type keepReceiver struct {
	run          *keepRun
	name, filter string
	qos          byte
	session      *client.Session

	mu       sync.Mutex
	received map[int]bool
}

func (r *keepRun) newReceiver(name, filter string) *keepReceiver {
	return &keepReceiver{run: r, name: name, filter: filter, qos: r.QoS, session: client.NewSession(), received: map[int]bool{}}
}

// subscribe returns a connection that has the subscription, or nil as keepRun.connect does.
func (k *keepReceiver) subscribe(ctx context.Context) *client.Client {
	o := k.run.optionsOf(k.name)
	o.CleanStart, o.Session, o.Buffer = false, k.session, k.run.Messages+fillWindow
	if k.run.V311 {
		o.Version = mqtt.V311
	} else {
		o.Properties.Has, o.Properties.SessionExpiry = o.Properties.Has.With(mqtt.PropSessionExpiry), math.MaxUint32
	}
	for end := time.Now().Add(patience); ; wait(ctx, retryPause) {
		c := k.run.connect(ctx, k.name, o)
		if c == nil {
			return nil
		}
		err := c.SubscribeTo(ctx, k.qos, k.filter)
		if err == nil {
			return c
		}
		c.Close()
		k.receiveFrom(k.run.runCtx, c) // the messages that have arrived before the failure
		if time.Now().After(end) {
			k.run.reportViolation(ruleKept, k.name, "%s cannot subscribe to %s: %v", k.name, k.filter, err)
			return nil
		}
	}
}

// leave subscribes and disconnects. It returns when all nodes have the subscription.
func (k *keepReceiver) leave() {
	if c := k.subscribe(k.run.runCtx); c != nil {
		c.Disconnect(nil)
	}
	k.run.sleep(idleTime)
}

func (k *keepReceiver) receiveFrom(ctx context.Context, c *client.Client) {
	for m, err := c.Receive(ctx); err == nil; m, err = c.Receive(ctx) {
		k.mu.Lock()
		k.received[int(binary.BigEndian.Uint32(m.Payload))] = true
		k.mu.Unlock()
	}
}

// start receives messages in the background, until stop is called.
func (k *keepReceiver) start() (stop func()) {
	ctx, cancel := context.WithCancel(k.run.runCtx)
	var running sync.WaitGroup
	running.Go(func() {
		for c := k.subscribe(ctx); c != nil; c = k.subscribe(ctx) {
			k.receiveFrom(ctx, c)
			c.Close()
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// awaitMessages waits until all accepted messages have arrived or no more arrive, and returns the
// missing ones.
func (k *keepReceiver) awaitMessages() (missing []int) {
	missing = slices.Clone(k.run.accepted)
	for last := time.Now(); len(missing) > 0 && time.Since(last) < patience; k.run.sleep(idleTime) {
		before := len(missing)
		k.mu.Lock()
		missing = slices.DeleteFunc(missing, func(number int) bool { return k.received[number] })
		k.mu.Unlock()
		if len(missing) < before {
			last = time.Now()
		}
	}
	return missing
}

// checkComplete checks that a receiver that is connected gets all accepted messages.
func (k *keepReceiver) checkComplete() { k.reportMissing(k.awaitMessages()) }

func (k *keepReceiver) reportMissing(missing []int) {
	if len(missing) > 0 {
		k.run.reportViolation(ruleKept, k.name, "%s never receives %d of %d acknowledged messages, from number %d to %d",
			k.name, len(missing), len(k.run.accepted), missing[0], missing[len(missing)-1])
	}
}

// collect connects, and checks that all accepted messages arrive.
func (k *keepReceiver) collect() {
	defer k.start()()
	k.checkComplete()
}
