package bench

import (
	"strings"
	"time"
)

const (
	// stormRetryDelay is the time between a failed attempt and the next one in EventStorm.
	stormRetryDelay = time.Second
	// expiryInterval is how often the pending connection attempts are checked for a timeout while
	// there are many of them.
	expiryInterval = 10 * time.Millisecond
)

// stormDialler connects all devices of a worker at once, and dials again after each failure.
type stormDialler struct {
	e     *eventLoop
	queue []stormAttempt // in the order in which they are due
	end   int64          // when the devices give up
}

type stormAttempt struct {
	client uint32
	due    int64
}

func newStormDialler(e *eventLoop, start int64) *stormDialler {
	d := &stormDialler{e: e, end: start + int64(e.stage.Drain)}
	for _, n := range e.clientsInGroups(e.stage.Groups) {
		d.queue = append(d.queue, stormAttempt{n, start})
	}
	return d
}

// step starts the attempts that are due. It returns the time of the next call, and whether the
// storm is over.
func (d *stormDialler) step(now int64) (next int64, over bool) {
	e := d.e
	if now >= d.end {
		for _, n := range e.pending {
			if c := &e.clients[n]; c.state != stateUp {
				e.closeClient(c, false)
			}
		}
		return now, true
	}
	for range dialsPerTurn {
		if len(d.queue) == 0 || d.queue[0].due > now {
			return now + int64(expiryInterval), len(d.queue) == 0 && len(e.pending) == 0
		}
		c := &e.clients[d.queue[0].client]
		d.queue = d.queue[1:]
		e.open(c, e.clock.now())
	}
	return now, false
}

// retry schedules the next attempt of a device whose connection has failed.
func (d *stormDialler) retry(c *client) {
	d.queue = append(d.queue, stormAttempt{d.e.number(c), d.e.clock.now() + int64(stormRetryDelay)})
}

// isExpectedFailure reports whether a failure is a normal part of a storm: an attempt that timed
// out or that the broker closed. An explicit refusal is not expected, because many clients never
// retry after a refusal.
func (e *eventLoop) isExpectedFailure(c *client, why string) bool {
	return e.stage.Event == EventStorm && e.groups[c.group].Role == roleDevice && c.state != stateUp &&
		!strings.HasPrefix(why, "CONNACK") && !strings.HasPrefix(why, "SUBACK") && !strings.HasPrefix(why, "protocol") &&
		!strings.HasPrefix(why, "TLS: tls:") && !strings.HasPrefix(why, "TLS: remote error")
}
