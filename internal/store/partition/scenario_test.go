package partition

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// TestScenarios runs the files in testdata/scenarios, which demonstrate the delivery rules step by
// step. Each command is followed by a separator line and its expected output. After an intended
// change, regenerate the output with `go test ./internal/store/partition -run Scenarios -rewrite`.
//
//	queue [dispatch=key] [overflow=drop-oldest]     create a partition; times are in ms
//	      [lease= backoff= deliveries= depth= age= dedup=]
//	publish [key=K] [id=DEDUP] [delay=MS] TEXT...   store messages in one batch
//	group NAME [filter=F] [from=latest]             create a consumer group
//	join GROUP MEMBER [window=N]                    add a consumer (default window: 10)
//	ack|nack|reject MEMBER TEXT...                  respond to deliveries
//	leave|lose MEMBER                               disconnect, or break the connection
//	wait MS                                         advance the clock
//	leader                                          fail over to another replica
//	settled GROUP                                   print the group's counters
//
// Deliveries are printed as `TEXT -> MEMBER`. Redeliveries also show the delivery count.
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata/scenarios", func(t *testing.T, path string) {
		var s scenario
		datadriven.RunTest(t, path, s.run)
	})
}

type scenario struct {
	*rig
	consumers map[string]*consumer
	out       strings.Builder
}

// consumer is a member with its unacknowledged messages, in delivery order.
type consumer struct {
	*GroupMember
	name, group string
	holds       []Delivery
}

func (s *scenario) run(t *testing.T, d *datadriven.TestData) string {
	s.out.Reset()
	if d.Cmd == "queue" {
		s.rig, s.consumers = newRig(t, settingsOf(t, d)), map[string]*consumer{}
		return ""
	}
	var words []string
	for _, a := range d.CmdArgs {
		if a.Vals == nil {
			words = append(words, a.Key)
		}
	}
	switch d.Cmd {
	case "publish":
		s.store(t, d, words)
	case "group":
		g := GroupSpec{Name: words[0]}
		d.MaybeScanArgs(t, "filter", &g.Filter)
		if d.HasArg("from") {
			g.From.Kind = Latest
		}
		s.group(&g)
	case "join":
		window := 10
		d.MaybeScanArgs(t, "window", &window)
		c := &consumer{name: words[1], group: words[0]}
		c.GroupMember = s.join(c.group, uint64(len(s.consumers)+1), window)
		s.consumers[c.name] = c
	case "ack", "nack", "reject":
		for _, text := range words[1:] {
			s.answer(d.Cmd, s.consumers[words[0]], text)
		}
	case "leave", "lose":
		s.part(s.consumers[words[0]], d.Cmd == "lose")
	case "wait":
		var ms int64
		fmt.Sscan(words[0], &ms)
		s.now += ms
	case "leader":
		s.lead()
	case "settled":
		g, _ := s.m.Group(words[0])
		fmt.Fprintf(&s.out, "settled %d, dead letters %d, expired %d, to do %d\n", g.Settled, g.DeadLetters, g.Expired, g.Unsettled)
	default:
		d.Fatalf(t, "unknown command %q", d.Cmd)
	}
	s.show()
	return s.out.String()
}

func settingsOf(t *testing.T, d *datadriven.TestData) Settings {
	s := Settings{DeadLetters: true}
	for key, value := range map[string]*int64{"lease": &s.Lease, "backoff": &s.Backoff, "deliveries": &s.MaxDeliveries, "depth": &s.MaxDepth, "age": &s.MaxAge,
		"dedup": &s.DedupWindow} {
		d.MaybeScanArgs(t, key, value)
	}
	if d.HasArg("dispatch") {
		s.Dispatch = KeyOrdered
	}
	if d.HasArg("overflow") {
		s.Overflow = DropOldest
	}
	return s
}

func (s *scenario) group(g *GroupSpec) {
	if err := s.apply(AppendCreateGroup(nil, g)).Err; err != nil {
		fmt.Fprintln(&s.out, err)
	}
}

func (s *scenario) store(t *testing.T, d *datadriven.TestData, texts []string) {
	var key, id string
	var delay int64
	d.MaybeScanArgs(t, "key", &key)
	d.MaybeScanArgs(t, "id", &id)
	d.MaybeScanArgs(t, "delay", &delay)
	ms := make([]Message, len(texts))
	for i, payload := range texts {
		ms[i] = Message{Topic: []byte(key), Payload: []byte(payload), QoS: 1}
		if key != "" {
			ms[i].Key = KeyOf(ms[i].Topic)
		}
		if id != "" {
			ms[i].Dedup = DedupOf([]byte(id))
		}
		if delay > 0 {
			ms[i].NotBefore = s.now + delay
		}
	}
	result := s.publish(ms...)
	for i, payload := range texts {
		switch o := result.Outcome(i); o.Status {
		case Full:
			fmt.Fprintf(&s.out, "%s: refused, the queue is full\n", payload)
		case Duplicate:
			fmt.Fprintf(&s.out, "%s: a repeat of offset %d\n", payload, o.Offset)
		}
	}
}

func (s *scenario) answer(how string, c *consumer, text string) {
	i := slices.IndexFunc(c.holds, func(d Delivery) bool { return string(d.Message.Payload) == text })
	if i < 0 {
		fmt.Fprintf(&s.out, "%s does not have %s\n", c.name, text)
		return
	}
	token, there := c.holds[i].Token, false
	switch how {
	case "ack":
		there = s.d.Ack(token)
	case "nack":
		there = s.d.Nack(token, s.now)
	case "reject":
		there = s.d.Reject(token)
	}
	if !there {
		fmt.Fprintf(&s.out, "too late: %s has lost %s\n", c.name, text)
	}
	c.holds = slices.Delete(c.holds, i, i+1)
}

// part removes a consumer in the same way as the broker. If its connection broke, its oldest
// message counts as delivered.
func (s *scenario) part(c *consumer, broken bool) {
	for i, held := range c.holds {
		if broken && i == 0 {
			s.d.Fail(held.Token)
		} else {
			s.d.Release(held.Token)
		}
	}
	s.d.Leave(c.GroupMember)
	delete(s.consumers, c.name)
}

// lead simulates a failover: it creates a new Dispatcher and rejoins the consumers.
func (s *scenario) lead() {
	s.d = NewDispatcher(s.m, s, s)
	for _, name := range slices.Sorted(maps.Keys(s.consumers)) {
		c := s.consumers[name]
		c.GroupMember, c.holds = s.join(c.group, c.ID(), c.window), nil
	}
}

// show pumps the dispatcher and prints the deliveries and dead letters.
func (s *scenario) show() {
	for _, d := range s.pump() {
		for _, c := range s.consumers {
			if c.ID() != d.Member {
				continue
			}
			c.holds = append(slices.DeleteFunc(c.holds, func(old Delivery) bool { return old.Offset == d.Offset }), d)
			fmt.Fprintf(&s.out, "%s -> %s", d.Message.Payload, c.name)
		}
		if d.Count > 1 {
			fmt.Fprintf(&s.out, ", delivery %d", d.Count)
		}
		fmt.Fprintln(&s.out)
	}
	for _, l := range s.dead {
		fmt.Fprintf(&s.out, "%s becomes a dead letter of %s: %v\n", l.Message.Payload, l.Group, l.Reason)
		s.d.DeadLetterStored(l.Token)
	}
	s.dead = nil
	s.commit()
}

// ID returns the ID that was passed to Join.
func (m *GroupMember) ID() uint64 { return m.id }
