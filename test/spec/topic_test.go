package spec

import (
	"strings"

	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Section 4.7: topic names and filters.
var topicStatements = []statement{
	{v3: "4.7.1-1", v5: "4.7.0-1", says: "Wildcards are allowed in topic filters, but not in topic names.", test: wildcardTopic},
	{v3: "4.7.1-2", v5: "4.7.1-1", says: "The # wildcard is the last character of a filter, and appears alone or after a separator.", test: multiLevel},
	{v3: "4.7.1-3", v5: "4.7.1-2", says: "The + wildcard occupies an entire topic level.", test: singleLevel},
	{v3: "4.7.2-1", v5: "4.7.2-1", says: "Filters that begin with a wildcard do not match topics that begin with $.", test: dollarTopics},
	{v3: "4.7.3-1", v5: "4.7.3-1", says: "Topic names and filters have at least one character.", test: emptyTopics},
	{v3: "4.7.3-2", v5: "4.7.3-2", says: "Topic names and filters do not contain U+0000.", test: nulTopics},
	{v3: "4.7.3-3", v5: "4.7.3-3", says: "Topic names and filters are at most 65,535 bytes long.", test: longTopics},
	{v3: "4.7.3-4", v5: "4.7.3-4", says: "Topic matching does not normalize or substitute characters.", test: noNormalizing},
}

// refusedFilter expects an invalid filter to close the connection. A valid filter earlier in the
// same packet must have no effect.
func refusedFilter(e *env, filter string) {
	e.Helper()
	good := e.topic("good")
	for _, packet := range [][]byte{
		wire.Subscribe(e.version, 1, []wire.Sub{{Filter: good, Options: 1}, {Filter: filter, Options: 1}}),
		wire.Unsubscribe(e.version, 1, []string{good, filter}),
	} {
		c := e.join("c")
		c.Write(packet)
		c.Refused(0x81, 0x82)
	}
}

// matching subscribes to a filter and publishes to topics that match and that
// do not.
func matching(e *env, filter string, yes, no []string) {
	e.Helper()
	s, p := e.watch("s", e.topic(filter)), e.join("p")
	for _, topic := range no {
		p.Publish(wire.Publish{Topic: e.topic(topic), Payload: "no"})
	}
	e.absent(p, s)
	for _, topic := range yes {
		p.Publish(wire.Publish{Topic: e.topic(topic), Payload: "yes"})
		s.Deliver(e.topic(topic), "yes")
	}
	e.absent(p, s)
}

func multiLevel(e *env) {
	for _, filter := range []string{"a#", "a/b#", "#/a", "a/#/b", "##", "a/##", "/#/", "#+"} {
		refusedFilter(e, filter)
	}
	matching(e, "sport/tennis/#", []string{"sport/tennis", "sport/tennis/player1", "sport/tennis/", "sport/tennis/a/b/c"}, []string{"sport", "sport/tennisx", "sport/golf/tennis"})
	matching(e, "#", []string{"a", "/", "a/b", "//"}, nil)
	matching(e, "+/#", []string{"a", "a/b", "/"}, nil)
}

func singleLevel(e *env) {
	for _, filter := range []string{"a+", "+a", "a/b+", "a/+b/c", "++", "a/++", "+#"} {
		refusedFilter(e, filter)
	}
	matching(e, "sport/tennis/+", []string{"sport/tennis/player1", "sport/tennis/"}, []string{"sport/tennis", "sport/tennis/player1/ranking"})
	matching(e, "sport/+", []string{"sport/", "sport/x"}, []string{"sport", "sport/x/y"})
	matching(e, "+/tennis/+", []string{"sport/tennis/x", "/tennis/"}, []string{"tennis/x", "a/b/tennis/x"})
	matching(e, "/+", []string{"/finance", "/"}, []string{"finance", "//finance"})
	matching(e, "+/+", []string{"/finance", "a/b"}, []string{"finance", "a/b/c"})
}

// This test uses a dedicated node, which keeps republishing its retained $SYS topics. Messages that
// clients publish under other names that begin with $ reach their subscribers.
func dollarTopics(e *env) {
	n := target.Start(e, e.backend)
	join := func(name string, filters ...string) *wire.Conn {
		c := e.dialTo(n, name)
		c.Join(wire.Connect{ClientID: name, Clean: true})
		for _, f := range filters {
			c.Subscribe(f, 1)
		}
		return c
	}
	filters := []string{"#", "+/#", "+/broker/#", "+/broker/+", "+/broker/clients/+", "+"}
	root := "$SYS/"
	if e.backend == target.InTenant { // the broker's only topics in a tenant
		root = "$events/"
	}
	wild, sys := join("wild", filters...), join("sys", root+"#")
	if e.backend == target.InTenant {
		join("visitor").Leave()
		join("visitor").Leave()
	}
	sleep(1.2)
	seen := map[string]int{}
	for again := false; !again; {
		m := sys.Message()
		if !strings.HasPrefix(m.Topic, root) {
			e.Errorf("%s# is sent %v", root, m)
		}
		seen[m.Topic]++
		again = seen[m.Topic] > 1 // a repeated topic shows that a full round has arrived
	}
	p, cloud := join("p"), join("cloud", "$aws/things/+/shadow")
	for qos := range byte(3) {
		p.Publish(wire.Publish{Topic: "$aws/things/a/shadow", Payload: "x", QoS: qos, Retain: true})
		cloud.Deliver("$aws/things/a/shadow", "x")
	}
	join("later", "$aws/#").Deliver("$aws/things/a/shadow", "x")
	e.absentPrefix(p, wild, "$")
	e.absentPrefix(p, join("late", filters...), "$") // the same holds for retained messages
}

// absentPrefix publishes a marker and reads up to it: no topic may begin with
// the prefix.
func (e *env) absentPrefix(from, to *wire.Conn, prefix string) {
	e.Helper()
	for _, m := range drain(e, from, to) {
		if strings.HasPrefix(m.Topic, prefix) {
			e.Errorf("%s: %v came", to.Name, m)
		}
	}
}

func emptyTopics(e *env) {
	c := e.join("c")
	c.Write(wire.Publish{Topic: "", Payload: "x"}.Bytes(e.version))
	c.Refused(0x82, 0x81, 0x90)
	refusedFilter(e, "")
	matching(e, "/", []string{"/"}, []string{"", "a", "//"})
	matching(e, " ", []string{" "}, []string{"", "a"})
}

func nulTopics(e *env) {
	illFormedIn("topic-name")(e) // its first test value is U+0000
	illFormedIn("filter")(e)
}

func longTopics(e *env) {
	p := e.join("p")
	for _, n := range []int{1000, 32768, e.maxTopic() - 1, e.maxTopic()} {
		topic := e.topic("")
		topic += strings.Repeat("x", n-len(topic))
		s := e.watch("s", topic)
		p.Publish(wire.Publish{Topic: topic, Payload: "x", QoS: 1})
		s.Deliver(topic, "x")
		p.Publish(wire.Publish{Topic: topic[:n-1] + "y", Payload: "x", QoS: 1})
		e.absent(p, s)
	}
	if e.maxTopic() < 65535 {
		p.Write(wire.Publish{Topic: strings.Repeat("x", e.maxTopic()+1), QoS: 1, ID: p.ID()}.Bytes(e.version))
		p.Refused(0x90)
	}
}

// maxTopic returns the length of the longest topic. In a tenant, the limit includes the prefix.
func (e *env) maxTopic() int {
	if e.backend == target.InTenant {
		return 65535 - len("$tenants/acme/")
	}
	return 65535
}

func noNormalizing(e *env) {
	p := e.join("p")
	// The topics in each pair look alike or normalize to the same string, but must not match each
	// other.
	for _, pair := range [][2]string{
		{"ACCOUNTS", "Accounts"}, {"e\u0301", "\u00e9"}, {"\u212b", "\u00c5"}, {"a/b", "/a/b"}, {"a/b", "a/b/"}, {"a//b", "a/b"}, {"a b", "a  b"}, {"a%2Fb", "a/b"},
		{"a/./b", "a/b"}, {"a/../b", "b"}, {"\ufb01", "fi"}, {"\u200bx", "x"}, {"ß", "ss"}, {"a\\b", "a/b"},
	} {
		one, two := e.topic(pair[0]), e.topic(pair[1])
		a, b := e.watch("a", one), e.watch("b", two)
		p.Publish(wire.Publish{Topic: one, Payload: "one"})
		a.Deliver(one, "one")
		e.absent(p, b)
		p.Publish(wire.Publish{Topic: two, Payload: "two"})
		b.Deliver(two, "two")
		e.absent(p, a)
	}
}
