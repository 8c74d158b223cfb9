package broker

import (
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/replay"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// historyRewind replays the history to a subscription that starts in the past.
//
//  1. The subscription enters the router, and every node reports the time at which it started
//     routing messages to the subscription. These times form the history.Boundary. The SUBACK waits
//     for the boundary.
//  2. Messages before the boundary are read from the history, a page at a time, and sent at the
//     client's pace. Progress is stored with a persistent session (history_bookmark.go).
//  3. Messages after the boundary are live (history_live.go). At QoS 1 and 2 they enter the session
//     like those of any subscription, but are not sent until the replay ends. They never depend on
//     the history. If too many of them are queued, the replay is interrupted and the client is sent
//     a gap notice.
//  4. Live QoS 0 messages are held in memory. If they do not fit, or the client is offline, they
//     are dropped, and another round (a pass over the history) reads the QoS 0 messages from the
//     history.
//
// A historyRewind is guarded by the mutex of its client.
type historyRewind struct {
	b      *Broker
	s      *subscription
	prefix string // prefix added to delivered topics so that they match the client's filter
	qos    byte   // QoS of the subscription when the replay began
	phase  historyRewindPhase
	replay.Progress

	// The replaced field is true if the subscription replaced one with the same filter. The flow of
	// live messages must then not be interrupted ([MQTT-3.8.4-4]), so a live message is delivered
	// even if the history also has it.
	replaced  bool
	requested int64    // when the SUBSCRIBE arrived, on the node's clock
	subacks   []func() // send the waiting SUBACKs; called once the boundary is known

	cursor *history.Cursor // owned by the replay.Fetcher during a read
	cancel func()          // cancels the read of a page; nil if there is none
	page   *history.Page   // unsent remainder of the current page, or nil
	gaps   []history.Gap   // missing time ranges to report to the client with the next page
	posted bool            // a task to continue the replay has been posted

	retrying bool // the timer of retryLater is running

	holding bool // all live QoS 0 messages of this pass are buffered in the held field
	held    replay.Buffer

	roundEnd history.NodeTimes // per-node times at which the last pass for QoS 0 messages ended
	// boundaryUntil and roundEndUntil are deadlines, in milliseconds of awake time, for detecting
	// live messages that duplicate replayed ones. Live messages are checked against Boundary until
	// boundaryUntil, and against roundEnd until roundEndUntil. See lateCopyWindow.
	boundaryUntil, roundEndUntil int64

	notified *Connection // connection on which the client was first notified of the Missed range
}

type historyRewindPhase uint8

const (
	awaitingBoundary historyRewindPhase = iota
	betweenRounds
	inRound
	draining // the history has been sent; the buffered live messages are being sent
	isLive
	isOver    // the subscription was removed or replaced
	isAborted // the session has ended, or continues on another node
)

const (
	// rewindStep is the maximum number of messages sent each time the client's mutex is locked.
	rewindStep = 128
	// lateCopyWindow is how long, in milliseconds, the live copy of a replayed message can still
	// arrive. A copy can be this late because a peer buffers messages for a minute while its link
	// is down. The check for such copies must end eventually, because a node's clock may go back
	// after a power loss, and new messages would then be mistaken for copies.
	lateCopyWindow = 70_000
	// lowDiskPause is the retry interval of a replay that is waiting for free disk space.
	lowDiskPause = 250 * time.Millisecond
)

// attach binds the replay to the session's subscription s and adds it to the client's unfinished or
// interrupted replays. The caller must hold the client's mutex, unless the client is not registered
// yet.
func (r *historyRewind) attach(s *subscription) {
	r.s, r.qos = s, s.QoS
	x := owner(s).ensureRare()
	if r.phase < isLive {
		x.rewinding = append(x.rewinding, r)
		r.b.history.fetcher.CountReplays(1)
	} else if r.Missed != nil {
		x.addInterrupted(r)
	}
}

// beginReplay starts the replay r that a SUBSCRIBE asked for, and returns the replay that serves
// the subscription. s is the subscription in the session. isReplacement is true if s replaces an
// existing subscription. The caller holds c.mu.
func (c *Client) beginReplay(w *Worker, r *historyRewind, s *subscription, isReplacement bool) *historyRewind {
	if old := c.findReplay(s); old != nil && old.canRestart() {
		old.restart(r.Since)
		s.More = &session.RareSubOptions{Source: old}
		return old
	}
	c.finishReplay(w, s)
	r.replaced = isReplacement
	r.attach(s)
	r.requestBoundary(w)
	return r
}

// canRestart reports whether a repeated SUBSCRIBE can restart this replay with its existing
// boundary. That is possible only if all QoS 1 and 2 messages after the boundary are still in the
// session, so that the client receives none of them twice.
func (r *historyRewind) canRestart() bool {
	return r.phase < draining && !r.OnlyQoS0 && !r.Overflowed && r.qos == r.s.QoS
}

// restart starts the replay over from the given time on the node's clock.
func (r *historyRewind) restart(since int64) {
	r.stopReading()
	r.Since, r.After = since, history.MessagePosition{}
	if r.phase != awaitingBoundary {
		r.openCursor()
	}
}

// openCursor creates the history cursor at the replay's current position.
func (r *historyRewind) openCursor() {
	r.phase, r.cursor = inRound, history.NewCursor(routingFilter(r.s.Filter), r.Since)
	r.cursor.ResumeAfter(r.After)
	if r.OnlyQoS0 {
		r.phase = betweenRounds
	} else {
		r.cursor.EndAt(r.Boundary)
	}
}

// stopReading discards the current page and cancels any read in progress.
func (r *historyRewind) stopReading() {
	if r.cancel != nil {
		r.cancel()
	}
	r.cancel = nil
	r.cursor = nil
	r.page = nil
}

// findReplay returns the unfinished replay of a subscription, or nil. The caller holds c.mu.
func (c *Client) findReplay(s *subscription) *historyRewind {
	for _, r := range c.readRare().rewinding {
		if r.s == s {
			return r
		}
	}
	return nil
}

// finishReplay ends the replay of a subscription that the client has removed or replaced. The live
// messages that the replay has buffered are still delivered (MQTT 5.0, section 3.10.4). The caller
// must hold c.mu.
func (c *Client) finishReplay(w *Worker, s *subscription) {
	if r := c.findReplay(s); r != nil {
		r.flushHeld(w)
		r.finish(isOver)
		r.schedule()
	}
}

// abortReplay ends the replay of a subscription whose session ends or leaves this node. The caller
// holds c.mu.
func (c *Client) abortReplay(s *subscription) {
	if r := c.findReplay(s); r != nil {
		r.reportHeldLost()
		r.finish(isAborted)
	}
}

// finish removes the replay from the client's unfinished replays, releases its held messages and
// sets its final phase.
func (r *historyRewind) finish(next historyRewindPhase) {
	r.stopReading()
	r.held.Release(len(r.held.Messages()))
	r.phase, r.holding = next, false
	c := owner(r.s)
	x := c.ensureRare()
	if i := slices.Index(x.rewinding, r); i >= 0 {
		x.rewinding = slices.Delete(x.rewinding, i, i+1)
		r.b.history.fetcher.CountReplays(-1)
	}
	if next != isAborted { // an aborted replay continues on the next shard owner, so keep deferring
		c.resumeDeferred()
	}
}

// defersLive reports whether live QoS 1 and 2 messages must wait for this replay.
func (r *historyRewind) defersLive() bool {
	return (r.phase < isLive || r.phase == isAborted) && !r.OnlyQoS0
}

// resumeDeferred lets the session send its deferred live messages, unless those messages must still
// wait for a replay. The caller must hold c.mu.
func (c *Client) resumeDeferred() {
	if !slices.ContainsFunc(c.readRare().rewinding, (*historyRewind).defersLive) {
		c.sess.Resume()
	}
}

// interrupt abandons the rest of the replay and sends the client a gap notice. The client must be
// connected.
func (r *historyRewind) interrupt(w *Worker) {
	c := owner(r.s)
	r.Missed = &history.Gap{Since: max(r.Since, r.After.Time), Until: w.turn.Now() + 1, Why: history.Interrupted}
	r.notified = c.activeConn
	c.ensureRare().addInterrupted(r)
	r.sendGap(w, *r.Missed)
	r.goLive(w)
}

// repeatGapNotices reports each interrupted replay once more, on the client's next connection: a
// client that was too slow for the replay may never have read the first notice. The caller holds
// c.mu.
func (c *Client) repeatGapNotices(w *Worker) {
	x := c.ensureRare()
	*x.interrupted = slices.DeleteFunc(*x.interrupted, func(r *historyRewind) bool {
		if c.sess.Subscription(r.s.Filter) != r.s || rewindOf(r.s) != r {
			return true
		}
		if c.activeConn == nil || c.activeConn == r.notified {
			return false
		}
		r.sendGap(w, *r.Missed)
		r.Missed, r.notified = nil, nil
		r.storeBookmark()
		return true
	})
}

// rewindBytes returns the memory that the client's replays use for history pages and buffered live
// messages, in bytes. The caller must hold c.mu.
func (c *Client) rewindBytes() (n int) {
	for _, r := range c.readRare().rewinding {
		n += r.held.Bytes()
		if r.page != nil {
			for i := range r.page.List {
				n += len(r.page.List[i].Payload) + replay.Overhead
			}
		}
	}
	return n
}

// catchUp continues the client's first unfinished replay for as long as the client can accept
// messages. The caller must hold c.mu.
func (c *Client) catchUp(w *Worker) {
	list := c.readRare().rewinding
	if len(list) == 0 || c.activeConn == nil {
		return
	}
	switch r := list[0]; {
	case r.phase == awaitingBoundary:
	case r.phase == draining:
		r.drainHeld(w)
	case r.page != nil:
		r.sendPage(w)
	case r.cancel == nil:
		// When a new pass over the history begins, start buffering live QoS 0 messages again. If
		// none of them is dropped during this pass, no further pass is needed.
		if r.phase == betweenRounds || r.b.history.recorder == nil {
			r.phase, r.holding = inRound, true
		}
		r.cancel = r.b.history.fetcher.ReadPage(r.cursor, &c.mu, r.acceptPage)
	}
}

// acceptPage schedules the delivery of a page that has been read.
func (r *historyRewind) acceptPage(page *history.Page) {
	if r.b.closing.Load() {
		return
	}
	for _, g := range r.gaps {
		if i := slices.IndexFunc(page.Gaps, func(x history.Gap) bool { return x.Why == g.Why }); i >= 0 {
			page.Gaps[i].Since, page.Gaps[i].Until = min(page.Gaps[i].Since, g.Since), max(page.Gaps[i].Until, g.Until)
		} else {
			page.Gaps = append(page.Gaps, g)
		}
	}
	r.cancel = nil
	r.page = page
	r.gaps = nil
	r.schedule()
}

// schedule posts a task to the client's event loop. The task continues the replays and sends the
// live messages that no longer have to wait for a replay.
func (r *historyRewind) schedule() {
	if !r.posted {
		r.posted = true
		r.b.Post(owner(r.s), r)
	}
}

// RunTask implements netpoll.Task.
func (r *historyRewind) RunTask(t *netpoll.Turn) {
	c := owner(r.s)
	c.mu.Lock()
	connection := c.activeConn
	moved := connection != nil && connection.conn.Loop() != t.Loop()
	r.posted = moved
	c.mu.Unlock()
	switch {
	case moved:
		connection.conn.Loop().Post(r)
	case connection != nil && connection.state == connLive && connection.client == c:
		connection.pump(r.b.worker(t))
	}
}

// sendPage sends up to rewindStep messages of the current page. If the client cannot accept more,
// the replay resumes when the client's outbound buffer drains or the client sends an
// acknowledgement.
func (r *historyRewind) sendPage(w *Worker) {
	p, before := r.page, r.After
	n := 0
	for ; n < rewindStep && len(p.Gaps)+len(p.List) > 0 && r.writable(w); n++ {
		if len(p.Gaps) > 0 {
			r.sendGap(w, p.Gaps[0])
			p.Gaps = p.Gaps[1:]
		} else if r.replayMessage(w, &p.List[0]) {
			p.List = p.List[1:]
		} else {
			break
		}
	}
	done := len(p.Gaps)+len(p.List) == 0
	if done {
		r.page = nil
		if !p.More {
			r.endRound(w)
		}
	}
	if done || r.After != before {
		r.storeBookmark()
	}
	if done || n == rewindStep {
		r.schedule()
	}
}

func (r *historyRewind) writable(w *Worker) bool {
	c := owner(r.s)
	return w.Ready(c) && c.activeConn.conn.Buffered() <= maxReplayBuffered
}

// endRound is called after the last page of a pass over the history. It starts sending the buffered
// live messages, or schedules another pass if live QoS 0 messages were dropped.
func (r *historyRewind) endRound(w *Worker) {
	if r.OnlyQoS0 {
		r.roundEnd, r.roundEndUntil = r.cursor.Covered(), w.turn.Awake()+lateCopyWindow
		r.held.Filter(func(h *replay.Held) bool { return !h.Own || !r.roundEnd.Covers(h.Message.Stamp) })
	}
	if r.holding {
		r.phase = draining
		return
	}
	r.phase, r.OnlyQoS0 = betweenRounds, true
	r.Since, r.After = r.cursor.Position(), history.MessagePosition{}
	c := owner(r.s)
	c.resumeDeferred()
	// Only the first replay in the client's list is active. Move this one to the end, so that its
	// repeated passes cannot starve the others.
	list := c.readRare().rewinding
	copy(list, list[1:])
	list[len(list)-1] = r
}

// goLive ends the replay. All buffered live messages are passed to the session at once, even if the
// client is slow.
func (r *historyRewind) goLive(w *Worker) {
	r.flushHeld(w)
	r.finish(isLive)
	r.storeBookmark()
	r.schedule()
	w.MarkDirty()
}

// shouldReplay reports whether a message from the history belongs to the current round and the
// client may receive it.
func (r *historyRewind) shouldReplay(old *history.PastMessage) bool {
	c := owner(r.s)
	// Check the boundary again. The cursor uses a copy, and precedesBoundary may have moved the
	// boundary since that copy was made.
	if live := old.Time >= r.Boundary.At(old.Node); live != r.OnlyQoS0 || live && min(old.QoS, r.s.QoS) > 0 {
		return false
	}
	return !(r.s.NoLocal && old.Client == c.id()) && c.mayReceiveReplayed(r.s, []byte(old.Topic))
}

// replayMessage sends a message from the history, marked as replayed, and advances the replay. It
// returns false if the client cannot accept the message now or the session store is full.
func (r *historyRewind) replayMessage(w *Worker, old *history.PastMessage) (passed bool) {
	if old.Expired(w.turn.Now()) || !r.shouldReplay(old) {
		r.After = old.MessagePosition
		return true
	}
	c, o := owner(r.s), r.s.SubOptions
	o.More, o.Retained = nil, true
	m := replay.NewMessage(r.b.clock, r.prefix, old)
	defer m.Return()
	m, release := w.shareIfLarge(c, m, o.QoS)
	defer release()
	send := func() {
		d := c.sess.DeliverAhead(w.turn.Now(), m, &o, true)
		passed = d.Reason != session.NoRoom && d.Reason != session.ClientOffline
		if passed {
			w.Send(c, m, &d)
			r.After = old.MessagePosition
			if r.Sent == nil {
				r.Sent = history.NodeTimes{}
			}
			r.Sent[old.Node] = old.Time + 1
		}
	}
	if c.durable == nil || min(m.QoS, o.QoS) < 2 {
		send()
		return passed
	}
	if r.b.sessions.Full() { // the session must store the message before it sends it
		r.retryLater()
		return false
	}
	// Store the message and the replay's progress atomically. A crash between the two would deliver
	// the message twice.
	c.durable.shard.Atomically(m, func() bool {
		send()
		if passed {
			r.storeBookmark()
		}
		return passed
	})
	return passed
}

// retryLater continues the replay after lowDiskPause.
func (r *historyRewind) retryLater() {
	if r.retrying {
		return
	}
	r.retrying = true
	c := owner(r.s)
	time.AfterFunc(lowDiskPause, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		r.retrying = false
		if r.phase < isLive && !r.b.closing.Load() {
			r.schedule()
		}
	})
}

// sendGap notifies the connected client that messages may be missing. The notice needs no
// subscription, and is written even if the client is not reading.
func (r *historyRewind) sendGap(w *Worker, g history.Gap) {
	c := owner(r.s)
	m := replay.NewGapNotice(r.b.clock, c.tenant().LocalFilter(r.s.Filter), g)
	d := c.sess.Deliver(w.turn.Now(), m, &session.SubOptions{ID: r.s.ID}, true)
	w.Send(c, m, &d)
}

// requestBoundary queries the nodes for the replay's boundary. The subscription must already be in
// the router.
func (r *historyRewind) requestBoundary(w *Worker) {
	c, loop := owner(r.s), w.turn.Loop()
	r.requested = w.turn.Now()
	r.b.history.fetcher.RequestCutTimes(func(cut *history.LiveCutover) {
		loop.Do(func(t *netpoll.Turn) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if r.phase == awaitingBoundary {
				// An unresponsive node may not be routing to the subscription yet, so report a
				// possible gap to the client.
				if len(cut.Silent) > 0 {
					r.gaps = append(r.gaps, history.Gap{Since: r.requested, Until: t.Now() + 1, Why: history.NodeLost})
				}
				r.setBoundary(r.b.worker(t), &history.Boundary{Times: cut.Times, Default: cut.Asked})
			}
			if len(r.subacks) == 0 {
				r.schedule() // otherwise, sending the waiting SUBACK resumes the replay
			}
			for _, send := range r.subacks {
				send()
			}
			r.subacks = nil
		})
	})
}

// forceBoundary sets the replay's boundary without waiting for the nodes' times. It is called when
// the buffer for live messages is full. The client may then miss messages published in the same
// millisecond as a node's first live message, so the client is sent a gap notice.
func (r *historyRewind) forceBoundary(w *Worker) {
	now := w.turn.Now()
	r.gaps = append(r.gaps, history.Gap{Since: r.requested - 1, Until: now + 1, Why: history.Interrupted})
	r.setBoundary(w, &history.Boundary{Default: now})
}

// setBoundary stores the boundary between replayed and live messages, and processes the live
// messages buffered so far. A message before the boundary is discarded, because the replay delivers
// it. Of the rest, QoS 0 messages stay buffered and the others enter the session. From now on, live
// QoS 1 and 2 messages go directly to the session.
func (r *historyRewind) setBoundary(w *Worker, b *history.Boundary) {
	r.Boundary, r.boundaryUntil = b.Clone(), w.turn.Awake()+lateCopyWindow
	r.openCursor()
	r.storeBookmark()
	r.held.Filter(func(h *replay.Held) bool {
		switch {
		case h.Own && r.precedesBoundary(w, h.Message.Stamp):
			return false
		case min(h.Message.QoS, h.Options.QoS) == 0:
			return true
		}
		r.sendHeld(w, h)
		return false
	})
	if d := owner(r.s).durable; d != nil && !d.ending {
		// The SUBACK waits until the boundary and these messages are on disk.
		d.gen = d.shard.Subscribe(sessionstore.CommitWaiters{First: d}, d.sid, r.s.Filter, &r.s.SubOptions, r.bookmark())
		w.MarkDirty()
	}
}

// answerFunc sends a SUBACK, possibly after a wait. After that it calls the done callback.
type answerFunc func(c *Connection, w *Worker, suback encodablePacket, done func(*Connection, *Worker))

// answerAfterBoundaries calls the answerFunc once every replay of the client has its boundary. That
// call runs on the connection's event loop. Because the SUBACK is sent only after the boundaries
// are set, every message that is published after the SUBACK is delivered live.
func (c *Connection) answerAfterBoundaries(w *Worker, suback encodablePacket, answer answerFunc, done func(*Connection, *Worker)) {
	client := c.client
	client.mu.Lock()
	for _, r := range slices.Backward(client.readRare().rewinding) {
		if r.phase != awaitingBoundary {
			continue
		}
		packet := encodedPacket(suback.Append(nil, c.version))
		r.subacks = append(r.subacks, func() {
			c.do(func(t *netpoll.Turn) {
				if c.state == connLive {
					answer(c, c.b.worker(t), packet, done)
					return
				}
				client.mu.Lock()
				defer client.mu.Unlock()
				r.schedule() // the client may have reconnected
			})
		})
		client.mu.Unlock()
		return
	}
	client.mu.Unlock()
	answer(c, w, suback, done)
}

// maxUnfinishedReplays limits the replays of one client.
const maxUnfinishedReplays = 1000

var errManyReplays = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: fmt.Sprintf("the client has %d unfinished history replays; wait until some have ended", maxUnfinishedReplays)}

// admitReplay returns an error if the client may not begin a replay. The caller must hold c.mu.
func (c *Client) admitReplay(filter string) error {
	if len(c.readRare().rewinding) >= maxUnfinishedReplays {
		return errManyReplays
	}
	return c.authorizeReplay(filter)
}
