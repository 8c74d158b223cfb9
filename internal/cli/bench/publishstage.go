package bench

import "time"

const (
	endCheck   = 2 * time.Millisecond
	stallCheck = 250 * time.Millisecond
	// stallAfter is how long a publisher with a full in-flight window waits for a confirmation
	// before it abandons the messages in the window. Without this limit, a single lost QoS 0
	// message would stop the load. Abandoned messages are later counted as lost or unacknowledged.
	stallAfter = 2 * time.Second
)

// publishStage is a stage that publishes messages. The send rate is fixed, limited by an in-flight
// window, or limited only by the sockets.
type publishStage struct {
	e     *eventLoop
	pubs  []stagePublisher
	start int64
	// At a fixed rate, message r of publisher n is due at start + r*interval +
	// n*interval/Publishers.
	interval   int64
	round      uint32
	cursor     int
	background *connectChurn

	stopped        bool // no further messages are scheduled
	countsReported bool // the sent counts were reported to the coordinator
	totalsKnown    bool // the sent counts of all workers have arrived
	checkAt        int64
	endAt          int64
	movedAt        int64 // when any publisher's oldest unconfirmed message last changed
}

// stagePublisher identifies a publisher and records its sequence number at the start of the stage.
type stagePublisher struct {
	group *clientGroupState
	index int
	base  uint32
}

func newPublishStage(e *eventLoop, start int64) *publishStage {
	s := e.stage
	e.sent = nil
	f := &publishStage{e: e, start: start, interval: int64(s.Interval), checkAt: start, movedAt: start}
	for _, i := range s.Groups {
		g := &e.groups[i]
		for n := range g.pubs {
			p := &g.pubs[n]
			p.done = p.seq
			p.acks = 0
			p.confirm = 0
			p.limit = 0
			if g.QoS > 0 {
				p.acks = 1
			}
			p.confirm = p.acks
			if s.Deliver && s.Window > 0 {
				p.confirm += e.receivers(g.First + n)
			}
			if p.confirm > 0 {
				p.limit = p.maximum
				if s.Window > 0 {
					p.limit = min(p.limit, s.Window)
				}
			}
			switch {
			case s.Interval > 0:
				p.allowed = p.seq
			case s.Messages > 0:
				p.allowed = p.seq + s.Messages
			default:
				p.allowed = allowAll
			}
			p.cleared = p.seq
			f.pubs = append(f.pubs, stagePublisher{g, n, p.seq})
			e.scheduleSend(g, n)
		}
	}
	if len(s.BackgroundGroups) > 0 {
		f.background = newConnectChurn(e, s.BackgroundGroups, s.Rate, start)
	}
	return f
}

// due returns the scheduled send time of message seq of publisher n.
func (s *publishStage) due(n int, seq uint32) int64 {
	base := uint32(0)
	if i := n - s.pubs[0].group.First; i >= 0 && i < len(s.pubs) {
		base = s.pubs[i].base
	}
	return s.start + int64(seq-base)*s.interval + s.offset(n)
}

func (s *publishStage) offset(n int) int64 {
	return int64(float64(n) / float64(max(1, s.e.plan.Publishers)) * float64(s.interval))
}

func (s *publishStage) step(now int64) (int64, bool) {
	next := farFuture
	if s.interval > 0 && !s.stopped {
		next = s.release(now) // runs before the stop check, so overdue messages are sent
	}
	if !s.stopped && now >= s.e.to {
		s.stop()
	}
	if s.background != nil {
		switch {
		case !s.stopped:
			next = min(next, s.background.step(now))
		case !s.e.stage.StayConnected:
			s.background.finish()
		}
	}
	if now >= s.checkAt {
		s.checkAt = now + int64(stallCheck)
		s.checkStalls(now)
	}
	done := s.finished(now)
	return min(next, s.checkAt, s.untilEnd(now)), done
}

func (s *publishStage) untilEnd(now int64) int64 {
	if s.stopped || s.e.stage.Messages > 0 {
		return now + int64(endCheck)
	}
	return s.e.to
}

// release allows publishers to send the fixed-rate messages that are due. It returns the time at
// which the next message is due.
func (s *publishStage) release(now int64) int64 {
	if len(s.pubs) == 0 {
		return farFuture
	}
	for {
		p := s.pubs[s.cursor]
		due := s.start + int64(s.round)*s.interval + s.offset(p.group.First+p.index)
		if due > now || due >= s.e.to {
			return due
		}
		if m := s.e.stage.Messages; m > 0 && s.round >= m {
			return farFuture
		}
		p.group.pubs[p.index].allowed++
		s.e.scheduleSend(p.group, p.index)
		s.cursor++
		if s.cursor == len(s.pubs) {
			s.cursor = 0
			s.round++
		}
	}
}

// stop stops publishing. At a fixed rate, messages that are already due are still sent.
func (s *publishStage) stop() {
	s.stopped = true
	s.e.lastActivity = s.e.clock.now()
	if s.interval > 0 {
		return
	}
	for _, p := range s.pubs {
		q := &p.group.pubs[p.index]
		q.allowed = q.seq
	}
}

// interrupt stops publishing but lets in-flight messages arrive, so that they are not counted as
// lost.
func (s *publishStage) interrupt() bool {
	if !s.stopped {
		s.stop()
	}
	for _, p := range s.pubs {
		q := &p.group.pubs[p.index]
		q.allowed = q.seq
	}
	return true
}

// checkStalls detects a stall, in which no publisher's in-flight window has advanced for
// stallAfter. Publishers with a full window then abandon their unconfirmed messages.
func (s *publishStage) checkStalls(now int64) {
	moved, full := false, false
	for _, p := range s.pubs {
		q := &p.group.pubs[p.index]
		if q.done != q.seen {
			q.seen, moved = q.done, true
		}
		full = full || q.limit > 0 && q.seq-q.done >= q.limit
	}
	if moved || !full {
		s.movedAt = now
		return
	}
	if now-s.movedAt < int64(stallAfter) {
		return
	}
	s.movedAt = now
	for _, p := range s.pubs {
		q := &p.group.pubs[p.index]
		if q.limit > 0 && q.seq-q.done >= q.limit && s.e.clients[p.group.first+uint32(p.index)].state == stateUp {
			q.done = q.seq
			s.e.counters.Stalls++
			s.e.scheduleSend(p.group, p.index)
		}
	}
}

// finished reports whether the stage is complete: publishing has ended, and either all expected
// messages have arrived or the drain timeout has expired.
func (s *publishStage) finished(now int64) bool {
	if s.e.up == 0 && len(s.e.pending) == 0 {
		return true // all clients are disconnected
	}
	if !s.stopped && s.e.stage.Messages == 0 || now < s.endAt {
		return false
	}
	s.endAt = now + int64(endCheck)
	owing := s.hasOutstanding()
	if !s.stopped {
		if owing || s.interval > 0 && s.round < s.e.stage.Messages && len(s.pubs) > 0 {
			return false
		}
		s.stop()
	}
	quiet := now-s.e.lastActivity > int64(s.e.stage.Drain)
	if owing && !quiet {
		return false
	}
	if !s.countsReported {
		s.countsReported = true
		s.e.announce(s.e.localSentCounts())
		s.e.lastActivity = now
		return false
	}
	if s.e.sent == nil {
		return false // other workers are still publishing
	}
	// The sent counts of all workers have just arrived, so restart the drain timeout. This worker
	// may have been idle for a long time, but the last messages from other workers may still be in
	// flight.
	if !s.totalsKnown {
		s.totalsKnown = true
		s.e.lastActivity = now
		return false
	}
	return quiet || !s.e.stage.Deliver || s.e.receivedCount() >= s.e.expected()
}

// hasOutstanding reports whether any connected publisher has unsent or unconfirmed messages.
func (s *publishStage) hasOutstanding() bool {
	for _, p := range s.pubs {
		q := &p.group.pubs[p.index]
		up := s.e.clients[p.group.first+uint32(p.index)].state == stateUp
		if up && (q.seq < q.allowed || q.limit > 0 && q.done != q.seq) {
			return true
		}
	}
	return false
}

func (s *publishStage) changed(c *client, up bool) {
	if s.background != nil {
		s.background.changed(c, up)
	}
}

func (s *publishStage) progress(now int64) float64 {
	if m := s.e.stage.Messages; m > 0 {
		var sent uint64
		for _, p := range s.pubs {
			sent += uint64(p.group.pubs[p.index].seq - p.base)
		}
		return float64(sent) / float64(max(1, uint64(m)*uint64(len(s.pubs))))
	}
	return timeProgress(s.e, now)
}

// localSentCounts returns the number of messages sent by each publisher. The entries for publishers
// of other workers are zero.
func (e *eventLoop) localSentCounts() []uint32 {
	sent := make([]uint32, e.plan.Publishers)
	for i := range e.groups {
		g := &e.groups[i]
		for n := range g.pubs {
			sent[g.First+n] = g.pubs[n].seq
		}
	}
	return sent
}
