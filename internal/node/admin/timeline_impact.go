package admin

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/monitor"
)

// The values of Impact.Bound.
const about, atLeast, atMost = "about", "at least", "at most"

func impactOf(e monitor.Effect) *adminapi.Impact {
	i := &adminapi.Impact{Seconds: toSeconds(e.Duration), Bound: atLeast, Clients: e.Clients, Dropped: e.Dropped}
	if e.HasEnded {
		i.Bound = about
	}
	return i
}

func toSeconds(d time.Duration) int64 { return max(0, int64(math.Round(d.Seconds()))) }

// mergeImpacts combines what two nodes have measured of one event. Either may be nil. If
// sharesDrops is true, both have counted the same drops.
func mergeImpacts(a, b *adminapi.Impact, sharesDrops bool) *adminapi.Impact {
	if a == nil || b == nil {
		return cmp.Or(a, b)
	}
	sum := *a
	if a.Bound == b.Bound {
		sum.Seconds = max(a.Seconds, b.Seconds)
	} else if b.Bound == about {
		sum.Seconds, sum.Bound = b.Seconds, about
	}
	if a.Clients == nil || b.ExactClients {
		sum.Clients, sum.ExactClients = b.Clients, b.ExactClients
	}
	switch {
	case a.Dropped == nil || b.Dropped == nil:
		sum.Dropped = cmp.Or(a.Dropped, b.Dropped)
	case sharesDrops:
		sum.Dropped = new(max(*a.Dropped, *b.Dropped))
	default:
		sum.Dropped = new(*a.Dropped + *b.Dropped)
	}
	return &sum
}

// describeImpacts sets the text of each impact. The events must be merged, oldest first. A node's
// own estimate for a crash is removed if its peers have measured that crash.
func describeImpacts(all []adminapi.TimelineEvent) {
	isMeasured := map[string]bool{} // by node, since its last start
	for at := range all {
		e := &all[at]
		if e.Kind == nodeEvent && strings.HasPrefix(e.Text, startedText) {
			if isMeasured[e.Subject] {
				e.Impact = nil
			}
			delete(isMeasured, e.Subject)
		} else if e.Kind == nodeEvent && e.Impact != nil {
			isMeasured[e.Subject] = e.Impact.Clients != nil
		}
		if e.Impact != nil {
			e.Impact = new(*e.Impact) // the Timeline may share it
			e.Impact.Text = describeImpact(e.Impact, e.Kind)
		}
	}
}

func describeImpact(i *adminapi.Impact, kind string) string {
	verb := "lasted"
	if kind == nodeEvent {
		verb = "down for"
	}
	parts := []string{fmt.Sprint(verb, " ", i.Bound, " ", formatSeconds(max(1, i.Seconds)))}
	if i.Clients != nil {
		parts = append(parts, formatCount(uint64(*i.Clients), "client", i.ExactClients)+" disconnected")
	}
	if i.Dropped != nil && *i.Dropped == 0 {
		parts = append(parts, "no dropped messages counted")
	} else if i.Dropped != nil {
		parts = append(parts, formatCount(*i.Dropped, "message", false)+" dropped")
	}
	return strings.Join(parts, "; ")
}

func formatCount(n uint64, noun string, isExact bool) string {
	text := fmt.Sprint(n, " ", noun)
	if n != 1 {
		text += "s"
	}
	if isExact {
		return text
	}
	return about + " " + text
}

// formatSeconds returns a duration in its two largest units, such as "3 min 20 s".
func formatSeconds(s int64) string {
	const minute, hour, day = 60, 3600, 86400
	switch {
	case s < minute:
		return fmt.Sprint(s, " s")
	case s < hour:
		return fmt.Sprintf("%d min %d s", s/minute, s%minute)
	case s < day:
		return fmt.Sprintf("%d h %d min", s/hour, s%hour/minute)
	}
	return fmt.Sprintf("%d d %d h", s/day, s%day/hour)
}
