package monitor

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/queues"
)

// checkWithheld raises an alarm for each queue and backlog with messages that wait because all
// connected members of a group use QoS 0. It covers the partitions that this node leads.
func (a *alarms) checkWithheld(p *Sources) {
	count := 0
	for _, q := range slices.Concat(p.Store.Queues.Queues(), p.Store.Queues.Backlogs()) {
		group, messages := findMostWithheld(q)
		if messages == 0 {
			continue
		}
		if count++; count > maxClientsPerCode {
			return
		}
		rule, who, unit := "only new messages", "consumer group "+group, "messages wait"
		if q.HoldsDeadLetters() {
			rule = "no dead letters"
		}
		if q.IsBacklog() {
			who = "the group"
		}
		if messages == 1 {
			unit = "message waits"
		}
		a.add("qos0_consumers", "warning", q.Name, "%d %s, because the connected members of %s use QoS 0 and receive %s; subscribe with QoS 1", messages, unit, who, rule)
	}
}

// findMostWithheld returns the group of q with the most withheld messages, and their number.
func findMostWithheld(q *queues.Queue) (group string, messages uint64) {
	if q.IsBacklog() {
		return "", countWithheldInBacklog(q)
	}
	counts := map[string]uint64{}
	for _, p := range q.Partitions() {
		if !p.Leads() {
			continue
		}
		for _, g := range p.LocalStatus().Groups {
			if g.Withheld > 0 {
				counts[g.Name] += g.Withheld
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		if counts[name] > messages {
			group, messages = name, counts[name]
		}
	}
	return group, messages
}

// countWithheldInBacklog returns 0 unless this node leads the first partition that has messages, so
// that one node reports for all of them.
func countWithheldInBacklog(q *queues.Queue) (messages uint64) {
	for _, p := range q.Partitions() {
		for _, g := range p.RecentStatus().Groups {
			switch {
			case messages > 0:
				messages += g.Unsettled
			case g.Unsettled > 0 && (!p.Leads() || g.Withheld == 0):
				return 0
			default:
				messages = g.Withheld
			}
		}
	}
	return messages
}
