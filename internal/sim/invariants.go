package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
)

// The promises, by name. A rule that is broken is named in the story.
const (
	// ruleAnswer: each publish is answered within 5 s of the last fault, or its connection ends,
	// and the next one is answered.
	ruleAnswer = "answer"
	// ruleStandstill: the same holds while two nodes do not reach each other and a third reaches
	// both.
	ruleStandstill = "standstill"
	// ruleLost: a message that was acknowledged reaches each subscriber whose connection lasts, and
	// each session that is kept.
	ruleLost = "lost"
	// ruleGroup: and one member of each group.
	ruleGroup = "group"
	// ruleOrder: what one connection published comes in that order.
	ruleOrder = "order"
	// ruleTwice: nothing of QoS 0 or 2 comes twice.
	ruleTwice = "twice"
	// ruleSession: a durable session is there when its client comes back.
	ruleSession = "session"
	// ruleRetained: at rest each node has the newest acknowledged value of each retained message.
	ruleRetained = "retained"
	// ruleWill: a client that vanished has one will published, one that is there has none.
	ruleWill = "will"
	// ruleStart: a node starts, whatever happened to it.
	ruleStart = "start"
)

// judgeAnswers is called answerTime after the last fault.
func (w *World) judgeAnswers() {
	w.mu.Lock()
	last := map[*PlannedClient]time.Time{} // acknowledged
	var late []*publishedMessage
	for _, m := range w.messages {
		if m.acked && m.ended.After(last[m.by]) {
			last[m.by] = m.ended
		}
		if m.qos > 0 && m.ended.IsZero() && time.Since(m.sent) >= answerTime {
			late = append(late, m)
		}
	}
	w.mu.Unlock()
	slices.SortFunc(late, func(a, b *publishedMessage) int { return a.sent.Compare(b.sent) })
	if len(late) > 0 {
		m := late[0]
		w.wrong(ruleAnswer, m.by.Name, "%q, published at %s, has no answer after %v; %d others have none", m.text, nameOf(m.node), time.Since(m.sent), len(late)-1)
	}
	for i := range w.plan.People {
		if p := &w.plan.People[i]; p.Role == publisher && p.QoS > 0 && time.Since(last[p]) >= answerTime {
			w.wrong(ruleAnswer, p.Name, "%s has had no answer for %v", p.Name, time.Since(last[p]))
		}
	}
}

// look notes what is retained on each node.
func (w *World) look() {
	for i := range w.nodes {
		p := &PlannedClient{Name: fmt.Sprint("looker", i+1), Node: i}
		found := map[string]string{}
		w.seen = append(w.seen, found)
		ctx, cancel := context.WithTimeout(w.life, answerTime)
		c, _ := w.dial(p, ctx, client.Options{CleanStart: true})
		cancel()
		if c == nil {
			w.wrong(ruleAnswer, "", "no node takes clients any more")
			return
		}
		ctx, cancel = context.WithTimeout(w.life, time.Second)
		err := c.SubscribeTo(ctx, 1, "kept/#", "is/#")
		for err == nil {
			m, e := c.Receive(ctx)
			if err = e; err == nil {
				found[string(m.Topic)] = string(m.Payload)
			}
		}
		cancel()
		c.Disconnect(nil)
	}
}

// judge looks at all that happened, when all has come to rest.
func (w *World) judge() {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := make([]*publishedMessage, 0, len(w.messages))
	for _, m := range w.messages {
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b *publishedMessage) int { return a.sent.Compare(b.sent) })
	w.judgeStandstill(all)
	for i := range w.plan.People {
		switch p := &w.plan.People[i]; {
		case p.Role == subscriber && p.Kept:
			w.judgeKept(p, all)
		case p.Role == friend:
			w.judgeFriend(p)
		}
	}
	// what a session that is kept had, and may get again at any time
	earlier := map[*PlannedClient]map[*publishedMessage]bool{}
	for _, v := range w.visits {
		w.judgeVisit(v, all, earlier[v.who])
		if v.who.Kept {
			if earlier[v.who] == nil {
				earlier[v.who] = map[*publishedMessage]bool{}
			}
			for _, m := range v.got {
				earlier[v.who][m] = true
			}
		}
	}
	w.judgeGroups(all)
	w.judgeRetained()
}

// judgeStandstill looks at faults that came alone, and left a way between all nodes.
func (w *World) judgeStandstill(all []*publishedMessage) {
	if len(w.troubles) != 1 || len(w.nodes) < 3 {
		return
	}
	t := w.troubles[0]
	if k := t.fault.Kind; k != cutLink && k != oneWay && k != smallOnly {
		return
	}
	last := map[*PlannedClient]time.Time{}
	for _, m := range all {
		if m.qos == 0 || m.sent.Before(t.from.Add(-answerTime)) || !m.ended.Before(t.until) {
			continue
		}
		if since := last[m.by]; m.acked && !since.IsZero() && m.ended.Sub(since) > 2*answerTime {
			w.story.wrong(ruleStandstill, m.by.Name, fmt.Sprintf("%s had no answer for %v, though each node was reached by way of another", m.by.Name, m.ended.Sub(since)))
			return
		}
		if m.acked {
			last[m.by] = m.ended
		}
	}
	for p, since := range last {
		if d := t.until.Sub(since); d > 2*answerTime {
			w.story.wrong(ruleStandstill, p.Name, fmt.Sprintf("%s had no answer for %v, though each node was reached by way of another", p.Name, d))
		}
	}
}

// wants tells whether a subscription is for a message.
func (p *PlannedClient) wants(m *publishedMessage) bool {
	filter := p.Topic
	if p.Role == member {
		filter = strings.SplitN(filter, "/", 3)[2]
	}
	return filter == m.topic || filter == "t/#" && strings.HasPrefix(m.topic, "t/")
}

// alone tells whether a message may have been nowhere but at its publisher's node when that died:
// no other was reached. The caller holds mu.
func (w *World) alone(m *publishedMessage) bool {
	links, ends := false, false
	for _, t := range w.troubles {
		if !t.touches(m) {
			continue
		}
		ends = ends || t.fault.ends()
		links = links || !t.fault.ends()
	}
	return links && ends
}

// unnoted tells whether a message may have been lost so, and the next process of its node does not
// know: the disk did not take in time that something was held. The caller holds mu.
func (w *World) unnoted(m *publishedMessage) bool {
	return w.alone(m) && slices.ContainsFunc(w.troubles, func(t *injectedFault) bool {
		return t.touches(m) && (t.fault.Kind == slowDisk || t.fault.Kind == badDisk)
	})
}

// touches tells whether a fault was there while a message was on its way.
func (t *injectedFault) touches(m *publishedMessage) bool {
	return !t.until.Before(m.sent) && !t.from.After(m.sent.Add(time.Minute))
}

// detourTime is how long after a cut two nodes may still talk over a third. Then their link is
// another one.
const detourTime = 5 * time.Second

// once tells whether a message may not come twice: where no node has ended and no link was away or
// changed, or its publisher's session is durable. The caller holds mu.
func (w *World) once(p *PlannedClient, m *publishedMessage) bool {
	lost := func(t *injectedFault) bool {
		since := m.sent.Sub(t.until)
		return t.fault.ends() || p.Kept && (t.touches(m) || 0 < since && since < detourTime)
	}
	return min(m.qos, p.QoS) == 0 || min(m.qos, p.QoS) == 2 && (m.by.Kept || !slices.ContainsFunc(w.troubles, lost))
}

// judgeVisit looks at one connection of a subscriber, who had some messages before.
func (w *World) judgeVisit(v *subscriberConnection, all []*publishedMessage, earlier map[*publishedMessage]bool) {
	p := v.who
	if v.since.IsZero() || p.Role != subscriber {
		return
	}
	if p.Topic == "kept/#" {
		for i, text := range v.status {
			if text != "" && slices.Contains(v.status[:i], text) && len(w.troubles) == 0 {
				w.story.wrong(ruleTwice, p.Name+" "+strings.Fields(text)[0], fmt.Sprintf("%s, connected to %s, gets %q twice", p.Name, nameOf(v.node), text))
			}
		}
		return
	}
	had := map[*publishedMessage]bool{}
	// of each connection that publishes
	first, last := map[string]*publishedMessage{}, map[string]*publishedMessage{}
	for _, m := range v.got {
		from := fmt.Sprint(m.by.Name, m.connection)
		if had[m] && w.once(p, m) {
			w.story.wrong(ruleTwice, p.Name+" "+m.by.Name, fmt.Sprintf("%s gets %q twice on one connection to %s", p.Name, m.text, nameOf(v.node)))
		}
		if before := last[from]; !had[m] && !earlier[m] && before != nil && before.number > m.number && !m.again {
			w.story.wrong(ruleOrder, p.Name+" "+m.by.Name, fmt.Sprintf("%s, at %s, gets %q after %q", p.Name, nameOf(v.node), m.text, before.text))
		}
		if had[m] = true; m.again {
			continue // nobody knows by which connection it came
		}
		if first[from] == nil {
			first[from] = m
		}
		if last[from] == nil || last[from].number < m.number {
			last[from] = m
		}
	}
	if p.Kept {
		return
	}
	var lost []*publishedMessage
	// where links get slower by and by and none ends, the SUBACK has waited until all knew
	sudden := func(f Fault) bool { return f.Kind != slow || f.By > 25*time.Millisecond }
	quiet := w.quiet(v.since) || !slices.ContainsFunc(w.plan.Faults, sudden)
	for _, m := range all {
		from := fmt.Sprint(m.by.Name, m.connection)
		if !m.acked || !p.wants(m) || had[m] || m.sent.Before(v.since) || w.unnoted(m) {
			continue
		}
		// else it may not have been known yet that it subscribes
		begun := quiet || first[from] != nil && first[from].number < m.number
		open := v.until.IsZero() || last[from] != nil && last[from].number > m.number
		if begun && open {
			lost = append(lost, m)
		}
	}
	w.lost(ruleLost, p.Name, lost, fmt.Sprintf("%s, connected to %s", p.Name, nameOf(v.node)))
}

// lost says which messages somebody should have had. The story will tell of the clients in names.
func (w *World) lost(rule, names string, lost []*publishedMessage, who string) {
	if len(lost) == 0 {
		return
	}
	m := lost[0]
	w.story.wrong(rule, names+" "+m.by.Name, fmt.Sprintf("%s, never gets %q, which %s acknowledged at %.3f s; %d in all",
		who, m.text, nameOf(m.node), m.ended.Sub(w.story.began).Seconds(), len(lost)))
}

// judgeKept looks at all connections of a durable session.
func (w *World) judgeKept(p *PlannedClient, all []*publishedMessage) {
	had := map[*publishedMessage]bool{}
	var since time.Time
	for _, v := range w.visits {
		if v.who != p {
			continue
		}
		if since.IsZero() {
			since = v.since
		}
		for _, m := range v.got {
			if had[m] && w.once(p, m) {
				w.story.wrong(ruleTwice, p.Name+" "+m.by.Name, fmt.Sprintf("%s gets %q twice", p.Name, m.text))
			}
			had[m] = true
		}
	}
	if since.IsZero() || !w.quiet(since) {
		return
	}
	lost := slices.DeleteFunc(slices.Clone(all), func(m *publishedMessage) bool {
		return !m.acked || !p.wants(m) || had[m] || m.sent.Before(since)
	})
	w.lost(ruleLost, p.Name, lost, p.Name+", whose session is kept")
}

// judgeGroups looks whether each message for a group had a member that got it, and one alone where
// that is promised.
func (w *World) judgeGroups(all []*publishedMessage) {
	had := map[string]map[*publishedMessage]*PlannedClient{}
	visits := map[string][]*subscriberConnection{}
	for _, v := range w.visits {
		if v.who.Role != member {
			continue
		}
		g := v.who.Topic
		if had[g] == nil {
			had[g] = map[*publishedMessage]*PlannedClient{}
		}
		for _, m := range v.got {
			first := had[g][m]
			if first != nil && first != v.who && first.Kept && m.by.Kept && min(m.qos, first.QoS, v.who.QoS) == 2 {
				w.story.wrong(ruleTwice, v.who.Name+" "+m.by.Name, fmt.Sprintf("%s and %s, of one group, get %q", first.Name, v.who.Name, m.text))
			}
			had[g][m] = v.who
		}
		visits[g] = append(visits[g], v)
	}
	for g, list := range visits {
		p := list[0].who
		lost := slices.DeleteFunc(slices.Clone(all), func(m *publishedMessage) bool {
			return !m.acked || !p.wants(m) || had[g][m] != nil || !w.owed(list, m)
		})
		members := ""
		for _, v := range list {
			members += " " + v.who.Name
		}
		w.lost(ruleGroup, members, lost, "nobody of "+g)
	}
}

// owed tells whether a group that had such visits must have a message. The caller holds mu.
func (w *World) owed(list []*subscriberConnection, m *publishedMessage) bool {
	there := false
	for _, v := range list {
		if v.since.IsZero() {
			continue
		}
		if v.since.Before(m.sent) && w.quiet(v.since) {
			there = there || v.who.Kept || v.until.IsZero()
		}
		if !v.who.Kept && !v.until.IsZero() && v.until.After(m.sent) {
			return false // it may have had it, and said so to nobody
		}
	}
	return there && (list[0].who.Kept || !w.alone(m))
}

// judgeRetained compares what nodes have with what was written.
func (w *World) judgeRetained() {
	// values of a topic: the last one that was acknowledged, and later ones that may have been
	// taken
	may := map[string][]string{}
	for _, one := range w.writes {
		if one.acked {
			may[one.topic] = nil
		}
		may[one.topic] = append(may[one.topic], one.value)
	}
	for topic, values := range may {
		who := strings.Split(topic, "/")[1]
		for i, seen := range w.seen {
			if !slices.Contains(values, seen[topic]) && (seen[topic] != "" || w.ackedOnce(topic)) {
				w.story.wrong(ruleRetained, who, fmt.Sprintf("%s has %q in %s, and the last acknowledged value is %q", nameOf(i), seen[topic], topic, values[0]))
			}
			if seen[topic] != w.seen[0][topic] {
				w.story.wrong(ruleRetained, who, fmt.Sprintf("%s has %q in %s, and %s has %q", nameOf(i), seen[topic], topic, nameOf(0), w.seen[0][topic]))
			}
		}
	}
}

func (w *World) ackedOnce(topic string) bool {
	return slices.ContainsFunc(w.writes, func(o *retainedWrite) bool { return o.topic == topic && o.acked })
}

// judgeFriend looks at the wills of somebody, and at what all see of it in the end.
func (w *World) judgeFriend(p *PlannedClient) {
	for _, s := range w.statuses {
		if s.who != p || !s.said {
			continue
		}
		for i, seen := range w.seen {
			if s.until.IsZero() && seen[p.Topic] != s.here() {
				w.story.wrong(ruleWill, p.Name, fmt.Sprintf("%s is connected to %s, and %s says %q", p.Name, nameOf(s.node), nameOf(i), seen[p.Topic]))
			}
		}
		for i, v := range w.visits {
			if v.who.Topic == "is/#" && !v.since.IsZero() {
				w.judgeWill(s, v, w.visits[:i], w.visits[i+1:])
			}
		}
	}
}

// judgeWill looks at what somebody heard of a will, on one connection and, if the session is kept,
// on those of the later visits.
func (w *World) judgeWill(s *presenceConnection, v *subscriberConnection, earlier, later []*subscriberConnection) {
	p, n := s.who, 0
	for _, text := range v.status {
		if text == s.gone() {
			n++
		}
	}
	waits := v.since.Before(s.until) && w.quiet(v.since) && (v.until.IsZero() || v.who.Kept)
	afterwards := func(l *subscriberConnection) bool { return l.who == v.who && slices.Contains(l.status, s.gone()) }
	// a session that moves loses its connection, and may get a will again
	moved := v.who.Kept && slices.ContainsFunc(earlier, func(e *subscriberConnection) bool { return e.who == v.who })
	switch {
	case s.until.IsZero() && n > 0:
		w.story.wrong(ruleWill, p.Name, fmt.Sprintf("%s is connected to %s, and its will is published", p.Name, nameOf(s.node)))
	case n > 1 && (!v.who.Kept || !moved && min(p.QoS, v.who.QoS) == 2):
		w.story.wrong(ruleWill, p.Name+" "+v.who.Name, fmt.Sprintf("the will of %s's connection %d to %s is published %d times", p.Name, s.number, nameOf(s.node), n))
	case n == 0 && waits && w.mourned(s) && !slices.ContainsFunc(later, afterwards):
		w.story.wrong(ruleWill, p.Name+" "+v.who.Name, fmt.Sprintf("%s's connection %d to %s is lost, and %s never hears its will", p.Name, s.number, nameOf(s.node), v.who.Name))
	}
}

// mournTime is how long it may take until the will of a client comes whose node has died. Who is
// back earlier needs none.
const mournTime = 8 * time.Second

// mourned tells whether the will of a connection has to come: the client vanished while all was
// well, or stayed away when no more was wrong than one node that ended. The caller holds mu.
func (w *World) mourned(s *presenceConnection) bool {
	if s.rude && w.quiet(s.until) {
		return true
	}
	if !s.rude && !s.lost || s.who.Away < mournTime {
		return false
	}
	ended := 0
	for _, t := range w.troubles {
		if t.until.Before(s.until.Add(-mournTime)) || t.from.After(s.until.Add(mournTime)) {
			continue
		}
		switch t.fault.Kind {
		case slowDisk, setDate:
		case kill, restart, move:
			ended++
		default:
			return false
		}
	}
	return ended <= 1 && !(s.rude && ended == 1 && !w.outlives(s))
}

// outlives tells whether the node of a client that vanished lived on for long enough to publish its
// will. The caller holds mu.
func (w *World) outlives(s *presenceConnection) bool {
	return !slices.ContainsFunc(w.troubles, func(t *injectedFault) bool {
		return t.fault.Kind == kill && t.fault.From == s.node && t.from.Sub(s.until).Abs() < time.Second
	})
}
