package sim

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// detectionTime is how long the nodes may take to detect low disk space or a full queue. Until
	// then, a publish may end with an unknown outcome instead of being rejected.
	detectionTime = 3 * time.Second
	// recoveryTime is how long sessions and queue partitions may keep moving between nodes after an
	// outage.
	recoveryTime = 10 * time.Second
)

// mustHaveNoEffect reports whether m was definitely rejected and so must never be delivered. A
// rejection normally applies to one send attempt only. If an earlier attempt had an unknown
// outcome, m may therefore still be delivered. At QoS 2, a rejection applies to all attempts,
// because the broker recognizes them as one message by their packet identifier.
func (m *publishedMessage) mustHaveNoEffect() bool {
	return m.oversized && !m.acked || m.rejected && (!m.wasResent() || m.qos == 2)
}

// checkRejections checks that no subscriber, queue or history replay received a rejected publish,
// and that resending a rejected publish did not duplicate it. The caller holds mu.
func (w *World) checkRejections(all []*publishedMessage) {
	full := w.findFullQueues(all)
	for _, v := range w.connections {
		copies := map[*publishedMessage]int{}
		for _, m := range v.received {
			copies[m]++
		}
		for _, m := range v.received {
			names := v.client.Name + " " + m.by.Name
			if m.mustHaveNoEffect() {
				w.report.addViolation(ruleRejected, names, fmt.Sprintf("%s receives %q, which %s rejected at %s", v.client.Name, m.text, nameOf(m.node), w.report.formatTime(m.ended)))
				break
			}
			if n := w.countRejectedAttempts(m, full); n > 0 && copies[m] > len(m.attempts)-n {
				w.report.addViolation(ruleRepeated, names, fmt.Sprintf("%s receives %d copies of %q, first sent at %s, although %d of its %d attempts were rejected",
					v.client.Name, copies[m], m.text, w.report.formatTime(m.sent), n, len(m.attempts)))
				break
			}
		}
		for _, one := range w.writes {
			if one.rejected && one.value != "" && slices.Contains(v.status, one.value) {
				w.report.addViolation(ruleRejected, v.client.Name+" "+one.by.Name, fmt.Sprintf("%s receives the retained message %q, which was rejected at %s", v.client.Name, one.value, w.report.formatTime(one.ended)))
				break
			}
		}
	}
}

// period is a span of simulated time.
type period struct{ from, until time.Time }

// findFullQueues returns the periods in which the queue with a depth limit was certainly full. A
// period starts at the first publish whose failure has no other explanation, and ends when the
// consumers resume. The caller holds mu.
func (w *World) findFullQueues(all []*publishedMessage) (full []period) {
	for _, t := range w.injected {
		if t.fault.Kind != stalledConsumers {
			continue
		}
		for _, m := range all {
			a := m.attempts[0]
			failed := m.qos > 0 && (!m.acked || m.wasResent()) && !m.oversized && !a.behindOversized && !a.ended.IsZero()
			if failed && w.plan.isBounded(m.topic) && a.sent.After(t.from) && !w.hasFault(a.sent.Add(-recoveryTime), a.ended, canFailPublish) {
				full = append(full, period{a.ended, t.until})
				break
			}
		}
	}
	return full
}

func canFailPublish(f *Fault) bool { return f.disrupts() || f.Kind == lowDisk }

// isBounded reports whether a queue with a depth limit stores the messages of topic.
func (p *Plan) isBounded(topic string) bool {
	return slices.ContainsFunc(p.Queues, func(q PlannedQueue) bool { return q.MaxDepth > 0 && q.stores(topic) })
}

// countRejectedAttempts returns how many send attempts of m the broker must have rejected, because
// of low disk space, a full queue or an oversized message. The count is inferred from the faults,
// because in MQTT 3.1.1 the only sign of a rejection is a closed connection. It returns 0 if an
// outage can explain duplicates of m. The caller holds mu.
func (w *World) countRejectedAttempts(m *publishedMessage, full []period) (n int) {
	if m.qos == 0 || m.acked && !m.wasResent() || m.ended.IsZero() || w.hasFault(m.sent.Add(-recoveryTime), m.ended.Add(answerTime), (*Fault).disrupts) {
		return 0
	}
	failed := m.attempts
	if m.acked {
		failed = failed[:len(failed)-1]
	}
	for _, a := range failed {
		since := a.sent.Add(-detectionTime)
		covers := func(p period) bool { return p.from.Before(since) && p.until.After(a.ended) }
		known := m.by.V311 && a.behindOversized || w.plan.isBounded(m.topic) && slices.ContainsFunc(full, covers)
		changing := false
		for _, t := range w.injected {
			if t.fault.Kind == lowDisk && t.overlaps(since, a.ended) {
				steady := covers(period{t.from, t.until})
				known, changing = known || steady, changing || !steady
			}
		}
		if known && !changing {
			n++
		}
	}
	return n
}

// checkQueue checks that the consumers of a queue received every acknowledged message for it, that
// the queue stored them in order, and that it stored QoS 2 messages once. The caller holds mu.
func (w *World) checkQueue(q *PlannedQueue, all []*publishedMessage) {
	var reader *PlannedClient
	names, byOffset := "", map[uint64]*publishedMessage{}
	for _, v := range w.connections {
		if v.client.Role == consumer && v.client.Topic == "$queue/"+q.Name {
			reader, names = v.client, names+" "+v.client.Name
			maps.Copy(byOffset, v.offsets)
		}
	}
	if reader == nil {
		return
	}
	had, order := map[*publishedMessage]bool{}, firstCopies{}
	for _, offset := range slices.Sorted(maps.Keys(byOffset)) {
		m := byOffset[offset]
		if had[m] && m.qos == 2 && m.by.Persistent {
			w.report.addViolation(ruleTwice, names+" "+m.by.Name, fmt.Sprintf("queue %s stores %q twice", q.Name, m.text))
		}
		if !had[m] {
			if later := order.add(m, (*publishedMessage).mustPrecede); later != nil {
				w.report.addViolation(ruleOrder, names+" "+m.by.Name, fmt.Sprintf("queue %s stores %s after %s", q.Name, w.describeAttempts(m), w.describeAttempts(later)))
			}
		}
		had[m] = true
	}
	lost := slices.DeleteFunc(slices.Clone(all), func(m *publishedMessage) bool { return !m.acked || !q.stores(m.topic) || had[m] })
	w.reportLost(ruleLost, names, lost, "queue "+q.Name)
}
