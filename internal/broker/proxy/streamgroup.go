package proxy

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

const (
	// abortBatch is the number of idle streams that one background task aborts.
	abortBatch = 128
	// abortCost is the nominal CPU time for aborting a stream and parking its socket.
	abortCost = 4 * time.Microsecond
	// minRecent is the smallest length at which streamGroup.recent is compacted.
	minRecent = 16
)

// streamGroup holds the streams of one mux and shard. When their owner is lost, the group is
// abandoned in a time that depends only on its busy streams. See docs/design/overload.md.
type streamGroup struct {
	via   *muxClient
	shard int
	open  int // streams that have not closed

	attached   map[uint64]*upstream // by token
	unattached map[*upstream]struct{}
	// recent includes every attached stream that is busy.
	recent    []*upstream
	compactAt int

	abandoned bool
	moved     bool // it was abandoned because the shard has another owner
}

func (c *muxClient) groupOf(shard int) *streamGroup {
	if c.groups[shard] == nil {
		c.groups[shard] = &streamGroup{via: c, shard: shard, attached: map[uint64]*upstream{}, unattached: map[*upstream]struct{}{}}
	}
	return c.groups[shard]
}

func (g *streamGroup) add(u *upstream) {
	g.open++
	g.unattached[u] = struct{}{}
}

// attach records that a stream has received its token.
func (g *streamGroup) attach(u *upstream) {
	delete(g.unattached, u)
	g.attached[u.tracker.Attachment.Token] = u
}

// remove records that a stream has closed.
func (g *streamGroup) remove(u *upstream) {
	delete(g.unattached, u)
	if u.attached {
		delete(g.attached, u.tracker.Attachment.Token)
	}
	u.closed = true
	g.open--
	switch pool := g.via.pool; {
	case g.open > 0:
	case g.abandoned:
		pool.abandoned = slices.DeleteFunc(pool.abandoned, func(other *streamGroup) bool { return other == g })
		pool.forwarder.host.AddWaiting(g.shard, -1)
	default:
		g.via.groups[g.shard] = nil
	}
}

// noteActivity must be called when a stream may have become busy.
func (u *upstream) noteActivity(t *netpoll.Turn) {
	g := u.group
	if g.abandoned {
		u.leaveOwner(t)
		return
	}
	if u.isRecent || u.tracker == nil {
		return
	}
	if len(g.recent) >= g.compactAt {
		g.recent = slices.DeleteFunc(g.recent, func(other *upstream) bool {
			other.isRecent = other.isBusy(t)
			return !other.isRecent
		})
		g.compactAt = max(minRecent, 2*len(g.recent))
	}
	u.isRecent = true
	g.recent = append(g.recent, u)
}

// leaveOwner aborts a stream of an abandoned group. An owner that was only paused would otherwise
// take the end of the stream for a lost client, and publish its will.
func (u *upstream) leaveOwner(t *netpoll.Turn) {
	if u.attached && u.group.moved && u.socket != nil && !u.draining && !u.closed {
		u.upstream.Mux().SendControl(t, (*downstream)(u).beginControl(muxClientStays))
	}
	u.upstream.Abort()
}

// isBusy reports whether anyone would wait for the stream's reattachment or close.
func (u *upstream) isBusy(t *netpoll.Turn) bool {
	if u.closed {
		return false
	}
	isPaused := u.pausing || u.revoked || u.draining || u.upstream.Buffered() > 0
	return isPaused || u.tracker.Urgent || !u.tracker.IsIdle(t.Awake())
}

// abortPending aborts the selected streams among those without a token. g may be nil.
func (g *streamGroup) abortPending(selects func(*upstream) bool) {
	if g == nil {
		return
	}
	for u := range g.unattached {
		if selects(u) {
			u.upstream.Abort()
		}
	}
}

// abandon stops using the streams. It aborts the busy ones now, and the others in the background.
func (g *streamGroup) abandon(t *netpoll.Turn) {
	pool := g.via.pool
	g.abandoned = true
	g.via.groups[g.shard] = nil
	pool.abandoned = append(pool.abandoned, g)
	pool.forwarder.host.AddWaiting(g.shard, 1)
	for u := range g.unattached {
		u.upstream.Abort()
	}
	for _, u := range g.recent {
		if u.isBusy(t) {
			u.leaveOwner(t)
		}
	}
	g.recent = nil
	g.scheduleAborts()
}

func (g *streamGroup) scheduleAborts() {
	pool := g.via.pool
	if n := min(len(g.attached), abortBatch); n > 0 {
		pool.forwarder.pacer.Submit(fairshare.Cleanup, time.Duration(n)*abortCost, func() { pool.loop.Do(g.abortSome) })
	}
}

func (g *streamGroup) abortSome(t *netpoll.Turn) {
	keep := len(g.attached) - abortBatch
	for token, u := range g.attached {
		if len(g.attached) == keep {
			break
		}
		delete(g.attached, token)
		u.leaveOwner(t)
	}
	g.scheduleAborts()
}

// Hasten reports that a new owner has a message for the connection with the given token. If that
// connection is still proxied to the previous owner, it is reattached ahead of the idle ones.
func (f *Forwarder) Hasten(t *netpoll.Turn, shard int, token uint64) {
	hasten := func(g *streamGroup) {
		if g == nil || g.shard != shard {
			return
		}
		if u := g.attached[token]; u != nil {
			u.tracker.Urgent = true
			u.noteActivity(t)
		}
	}
	pool := f.pools[t.Loop().Index()]
	for _, m := range pool.muxes {
		hasten(m.groups[shard])
	}
	for _, g := range pool.abandoned {
		hasten(g)
	}
}
