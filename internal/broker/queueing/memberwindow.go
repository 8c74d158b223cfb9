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
)

// memberWindow counts a member's recent acknowledgements. A period begins with the first one after
// the previous period, so a pause between batches does not shrink the window.
type memberWindow struct {
	periodEnd         int64
	previous, current int
}

// recordAck counts an acknowledgement at the time now, in milliseconds.
func (w *memberWindow) recordAck(now int64) {
	if now >= w.periodEnd {
		*w = memberWindow{periodEnd: now + windowPeriod, previous: w.current}
	}
	w.current++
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
	// Many libraries send a Receive Maximum of 65,535, which says nothing about the program.
	if s.HasReceiveMaximum() && s.Window() != int(s.Limits().MaxInflight) {
		return s.Window()
	}
	return c.window.size(max(initialMemberWindow, c.all.set.Policy().Defaults.Prefetch), s.Window())
}
