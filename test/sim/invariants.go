package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/transport/client"
)

// Names of the invariants. The report of a run names each one that was violated.
const (
	// ruleAnswer: within 5 s of the last fault, the broker acknowledges or rejects each publish. It
	// may instead close the connection, but must then respond to the next publish.
	ruleAnswer = "answer"
	// ruleStandstill: the broker keeps acknowledging publishes while two nodes cannot reach each
	// other, as long as a third node reaches both.
	ruleStandstill = "standstill"
	// ruleLost: an acknowledged message reaches every subscriber that stays connected, and every
	// persistent session.
	ruleLost = "lost"
	// ruleGroup: an acknowledged message reaches one member of each shared subscription group.
	ruleGroup = "group"
	// ruleOrder: messages arrive in publish order, even if they were resent. Only the first
	// delivery of each message is checked. The rule also applies to each member of a persistent
	// group with a hash strategy.
	ruleOrder = "order"
	// ruleTwice: no QoS 0 or QoS 2 message is delivered twice.
	ruleTwice = "twice"
	// ruleRejected: a rejected publish reaches no subscriber, retained store, queue or history.
	ruleRejected = "rejected"
	// ruleRepeated: resending a rejected publish does not duplicate it. A publisher resends when
	// the broker rejects the publish by closing the connection. The cause can be low disk space, a
	// full queue or an oversized payload.
	ruleRepeated = "repeated"
	// ruleSession: a durable session still exists when its client reconnects.
	ruleSession = "session"
	// ruleRetained: at the end of the run, every node has the newest acknowledged value of each
	// retained topic.
	ruleRetained = "retained"
	// ruleRace: a subscriber gets a retained message that is published while it subscribes.
	ruleRace = "race"
	// ruleWill: the will message of a lost connection is published once. The will message of a
	// client that is still connected is not published.
	ruleWill = "will"
	// ruleDamage: at the end of the run, all damaged data is repaired and the affected node is
	// ready. In addition, no node may find damage that was not injected. Otherwise a rebuild could
	// repair, and thereby hide, damage caused by a bug in crash recovery.
	ruleDamage = "damage"
	// ruleStart: a node can start after any fault.
	ruleStart = "start"
	// ruleConnect: 10 s after the last fault, a persistent client of any session shard can connect
	// through any node.
	ruleConnect = "connect"
	// rulePromoted: a promoted standby has every message, retained message and ban that was
	// acknowledged before its recovery point, unless a consumer has processed the message. Without
	// faults, that point is less than two seconds old.
	rulePromoted = "promoted"
	// ruleStay: the clients of a healthy node stay connected while other nodes stop, fail or
	// return.
	ruleStay = "stay"
	// ruleAccess: once the broker has denied a publish, it accepts no later one to the same topic
	// on that connection. A user that has lost a permission is denied by the end of the run.
	ruleAccess = "access"
	// rulePresence: 10 s after the last fault, the status of each client shows whether it is
	// connected. That applies to the retained status on every node, and to the last one that a
	// subscriber, a persistent session and a queue have received.
	rulePresence = "presence"
	// ruleSpace: without further writes, the files of a node shrink to three times its live data
	// plus spaceAllowance within reclaimTime. A node whose disk was full then accepts publishes.
	ruleSpace = "space"
	// ruleKept: with default settings, an acknowledged message leaves undelivered only because a
	// client or an operator asked for that, or because its holder has used up its share of the
	// disk. Only the oldest messages of a session then leave, or those of a backlog whose messages
	// have another receiver. That receiver is not held up.
	ruleKept = "kept"
	// ruleWait: a client of a healthy node gets each response by livenessRun.deadline.
	ruleWait = "wait"
	// ruleWork: the frames between nodes and the log entries stay within a bound for each request.
	ruleWork = "work"
	// ruleGoodput: above its capacity, a broker goes on delivering at that capacity, and rejects
	// nothing. The backlog ends soon after the overload.
	ruleGoodput = "goodput"
)

// checkAnswers checks ruleAnswer. It is called answerTime after the last fault.
func (w *World) checkAnswers() {
	w.mu.Lock()
	last := map[*PlannedClient]time.Time{} // time of each publisher's latest acknowledgement
	var late []*publishedMessage
	for _, m := range w.messages {
		if (m.acked || m.oversized) && m.ended.After(last[m.by]) {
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
		w.reportViolation(ruleAnswer, m.by.Name, "%q, published to %s, is neither acknowledged nor rejected after %v; the same applies to %d other messages", m.text, nameOf(m.node), time.Since(m.sent), len(late)-1)
	}
	for i := range w.plan.Clients {
		if p := &w.plan.Clients[i]; p.Role == publisher && p.QoS > 0 && time.Since(last[p]) >= answerTime {
			w.reportViolation(ruleAnswer, p.Name, "%s has received no acknowledgement for %v", p.Name, time.Since(last[p]))
		}
	}
}

// readRetained records the retained messages of each node.
func (w *World) readRetained() {
	for i := range w.nodes {
		p := &PlannedClient{Name: fmt.Sprint("looker", i+1), Node: i}
		found := map[string]string{}
		w.retained = append(w.retained, found)
		ctx, cancel := context.WithTimeout(w.runCtx, answerTime)
		c, _ := w.dial(p, ctx, client.Options{CleanStart: true})
		cancel()
		if c == nil {
			w.reportViolation(ruleAnswer, "", "no node accepts connections")
			return
		}
		ctx, cancel = context.WithTimeout(w.runCtx, time.Second)
		err := c.SubscribeTo(ctx, 1, "kept/#", "is/#")
		for err == nil {
			m, e := c.Receive(ctx)
			err = e
			if err == nil {
				found[string(m.Topic)] = string(m.Payload)
			}
		}
		cancel()
		c.Disconnect(nil)
	}
}

// checkInvariants checks the recorded events after the cluster has become idle.
func (w *World) checkInvariants() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.checkStayConnected()
	all := make([]*publishedMessage, 0, len(w.messages))
	for _, m := range w.messages {
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b *publishedMessage) int { return cmp.Or(a.sent.Compare(b.sent), a.number-b.number) })
	w.checkStandstill(all)
	for i := range w.plan.Clients {
		switch p := &w.plan.Clients[i]; {
		case p.Role == subscriber && p.Persistent:
			w.checkPersistentSession(p, all)
		case p.Role == presenceClient:
			w.checkPresence(p)
			w.checkCapturedPresence(p)
		}
	}
	for _, v := range w.connections {
		w.checkCleanSession(v, all)
	}
	for i := range w.plan.Queues {
		w.checkQueue(&w.plan.Queues[i], all)
	}
	w.checkRejections(all)
	w.checkGroups(all)
	w.checkRetained()
	w.checkRaces()
}

// checkStandstill checks ruleStandstill. It only applies to runs with a single link fault, in which
// all nodes can still reach each other through a third node.
func (w *World) checkStandstill(all []*publishedMessage) {
	if len(w.injected) != 1 || len(w.nodes) < 3 {
		return
	}
	t := w.injected[0]
	if k := t.fault.Kind; k != cutLink && k != oneWay && k != smallOnly {
		return
	}
	last := map[*PlannedClient]time.Time{}
	for _, m := range all {
		if m.qos == 0 || m.sent.Before(t.from.Add(-answerTime)) || !m.ended.Before(t.until) {
			continue
		}
		if since := last[m.by]; m.acked && !since.IsZero() && m.ended.Sub(since) > 2*answerTime {
			w.report.addViolation(ruleStandstill, m.by.Name, fmt.Sprintf("%s received no acknowledgement for %v, although all nodes were reachable through a third node", m.by.Name, m.ended.Sub(since)))
			return
		}
		if m.acked {
			last[m.by] = m.ended
		}
	}
	for p, since := range last {
		if d := t.until.Sub(since); d > 2*answerTime {
			w.report.addViolation(ruleStandstill, p.Name, fmt.Sprintf("%s received no acknowledgement for %v, although all nodes were reachable through a third node", p.Name, d))
		}
	}
}

// subscribesTo reports whether the client's subscription matches the topic of m.
func (p *PlannedClient) subscribesTo(m *publishedMessage) bool {
	filter := p.Topic
	if p.Role == member {
		filter = strings.SplitN(filter, "/", 3)[2]
	}
	return matchTopic(filter, m.topic)
}

// holdTime is how long a node buffers messages for the clean-session subscribers on an unreachable
// node.
const holdTime = time.Minute

// mayDieWithNode reports whether m may have been lost together with a node. A node buffers messages
// for an unreachable peer, and may then hold the only copy of m. If the node stops during that
// time, m is lost. The caller holds mu.
func (w *World) mayDieWithNode(m *publishedMessage) bool {
	until := m.lastAttempt().sent.Add(holdTime)
	return w.hasFault(m.sent.Add(-answerTime), m.ended, (*Fault).affectsLinks) && w.hasFault(m.sent, until, (*Fault).stopsNodes)
}

// mayBeLostSilently reports whether m may have been lost without its subscribers being
// disconnected. That happens if the node that buffered m stopped, and a disk fault had prevented
// that node from recording that it held buffered messages. The caller holds mu.
func (w *World) mayBeLostSilently(m *publishedMessage) bool {
	return w.mayDieWithNode(m) && w.hasFault(m.sent.Add(-holdTime), m.ended.Add(holdTime), (*Fault).affectsWrites)
}

// detourTime is how long after a link failure two nodes may still communicate through a third node,
// before they switch to a new link.
const detourTime = 5 * time.Second

// forbidsDuplicate reports whether p must receive m at most once. The caller holds mu.
func (w *World) forbidsDuplicate(p *PlannedClient, m *publishedMessage) bool {
	switch qos := min(m.qos, p.QoS); {
	case qos == 0 && p.Replay && p.Persistent && w.hasFault(w.report.began.Add(p.ConnectDelay-recoveryTime), time.Now(), (*Fault).disrupts):
		return false // a replay sends QoS 0 messages before it persists its position
	case qos == 2 && !m.by.Persistent:
		return !w.hasFault(m.sent.Add(-detourTime), m.sent.Add(answerTime), (*Fault).disrupts)
	default:
		return qos != 1
	}
}

// checkCleanSession checks one connection of a subscriber with a clean session. The caller holds
// mu.
func (w *World) checkCleanSession(v *subscriberConnection, all []*publishedMessage) {
	p := v.client
	if v.since.IsZero() || p.Role != subscriber || p.Persistent {
		return
	}
	for i, text := range v.status {
		if p.Topic == "kept/#" && text != "" && slices.Contains(v.status[:i], text) && !w.hasFault(v.since.Add(-recoveryTime), cmp.Or(v.until, time.Now()), (*Fault).disrupts) {
			w.report.addViolation(ruleTwice, p.Name+" "+strings.Fields(text)[0], fmt.Sprintf("%s, connected to %s, receives %q twice", p.Name, nameOf(v.node), text))
		}
	}
	w.checkOrder([]*subscriberConnection{v})
	type stream struct {
		by         *PlannedClient
		connection int
	}
	had := map[*publishedMessage]bool{}
	// The maps first and last hold the lowest and highest message number received from each
	// publisher connection. Resent messages are ignored.
	first, last := map[stream]int{}, map[stream]int{}
	for _, m := range v.received {
		if had[m] && w.forbidsDuplicate(p, m) {
			w.report.addViolation(ruleTwice, p.Name+" "+m.by.Name, fmt.Sprintf("%s receives %q twice on one connection to %s", p.Name, m.text, nameOf(v.node)))
		}
		had[m] = true
		if !m.wasResent() {
			from := stream{m.by, m.attempts[0].connection}
			first[from], last[from] = cmp.Or(first[from], m.number), max(last[from], m.number)
		}
	}
	if p.Replay && v.gap {
		return
	}
	var lost []*publishedMessage
	owedFrom := w.findPropagation(v.since)
	for _, m := range all {
		if !m.acked || !p.subscribesTo(m) || had[m] || w.mayBeLostSilently(m) {
			continue
		}
		from := stream{m.by, m.lastAttempt().connection}
		begun := p.Replay || !m.sent.Before(owedFrom) || !m.sent.Before(v.since) && first[from] > 0 && first[from] < m.number
		if open := v.until.IsZero() || last[from] > m.number; begun && open {
			lost = append(lost, m)
		}
	}
	w.reportLost(ruleLost, p.Name, lost, fmt.Sprintf("%s, connected to %s", p.Name, nameOf(v.node)))
}

// reportLost reports a violation of rule if any messages were lost. The string names lists the
// clients whose events the report should include. The string who describes the receiver that missed
// the messages.
func (w *World) reportLost(rule, names string, lost []*publishedMessage, who string) {
	if len(lost) == 0 {
		return
	}
	m := lost[0]
	w.report.addViolation(rule, names+" "+m.by.Name, fmt.Sprintf("%s: never receives %q, which %s acknowledged at %.3f s; %d lost in total",
		who, m.text, nameOf(m.node), m.ended.Sub(w.report.began).Seconds(), len(lost)))
}

// checkPersistentSession checks all connections of a persistent session. The caller holds mu.
func (w *World) checkPersistentSession(p *PlannedClient, all []*publishedMessage) {
	had := map[*publishedMessage]bool{}
	var since time.Time
	session := slices.DeleteFunc(slices.Clone(w.connections), func(v *subscriberConnection) bool { return v.client != p })
	for _, v := range session {
		if since.IsZero() {
			since = v.since
		}
		for _, m := range v.received {
			if had[m] && w.forbidsDuplicate(p, m) {
				w.report.addViolation(ruleTwice, p.Name+" "+m.by.Name, fmt.Sprintf("%s receives %s twice", p.Name, w.describeAttempts(m)))
			}
			had[m] = true
		}
	}
	if since.IsZero() {
		// A missing SUBACK is a violation only if the client had time to connect. A plan that was
		// shortened by Smaller may end before then.
		if time.Since(w.epoch) > p.ConnectDelay+answerTime {
			w.report.addViolation(ruleAnswer, p.Name, p.Name+" never receives a SUBACK")
		}
		return
	}
	w.checkOrder(session)
	owedFrom := w.findPropagation(since)
	lost := slices.DeleteFunc(slices.Clone(all), func(m *publishedMessage) bool {
		return !m.acked || !p.subscribesTo(m) || had[m] || m.sent.Before(owedFrom)
	})
	w.reportLost(ruleLost, p.Name, lost, p.Name+" (persistent session)")
}

// checkGroups checks that each message for a shared subscription group reached a member. If
// exactly-once delivery is guaranteed, it also checks that no second member received it.
func (w *World) checkGroups(all []*publishedMessage) {
	had := map[string]map[*publishedMessage]*PlannedClient{}
	visits := map[string][]*subscriberConnection{}
	for _, v := range w.connections {
		if v.client.Role != member {
			continue
		}
		g := v.client.Topic
		if had[g] == nil {
			had[g] = map[*publishedMessage]*PlannedClient{}
		}
		for _, m := range v.received {
			first := had[g][m]
			if first != nil && first != v.client && first.Persistent && m.by.Persistent && min(m.qos, first.QoS, v.client.QoS) == 2 {
				w.report.addViolation(ruleTwice, v.client.Name+" "+m.by.Name, fmt.Sprintf("%s and %s, members of the same shared subscription group, both receive %q", first.Name, v.client.Name, m.text))
			}
			had[g][m] = v.client
		}
		visits[g] = append(visits[g], v)
	}
	for g, list := range visits {
		p := list[0].client
		lost := slices.DeleteFunc(slices.Clone(all), func(m *publishedMessage) bool {
			return !m.acked || !p.subscribesTo(m) || had[g][m] != nil || !w.groupMustReceive(list, m)
		})
		members := ""
		for _, v := range list {
			members += " " + v.client.Name
		}
		w.reportLost(ruleGroup, members, lost, "shared subscription "+g)
		if p.Persistent && w.plan.hashesGroups() {
			w.checkMemberOrder(list)
		}
	}
}

// groupMustReceive reports whether a shared subscription group with these connections must receive
// m. The caller holds mu.
func (w *World) groupMustReceive(list []*subscriberConnection, m *publishedMessage) bool {
	there := false
	for _, v := range list {
		if !v.since.IsZero() && (v.client.Persistent || v.until.IsZero()) && !there {
			there = w.findPropagation(v.since).Before(m.sent)
		}
		if v.client.Persistent || v.until.IsZero() || v.until.Before(m.sent) {
			continue
		}
		// A member with a clean session loses its unacknowledged messages if its node fails. It
		// loses unacknowledged QoS 2 messages on any disconnect [MQTT-4.8.2-5].
		outage := w.hasFault(m.sent.Add(-answerTime), m.ended.Add(answerTime), (*Fault).disrupts)
		if outage && !w.isQuiet(v.until) || min(m.qos, v.client.QoS) == 2 && (outage || v.until.Before(m.ended.Add(time.Second))) {
			return false
		}
	}
	return there && (list[0].client.Persistent || !w.mayDieWithNode(m))
}

// checkRetained compares the retained messages of each node with the recorded writes.
func (w *World) checkRetained() {
	// Valid values for each topic: the last acknowledged value, and later values with an unknown
	// outcome.
	may := map[string][]string{}
	for _, one := range w.writes {
		if one.acked && !w.mayBeLostInRebuild(one) {
			may[one.topic] = nil
		}
		if !one.rejected {
			may[one.topic] = append(may[one.topic], one.value)
			continue
		}
		for i, seen := range w.retained {
			if one.value != "" && seen[one.topic] == one.value {
				w.report.addViolation(ruleRejected, one.by.Name, fmt.Sprintf("%s retains %q, which was rejected", nameOf(i), one.value))
			}
		}
	}
	for topic, values := range may {
		who := strings.Split(topic, "/")[1]
		for i, seen := range w.retained {
			if !slices.Contains(values, seen[topic]) && (seen[topic] != "" || w.ackedOnce(topic)) {
				w.report.addViolation(ruleRetained, who, fmt.Sprintf("%s retains %q on topic %s, but the last acknowledged value is %q", nameOf(i), seen[topic], topic, values[0]))
			}
			if seen[topic] != w.retained[0][topic] {
				w.report.addViolation(ruleRetained, who, fmt.Sprintf("%s retains %q on topic %s, but %s retains %q", nameOf(i), seen[topic], topic, nameOf(0), w.retained[0][topic]))
			}
		}
	}
}

func (w *World) ackedOnce(topic string) bool {
	return slices.ContainsFunc(w.writes, func(o *retainedWrite) bool { return o.topic == topic && o.acked && !w.mayBeLostInRebuild(o) })
}

// checkPresence checks the will messages of a presence client, and its final retained status on
// every node.
func (w *World) checkPresence(p *PlannedClient) {
	for _, s := range w.presences {
		if s.client != p || !s.announced {
			continue
		}
		for i, seen := range w.retained {
			if s.until.IsZero() && seen[p.Topic] != s.onlinePayload() {
				w.report.addViolation(ruleWill, p.Name, fmt.Sprintf("%s is connected to %s, but %s retains %q", p.Name, nameOf(s.node), nameOf(i), seen[p.Topic]))
			}
		}
		if s.until.IsZero() && p.NewIDs {
			w.checkLastStatus(s)
		}
		for i, v := range w.connections {
			if v.client.Topic == "is/#" && !v.since.IsZero() {
				w.checkWill(s, v, w.connections[i+1:])
			}
		}
	}
}

// checkCapturedPresence checks that presenceQueue has the required wills of a presence client, and
// an event for each connection that the client closed. The caller holds mu.
func (w *World) checkCapturedPresence(p *PlannedClient) {
	captured, events, consumed := map[string]bool{}, 0, false
	for _, v := range w.connections {
		if v.client.Topic != "$queue/"+presenceQueue {
			continue
		}
		consumed = true
		for _, text := range v.status {
			if !captured[text] && strings.Contains(text, fmt.Sprintf(`"client":%q`, p.Name)) {
				events++
			}
			captured[text] = true
		}
	}
	for _, s := range w.presences {
		if !consumed || s.client != p || !s.announced || !w.mustPublishWill(s) || w.mayReturnWithinGrace(s) {
			continue
		}
		if !captured[s.willPayload()] {
			w.report.addViolation(ruleWill, p.Name, fmt.Sprintf("%s's connection %d to %s is lost, but the queue never gets its will", p.Name, s.number, nameOf(s.node)))
		}
		// If the node that serves a client fails, its "down" event replaces the client's event.
		if s.abrupt && (!p.Persistent || w.isQuiet(s.until)) {
			events--
			if events == -1 {
				w.report.addViolation(ruleWill, p.Name, fmt.Sprintf("the queue lacks a disconnect event of %s", p.Name))
			}
		}
	}
}

// checkWill checks how often the subscriber connection v received the will message of the presence
// connection s. For a persistent session, it also considers the subscriber's later connections.
func (w *World) checkWill(s *presenceConnection, v *subscriberConnection, later []*subscriberConnection) {
	p, n := s.client, 0
	for _, text := range v.status {
		if text == s.willPayload() {
			n++
		}
	}
	waits := w.findPropagation(v.since).Before(s.until) && (v.until.IsZero() || v.client.Persistent)
	afterwards := func(l *subscriberConnection) bool {
		return l.client == v.client && slices.Contains(l.status, s.willPayload())
	}
	switch {
	case s.until.IsZero() && n > 0:
		w.report.addViolation(ruleWill, p.Name, fmt.Sprintf("%s is connected to %s, but its will was published", p.Name, nameOf(s.node)))
	case n > 1 && (!v.client.Persistent || min(p.QoS, v.client.QoS) == 2) && !w.mayRepeatStoredWill(s):
		w.report.addViolation(ruleWill, p.Name+" "+v.client.Name, fmt.Sprintf("the will of %s's connection %d to %s is published %d times", p.Name, s.number, nameOf(s.node), n))
	case w.mustPublishWill(s) && w.returnsWithinGrace(s):
		if n > 0 {
			w.report.addViolation(ruleWill, p.Name, fmt.Sprintf("%s returns within the grace period, but its will was published", p.Name))
		}
	case n == 0 && waits && w.mustPublishWill(s) && !w.mayReturnWithinGrace(s) && !slices.ContainsFunc(later, afterwards):
		w.report.addViolation(ruleWill, p.Name+" "+v.client.Name, fmt.Sprintf("%s's connection %d to %s is lost, but %s never receives its will", p.Name, s.number, nameOf(s.node), v.client.Name))
	}
}

// returnsWithinGrace reports whether all nodes stopped, and the client then reconnected within
// mqtt.will_grace_period after the first node started again. The caller holds mu.
func (w *World) returnsWithinGrace(s *presenceConnection) bool {
	started := slices.IndexFunc(w.starts, s.until.Before)
	return started >= 0 && w.returnsAfterOutage(s, w.starts[started].Add(config.Default().MQTT.WillGracePeriod))
}

// mayReturnWithinGrace is like returnsWithinGrace for the latest possible end of the grace period.
// The period begins when a node has loaded the session, and begins again if that node stops. The
// caller holds mu.
func (w *World) mayReturnWithinGrace(s *presenceConnection) bool {
	period := willTimeout // a cluster must first elect the session's owner
	if w.plan.Standalone {
		period = config.Default().MQTT.WillGracePeriod
	}
	end := s.until
	for _, t := range w.injected {
		if t.fault.stopsNodes() && t.overlaps(s.until, end) && t.until.Add(period).After(end) {
			end = t.until.Add(period)
		}
	}
	return w.returnsAfterOutage(s, end)
}

// returnsAfterOutage reports whether a connection was lost because all nodes stopped, and its
// client reconnected before the given time. The caller holds mu.
func (w *World) returnsAfterOutage(s *presenceConnection, end time.Time) bool {
	allStopped := len(w.nodes) == 1 || w.hasFault(s.until, s.until, func(f *Fault) bool { return f.Kind == killAll })
	return allStopped && s.lost && !s.client.NewIDs && slices.ContainsFunc(w.presences, func(next *presenceConnection) bool {
		return next.client == s.client && next.number > s.number && next.since.Before(end)
	})
}

// willTimeout is how long the cluster may take to publish the will message of a client whose node
// died. If the client reconnects sooner, the will need not be published.
const willTimeout = 8 * time.Second

// mustPublishWill reports whether the will message of a connection must be published. The caller
// holds mu. A will is required in two cases:
//   - The client closed the connection abruptly while there was no outage.
//   - The client stayed offline, and the only outage was a single node stopping.
func (w *World) mustPublishWill(s *presenceConnection) bool {
	if s.abrupt && w.isQuiet(s.until) {
		return true
	}
	if !s.abrupt && !s.lost || s.client.OfflineFor < willTimeout {
		return false
	}
	ended, lowPeer := 0, false
	for _, t := range w.injected {
		if t.until.Before(s.until.Add(-willTimeout)) || t.from.After(s.until.Add(willTimeout)) {
			continue
		}
		switch t.fault.Kind {
		case slowDisk, setDate, stalledConsumers, reload:
		case lowDisk: // a node low on disk space cannot help declare another node down
			lowPeer = lowPeer || t.fault.From != s.node
		case kill, restart, move:
			ended++
			if len(w.nodes) == 1 && !w.isWillStored(s) {
				return false // the will was only in memory
			}
		case killAll:
			ended++
			if !w.isWillStored(s) {
				return false
			}
		default:
			return false
		}
	}
	if ended == 1 && lowPeer && !s.client.Persistent {
		return false
	}
	return ended <= 1 && !(s.abrupt && ended == 1 && !w.nodeOutlivesClient(s))
}

// willStoreTime is how long a single node may take to store or delete the will of a clean session.
const willStoreTime = 250 * time.Millisecond

// isWillStored reports whether a connection's will was on disk when the connection ended. The
// caller holds mu.
func (w *World) isWillStored(s *presenceConnection) bool {
	const retryTime = 3 * time.Second // until the node has noticed the space, and has tried again
	wasShort := func(at time.Time) bool { return w.hasFault(at.Add(-retryTime), at, (*Fault).limitsSpace) }
	return s.client.Persistent || w.plan.Standalone && s.until.Sub(s.since) > willStoreTime && !(wasShort(s.since.Add(willStoreTime)) && wasShort(s.until))
}

// mayRepeatStoredWill reports whether a single node may have stopped after it published the will of
// a clean session, and before it deleted the stored copy. The caller holds mu.
func (w *World) mayRepeatStoredWill(s *presenceConnection) bool {
	end := s.until.Add(willStoreTime)
	for _, t := range w.injected {
		if (t.fault.limitsSpace() || t.fault.Kind == badDisk) && t.overlaps(s.until.Add(-answerTime), end) {
			end = t.until.Add(answerTime)
		}
	}
	return w.plan.Standalone && !s.client.Persistent && s.abrupt && w.hasFault(s.until, end, (*Fault).stopsNodes)
}

// nodeOutlivesClient reports whether the node ran long enough after an abrupt disconnect to publish
// the client's will message. The caller holds mu.
func (w *World) nodeOutlivesClient(s *presenceConnection) bool {
	return !slices.ContainsFunc(w.injected, func(t *injectedFault) bool {
		return (t.fault.Kind == killAll || t.fault.Kind == kill && t.fault.From == s.node) && t.from.Sub(s.until).Abs() < time.Second
	})
}
