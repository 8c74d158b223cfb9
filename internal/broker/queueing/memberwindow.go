package queueing

// A member of a shared subscription group that sets no Receive Maximum gets a window that follows
// its acknowledgements. A slow member thus leaves the backlog to the others, and one that
// acknowledges in batches doubles its window with each batch.

const (
	// initialMemberWindow is the default Receive Maximum of several client libraries and brokers.
	initialMemberWindow = 20
	// windowPeriod is the time in which acknowledgements are counted, in milliseconds. The window
	// holds the messages of two periods.
	windowPeriod = 1000
	// batchTime is the time within which the acknowledgements of one batch arrive, in milliseconds.
	batchTime = 100
)

// memberWindow counts a member's recent acknowledgements. A period begins with the first one after
// the previous period, so a pause between batches does not shrink the window.
type memberWindow struct {
	periodEnd         int64
	previous, current int
	beforeIdle        int // the count that restartIfIdle has discarded
}

// recordAck counts an acknowledgement at the time now, in milliseconds.
func (w *memberWindow) recordAck(now int64) {
	if now >= w.periodEnd {
		// beforeIdle applies only to the first period after restartIfIdle.
		if w.current > 0 {
			w.beforeIdle = 0
		}
		w.periodEnd, w.previous, w.current = now+windowPeriod, w.current, 0
	}
	w.current++
	// A member that acknowledges in batches need not double its window again after each pause.
	if w.current >= initialMemberWindow && now-(w.periodEnd-windowPeriod) <= batchTime {
		w.previous = max(w.previous, w.beforeIdle)
	}
}

// restartIfIdle resets the window to its initial size, and returns true, if the member has
// acknowledged nothing for a whole period. It is for a member without messages in flight, whose
// next messages may take far longer to process than the last ones.
func (w *memberWindow) restartIfIdle(now int64) bool {
	count := max(w.previous, w.current)
	if count == 0 || now < w.periodEnd+windowPeriod {
		return false
	}
	*w = memberWindow{beforeIdle: count}
	return true
}

// size returns the window, which is at least initial and at most limit. It changes in steps of a
// factor of two, because each change must reach the backlog's leader.
func (w *memberWindow) size(initial, limit int) int {
	n := initial
	for wanted := 2 * max(w.previous, w.current); n < wanted && n < limit; {
		n *= 2
	}
	return min(n, limit)
}

// chooseMemberWindow returns the window of a member. The caller must hold the client's mutex.
func (c *consumer) chooseMemberWindow() int {
	s := c.client.Session()
	// Many libraries send a Receive Maximum of 65,535, which does not show how many messages the
	// application can process. Use the client's value only if it is below the broker's own limit.
	if s.HasReceiveMaximum() && s.Window() != int(s.Limits().MaxInflight) {
		return s.Window()
	}
	return c.window.size(max(initialMemberWindow, c.all.set.Policy().Defaults.Prefetch), s.Window())
}

// updateMemberWindow applies a change of the member's window. Its backlog learns of that with the
// next acknowledgement. The caller must hold the client's mutex.
func (c *consumer) updateMemberWindow() {
	if n := c.chooseMemberWindow(); n != c.member.Window() {
		c.member.SetWindow(n, true)
		c.isResized.Store(true)
	}
}
