package broker

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A PUBLISH is new work, and all other input finishes old work. A loop therefore accepts only so
// many messages in a turn, and only as many for a destination as its window allows. Any other
// PUBLISH stays unread, and its connection waits in a WaitingLine. See docs/design/overload.md.

// The cost of a message is about the time that it takes, in units of 10 ns.
const (
	acknowledgedCost, atMostOnceCost = 1024, 64
	bytesPerCost                     = 4

	// turnIntake is the cost that a turn accepts. It is less than a subscriber's in-flight window.
	turnIntake = 320 << 10
	// saturatedIntake applies while input waits in the kernel. The loop then moves publishers to
	// its line faster than it serves them, so that it reaches the acknowledgements behind them.
	saturatedIntake = turnIntake / 4
	// visitIntake is the cost that is accepted from one publisher before the next is served.
	visitIntake = 32 << 10
)

var errIntakeWait = errors.New("broker: the publisher waits in a line")

// intake is the admission of a worker's publishers. It is a netpoll.Job that serves the open lines.
type intake struct {
	w     *Worker
	spent int            // the cost that this turn has accepted
	line  WaitingLine    // waits for the next turn, and is never closed
	ready []*WaitingLine // open lines with publishers, in the order of their next visits
	isJob bool           // the job is running

	sessions sessionWindow
	flows    sessionFlows

	// visited is the connection that is being served from visitedLine, until spent reaches
	// visitEnd.
	visited     *Connection
	visitedLine *WaitingLine
	visitEnd    int
}

// charge records that count messages with the given total size were accepted.
func (in *intake) charge(qos byte, count, size int) {
	cost := acknowledgedCost
	if qos == 0 {
		cost = atMostOnceCost
	}
	in.spent += count*cost + size/bytesPerCost
}

func (in *intake) hasBudget() bool {
	return in.spent < saturatedIntake || in.spent < turnIntake && !in.w.turn.IsSaturated()
}

// awaitIntake returns errIntakeWait if p must stay unread until its connection is served.
func (c *Connection) awaitIntake(w *Worker, p *mqtt.Publish) error {
	in, line := &w.intake, (*WaitingLine)(nil)
	if w.queues != nil && w.queues.IsThrottling() {
		line = c.findQueueLine(w, p)
	}
	if p.QoS > 0 && c.client.hasFlag(usesSessionWindow) {
		line = ChooseLine(line, &in.sessions.Line)
	}
	isVisited := in.visited == c
	switch {
	case isVisited && in.spent < in.visitEnd && (line == nil || !line.isClosed || line == in.visitedLine):
		return nil
	case line != nil:
	case in.line.Len() == 0 && in.hasBudget():
		return nil
	default:
		line = &in.line
	}
	if w.closing == c || w.Outside() || !c.PauseReading(stopIntake) {
		return nil
	}
	queue, quiet := &line.others, max(0, c.quietTime(w.turn))
	if c.hasUnacknowledged() || c.rare != nil && c.rare.connector {
		queue = &line.consumers
	}
	if isVisited {
		quiet = 0
	}
	queue.push(c, min(visitIntake, acknowledgedCost+w.work.unread), quiet, w.turn.Awake())
	w.b.Overload.noteWaiting(w, 1)
	in.list(line)
	return errIntakeWait
}

// findQueueLine returns the line in which the publisher of p must wait for a queue, or nil.
func (c *Connection) findQueueLine(w *Worker, p *mqtt.Publish) *WaitingLine {
	if p.Properties.Has.Contains(mqtt.PropTopicAlias) {
		c.client.mu.Lock()
		err := c.client.sess.ResolveAlias(p)
		c.client.mu.Unlock()
		if err != nil { // the session reports it
			return nil
		}
	}
	w.global = c.client.tenant().AppendTopic(w.global[:0], p.Topic)
	return w.queues.FindLine(w.global, p.QoS)
}

// hasUnacknowledged reports whether the client owes acknowledgements of deliveries.
func (c *Connection) hasUnacknowledged() bool {
	if c.tracking == publishing {
		return c.rare.tracker.HasDeliveries()
	}
	return c.client.load() > 0
}

// SetLineClosed closes or opens a line of this worker.
func (w *Worker) SetLineClosed(l *WaitingLine, isClosed bool) {
	l.isClosed = isClosed
	w.intake.list(l)
}

// list has a line served if it is open and has publishers.
func (in *intake) list(l *WaitingLine) {
	if l.isListed || l.isClosed || l.Len() == 0 {
		return
	}
	l.isListed, in.ready = true, append(in.ready, l)
	if !in.isJob {
		in.isJob = true
		in.w.turn.Loop().StartJob(in)
	}
}

// RunStep implements netpoll.Job. It serves at least one publisher, and more while the turn's
// intake lasts.
func (in *intake) RunStep(t *netpoll.Turn) (done bool) {
	for more := true; more && len(in.ready) > 0; more = in.hasBudget() {
		l := in.ready[0]
		in.ready[0], in.ready, l.isListed = nil, in.ready[1:], false
		if !l.isClosed {
			in.visit(l)
			in.list(l)
		}
	}
	t.Spend(netpoll.DefaultTurnBudget)
	in.isJob = len(in.ready) > 0
	return !in.isJob
}

// visit reads the next publisher of a line.
func (in *intake) visit(l *WaitingLine) {
	w := in.w
	c := l.pop(w.turn.Awake()).c
	w.b.Overload.noteWaiting(w, -1)
	in.spent += atMostOnceCost // the connection may have closed
	if c.pauseReasons&stopIntake == 0 {
		return
	}
	in.visited, in.visitedLine, in.visitEnd = c, l, in.spent+visitIntake
	c.ResumeReading(stopIntake)
	c.conn.FinishResume()
	in.visited, in.visitedLine = nil, nil
}
