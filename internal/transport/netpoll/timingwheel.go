package netpoll

import (
	"math/bits"
	"time"
)

const (
	// tickMillis is the resolution of alarms, in milliseconds.
	tickMillis = 100
	// One revolution of the wheel takes 102 s. Later alarms stay in their slot for several
	// revolutions.
	wheelSlots = 1024
)

// timingWheel is a hashed timing wheel. Its lists are linked through fields of Conn, so setting an
// alarm does not allocate. The keep alive alarm is postponed for every packet, so postponing is
// cheap: it only updates Conn.due. The connection stays in its old slot until the wheel reaches
// that slot, and only then moves to the new one.
type timingWheel struct {
	now    uint32 // last tick whose slot has been processed
	tick   uint32 // current tick
	slots  [wheelSlots]*Conn
	filled [wheelSlots / 64]uint64 // bitmap of non-empty slots
	fired  []*Conn
}

// after returns the tick at which d will have elapsed. It returns 0, meaning no alarm, if d is not
// positive.
func (w *timingWheel) after(d time.Duration) uint32 {
	if d <= 0 {
		return 0
	}
	// Add one tick because the current tick has partly elapsed.
	ticks := min((d.Milliseconds()+tickMillis-1)/tickMillis+1, 1<<31)
	return max(1, w.tick+uint32(ticks)) // the tick count wraps around after 13 years
}

// isDue reports whether tick is nonzero and has been reached.
func (w *timingWheel) isDue(tick uint32) bool { return tick != 0 && int32(tick-w.tick) <= 0 }

// set schedules the alarm of c to fire after d. A duration of 0 cancels it.
func (w *timingWheel) set(c *Conn, d time.Duration) { w.move(c, w.after(d)) }

// move schedules the alarm of c for the given tick. A tick of 0 cancels it.
func (w *timingWheel) move(c *Conn, due uint32) {
	c.due = due
	if due == 0 || c.slot != 0 && int32(due-c.slot) >= 0 {
		return // when the wheel reaches the connection's old slot, sweep moves or unlinks it
	}
	w.unlink(c)
	w.link(c)
}

// link inserts c into the slot for its due tick.
func (w *timingWheel) link(c *Conn) {
	i := c.due % wheelSlots
	c.slot = c.due
	c.prev, c.next = nil, w.slots[i]
	if c.next != nil {
		c.next.prev = c
	}
	w.slots[i] = c
	w.filled[i/64] |= 1 << (i % 64)
}

// unlink removes c from its slot, if it is in one.
func (w *timingWheel) unlink(c *Conn) {
	if c.slot == 0 {
		return
	}
	i := c.slot % wheelSlots
	if c.prev != nil {
		c.prev.next = c.next
	} else {
		w.slots[i] = c.next
		if c.next == nil {
			w.filled[i/64] &^= 1 << (i % 64)
		}
	}
	if c.next != nil {
		c.next.prev = c.prev
	}
	c.slot = 0
	c.prev = nil
	c.next = nil
}

// setTime sets the current tick. The argument is the awake time (see Turn.Awake), in milliseconds
// since the poller started. Awake time can step back slightly after the process was suspended, but
// the tick never moves backward.
func (w *timingWheel) setTime(millis int64) {
	if tick := uint32(max(0, millis)/tickMillis) + 1; int32(tick-w.tick) > 0 {
		w.tick = tick
	}
}

// advance processes the slots up to the current tick and returns the connections whose alarms are
// due. The slice is valid until the next call.
func (w *timingWheel) advance() []*Conn {
	w.fired = w.fired[:0]
	steps := min(w.tick-w.now, wheelSlots)
	for s := uint32(1); s <= steps; s++ {
		if i := (w.tick - steps + s) % wheelSlots; w.slots[i] != nil {
			w.sweep(i)
		}
	}
	w.now = w.tick
	return w.fired
}

// sweep processes one slot. It collects due alarms, unlinks canceled ones and moves postponed ones
// to their new slots.
func (w *timingWheel) sweep(i uint32) {
	for c := w.slots[i]; c != nil; {
		next := c.next
		switch {
		case c.due == 0:
			w.unlink(c)
		case w.isDue(c.due):
			w.unlink(c)
			c.due = 0
			w.fired = append(w.fired, c)
		case c.due != c.slot:
			w.unlink(c)
			w.link(c)
		}
		c = next
	}
}

// untilNext returns the number of milliseconds until the next non-empty slot is due, or -1 if the
// wheel is empty.
func (w *timingWheel) untilNext(millis int64) int64 {
	from := (w.now + 1) % wheelSlots
	for n := uint32(0); n <= wheelSlots; {
		i := (from + n) % wheelSlots
		if word := w.filled[i/64] >> (i % 64); word != 0 {
			n += uint32(bits.TrailingZeros64(word))
			return max(0, (int64(w.now)+int64(n))*tickMillis-millis)
		}
		n += 64 - i%64
	}
	return -1
}
