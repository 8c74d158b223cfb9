package monitor

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/metrics"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
)

// alarms holds the active alarms, and what is needed to raise the next ones.
type alarms struct {
	now    []Alarm
	depths map[string][]uint64 // of queues that grow, minute by minute, the last one last
	minute int64               // of the last depths
}

// Alarm is a condition that an operator should look at.
type Alarm struct {
	Code     string // for programs
	Severity string // critical or warning
	Subject  string // the queue, client, listener or node; "": this node
	Text     string
	Since    int64 // node time
}

// What is worth an alarm.
const (
	nearlyFull = 0.9                 // of queues.max_depth
	growsFrom  = 1000                // messages: shorter queues may grow as they like
	growsFor   = 5                   // minutes, each longer than the one before
	endsSoon   = 21 * 24 * time.Hour // before a certificate does
	oftenFrom  = 5                   // times that the same went wrong for a client
	oftenFor   = 120_000             // milliseconds after the last one
	oftenEach  = 60_000              // milliseconds between two of them, at most in the mean
	// clients for which the same goes wrong; the others are counted
	mostNamed  = 10
	mostAlarms = 100
)

// update finds out what is wrong now. What was wrong before stays so since then.
func (a *alarms) update(p *Sources, s *metrics.Sample, now int64) {
	before := a.now
	a.now = nil
	a.ofDisk(p, s)
	troubles := p.Broker.Refusals("", netip.Addr{}, 1000)
	a.ofQueues(p, s, now, troubles)
	a.ofListeners(p, p.Poller.Clock().Date(now))
	a.ofClients(now, troubles)
	a.ofConnectors(p.Connectors.Status())
	if m := p.Store.Member; m.Mesh() != nil {
		for _, other := range m.Nodes() {
			if !m.Mesh().Up(other.Number) && other.Number != m.ID().Node {
				a.add("node_down", "critical", other.Name, "there is no link to it")
			}
		}
	}
	for i := range a.now {
		x := &a.now[i]
		if x.Since != 0 {
			continue
		}
		x.Since = now
		for _, old := range before {
			if old.Code == x.Code && old.Subject == x.Subject {
				x.Since = old.Since
			}
		}
	}
}

func (a *alarms) add(code, severity, subject, format string, args ...any) {
	a.now = append(a.now, Alarm{Code: code, Severity: severity, Subject: subject, Text: fmt.Sprintf(format, args...)})
}

func (a *alarms) ofDisk(p *Sources, s *metrics.Sample) {
	switch {
	case p.Store.Err() != nil:
		a.add("disk_failed", "critical", "", "the disk failed: nothing is stored any more; the log says where")
	case s.LogFull == 1:
		a.add("disk_full", "critical", "", "less room than storage.min_free: messages that would have to be stored are refused")
	case s.DiskFree < 2*s.DiskMinFree:
		a.add("disk_low", "warning", "", "the disk will soon have less room than storage.min_free")
	}
	if s.TablesFailing == 1 {
		a.add("tables_failing", "critical", "", "the state of sessions cannot be written; it is tried again")
	}
	if s.MemoryLimit > 0 && s.MemoryInUse > s.MemoryLimit/4*3 {
		a.add("memory", "critical", "", "more than three quarters of node.memory_limit are in use: the clients that hold most pay")
	}
}

func (a *alarms) ofQueues(p *Sources, s *metrics.Sample, now int64, troubles []broker.Refusal) {
	a.follow(s.OneQueueDepth, now/60_000)
	for name, depth := range s.OneQueueDepth {
		q := p.Store.Queues.Find([]byte(name))
		if q == nil {
			continue
		}
		if most := q.Settings().MaxDepth; most > 0 && float64(depth) >= nearlyFull*float64(most) {
			a.add("queue_full", "critical", name, "%s", fullness(q, s, depth))
		}
		if d := a.depths[name]; len(d) > growsFor && !catalog.IsDeadLetterQueue(name) {
			a.add("queue_grows", "warning", name, "%d messages, %d more than %d minutes ago", depth, d[len(d)-1]-d[0], len(d)-1)
		}
		if letters := s.OneQueueDeadLetters[name]; letters > 0 {
			a.add("dead_letters", "warning", name, "%d dead letters%s", letters, rejecter(name, troubles))
		}
	}
	for group, members := range s.GroupMembers {
		q := p.Store.Queues.Find([]byte(group[0]))
		// or else others know of the members
		leads := q != nil && slices.ContainsFunc(q.Partitions, (*queues.Partition).Leads)
		if lag := s.GroupLag[group]; members == 0 && lag > 0 && leads && !catalog.IsDeadLetterQueue(group[0]) {
			a.add("no_members", "warning", group[0], "nobody consumes for group %s, and %d messages wait", group[1], lag)
		}
	}
}

// fullness says what it means for a queue that it has so many messages.
func fullness(q *queues.Queue, s *metrics.Sample, depth uint64) string {
	settings, members := q.Settings(), uint64(0)
	for group, n := range s.GroupMembers {
		if group[0] == q.Name {
			members += n
		}
	}
	then := "new ones are refused"
	if settings.Overflow == "drop_oldest" || settings.Retention == "log" {
		then = "the oldest are dropped for new ones"
	}
	if depth < uint64(settings.MaxDepth) {
		then = "at the limit " + then
	}
	text := fmt.Sprintf("%d messages of %d that it may have: %s", depth, settings.MaxDepth, then)
	if members == 0 {
		text += ", and nobody consumes"
	}
	return text
}

// rejecter names the consumer that has rejected a message of a queue last, if one on this node did.
func rejecter(queue string, troubles []broker.Refusal) string {
	for _, r := range troubles {
		if r.What == broker.MessagesRejected && r.About == queues.Prefix+queue {
			return fmt.Sprintf("; the client %s rejected %d messages with the code 0x%x, %s", r.Client, r.Times, int(r.Code), r.Code)
		}
	}
	return ""
}

// follow notes once a minute how long queues are, as long as they grow.
func (a *alarms) follow(depths map[string]uint64, minute int64) {
	if minute == a.minute {
		return
	}
	a.minute = minute
	next := make(map[string][]uint64)
	for name, depth := range depths {
		if depth < growsFrom {
			continue
		}
		d := a.depths[name]
		if len(d) > 0 && d[len(d)-1] >= depth {
			d = nil
		}
		if len(d) > growsFor {
			d = d[1:]
		}
		next[name] = append(d, depth)
	}
	a.depths = next
}

func (a *alarms) ofListeners(p *Sources, today time.Time) {
	for _, l := range p.Listeners.Listeners() {
		ends := l.CertificateEnds()
		if left := ends.Sub(today); !ends.IsZero() && left < endsSoon {
			severity, verb := "warning", "ends"
			if left < 0 {
				severity, verb = "critical", "ended"
			}
			a.add("certificate", severity, l.Name(), "its certificate %s on %s", verb, ends.UTC().Format(time.DateOnly))
		}
	}
}

// ofClients names clients for which the same goes wrong again and again.
func (a *alarms) ofClients(now int64, troubles []broker.Refusal) {
	type about struct{ code, client string }
	seen, named := map[about]bool{}, map[string]int{}
	for _, r := range troubles {
		code, text := alarmOf(&r)
		often := r.Times >= oftenFrom && r.Last-r.First < int64(r.Times)*oftenEach || r.What == broker.NotAcknowledged
		if code == "" || r.Client == "" || !often || now-r.Last >= oftenFor || seen[about{code, r.Client}] {
			continue
		}
		seen[about{code, r.Client}] = true
		if named[code]++; named[code] <= mostNamed {
			a.add(code, "warning", r.Client, "%s", text)
			a.now[len(a.now)-1].Since = r.First
		}
	}
	for code, n := range named {
		if n > mostNamed {
			a.add(code, "warning", "", "the same goes for %d other clients", n-mostNamed)
		}
	}
}

// alarmOf says what it means if the same goes wrong for a client again and again; "" if that is no
// matter for an alarm.
func alarmOf(r *broker.Refusal) (code, text string) {
	switch {
	case r.What == broker.TakenOver:
		return "contested_client", fmt.Sprintf("two clients use this client ID and end each other's connection: %d times, the last as %s", r.Times, r.Why)
	case r.What == broker.NotAcknowledged:
		return "stuck_client", fmt.Sprintf("it is connected and has acknowledged none of %s: it has to connect anew, which limits.ack_timeout sees to", r.Why)
	case r.What == broker.MessagesDropped:
		return "losing_client", fmt.Sprintf("%d messages for it were dropped: %s", r.Times, r.Why)
	case r.Code == mqtt.NotAuthorized || r.Code == mqtt.BadUserNameOrPassword:
		text = fmt.Sprintf("%s %d times", r.What, r.Times)
		if r.About != "" {
			text += ", the last to " + r.About
		}
		return "denied_client", text + ": " + cmp.Or(r.Why, r.Code.String())
	}
	return "", ""
}

// list gives them, the worst first.
func (a *alarms) list() []Alarm {
	slices.SortFunc(a.now, func(x, y Alarm) int {
		return cmp.Or(cmp.Compare(x.Severity, y.Severity), cmp.Compare(x.Code, y.Code), cmp.Compare(x.Subject, y.Subject))
	})
	return slices.Clone(a.now[:min(mostAlarms, len(a.now))])
}

// connectorPatience is how long a connector may be without a connection before that is an alarm.
const connectorPatience = time.Minute

func (a *alarms) ofConnectors(all []connect.ConnectorStatus) {
	for _, c := range all {
		for _, p := range c.Connections() {
			if p.Sends && !p.Up && time.Since(p.Since) > connectorPatience {
				a.add("connector_waits", "warning", c.Name, "no connection to %s for %s: %s", c.Address, time.Since(p.Since).Round(time.Minute), p.Error)
				break
			}
		}
	}
}
