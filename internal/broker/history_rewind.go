package broker

import (
	"context"
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// historyRewind delivers the history to a subscription that begins in the past. The router knows it
// from the start, and all that comes for it passes here. It catches up in rounds:
//
//  1. From now on what comes is held.
//  2. The nodes make a history.LiveCutover, and the client is sent what the log has before it, a
//     page at a time and at its own pace.
//  3. It is sent what was held and is not from before the cut, by the stamps. Then it is live.
//
// When more comes than can be held, all that is let go: the log will have it, and another round
// follows. So memory is bounded however long the past is, and a client that is slower than the
// publishers stays in the past.
//
// It is guarded by the mutex of its client.
type historyRewind struct {
	b      *Broker
	s      *subscription
	prefix string // of the topics that the client sees: its filter has to match them
	phase  historyRewindPhase

	cursor   *history.Cursor    // belongs to read while that runs
	cancel   context.CancelFunc // ends read; nil: it does not run
	page     *history.Page      // what is left of it to send; nil: nothing
	position int64              // all before has been given to the session
	posted   bool               // mail to go on is under way

	holding bool // held is all that came in this round
	held    []*message.Message
	bytes   int

	had      history.NodeTimes // what came by the log
	hadUntil int64             // in time awake; see straggling
}

type historyRewindPhase uint8

const (
	betweenRounds historyRewindPhase = iota
	inRound
	draining // what was held is sent
	isLive
	isOver // the subscription is gone, or has been made anew
)

const (
	// maxHeld bounds what is held for a subscription, in bytes. While all of a node hold more than
	// maxAllHeld, leastHeld does.
	maxHeld    = 4 << 20
	maxAllHeld = 64 << 20
	leastHeld  = 128 << 10
	// heldOverhead is what a message takes beside its bytes, about.
	heldOverhead = 200
	// rewindStep is how many messages are sent under one hold of the client's mutex.
	rewindStep = 128
	// straggling is for how long after a round messages from before its cut are looked out for, in
	// milliseconds: another node keeps them for a minute while there is no link. Not for ever, as
	// the clock of a node may go back when it loses power.
	straggling = 70_000
)

// rewindTo says where it begins.
func (r *historyRewind) rewindTo(since int64) {
	r.phase, r.cursor, r.position = betweenRounds, history.NewCursor(routed(r.s.Filter), since), since
}

// begin says which subscription the session has for it. The next pump goes on.
func (r *historyRewind) begin(s *subscription) {
	if r.s = s; r.phase < isLive {
		x := owner(s).gets()
		x.rewinding = append(x.rewinding, r)
	}
}

// endRewind ends what a subscription is still to get of the past. The caller holds c.mu.
func (c *Client) endRewind(s *subscription) {
	list := c.has().rewinding
	if i := slices.IndexFunc(list, func(r *historyRewind) bool { return r.s == s }); i >= 0 {
		list[i].leave(isOver)
	}
}

// leave takes it out of the line of its client.
func (r *historyRewind) leave(next historyRewindPhase) {
	if r.cancel != nil {
		r.cancel()
	}
	r.letGo(len(r.held))
	r.phase, r.cursor, r.page = next, nil, nil
	x := owner(r.s).gets()
	x.rewinding = slices.DeleteFunc(x.rewinding, func(o *historyRewind) bool { return o == r })
}

// arrive takes a message that is published, in place of the session, and ends what deliverToClient
// has begun.
func (r *historyRewind) arrive(w *Worker, m *message.Message) {
	c := owner(r.s)
	if d := c.durable; d != nil {
		d.blob = nil // it may have another topic
		defer func() { d.waiter, d.place = nil, nil }()
	}
	size, most := m.Size()+heldOverhead, maxHeld
	if r.b.past.held.Load() > maxAllHeld {
		most = leastHeld
	}
	switch room := c.link != nil && r.bytes < most; {
	case r.phase == isLive:
		r.sendLive(w, m)
	case r.holding && room:
		r.held, r.bytes = append(r.held, m.Keep()), r.bytes+size
		r.b.past.held.Add(int64(size))
	case r.phase == draining: // the client does not keep up, and fares as others then
		for _, old := range r.held {
			r.sendLive(w, old)
		}
		r.goLive(w)
		r.sendLive(w, m)
	default:
		r.holding = false
		r.letGo(len(r.held))
	}
}

// letGo releases the first n that are held.
func (r *historyRewind) letGo(n int) {
	size := 0
	for _, m := range r.held[:n] {
		size += m.Size() + heldOverhead
		m.Release()
	}
	clear(r.held[:n])
	if r.held, r.bytes = r.held[n:], r.bytes-size; len(r.held) == 0 {
		r.held = nil
	}
	r.b.past.held.Add(int64(-size))
}

// rewindBytes is the memory of what is read or held for the client. The caller holds c.mu.
func (c *Client) rewindBytes() (n int) {
	for _, r := range c.has().rewinding {
		if n += r.bytes; r.page != nil {
			for i := range r.page.List {
				n += len(r.page.List[i].Payload) + heldOverhead
			}
		}
	}
	return n
}

// catchUp goes on with the subscription whose turn it is, as far as the client takes it. The caller
// holds c.mu.
func (c *Client) catchUp(w *Worker) {
	list := c.has().rewinding
	if len(list) == 0 || c.link == nil {
		return
	}
	switch r := list[0]; {
	case r.phase == draining:
		r.drain(w)
	case r.page != nil:
		r.sendPage(w)
	case r.cancel == nil:
		if r.phase == betweenRounds {
			r.phase, r.holding = inRound, true
		}
		ctx, cancel := context.WithCancel(r.b.past.ctx)
		r.cancel = cancel
		go r.read(ctx, r.cursor) // ends with the page, the subscription or the node
	}
	if c.durable != nil {
		w.MarkDirty()
	}
}

// read fetches the next page.
func (r *historyRewind) read(ctx context.Context, cursor *history.Cursor) {
	past := &r.b.past
	page := &history.Page{Gaps: []history.Gap{{Since: cursor.Position(), Until: r.b.clock.Now(), Why: history.Unreadable}}}
	if past.source != nil { // else it was turned off while the session was stored
		select {
		case past.readers <- struct{}{}:
		case <-ctx.Done():
			return
		}
		page = cursor.Next(ctx, past.source)
		<-past.readers
	}
	c := owner(r.s)
	c.mu.Lock()
	defer c.mu.Unlock()
	r.cancel()
	if r.cancel = nil; r.phase != isOver && !r.b.closing.Load() {
		r.page = page
		r.later()
	}
}

// later has the client's loop go on.
func (r *historyRewind) later() {
	if !r.posted {
		r.posted = true
		r.b.Post(owner(r.s), r)
	}
}

// Mail implements netpoll.Mail.
func (r *historyRewind) Mail(t *netpoll.Turn) {
	c := owner(r.s)
	c.mu.Lock()
	defer c.mu.Unlock()
	r.posted = false
	c.catchUp(r.b.worker(t))
}

// sendPage sends a step of the page. Where the client takes no more, Drained or an acknowledgement
// goes on.
func (r *historyRewind) sendPage(w *Worker) {
	for p, n := r.page, 0; len(p.Gaps)+len(p.List) > 0; n++ {
		switch {
		case n == rewindStep:
			r.later()
			return
		case !r.writable(w):
			return
		case len(p.Gaps) > 0:
			r.sendGap(w, p.Gaps[0])
			p.Gaps = p.Gaps[1:]
		case r.sendPast(w, &p.List[0]):
			p.List = p.List[1:]
		default:
			return
		}
	}
	if !r.page.More {
		r.endRound(w)
	}
	r.page, r.position = nil, r.cursor.Position()
	r.store()
	r.later()
}

func (r *historyRewind) writable(w *Worker) bool {
	c := owner(r.s)
	return w.Ready(c) && c.link.conn.Backlog() <= replayBacklog
}

// endRound follows the last page before a cut.
func (r *historyRewind) endRound(w *Worker) {
	if r.had, r.hadUntil = r.cursor.Had(), math.MaxInt64; r.holding {
		r.phase = draining
		return
	}
	r.phase = betweenRounds
	list := owner(r.s).has().rewinding // it may never catch up, and others have their turn
	copy(list, list[1:])
	list[len(list)-1] = r
}

// drain sends a step of what was held. None of it is to be dropped for lack of room.
func (r *historyRewind) drain(w *Worker) {
	s, n := &owner(r.s).sess, 0
	for ; n < min(len(r.held), rewindStep) && r.writable(w); n++ {
		if _, waiting := s.Outgoing(); s.Room() == 0 && waiting >= min(rewindStep, s.Limits().MaxQueued/2) {
			break
		}
		r.sendLive(w, r.held[n])
	}
	if r.letGo(n); len(r.held) == 0 {
		r.goLive(w)
	} else if n == rewindStep {
		r.later()
	}
}

func (r *historyRewind) goLive(w *Worker) {
	r.holding, r.hadUntil = false, w.turn.Awake()+straggling
	r.leave(isLive)
	r.store()
	r.later() // the next one has its turn
}

// store has a durable session know how far the subscription is, behind the messages that it has
// been given.
func (r *historyRewind) store() {
	if d := owner(r.s).durable; d != nil && !d.ending {
		d.shard.Subscribe(sessionstore.CommitWaiters{}, d.sid, r.s.Filter, &r.s.SubOptions, r.bookmark())
	}
}

// sendLive gives the session a message that came by the router, unless it came by the log too.
func (r *historyRewind) sendLive(w *Worker, m *message.Message) {
	if r.had != nil && w.turn.Awake() > r.hadUntil {
		r.had = nil
	}
	// rights may have changed while it was held
	if r.had.Covers(m.Stamp) || r.s.Reach != session.ReachAll && !owner(r.s).mayHave(r.s.Reach, m.Topic) {
		return
	}
	if r.prefix != "" {
		m = &message.Message{
			Topic: append([]byte(r.prefix), m.Topic...), Props: m.Props, Payload: m.Payload,
			Expires: m.Expires, Sender: m.Sender, Stamp: m.Stamp, QoS: m.QoS, Retain: m.Retain,
		}
		defer m.Return()
	}
	r.send(w, m, false)
}

// sendPast gives the session a message of the log, marked as old; false: it has no room now.
func (r *historyRewind) sendPast(w *Worker, old *history.PastMessage) bool {
	c, name := owner(r.s), []byte(r.prefix+old.Topic)
	if r.s.NoLocal && old.Client == c.id() || !c.mayHavePast(r.s, name[len(r.prefix):]) {
		return true
	}
	props := mqtt.UserProperties(nil).Append(history.TimeProperty, strconv.FormatInt(r.b.clock.Date(old.Time).UnixMilli(), 10))
	m := &message.Message{Topic: name, Props: append(props, old.Props...), Payload: old.Payload, QoS: old.QoS}
	defer m.Return()
	return r.send(w, m, true)
}

// sendGap tells the client that something may be missing, whatever it subscribes to.
func (r *historyRewind) sendGap(w *Worker, g history.Gap) {
	date := func(t int64) time.Time { return r.b.clock.Date(t).UTC() }
	notice := history.GapNotice{Filter: r.s.Filter, Since: date(g.Since), Until: date(g.Until), Cause: g.Why, Detail: g.Why.Explain()}
	text, _ := json.Marshal(notice) // times and strings
	r.send(w, &message.Message{Topic: []byte(history.GapTopic), Payload: text}, false)
}

// send gives a message to the session; false: it is an old one, which does not wait there.
func (r *historyRewind) send(w *Worker, m *message.Message, old bool) bool {
	c, o := owner(r.s), r.s.SubOptions
	o.More, o.Retained = nil, old
	d := c.sess.Deliver(w.turn.Now(), m, &o, w.Ready(c))
	if old && (d.Reason == session.NoRoom || d.Reason == session.NotHere || d.Reason == session.NotReady) {
		return false
	}
	w.Send(c, m, &d)
	return true
}
