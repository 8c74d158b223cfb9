package broker

import (
	"hash/maphash"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// replayStep is the number of retained messages examined for one client before its event loop moves
// on to other clients.
const replayStep = 256

// maxReplayBuffered is the number of unwritten bytes above which sending retained messages pauses
// until the client reads.
const maxReplayBuffered = 256 << 10

// retainedReplay delivers the retained messages that match a client's new subscriptions. Its
// progress is part of the session: a client that reconnects receives the remaining messages, and a
// durable session receives all of them again after a node restart. Delivery runs in steps on the
// connection's event loop, as fast as the client reads. No message is dropped however large the
// store is, and other clients are not blocked.
//
// Live messages are delivered concurrently. Three rules ensure that an older value of a topic never
// follows a newer one and that no value is sent twice:
//   - Each message found is rechecked against the store under the client's mutex, just before the
//     session receives it. If the topic gets a new value after that check, the new value is
//     therefore delivered after the old one.
//   - A live retained message is first stored and then routed. While any live message is between
//     these two steps, the replay holds back the messages that it has found in the store. Before it
//     sends a found message, the replay also delivers any unfinished broadcasts to the client.
//   - A topic that the client has received live is skipped (topicsSentDuringReplay).
//
// While the client is connected, only its event loop may use the retainedReplay. Otherwise the
// client's mutex guards it.
type retainedReplay struct {
	// walks includes canceled walks, until they are the majority or reach the front.
	walks    []*retainedWalk
	byFilter map[string]*retainedWalk // the walks that are not canceled
	// posted is set while a task to run the next step is pending.
	posted bool
	// suback is the newest SUBACK that waits for the other nodes, or nil. Until they know the
	// filter, they send a retained message to this node's store, but not to the subscriber. A walk
	// that began earlier could miss it.
	suback atomic.Pointer[subackTask]
}

// retainedWalk is the progress of one subscription through the retained store.
type retainedWalk struct {
	cursor *retained.Cursor
	filter string
	opts   session.SubOptions
	number int // sequence number of the walk; see topicsSentDuringReplay
	// found holds the messages that the cursor has returned but that are not sent yet.
	pendingResults []retained.WalkResult
	// barriers lists the publishes of live retained messages that were in progress at the end of
	// the previous step. The messages in pendingResults may be sent only after those publishes have
	// finished.
	barriers []retainedReplayBarrier
	over     bool // whether the cursor has reached the end
	// marker is set instead of cursor if the subscription requests an end marker.
	marker *endMarker
}

// topicsSentDuringReplay tracks the topics on which a client received a live retained message while
// a retainedReplay was in progress. The client's mutex guards it.
type topicsSentDuringReplay struct {
	walks   int            // number of replays started
	byTopic map[uint64]int // topic hash to the walks count at the topic's last live message
}

// add records that the client received a live retained message on topic. It does nothing on a nil
// receiver.
func (r *topicsSentDuringReplay) add(b *Broker, topic []byte) {
	if r != nil {
		r.byTopic[maphash.Bytes(b.seed, topic)] = r.walks
	}
}

// sentSince reports whether the client received a live message on topic after the given walk
// started.
func (r *topicsSentDuringReplay) sentSince(b *Broker, topic []byte, walk int) bool {
	return r != nil && len(r.byTopic) > 0 && r.byTopic[maphash.Bytes(b.seed, topic)] >= walk
}

// retainedReplayBarrier identifies a publish in which a worker has stored a retained message but
// not finished routing it.
type retainedReplayBarrier struct {
	w     *Worker
	count uint64
}

// retainedPublishesInProgress returns a barrier for each worker that is currently publishing a
// retained message.
func (rm *RetainedMessages) retainedPublishesInProgress() (list []retainedReplayBarrier) {
	rm.b.workers.Lock()
	defer rm.b.workers.Unlock()
	for _, w := range rm.b.workers.all {
		if n := w.retaining.Load(); n%2 == 1 {
			list = append(list, retainedReplayBarrier{w, n})
		}
	}
	return list
}

func (b retainedReplayBarrier) underway() bool { return b.w.retaining.Load() == b.count }

// scheduleRetained schedules delivery of the retained messages that match s, replacing any
// unfinished delivery for the same filter. The caller must hold c.mu.
func (c *Client) scheduleRetained(b *Broker, s *subscription) {
	c.cancelRetained(s.Filter)
	x := c.ensureRare()
	if x.replay == nil {
		x.replay = &retainedReplay{byFilter: map[string]*retainedWalk{}}
	}
	if x.sentDuringReplay == nil {
		x.sentDuringReplay = &topicsSentDuringReplay{byTopic: map[uint64]int{}}
	}
	x.sentDuringReplay.walks++
	wk := &retainedWalk{filter: s.Filter, opts: s.SubOptions, number: x.sentDuringReplay.walks}
	wk.opts.Retained = true
	at := len(x.replay.walks)
	if c.isEndMarker(s.Filter) {
		wk.marker = new(endMarker)
	} else {
		wk.cursor = b.Retained.store.Walk(s.Filter)
		for ; at > 0 && x.replay.walks[at-1].marker != nil; at-- { // markers stay last
			*x.replay.walks[at-1].marker = endMarker{}
		}
	}
	x.replay.walks = slices.Insert(x.replay.walks, at, wk)
	x.replay.byFilter[s.Filter] = wk
}

// hasPendingRetained reports whether retained messages are still to be sent for a filter. The
// caller must hold c.mu.
func (c *Client) hasPendingRetained(filter string) bool {
	r := c.readRare().replay
	return r != nil && r.byFilter[filter] != nil
}

// cancelRetained cancels the pending delivery of retained messages for a filter. The caller must
// hold c.mu.
func (c *Client) cancelRetained(filter string) {
	r := c.readRare().replay
	if r == nil {
		return
	}
	delete(r.byFilter, filter)
	if len(r.walks) > 2*len(r.byFilter) {
		r.walks = slices.DeleteFunc(r.walks, r.isCanceled)
	}
}

func (r *retainedReplay) isCanceled(wk *retainedWalk) bool { return r.byFilter[wk.filter] != wk }

// cancelAllRetained cancels all pending deliveries of retained messages to the client. The caller
// must hold c.mu.
func (c *Client) cancelAllRetained() {
	if c.rare != nil {
		c.rare.replay, c.rare.sentDuringReplay = nil, nil
	}
}

// updatePermission applies the current authorization of s to its pending retained messages.
func (r *retainedReplay) updatePermission(s *subscription) {
	if wk := r.byFilter[s.Filter]; wk != nil {
		wk.opts.Reach = s.Reach
	}
}

// mayBeRetained is a cheap check that returns false only if no retained message can match the
// filter.
func (rm *RetainedMessages) mayBeRetained(filter string) bool {
	if strings.ContainsAny(filter, "+#") {
		return rm.store.Len() > 0
	}
	return rm.store.Has(filter)
}

// advance sends the next batch of retained messages and schedules the following step.
func (r *retainedReplay) advance(w *Worker, connection *Connection) {
	if s := r.suback.Load(); r.posted || s != nil && s.connection == connection {
		return
	}
	for len(r.walks) > 0 && r.isCanceled(r.walks[0]) {
		r.walks = r.walks[1:]
	}
	if len(r.walks) > 0 {
		wk := r.walks[0]
		if !wk.proceed(w, connection) {
			return // resumed when the connection drains or an acknowledgement arrives
		}
		if wk.over && len(wk.pendingResults) == 0 {
			r.walks = r.walks[1:]
			connection.client.mu.Lock() // other goroutines call hasPendingRetained
			delete(r.byFilter, wk.filter)
			connection.client.mu.Unlock()
			connection.client.recordRetainedSent(wk.filter)
			w.MarkDirty()
		}
	}
	if len(r.walks) == 0 {
		connection.client.mu.Lock()
		connection.client.cancelAllRetained()
		connection.client.mu.Unlock()
		return
	}
	r.posted = true
	connection.conn.Loop().Post((*resumeRetainedReplay)(connection))
}

// proceed does the next step of the walk. It returns false if the walk must wait for the client.
func (r *retainedWalk) proceed(w *Worker, connection *Connection) bool {
	if r.marker != nil {
		r.over = r.sendEndMarker(w, connection.client)
		return r.over
	}
	room := connection.replayRoom(&r.opts)
	return room > 0 && r.step(w, connection, room)
}

// step fetches up to room retained messages and sends as many as possible. It returns false if the
// client cannot accept more for now.
func (r *retainedWalk) step(w *Worker, connection *Connection, room int) bool {
	if slices.ContainsFunc(r.barriers, retainedReplayBarrier.underway) {
		return true
	}
	found := append(w.found[:0], r.pendingResults...)
	if n := len(found); !r.over && n < room {
		found = slices.Grow(found, room-n)[:room]
		more, over := r.cursor.Find(replayStep, found[n:])
		found, r.over = found[:n+more], over
	}
	ripe := found
	if w.b.Retained.isPublishingRetained() {
		// A live retained message has been stored but not routed yet. A message found in this step
		// could therefore reach the client ahead of that live delivery. Send only the messages that
		// were found in earlier steps. They are safe, because the check of r.after above showed
		// that the publishes in progress at that time have finished.
		ripe = found[:len(r.pendingResults)]
	}
	r.pendingResults = r.pendingResults[:0]
	sent := 0
	for chunk := range slices.Chunk(ripe, replayChunk) {
		n := r.send(w, connection, chunk)
		sent += n
		if n < len(chunk) {
			break
		}
	}
	waits := len(r.pendingResults) > 0 || len(ripe) < len(found)
	r.pendingResults = append(r.pendingResults, found[sent:]...)
	r.barriers = nil
	if len(r.pendingResults) == 0 {
		r.pendingResults = nil
	} else {
		r.barriers = w.b.Retained.retainedPublishesInProgress()
	}
	clear(found)
	w.found = found[:0]
	return waits || sent == len(ripe)
}

// replayChunk is the number of messages passed to the session per acquisition of the client's
// mutex.
const replayChunk = 32

// send passes messages to the session with the retain flag set ([MQTT-3.3.1-8]) and returns the
// number processed. It stops early if the connection's outbound buffer or the session's queue is
// too full. Messages that must wait for a live publish are appended to the walk's found list.
func (r *retainedWalk) send(w *Worker, connection *Connection, found []retained.WalkResult) int {
	c, m, now := connection.client, &w.stored, w.turn.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range found {
		f := &found[i]
		if f.Refresh() && w.b.Retained.isPublishingRetained() {
			r.pendingResults = append(r.pendingResults, *f)
			continue
		}
		w.deliverBroadcasts(c)
		if !f.Lend(now, m) {
			continue
		}
		if c.readRare().sentDuringReplay.sentSince(w.b, m.Topic, r.number) {
			m.Return()
			continue
		}
		if r.opts.Reach != session.ReachAll && !c.mayReceive(r.opts.Reach, m.Topic) || !w.b.Access.IsStillAuthorized(m) {
			m.Return()
			continue
		}
		if connection.conn.Buffered() > maxReplayBuffered {
			return i
		}
		if !r.deliver(w, c, m) {
			return i
		}
	}
	if c.durable != nil {
		w.MarkDirty()
	}
	return len(found)
}

// deliver passes a message from the retained store to the session. It returns false if the session
// has no room for it. The caller must hold c.mu.
func (r *retainedWalk) deliver(w *Worker, c *Client, m *message.Message) bool {
	defer m.Return()
	m, release := w.shareIfLarge(c, m, r.opts.QoS)
	defer release()
	if d := c.durable; d != nil && min(m.QoS, r.opts.QoS) == 2 {
		// It is sent only once it is stored, also on a low disk.
		d.beginDelivery(w).waiter = absentWaiter{}
		defer d.endDelivery()
	}
	d := c.sess.Deliver(w.turn.Now(), m, &r.opts, true)
	if d.Reason == session.NoRoom {
		return false
	}
	w.Send(c, m, &d)
	if d.Verdict != session.Dropped {
		w.Count(RetainedSent, 1)
	}
	return true
}

// isPublishingRetained reports whether any retained message is stored but not routed yet.
func (rm *RetainedMessages) isPublishingRetained() bool {
	return len(rm.retainedPublishesInProgress()) > 0
}

// recordRetainedSent records in the session store that all retained messages for a filter have been
// sent or queued. It does nothing for a non-durable session.
func (c *Client) recordRetainedSent(filter string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.durable
	if d == nil || d.ending {
		return
	}
	if s := c.sess.Subscription(filter); s != nil {
		d.shard.Subscribe(sessionstore.CommitWaiters{}, d.sid, filter, &s.SubOptions, "")
	}
}

// replayRoom returns the number of retained messages to fetch in the next step.
func (c *Connection) replayRoom(opts *session.SubOptions) int {
	if opts.QoS == 0 {
		return replayStep
	}
	client := c.client
	client.mu.Lock()
	defer client.mu.Unlock()
	return min(client.sess.RetainedCapacity(), replayStep)
}

// resumeRetainedReplay is a task that continues a retainedReplay in a later turn.
type resumeRetainedReplay Connection

func (rrr *resumeRetainedReplay) RunTask(t *netpoll.Turn) {
	connection := (*Connection)(rrr)
	if connection.state != connLive || connection.client == nil {
		return
	}
	if r := connection.client.readRare().replay; r != nil {
		r.posted = false
		r.advance(connection.b.worker(t), connection)
	}
}
