package broker

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// A retained will ranks by the time of its disconnect, however late the broker publishes it. If the
// topic has a newer retained message, the will is delivered but not retained, and the newer message
// is then delivered again. See docs/design/wills.md.

const (
	// willVersionBit is set in the version of a retained will. It is the lowest bit of the
	// microseconds, which is clear in every result of nextVersion.
	willVersionBit = 1 << presence.NodeBits
	// DetectionMargin is how much earlier than this node a client may notice that a peer has
	// failed. It is one second, as a difference of versions.
	DetectionMargin = 1_000_000 << presence.NodeBits
)

// recordDisconnect records in a retained will that its connection ended between the version
// earliest and now. If earliest is 0, it ended just now. It does nothing for a nil will, or if a
// disconnect is already recorded.
func (ws *Wills) recordDisconnect(will *session.Will, earliest uint64) {
	if will == nil || !will.Retain || will.Disconnect.Latest != 0 {
		return
	}
	now := ws.b.Retained.nextVersion()
	if earliest == 0 {
		earliest = now
	}
	will.Disconnect = message.DisconnectWindow{Earliest: earliest, Latest: now}
}

// willWatchTime is how long a topic stays in willTopics after the grace period.
const willWatchTime = time.Minute

// watchWillTopic must be called for each will that is not routed in the turn of its disconnect.
func (ws *Wills) watchWillTopic(topic []byte, disconnect message.DisconnectWindow) {
	if disconnect.Latest != 0 {
		ws.topics.watch(topic, 0)
	}
}

// willTopics holds the versions of the topics for which a retained will is pending. A standalone
// node has no other versions, and a cluster soon forgets those of cleared topics.
type willTopics struct {
	count atomic.Int64 // len(byTopic)

	mu      sync.Mutex // acquired after all other locks
	byTopic map[string]willTopic
	sweptAt int64 // in awake time
}

type willTopic struct {
	version uint64
	stale   bool // the next sweep removes the entry
}

// watch adds or renews a topic, and raises its version to at least the given one.
func (t *willTopics) watch(topic []byte, version uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byTopic == nil {
		t.byTopic = map[string]willTopic{}
	}
	t.byTopic[string(topic)] = willTopic{version: max(version, t.byTopic[string(topic)].version)}
	t.count.Store(int64(len(t.byTopic)))
}

// find returns the version of a topic, which is 0 if it has not changed since it was added.
func (t *willTopics) find(topic []byte) (version uint64, watched bool) {
	if t.count.Load() == 0 {
		return 0, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	e, watched := t.byTopic[string(topic)]
	return e.version, watched
}

// update sets the version of a topic, if it is watched.
func (t *willTopics) update(topic []byte, version uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e, watched := t.byTopic[string(topic)]; watched {
		e.version = version
		t.byTopic[string(topic)] = e
	}
}

// sweep removes the topics that were added at least keep ago. now is in awake time.
func (t *willTopics) sweep(now int64, keep time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now-t.sweptAt < keep.Milliseconds() {
		return
	}
	t.sweptAt = now
	maps.DeleteFunc(t.byTopic, func(_ string, e willTopic) bool { return e.stale })
	for topic, e := range t.byTopic {
		t.byTopic[topic] = willTopic{version: e.version, stale: true}
	}
	t.count.Store(int64(len(t.byTopic)))
	if len(t.byTopic) == 0 {
		t.byTopic = nil
	}
}

// rankWill sets o.version for a retained will. It returns ErrOlder if the topic has changed since
// the disconnect.
func (o *reliableRouting) rankWill() error {
	current := o.b.Retained.retainedVersion(o.m.Topic)
	stored := o.b.Retained.Get(o.m.Topic)
	if stored != nil {
		defer stored.Release()
	}
	isOwn := stored != nil && stored.Sender == o.m.Sender
	newerFrom := o.disconnect.Earliest
	o.version, o.rankedAt = o.disconnect.Latest|willVersionBit, o.b.Retained.nextVersion()
	// An unprobed connect (see handshake_unprobed.go) does not wait for the will. The lost
	// connection had ended by the time of that connect, so the will must not get a later version.
	unprobed := o.b.unprobed.latest(o.m.Sender)
	if unprobed > o.disconnect.Earliest {
		o.version = min(o.version, unprobed|willVersionBit)
	}
	switch {
	case isOwn && (o.guarded || unprobed != 0): // the client may have reconnected to another node
		newerFrom = o.version
	case isOwn:
		// The session's next connection waits for the will, so the message is from the lost one. It
		// can have a higher version, for example if it was still in the outbox.
		o.version = max(o.version, (current+2*willVersionBit)|willVersionBit)
		return nil
	case stored == nil || current&willVersionBit != 0:
		// This is not the status of a client that has returned, so it gets no margin.
		newerFrom = min(o.version, newerFrom+DetectionMargin)
	}
	if current > newerFrom {
		o.version = 0
		return ErrOlder
	}
	return nil
}

// mayFollowNewer reports whether a destination may have received the retained will after a newer
// message. That is possible only if the will is late, or the time of the disconnect is uncertain.
func (o *reliableRouting) mayFollowNewer() bool {
	return o.disconnect.Latest != 0 && (o.isLate() || o.disconnect.Earliest != o.disconnect.Latest)
}

// isLate reports whether a newer message than the will was known, or the will was delayed or slow.
func (o *reliableRouting) isLate() bool {
	return o.version == 0 || o.b.Retained.nextVersion() > o.disconnect.Earliest+DetectionMargin
}

// maxRetainedRepeats limits how often a retained message is repeated after one will. A repeat can
// itself pass a newer message, but a topic that changes so often needs no correction.
const maxRetainedRepeats = 3

// lateWills holds the retained wills that have been routed, until correctLateWills has
// checked them.
type lateWills struct {
	added chan struct{}

	mu   sync.Mutex
	list []*reliableRouting
}

func (l *lateWills) add(o *reliableRouting) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = append(l.list, o)
	wake.Signal(l.added)
}

func (l *lateWills) take() []*reliableRouting {
	l.mu.Lock()
	defer l.mu.Unlock()
	list := l.list
	l.list = nil
	return list
}

// retainWillForPeers retains a guarded will, whose message is m, without delivering it. A node that
// stops in a network partition would otherwise send it when the partition ends, possibly after a
// newer message. The will stays held, so that the peers publish their copy.
func (ws *Wills) retainWillForPeers(w *Worker, c *Client, will *session.Will, m *message.Message) {
	defer m.Return()
	p := w.Begin(m)
	p.sender = senderGone
	p.will = &reliableRouting{b: w.b, m: m, guarded: true, disconnect: will.Disconnect}
	if err := p.retain(true); err != nil && err != ErrOlder {
		p.reportNotRetained()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	ws.holdWill(c, will, w.turn.Awake())
}

// lateWillTimeout limits how long correctLateWills waits for a slow peer.
const lateWillTimeout = 3 * time.Second

// correctLateWills runs repeatNewerRetained for each late will, until the broker stops.
func (ws *Wills) correctLateWills() {
	b := ws.b
	for {
		select {
		case <-ws.late.added:
		case <-b.stop:
			return
		}
		list := ws.late.take()
		if b.peers != nil { // a receipt follows the messages that the peer has published before
			ctx, cancel := context.WithTimeout(context.Background(), lateWillTimeout)
			b.peers.AwaitReceipts(ctx)
			cancel()
		}
		for _, o := range list {
			o.loop.DoBulk(func(t *netpoll.Turn) { ws.repeatNewerRetained(b.worker(t), o) })
		}
	}
}

// repeatNewerRetained routes the topic's retained message again if it is newer than the will, so
// that destinations receive it last. Otherwise the will can complete. It repeats no other will,
// because the order of two wills does not change a status.
func (ws *Wills) repeatNewerRetained(w *Worker, will *reliableRouting) {
	b := w.b
	current := b.Retained.retainedVersion(will.m.Topic)
	// With the will's QoS, the repeat reaches the same destinations in order.
	m := &message.Message{Topic: will.m.Topic, QoS: will.m.QoS, Retain: true}
	if stored := b.Retained.Get(m.Topic); stored != nil {
		defer stored.Release()
		m.Payload = stored.Payload
		m.Props = stored.Props
		m.Expires = stored.Expires
		m.Sender, m.Author = stored.Sender, stored.Author
	}
	isNewer := current > max(will.version, will.disconnect.Earliest) && current&willVersionBit == 0
	hasFollowed := current > will.rankedAt && !will.isLate()
	if !isNewer || hasFollowed || will.repeats == maxRetainedRepeats || !b.Access.IsStillAuthorized(m) {
		if will.arrived {
			will.complete(nil)
		} else {
			will.arrival.Done(0, nil)
		}
		w.MarkDirty()
		return
	}
	will.version = current
	will.repeats++
	w.setTimestamp(m)
	w.recordMessage("", "", m, -1)
	w.routeOwn(&reliableRouting{m: m, origin: ws.newWillOrigin(), alreadyRetained: true, onArrival: func() { ws.late.add(will) }}, firstRouting)
}
