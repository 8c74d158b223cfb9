package monitor

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
)

const (
	slowMinBacklog = 100  // smaller backlogs never raise an alarm
	maxSlowClients = 1000 // limits the number of clients that are tracked
	// slowIntervals is the number of consecutive measurement intervals in which a client must be
	// slow before an alarm is raised.
	slowIntervals = 2
)

// slowClient is a connected client with a backlog.
type slowClient struct {
	broker.Backlog
	intervals int // consecutive measurement intervals in which the client was slow
}

// trackBacklogs records the clients' backlogs at the end of a measurement interval. A client counts
// as slow if, during the interval, its backlog did not shrink and it acknowledged fewer messages
// than were pending at the start. The first condition excludes clients that are catching up. The
// second excludes fast clients with many messages in flight.
func (a *alarms) trackBacklogs(now map[string]broker.Backlog) {
	next := make(map[string]slowClient, len(now))
	for id, b := range now {
		c := slowClient{Backlog: b}
		if old, ok := a.backlogs[id]; ok && b.Messages >= old.Messages && b.Settled-old.Settled < uint32(old.Messages) {
			c.intervals = old.intervals + 1
		}
		next[id] = c
	}
	a.backlogs = next
}

func (a *alarms) checkSlowClients() {
	count := 0
	for _, id := range slices.Sorted(maps.Keys(a.backlogs)) {
		c := a.backlogs[id]
		if c.intervals < slowIntervals {
			continue
		}
		count++
		if count <= maxClientsPerCode {
			a.add("slow_client", "warning", id, "the client acknowledges messages too slowly; its backlog is %d messages and is not shrinking", c.Messages)
		}
	}
	if count > maxClientsPerCode {
		a.add("slow_client", "warning", "", "%d more clients have the same problem", count-maxClientsPerCode)
	}
}
