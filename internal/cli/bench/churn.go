package bench

import "slices"

// connectChurn repeatedly connects clients and disconnects each one as soon as it has subscribed.
type connectChurn struct {
	e      *eventLoop
	groups []int
	list   []uint32
	idle   []uint32 // clients that are not connected
	start  int64
	gap    float64
	begun  int64 // connections started
	limit  int64 // maximum number of connections to start; 0 means no limit
	leave  []uint32
	ended  bool
}

func newConnectChurn(e *eventLoop, groups []int, rate float64, start int64) *connectChurn {
	c := &connectChurn{e: e, groups: groups, start: start}
	c.list = e.clientsInGroups(groups)
	c.idle = append(c.idle, c.list...)
	if rate > 0 {
		c.gap = 1e9 / rate
	}
	return c
}

// step disconnects the clients that have finished connecting and starts the connections that are
// due. It returns the time at which the next connection is due.
func (c *connectChurn) step(now int64) int64 {
	for _, i := range c.leave {
		c.e.disconnect(&c.e.clients[i], false)
	}
	c.leave = c.leave[:0]
	for len(c.idle) > 0 && !c.ended && (c.limit == 0 || c.begun < c.limit) {
		due := now
		if c.gap > 0 {
			due = c.start + int64(float64(c.begun)*c.gap)
			if due > now {
				return due
			}
		}
		i := c.idle[0]
		c.idle = c.idle[1:]
		c.begun++
		c.e.open(&c.e.clients[i], due)
	}
	return farFuture
}

func (c *connectChurn) changed(cl *client, up bool) {
	if !slices.Contains(c.groups, int(cl.group)) {
		return
	}
	i := c.e.number(cl)
	switch {
	case up && c.e.stage.StayConnected:
	case up:
		c.leave = append(c.leave, i)
	default:
		c.idle = append(c.idle, i)
	}
}

// finish disconnects all clients and stops starting new connections.
func (c *connectChurn) finish() {
	if c.ended {
		return
	}
	c.ended = true
	for _, i := range c.list {
		c.e.disconnect(&c.e.clients[i], false)
	}
}

// churnStage is a stage that only connects and disconnects clients, without publishing.
type churnStage struct {
	e *eventLoop
	*connectChurn
}

func (c *churnStage) step(now int64) (int64, bool) {
	c.limit = int64(c.e.stage.Messages)
	if now >= c.e.to {
		c.finish()
		return now, true
	}
	next := c.connectChurn.step(now)
	if c.limit > 0 && c.begun >= c.limit && len(c.idle) == len(c.list) {
		return now, true
	}
	if len(c.leave) > 0 {
		next = now
	}
	return min(next, c.e.to), false
}

func (c *churnStage) interrupt() bool { return false }

func (c *churnStage) progress(now int64) float64 {
	if m := c.e.stage.Messages; m > 0 {
		return min(1, float64(c.begun)/float64(m))
	}
	return timeProgress(c.e, now)
}
