package broker

import (
	"hash/maphash"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/retained"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// replayStep is how many retained messages are looked at for a client before its loop turns to
// others.
const replayStep = 256

// replayBacklog is the number of unwritten bytes from which a replay waits for the client
// to read.
const replayBacklog = 256 << 10

// retainedReplay delivers the retained messages that match a client's new subscriptions. It belongs
// to the session: a client that loses its connection gets the rest on the next one, and if the
// session is durable all of them after a restart of the node. It goes on in steps, each on the loop
// of the client's link, for as long as the client takes what it is sent: nothing is dropped however
// large the store, and nobody else waits for it.
//
// Meanwhile the client is sent what is published. No older value of a topic may follow a newer one,
// and none comes twice:
//
//   - What a walk has found is compared with the store under the client's mutex, right before the
//     session gets it. Whoever replaces it after that delivers the new one after that.
//   - What is published is in the store before it is given to subscribers, directly or by mail
//     (Broker.lanes). While any message is on that way, what was found waits until those have
//     arrived that it may be, or that may be older.
//   - What the client was given as it was published is not sent again (news).
//
// While the client has a link it belongs to the link's loop, else to whoever holds the client's
// mutex.
type retainedReplay struct {
	walks []*retainedWalk
	// posted is set while mail to go on is under way.
	posted bool
}

// retainedWalk is the progress of one subscription through the retained store.
type retainedWalk struct {
	cursor *retained.Cursor
	filter string
	opts   session.SubOptions
	number int                     // see topicsSentDuringReplay
	found  []retained.WalkResult   // the cursor is past them, and they were not sent
	after  []retainedReplayBarrier // what was on its way when they were found
	over   bool                    // the cursor is at the end
}

// topicsSentDuringReplay are the topics of which a client that is still owed retained messages has
// been given one as it was published. They are guarded by its mutex.
type topicsSentDuringReplay struct {
	walks int            // how many have begun
	of    map[uint64]int // by topic, hashed: how many had when the last came
}

// note notes a message that the client was given; nil is owed nothing.
func (n *topicsSentDuringReplay) note(b *Broker, topic []byte) {
	if n != nil {
		n.of[maphash.Bytes(b.seed, topic)] = n.walks
	}
}

// has tells whether a message of a topic came after a walk had begun.
func (n *topicsSentDuringReplay) has(b *Broker, topic []byte, walk int) bool {
	return n != nil && len(n.of) > 0 && n.of[maphash.Bytes(b.seed, topic)] >= walk
}

// retainedReplayBarrier is a worker that had a message between the store and its subscribers.
type retainedReplayBarrier struct {
	w     *Worker
	count uint64
}

// passing gives those that have one now.
func (b *Broker) passing() (list []retainedReplayBarrier) {
	b.workers.Lock()
	defer b.workers.Unlock()
	for _, w := range b.workers.all {
		if n := w.retaining.Load(); n%2 == 1 {
			list = append(list, retainedReplayBarrier{w, n})
		}
	}
	return list
}

func (p retainedReplayBarrier) underway() bool { return p.w.retaining.Load() == p.count }

// owe notes that a subscription is to get the retained messages that match, in place of what it was
// still owed. The caller holds c.mu.
func (c *Client) owe(b *Broker, s *subscription) {
	c.forgive(s.Filter)
	x := c.gets()
	if x.replay == nil {
		x.replay = new(retainedReplay)
	}
	if x.news == nil {
		x.news = &topicsSentDuringReplay{of: map[uint64]int{}}
	}
	x.news.walks++
	wk := &retainedWalk{cursor: b.retained.Walk(s.Filter), filter: s.Filter, opts: s.SubOptions, number: x.news.walks}
	wk.opts.Retained = true
	x.replay.walks = append(x.replay.walks, wk)
}

// owes tells whether a subscription is still to get retained messages. The caller holds c.mu.
func (c *Client) owes(filter string) bool {
	r := c.has().replay
	return r != nil && slices.ContainsFunc(r.walks, func(wk *retainedWalk) bool { return wk.filter == filter })
}

// forgive takes back what a subscription is still owed. The caller holds c.mu.
func (c *Client) forgive(filter string) {
	if r := c.has().replay; r != nil {
		r.walks = slices.DeleteFunc(r.walks, func(wk *retainedWalk) bool { return wk.filter == filter })
	}
}

// forgiveAll takes back what the client is still owed. The caller holds c.mu.
func (c *Client) forgiveAll() {
	if c.rare != nil {
		c.rare.replay, c.rare.news = nil, nil
	}
}

// reach has what is still owed to a subscription reach as far as that does now.
func (r *retainedReplay) reach(s *subscription) {
	for _, wk := range r.walks {
		if wk.filter == s.Filter {
			wk.opts.Reach = s.Reach
		}
	}
}

// mayBeRetained tells, without the cost of a walk, when nothing retained can match a filter.
func (b *Broker) mayBeRetained(filter string) bool {
	if strings.ContainsAny(filter, "+#") {
		return b.retained.Len() > 0
	}
	return b.retained.Has(filter)
}

// goOn sends the next step, and arranges the one after.
func (r *retainedReplay) goOn(w *Worker, l *Connection) {
	if r.posted {
		return
	}
	if len(r.walks) > 0 {
		wk := r.walks[0]
		room := l.replayRoom(&wk.opts)
		if room == 0 {
			return // Drained or an acknowledgement goes on
		}
		if !wk.step(w, l, room) {
			return
		}
		if wk.over && len(wk.found) == 0 {
			r.walks = r.walks[1:]
			l.client.paid(wk.filter)
			w.MarkDirty()
		}
	}
	if len(r.walks) == 0 {
		l.client.mu.Lock()
		l.client.forgiveAll()
		l.client.mu.Unlock()
		return
	}
	r.posted = true
	l.conn.Loop().Post((*resumeRetainedReplay)(l))
}

// step looks for so many messages and sends what it can. It gives false when the client takes no
// more now.
func (wk *retainedWalk) step(w *Worker, l *Connection, room int) bool {
	if slices.ContainsFunc(wk.after, retainedReplayBarrier.underway) {
		return true
	}
	found := append(w.found[:0], wk.found...)
	if n := len(found); !wk.over && n < room {
		found = slices.Grow(found, room-n)[:room]
		more, over := wk.cursor.Find(replayStep, found[n:])
		found, wk.over = found[:n+more], over
	}
	ripe := found
	if !w.b.calm(l) {
		// these were there when the mail was posted that brought us here
		ripe = found[:len(wk.found)]
	}
	wk.found = wk.found[:0]
	sent := 0
	for chunk := range slices.Chunk(ripe, replayChunk) {
		n := wk.send(w, l, chunk)
		if sent += n; n < len(chunk) {
			break
		}
	}
	waits := len(wk.found) > 0 || len(ripe) < len(found)
	wk.found = append(wk.found, found[sent:]...)
	if wk.after = nil; len(wk.found) == 0 {
		wk.found = nil
	} else {
		wk.after = w.b.passing()
	}
	clear(found)
	w.found = found[:0]
	return waits || sent == len(ripe)
}

// replayChunk is how many messages are given to the session under one hold of its lock.
const replayChunk = 32

// send gives messages to the session, with the retain flag set ([MQTT-3.3.1-8]), until the client
// does not keep up: it has not read what was written, or enough of them wait in its session. It
// tells how many it has dealt with. Those that must wait for mail go to wk.found.
func (wk *retainedWalk) send(w *Worker, l *Connection, found []retained.WalkResult) int {
	c, m, now := l.client, &w.stored, w.turn.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range found {
		f := &found[i]
		if f.Refresh() && !w.b.calm(l) {
			wk.found = append(wk.found, *f)
			continue
		}
		if !f.Lend(now, m) {
			continue
		}
		if c.has().news.has(w.b, m.Topic, wk.number) {
			m.Return()
			continue
		}
		if wk.opts.Reach != session.ReachAll && !c.mayHave(wk.opts.Reach, m.Topic) || !w.b.stands(m) {
			m.Return()
			continue
		}
		if l.conn.Backlog() > replayBacklog {
			return i
		}
		d := c.sess.Deliver(now, m, &wk.opts, true)
		if d.Reason == session.NoRoom {
			return i
		}
		w.Send(c, m, &d)
		m.Return()
		if d.Verdict != session.Dropped {
			w.Count(RetainedSent, 1)
		}
	}
	if c.durable != nil {
		w.MarkDirty()
	}
	return len(found)
}

// calm tells whether no message is on its way by mail to the clients of a link's loop, or between
// the store and its subscribers.
func (b *Broker) calm(l *Connection) bool {
	to := l.conn.Loop().Index()
	for from := range b.lanes {
		if b.lane(from, to).Load() > 0 {
			return false
		}
	}
	return len(b.passing()) == 0
}

// paid has the state know that a subscription has got its retained messages: all are in the
// session, or were sent.
func (c *Client) paid(filter string) {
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

// replayRoom is how many retained messages to look for now.
func (c *Connection) replayRoom(opts *session.SubOptions) int {
	if opts.QoS == 0 {
		return replayStep
	}
	client := c.client
	client.mu.Lock()
	defer client.mu.Unlock()
	return min(client.sess.ReplayRoom(), replayStep)
}

// resumeRetainedReplay is mail that continues a retainedReplay in a later turn.
type resumeRetainedReplay Connection

func (m *resumeRetainedReplay) Mail(t *netpoll.Turn) {
	l := (*Connection)(m)
	if l.state != linkLive || l.client == nil {
		return
	}
	if r := l.client.has().replay; r != nil {
		r.posted = false
		r.goOn(l.b.worker(t), l)
	}
}
