package sim

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	// smallCapacity is the size of the disks in plans with fills, in bytes.
	smallCapacity = 64 << 20
	// spaceAllowance is what a node may store in addition to three times its live data. It is 20
	// log segments.
	spaceAllowance = 20 << 20
	// reclaimTime is how long a node has to free space.
	reclaimTime = 30 * time.Second
	// fillExpiry is the Message Expiry Interval of messages that must expire. It exceeds the time
	// that filling a disk takes.
	fillExpiry = 60 * time.Second
	// fillRate is the speed of publishers and consumers, in bytes per second.
	fillRate = 8 << 20
	// fillWindow is the Receive Maximum of consumers.
	fillWindow = 1000
)

// checkSpace checks ruleSpace on the nodes that are up. Each stores at most the given bytes of live
// data.
func (w *World) checkSpace(live int64) {
	limit, end := 3*live+spaceAllowance, time.Now().Add(reclaimTime)
	for _, m := range w.nodes {
		for m.isUp() && m.usedBytes() > limit && time.Now().Before(end) {
			w.sleep(time.Second)
		}
		if used := m.usedBytes(); m.isUp() && used > limit {
			w.reportViolation(ruleSpace, "", "%s uses %d KiB, of which %d KiB are tables, for %d KiB of live data", m.Name, used>>10, m.tableBytes()>>10, live>>10)
		}
	}
}

func (m *Machine) usedBytes() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.logs.Used()
}

func (m *Machine) tableBytes() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.tables().sizeOf("/")
}

// boundLiveBytes returns an upper bound for the live data at the end of a plan with clients. They
// have then received everything, so only the history and Plan.leftBytes remain.
func (w *World) boundLiveBytes() (bytes int64) {
	bytes = w.plan.leftBytes
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.messages {
		if w.plan.History {
			bytes += int64(m.by.Size)
		}
	}
	return bytes
}

// A Fill writes more data than a disk can hold, and then releases the data without further writes.
type Fill struct {
	Store   fillStore
	Release fillRelease
	QoS     byte
	Size    int // of each payload, in bytes
	// With isConsumed, every KeepEvery-th message stays unacknowledged until space was checked,
	// beginning with the first. 0 means none.
	KeepEvery int
	// Flows is true if the consumer runs during the publishes, so the disk need not fill up.
	Flows bool
	// Fault, if it has a duration, begins with the release, or with the publishes if they flow.
	Fault Fault
}

// fillStore is where the messages of a Fill are stored.
type fillStore string

const (
	inQueue    fillStore = "queue"
	inBacklog  fillStore = "backlog"
	inSession  fillStore = "session"
	inRetained fillStore = "retained"
)

// fillRelease is how the messages of a Fill end.
type fillRelease string

const (
	isConsumed fillRelease = "consume"
	isPurged   fillRelease = "purge"
	isDeleted  fillRelease = "delete"
	isExpired  fillRelease = "expire"
)

// planFills returns the plan for a seed that is at least firstSpaceSeed.
func planFills(seed uint64) *Plan {
	c := combiner{&Plan{Seed: seed, Length: 5 * time.Second}, rand.New(rand.NewPCG(seed, 9))}
	c.Nodes = pick(c.r, 1, 1, 3)
	c.Standalone = c.Nodes == 1 && !c.oneIn(4)
	for range 2 {
		f := Fill{
			Store:   pick(c.r, inQueue, inQueue, inBacklog, inBacklog, inSession, inSession, inRetained),
			Release: pick(c.r, isConsumed, isConsumed, isConsumed, isPurged, isDeleted, isExpired),
			QoS:     pick[byte](c.r, 1, 1, 2), Size: pick(c.r, 16<<10, 50<<10, 200<<10),
		}
		if f.Release == isConsumed && f.Store != inRetained {
			f.KeepEvery, f.Flows = pick(c.r, 0, 10, 100, 1<<20), c.oneIn(3)
		}
		if c.oneIn(2) {
			f.Fault = c.newFault(pick(c.r, kill, restart, fullDisk), c.between(time.Second, 8*time.Second))
			f.Fault.At -= warmupTime
		}
		c.Fills = append(c.Fills, f)
	}
	return c.Plan
}

// fillSettings leave the disk as the only limit. storage.min_free has its default for
// smallCapacity.
var fillSettings = []string{
	"limits.group_backlog_expiry=1s",
	"storage.min_free=8MiB", "limits.max_queued_bytes=1GiB", "queues.auto_create=true", "queues.defaults.max_deliveries=0",
	"queues.defaults.partitions=2", "queues.defaults.lease=1h",
}

// fillRun is the state of one Fill.
type fillRun struct {
	*sequenceRun // for the admin API
	Fill
	name          string // of the consumer and the queue
	topic, filter string
	publisher     *client.Client // nil if it is not connected

	lock      sync.Mutex // guards the fields below
	sent      int
	pending   map[int]bool // accepted, and not acknowledged by the consumer
	processed map[int]bool // acknowledged by the consumer
	consumer  *client.Client
}

// runFills runs the fills of the plan, one after the other.
func (w *World) runFills() (wait func()) {
	api := &sequenceRun{World: w}
	api.api = &http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: w.clientProcess.DialContext, DisableKeepAlives: true}}
	api.awaitMoves()
	for i, f := range w.plan.Fills {
		if !w.hasViolation() {
			r := &fillRun{sequenceRun: api, Fill: f, name: fmt.Sprint("fill", i), pending: map[int]bool{}, processed: map[int]bool{}}
			w.logEvent("", "%s: %s", r.name, formatFields(f))
			r.run()
		}
	}
	return func() {}
}

func (r *fillRun) run() {
	r.topic = r.name + "/data"
	r.filter = r.topic
	if r.Store == inQueue {
		r.topic, r.filter = "$queue/"+r.name, "$queue/"+r.name
	} else if r.Store == inBacklog {
		r.filter = "$share/workers/" + r.topic
	}
	r.leaveSession("device", "commands")
	if r.Store != inRetained {
		r.leaveSession(r.name, r.filter)
	}
	var faults, consumer sync.WaitGroup
	consuming, stop := context.WithCancel(r.runCtx)
	defer func() {
		stop()
		consumer.Wait()
		if r.publisher != nil {
			r.publisher.Close()
		}
	}()
	if !r.Flows {
		r.fill()
	}
	if r.Fault.For > 0 {
		faults.Go(func() { r.injectFault(&r.Fault) })
	}
	if r.Release == isConsumed && r.Store != inRetained {
		consumer.Go(func() { r.consume(consuming) })
	}
	if r.Flows {
		r.fill()
	}
	r.release()
	faults.Wait()
	r.awaitConsumer()
	r.logEvent("", "%s: the messages are released", r.name)
	r.checkSpace(int64(r.countPending() * r.Size))
	r.awaitAccepted(&mqtt.Publish{Topic: []byte("commands"), QoS: 1})
	r.finishKept()
}

// connect returns a connection with a persistent session, or nil after a violation.
func (r *fillRun) connect(ctx context.Context, name string, session *client.Session) *client.Client {
	p := &PlannedClient{Name: name, Role: subscriber, Persistent: session != nil, Window: fillWindow}
	dialing, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	c, _ := r.dial(p, dialing, p.session(client.Options{Session: session, ManualAck: true, Buffer: fillWindow}))
	if c == nil && ctx.Err() == nil {
		r.reportViolation(ruleConnect, "", "%s cannot connect", name)
	}
	return c
}

func (r *fillRun) leaveSession(name, filter string) {
	if c := r.connect(r.runCtx, name, client.NewSession()); c != nil {
		// Another node may still be freeing its disk.
		if !r.tryFor(reclaimTime, func() bool { return c.SubscribeTo(r.runCtx, r.QoS, filter) == nil }) {
			r.reportViolation(ruleSpace, "", "%s cannot subscribe for %v", name, reclaimTime)
		}
		c.Disconnect(nil)
	}
}

// publish reports whether the message was accepted.
func (r *fillRun) publish(p *mqtt.Publish) bool {
	if r.publisher == nil {
		if r.publisher = r.connect(r.runCtx, "publisher", nil); r.publisher == nil {
			return false
		}
	}
	ctx, cancel := context.WithTimeout(r.runCtx, reclaimTime)
	defer cancel()
	err := r.publisher.Publish(ctx, p)
	if err != nil && !isRejection(err) {
		r.publisher.Close()
		r.publisher = nil
	}
	return err == nil
}

// tryFor repeats an attempt until it succeeds, for up to the given time.
func (r *fillRun) tryFor(limit time.Duration, attempt func() bool) bool {
	for end := time.Now().Add(limit); !r.hasViolation() && time.Now().Before(end); r.sleep(250 * time.Millisecond) {
		if attempt() {
			return true
		}
	}
	return r.hasViolation()
}

func (r *fillRun) awaitAccepted(p *mqtt.Publish) {
	if !r.tryFor(reclaimTime, func() bool { return r.publish(p) }) {
		r.reportViolation(ruleSpace, "", "a publish to %s is not accepted for %v", p.Topic, reclaimTime)
	}
}

func (r *fillRun) payload(number int) []byte { return numberedPayload(number, r.Size) }

// numberedPayload returns a payload that begins with the number, and cannot be compressed.
func numberedPayload(number, size int) []byte {
	b := make([]byte, size)
	seed := [32]byte{byte(number), byte(number >> 8), byte(number >> 16)}
	_, _ = rand.NewChaCha8(seed).Read(b) // never fails
	binary.BigEndian.PutUint32(b, uint32(number))
	return b
}

func (r *fillRun) pace() { r.sleep(time.Duration(r.Size) * time.Second / fillRate) }

// fill publishes until the disk is full. If the messages flow, it publishes twice the disk's size.
func (r *fillRun) fill() {
	for ; r.sent*r.Size < 2*smallCapacity && !r.hasViolation(); r.pace() {
		p := &mqtt.Publish{Topic: []byte(r.topic), QoS: r.QoS, Payload: r.payload(r.sent)}
		if r.Store == inRetained {
			p.Topic, p.Retain = fmt.Append(p.Topic, "/", r.sent), true
		}
		if r.Release == isExpired {
			p.Properties.Has, p.Properties.MessageExpiry = p.Properties.Has.With(mqtt.PropMessageExpiry), uint32(fillExpiry.Seconds())
		}
		if r.Flows {
			r.awaitAccepted(p)
		} else if !r.tryFor(detectionTime, func() bool { return r.publish(p) }) {
			break
		}
		r.lock.Lock()
		if r.Release == isConsumed && r.Store != inRetained && !r.processed[r.sent] {
			r.pending[r.sent] = true
		}
		r.sent++
		r.lock.Unlock()
	}
	r.logEvent("", "%s: %d messages are accepted", r.name, r.sent)
}

// release expires, clears, purges or deletes the messages, as r.Release selects. It does nothing if
// the consumer removes them by acknowledging them.
func (r *fillRun) release() {
	call := func(method, path string, body any) {
		isDone := func() bool {
			outcome, _ := r.request(0, method, path, body)
			return outcome != model.Unknown
		}
		if !r.tryFor(r.Fault.At+r.Fault.For+reclaimTime, isDone) {
			r.reportViolation(ruleSpace, "", "%s %s fails on a full disk", method, path)
		}
	}
	switch {
	case r.Release == isExpired:
		r.sleep(fillExpiry)
	case r.Store == inRetained && r.Release == isConsumed:
		for i := range r.sent {
			r.awaitAccepted(&mqtt.Publish{Topic: fmt.Append(nil, r.topic, "/", i), QoS: 1, Retain: true})
		}
	case r.Store == inRetained:
		call(http.MethodDelete, "retained?filter="+url.QueryEscape(r.topic+"/#"), nil)
	case r.Release == isConsumed:
	case r.Store == inQueue && r.Release == isPurged:
		call(http.MethodPost, "queues/"+r.name+"/purge", nil)
	case r.Store == inQueue:
		call(http.MethodDelete, "queues/"+r.name, nil)
	case r.Store == inBacklog && r.Release == isPurged:
		call(http.MethodPost, "shared-groups/purge", map[string]any{"name": r.filter})
	case r.Release == isPurged:
		call(http.MethodPost, "sessions/"+r.name+"/purge", nil)
	default:
		call(http.MethodDelete, "sessions/"+r.name, nil)
	}
}

// consume receives messages until ctx is canceled.
func (r *fillRun) consume(ctx context.Context) {
	for session := client.NewSession(); ctx.Err() == nil; {
		c := r.connect(ctx, r.name, session)
		if c == nil {
			return
		}
		r.lock.Lock()
		r.consumer = c
		r.lock.Unlock()
		held := map[int]*mqtt.Publish{}
		for m, err := c.Receive(ctx); err == nil; m, err = c.Receive(ctx) {
			number := int(binary.BigEndian.Uint32(m.Payload))
			if !bytes.Equal(m.Payload, r.payload(number)) {
				r.reportViolation(ruleLost, "", "%s receives message %d with a different payload", r.name, number)
			}
			r.lock.Lock()
			// Keeping the duplicates from failovers too would fill the window.
			isKept := r.isKept(number) && held[number] == nil
			if !isKept {
				r.processed[number] = true
				delete(r.pending, number)
			}
			r.lock.Unlock()
			if isKept {
				held[number] = m
				continue
			} else if earlier := held[number]; earlier != nil {
				_ = c.Ack(earlier, mqtt.Success) // fails if it was acknowledged with another copy
			}
			_ = c.Ack(m, mqtt.Success) // Receive reports the error
			r.pace()
		}
		c.Close()
	}
}

// isKept reports whether the consumer leaves a message unacknowledged. The caller holds lock.
func (r *fillRun) isKept(number int) bool { return r.KeepEvery > 0 && number%r.KeepEvery == 0 }

func (r *fillRun) countPending() int {
	r.lock.Lock()
	defer r.lock.Unlock()
	return len(r.pending)
}

// awaitConsumer waits until the consumer has processed all messages that it does not keep.
func (r *fillRun) awaitConsumer() {
	var missing []int
	isDone := func() bool {
		r.lock.Lock()
		defer r.lock.Unlock()
		missing = slices.DeleteFunc(slices.Sorted(maps.Keys(r.pending)), r.isKept)
		return len(missing) == 0
	}
	if !r.tryFor(2*reclaimTime, isDone) {
		r.reportViolation(ruleSpace, "", "%s does not receive %d of %d messages, beginning with number %d", r.name, len(missing), r.sent, missing[0])
	}
}

// finishKept has the consumer reconnect, so that it must receive the messages that it has kept from
// the disk. It then checks that their space is freed too.
func (r *fillRun) finishKept() {
	if r.KeepEvery == 0 || r.hasViolation() {
		return
	}
	r.lock.Lock()
	r.KeepEvery = 0
	c := r.consumer
	r.lock.Unlock()
	c.Close()
	r.awaitConsumer()
	r.checkSpace(0)
}
