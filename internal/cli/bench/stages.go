package bench

import (
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

const farFuture = int64(1) << 62

func (e *eventLoop) newDriver(start int64) stageDriver {
	s := e.stage
	switch s.Op {
	case opOpen:
		return &openStage{e: e, dialler: newDialler(e, s.Groups, s.Rate, start)}
	case opClose:
		return &closeStage{e: e, list: e.clientsInGroups(s.Groups)}
	case opFlow:
		return newPublishStage(e, start)
	case opCycle:
		return &churnStage{e: e, connectChurn: newConnectChurn(e, s.Groups, s.Rate, start)}
	case opEvent:
		return startEvent(e, start)
	case opClearWills:
		return &clearWillsStage{e: e}
	default:
		return &holdStage{e: e}
	}
}

// clientsInGroups returns the indexes of all clients in the given groups.
func (e *eventLoop) clientsInGroups(groups []int) []uint32 {
	var all []uint32
	for _, i := range groups {
		g := &e.groups[i]
		for n := range g.Count {
			all = append(all, g.first+uint32(n))
		}
	}
	return all
}

// dialler connects a list of clients at a given rate, limiting the number of concurrent attempts.
type dialler struct {
	e     *eventLoop
	list  []uint32
	next  int
	start int64
	gap   float64 // nanoseconds between two connections

	maxPending int
}

func newDialler(e *eventLoop, groups []int, rate float64, start int64) dialler {
	d := dialler{e: e, list: e.clientsInGroups(groups), start: start, maxPending: e.plan.Target.MaxPending}
	if rate > 0 {
		d.gap = 1e9 / rate
	}
	return d
}

// dialsPerTurn limits the number of connections that one turn of the event loop starts. If a turn
// started thousands, the first ones would time out before the loop handled their handshakes.
const dialsPerTurn = 64

// step starts the connections that are due and returns the time at which the next one is due.
func (d *dialler) step(now int64) int64 {
	for first := d.next; d.next < len(d.list); {
		if d.next-first == dialsPerTurn {
			return now
		}
		if len(d.e.pending) >= d.maxPending {
			d.e.expirePending(now)
			if len(d.e.pending) >= d.maxPending {
				return now + int64(time.Millisecond)
			}
		}
		due := now
		if d.gap > 0 {
			due = d.start + int64(float64(d.next)*d.gap)
			if due > now {
				return due
			}
		}
		c := &d.e.clients[d.list[d.next]]
		d.next++
		if c.fd < 0 {
			d.e.open(c, due)
		}
	}
	return farFuture
}

// openStage connects clients. It ends when every client has connected or failed. If Stage.Deliver
// is set, it also waits for the previously published messages to arrive.
type openStage struct {
	e *eventLoop
	dialler
}

func (o *openStage) step(now int64) (int64, bool) {
	next := o.dialler.step(now)
	if o.next < len(o.list) {
		return next, false
	}
	o.e.expirePending(now)
	if len(o.e.pending) > 0 || !o.e.stage.Deliver {
		return next, len(o.e.pending) == 0
	}
	quiet := o.e.up == 0 || now-o.e.lastActivity > int64(o.e.stage.Drain)
	return now + int64(endCheck), quiet || o.e.receivedCount() >= o.e.expected()
}

func (o *openStage) changed(*client, bool) {}

func (o *openStage) interrupt() bool { return false }

func (o *openStage) progress(int64) float64 {
	if o.e.stage.Deliver {
		return float64(o.e.receivedCount()) / float64(max(1, o.e.expected()))
	}
	if len(o.list) == 0 {
		return 1
	}
	return float64(o.next-len(o.e.pending)) / float64(len(o.list))
}

// closeStage disconnects a list of clients.
type closeStage struct {
	e    *eventLoop
	list []uint32
}

func (c *closeStage) step(int64) (int64, bool) {
	for _, i := range c.list {
		c.e.disconnect(&c.e.clients[i], c.e.stage.Abrupt)
	}
	return farFuture, true
}

func (c *closeStage) changed(*client, bool) {}

func (c *closeStage) interrupt() bool { return true }

func (c *closeStage) progress(int64) float64 { return 1 }

// disconnect closes a connection. It sends DISCONNECT first unless abruptly is set.
func (e *eventLoop) disconnect(c *client, abruptly bool) {
	if c.fd < 0 {
		return
	}
	if c.state == stateUp && !abruptly {
		e.out = (&mqtt.Disconnect{}).Append(e.out[:0], e.plan.Target.Version)
		e.write(c, e.out)
	}
	e.closeClient(c, abruptly)
}

// holdStage keeps the clients connected for the duration of the stage.
type holdStage struct{ e *eventLoop }

func (h *holdStage) step(now int64) (int64, bool) {
	if now >= h.e.to {
		return now, true
	}
	return h.e.to, false
}

func (h *holdStage) changed(*client, bool) {}

func (h *holdStage) interrupt() bool { return false }

func (h *holdStage) progress(now int64) float64 { return timeProgress(h.e, now) }

func timeProgress(e *eventLoop, now int64) float64 {
	begin := e.from - int64(e.stage.WarmUp)
	return min(1, float64(now-begin)/float64(max(1, e.to-begin)))
}

// ping sends the PINGREQs that are due and returns the time at which the next one is due. The pings
// of all clients are spread evenly over three quarters of the keep-alive interval.
func (e *eventLoop) ping(now int64) int64 {
	if e.plan.Target.KeepAlive == 0 || len(e.clients) == 0 {
		return farFuture
	}
	if e.pingFrom == 0 {
		e.pingFrom = now
	}
	gap := float64(e.plan.Target.KeepAlive) * 0.75e9 / float64(len(e.clients))
	for {
		due := e.pingFrom + int64(float64(e.pinged)*gap)
		if due > now {
			return due
		}
		c := &e.clients[e.pinged%len(e.clients)]
		e.pinged++
		if c.state == stateUp && c.flags&flagPinged == 0 {
			c.flags |= flagPinged
			c.since = due
			e.out = (&mqtt.Pingreq{}).Append(e.out[:0], e.plan.Target.Version)
			e.write(c, e.out)
		}
	}
}

// expected returns the number of deliveries that this worker's subscribers should receive, based on
// the sent counts from the coordinator.
func (e *eventLoop) expected() uint64 { return e.check().Expected }

// receivedCount returns the number of distinct deliveries that this worker's subscribers have
// received.
func (e *eventLoop) receivedCount() uint64 {
	var n uint64
	for i := range e.groups {
		if k := e.groups[i].checker; k != nil {
			n += k.Received
		}
	}
	return n
}
