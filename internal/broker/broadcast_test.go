package broker

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// dialFleet connects n clients that subscribe to the topic "all".
func (r *rig) dialFleet(t *testing.T, n int, change func(*mqtt.Connect)) (fleet []*peer) {
	for i := range n {
		fleet = append(fleet, r.dial(t, mqtt.V5, fmt.Sprint("device", i), change))
		fleet[i].subscribe("all", 1)
	}
	return fleet
}

// awaitCondition waits until done returns true.
func awaitCondition(t *testing.T, what string, done func() bool) {
	t.Helper()
	for began := time.Now(); !done(); time.Sleep(time.Millisecond) {
		if time.Since(began) > testTimeout {
			t.Fatal("timed out waiting until " + what)
		}
	}
}

// suspendBroadcast publishes the retained QoS 1 message "first" to the topic "all", and runs one
// step of its pass, which serves the first subscriber. The rest runs when resume is called.
func (r *rig) suspendBroadcast(t *testing.T, pub *peer) (resume func()) {
	var matches topic.Matches[subscription]
	r.router.Match([]byte("all"), &matches)
	p := &Publication{matches: matches}
	// The pass waits for this one, which never runs.
	gate := &broadcastPass{b: r.Broker, sets: matches.Sets, filters: p.listMatchedFilters(), started: true}
	q := &r.broadcasts
	q.mu.Lock()
	q.passes = append(q.passes, gate)
	q.mu.Unlock()
	pub.write((&mqtt.Publish{Topic: []byte("all"), Payload: []byte("first"), QoS: 1, PacketID: 1, Retain: true}).Append(nil, pub.v))
	awaitCondition(t, "the broadcast is pending", func() bool { return r.PendingBroadcasts() == 1 })
	q.mu.Lock()
	pass := gate.next
	pass.started = true
	q.mu.Unlock()
	r.poller.Turn(func(turn *netpoll.Turn) { pass.RunStep(turn) }) // this turn has no budget
	return func() {
		r.loops[0].Do(gate.finish)
		awaitCondition(t, "the broadcasts have finished", func() bool { return r.PendingBroadcasts() == 0 })
	}
}

// expectPayloads reads one message for each payload.
func (p *peer) expectPayloads(payloads ...string) {
	p.tb.Helper()
	for _, want := range payloads {
		if got := p.next().Payload; string(got) != want {
			p.tb.Fatalf("got message %.20q, want %.20q", got, want)
		}
	}
}

// halfDoneBroadcast is a broadcast that has reached the client early but not the client late.
type halfDoneBroadcast struct {
	*rig
	pub, early, late *peer
	resume           func()
}

func startHalfDoneBroadcast(t *testing.T, lateFilters ...string) *halfDoneBroadcast {
	b := &halfDoneBroadcast{rig: newRig(t, func(o *Options) { o.BroadcastFrom = 3 })}
	b.early = b.dialFleet(t, 3, nil)[0]
	b.late, b.pub = b.persistentClient(t, "late", 1000), b.dial(t, mqtt.V5, "pub", nil)
	for _, filter := range append(lateFilters, "all") {
		b.late.subscribe(filter, 1)
	}
	b.resume = b.suspendBroadcast(t, b.pub)
	b.pub.expectAcks(1)
	b.early.expectPayloads("first")
	b.late.quiet()
	return b
}

func (b *halfDoneBroadcast) publishText(name, payload string) {
	b.pub.publish(mqtt.Publish{Topic: []byte(name), Payload: []byte(payload), QoS: 1, PacketID: 2, Retain: true})
}

func TestPublishDuringBroadcast(t *testing.T) {
	b := startHalfDoneBroadcast(t, "one/late", "+") // the overlap must not add a copy
	b.publishText("all", "second")
	b.publishText("one/late", "third")
	b.publishText("all", "fourth")
	b.resume()
	b.early.expectPayloads("second", "fourth")
	b.late.expectPayloads("first", "second", "third", "fourth")
	b.early.quiet()
	b.late.quiet()
}

func TestTakeoverDuringBroadcast(t *testing.T) {
	for _, clean := range []bool{false, true} {
		b := startHalfDoneBroadcast(t)
		next := b.dial(t, mqtt.V5, "late", func(c *mqtt.Connect) { c.CleanStart = clean })
		b.late.read(mqtt.PUBLISH, new(mqtt.Publish).Decode) // precedes the DISCONNECT
		b.publishText("all", "second")
		if b.resume(); !clean {
			next.expectPayloads("first", "second")
		}
		next.quiet()
	}
}

func TestUnsubscribeDuringBroadcast(t *testing.T) {
	b := startHalfDoneBroadcast(t)
	b.late.write((&mqtt.Unsubscribe{PacketID: 2, Filters: [][]byte{[]byte("all")}}).Append(nil, mqtt.V5))
	b.late.expectPayloads("first")
	b.late.read(mqtt.UNSUBACK, new(mqtt.Unsuback).Decode)
	b.publishText("all", "second")
	b.resume()
	b.late.quiet()
}

// A new subscriber receives the newest retained message once, and no older broadcast.
func TestRetainedUpdateDuringBroadcast(t *testing.T) {
	b := startHalfDoneBroadcast(t)
	b.publishText("all", "second")
	fresh := b.dial(t, mqtt.V5, "fresh", nil)
	fresh.subscribe("all", 1)
	fresh.expectPayloads("second")
	b.resume()
	fresh.quiet()
	b.late.expectPayloads("first", "second")
}

func TestPublisherWaitsForItsBroadcasts(t *testing.T) {
	const messages = 2 * maxPassMessages
	b := startHalfDoneBroadcast(t)
	b.pub.write(burst(mqtt.V5, "all", messages))
	awaitCondition(t, "the publisher is paused", func() (paused bool) {
		b.onLoop("pub", func(c *Connection, _ *netpoll.Turn) { paused = c.pauseReasons != 0 })
		return paused
	})
	if n := b.PendingBroadcasts(); n != 1+maxPassMessages {
		t.Errorf("%d broadcasts are pending, want %d", n, 1+maxPassMessages)
	}
	b.resume()
	b.pub.expectAcks(messages)
	for i := range messages {
		b.early.expectPayloads(fmt.Sprint(i))
	}
}

// A takeover reads the remaining messages of a publisher that waits for its broadcasts.
func TestTakeoverOfWaitingPublisher(t *testing.T) {
	const messages = maxPassMessages + 20
	b := startHalfDoneBroadcast(t)
	b.pub.write(burst(mqtt.V5, "all", messages))
	awaitCondition(t, "the pass is full", func() bool { return b.PendingBroadcasts() > maxPassMessages })
	b.dial(t, mqtt.V5, "pub", nil)
	b.resume()
	for i := range messages {
		b.early.expectPayloads(fmt.Sprint(i))
	}
}

// Messages without a publisher to pause are delivered at once at the limit, and still in order.
func TestPendingBroadcastsAreLimited(t *testing.T) {
	b := startHalfDoneBroadcast(t)
	for i := range maxBroadcasts + 10 {
		_, _ = b.Publish(&message.Message{Topic: []byte("all"), Payload: fmt.Append(nil, i)})
	}
	if n := b.PendingBroadcasts(); n > maxBroadcasts {
		t.Errorf("%d broadcasts are pending", n)
	}
	b.resume()
	b.late.expectPayloads("first")
	for i := range maxBroadcasts + 10 {
		b.late.expectPayloads(fmt.Sprint(i))
	}
}

func TestLargeBroadcastIsEncodedPerVersion(t *testing.T) {
	r := newRig(t, func(o *Options) { o.BroadcastFrom = 3 })
	old, payload := r.dial(t, mqtt.V311, "old", nil), strings.Repeat("x", 100*minSharedEncoding)
	old.subscribe("all", 0)
	fleet := append(r.dialFleet(t, 10, nil), old)
	old.publish(mqtt.Publish{Topic: []byte("all"), Payload: []byte(payload)})
	for _, p := range fleet {
		p.expectPayloads(payload)
	}
}

// A broadcast is acknowledged only if it is stored for a session that it had not reached when the
// session's shard closed.
func TestShardClosesDuringBroadcast(t *testing.T) {
	for _, fails := range []bool{false, true} {
		h := newOwner(t)
		h.dialFleet(t, defaultBroadcastFrom, nil)
		late, pub := h.dial(t, mqtt.V5, "late", keep), h.dial(t, mqtt.V5, "pub", nil)
		late.subscribe("all", 1)
		shard := h.leave("late", late)
		resume := h.suspendBroadcast(t, pub)
		pub.quiet()
		if fails {
			h.logs[shard.Index()].set(lost)
		}
		h.Shards.Close([]*sessionstore.Shard{shard}, nil)
		if resume(); fails {
			pub.read(mqtt.DISCONNECT, new(mqtt.Disconnect).Decode)
			continue
		}
		pub.expectAcks(1)
		h.open(shard.Index())
		h.resume("late").expectPayloads("first")
	}
}

// turnMeter records the largest increase of a worker's counter within one turn.
type turnMeter struct {
	WorkerQueues
	count *atomic.Uint64
	total atomic.Uint64
	most  atomic.Uint64
}

// MatchBacklogs implements WorkerQueues.
func (*turnMeter) MatchBacklogs(*message.Message, []*queues.Queue) []*queues.Queue { return nil }

// Capture implements WorkerQueues.
func (*turnMeter) Capture(*message.Message, []*queues.Queue, queues.Publisher, *mqtt.Properties) (QueueCapture, error) {
	return nil, nil
}

// Relay implements WorkerQueues.
func (*turnMeter) Relay(*message.Message, []*queues.Queue, queues.Publisher, partition.DedupOrigin, AckTarget) bool {
	return false
}

// EndTurn implements WorkerQueues. It is called after each turn that calls Worker.MarkDirty.
func (m *turnMeter) EndTurn() {
	n := m.count.Load()
	m.most.Store(max(m.most.Load(), n-m.total.Load()))
	m.total.Store(n)
}

// No turn serves more clients than its budget allows, however many an event concerns.
func TestWorkPerTurnIsBounded(t *testing.T) {
	const clients, limit = 400, netpoll.DefaultTurnBudget/netpoll.ConnCost + maxPassBatch
	for name, c := range map[string]struct {
		counter Counter
		event   func(r *rig, fleet []*peer)
	}{
		"broadcast": {PublishSent1, func(_ *rig, fleet []*peer) { fleet[0].write(burst(mqtt.V5, "all", 1)) }},
		"broadcast from a peer": {PublishSent1, func(r *rig, _ []*peer) {
			from, m := r.NewPeerReceiver(2), &message.Message{Topic: []byte("all"), QoS: 1}
			ignore := func() func(PeerDeliveryResult) { return func(PeerDeliveryResult) {} }
			from.Turn(func() { from.Deliver(m, &LocalRecipients{Clean: true, Shards: allShards}, ignore) })
		}},
		"disconnects": {WillsPublished, func(_ *rig, fleet []*peer) {
			for _, p := range fleet {
				p.c.Close()
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			r, _ := keptRig(t)
			fleet := r.dialFleet(t, clients, func(c *mqtt.Connect) { keep(c); withWill("status", "gone")(c) })
			meters := make([]turnMeter, len(r.loops))
			for i, l := range r.loops {
				l.Do(func(turn *netpoll.Turn) {
					w := r.worker(turn)
					meters[i].count, w.queues = &w.stats.counts[c.counter], &meters[i]
				})
				<-loopBarrier(l)
			}
			// Block one loop, so that it sees the whole event at once.
			r.onLoop("device0", func(*Connection, *netpoll.Turn) { c.event(r, fleet) })
			awaitCondition(t, "all clients are served", func() bool { return meters[0].total.Load()+meters[1].total.Load() == clients })
			if maximum := max(meters[0].most.Load(), meters[1].most.Load()); maximum > limit {
				t.Errorf("one turn served %d clients, want at most %d", maximum, limit)
			}
		})
	}
}

// IsThrottling implements WorkerQueues.
func (*turnMeter) IsThrottling() bool { return false }
