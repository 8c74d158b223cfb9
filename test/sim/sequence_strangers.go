package sim

import (
	"context"
	_ "embed"
	"net/http"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A mistake is a request that the broker must refuse. Its payload is unknown to the model, which
// therefore reports any delivery.
type mistake struct {
	connect wire.Connect
	packet  []byte // sent after the CONNACK; nil if the CONNECT is the mistake
}

func badSubscribe(filter string, options byte, props ...wire.Prop) mistake {
	return mistake{packet: wire.Subscribe(wire.V5, 1, []wire.Sub{{Filter: filter, Options: options}}, props...)}
}

func badPublish(topic, payload string, props ...wire.Prop) mistake {
	return mistake{packet: wire.Publish{Topic: topic, Payload: payload, QoS: 1, ID: 1, Props: props}.Bytes(wire.V5)}
}

var mistakes = map[string]mistake{
	"an unknown protocol":              {connect: wire.Connect{Protocol: "MQTX"}},
	"a long client ID":                 {connect: wire.Connect{ClientID: strings.Repeat("x", 2000)}},
	"a will with a wildcard":           {connect: wire.Connect{Will: &wire.Will{Topic: "t/#", Payload: "bad"}}},
	"an unknown authentication method": {connect: wire.Connect{Props: []wire.Prop{wire.Text(wire.AuthMethod, "none")}}},
	"a second CONNECT":                 {packet: wire.Connect{Version: wire.V5}.Bytes()},
	"an AUTH without a method":         {packet: wire.Auth(0x19)},
	"an invalid filter":                badSubscribe("t/#/a", 1),
	"a deep filter":                    badSubscribe(strings.Repeat("t/", 300), 1),
	"a group without a name":           badSubscribe("$share//t/#", 1),
	"a shared No Local":                badSubscribe(sharedFilter, wire.NoLocal),
	"an invalid queue name":            badSubscribe("$queue/a b", 1),
	"an invalid queue filter":          badSubscribe(model.QueueTopic+"/#/a", 1),
	"a filter for dead letters":        badSubscribe(model.DeadLetters+"/a", 1),
	"a shared stream":                  badSubscribe("$share/g/"+model.StreamTopic, 1),
	"a stream without a queue":         badSubscribe("$stream/missing", 1),
	"an invalid start":                 badSubscribe(model.QueueTopic, 1, wire.User("start", "offset:first")),
	"an invalid group":                 badSubscribe(model.QueueTopic, 1, wire.User("consumer-group", "..")),
	"a topic with a wildcard":          badPublish("t/+", "bad"),
	"a deep topic":                     badPublish(strings.Repeat("t/", 300), "bad"),
	"a topic of the server":            badPublish("$SYS/a", "bad"),
	"an unknown alias":                 badPublish("", "bad", wire.Num(wire.TopicAlias, 1)),
	"invalid UTF-8":                    badPublish(queueTopics[0], "\xff", wire.Num(wire.PayloadFormat, 1)),
	"an invalid delay":                 badPublish(queueTopics[0], "bad", wire.User("delay", "soon")),
	"a large job":                      badPublish(queueTopics[0], strings.Repeat("x", 1<<20+1)),
}

// makeMistake checks that the broker accepts none of the mistakes.
func (r *sequenceRun) makeMistake(m *Machine, name string) {
	k := mistakes[name]
	k.connect.Version, k.connect.Clean = wire.V5, true
	s, response, err := r.open(m, "", k.connect)
	if err != nil {
		return
	}
	defer s.Close()
	if k.packet != nil {
		s.send(k.packet)
		_ = s.SetReadDeadline(time.Now().Add(answerTime))
		response, err = s.read()
	}
	if err == nil && outcomeOf(append(response.Codes, response.Code)[0]) == model.Accepted {
		r.reportViolation(model.RuleAnswer, "", "the response to %s is %v", name, response)
	}
}

// matchManyFilters publishes to a topic whose matches are worth caching, and checks that the next
// message after an UNSUBSCRIBE is not routed by the cache.
func (r *sequenceRun) matchManyFilters(m *Machine) {
	s, _, err := r.open(m, "", wire.Connect{Version: wire.V5, Clean: true})
	if err != nil {
		return
	}
	defer s.Close()
	root := "many/" + s.LocalAddr().String()
	filters := []string{root}
	for range 5 {
		var longer []string
		for _, filter := range filters {
			longer = append(longer, filter+"/a", filter+"/+")
		}
		filters = longer
	}
	for _, filter := range filters {
		s.send(wire.Subscribe(wire.V5, 1, []wire.Sub{{Filter: filter}}))
	}
	for _, payload := range []string{"1", "2", "3", "late"} {
		if payload == "late" {
			s.send(wire.Unsubscribe(wire.V5, 2, filters))
		}
		s.send(wire.Publish{Topic: filters[0], Payload: payload}.Bytes(wire.V5))
	}
	_ = s.SetReadDeadline(time.Now().Add(idleTime))
	last := ""
	for p, err := s.read(); err == nil; p, err = s.read() {
		if payload := string(p.Payload); p.Type == wire.PUBLISH {
			if payload <= last || payload == "late" {
				r.reportViolation(model.RuleUnexpected, "", "a stranger receives %q after %q", payload, last)
			}
			last = payload
		}
	}
}

// watchEvents reads the client events until the run or the connection ends.
func (r *sequenceRun) watchEvents(m *Machine) {
	s, _, err := r.open(m, "", wire.Connect{Version: wire.V5, Clean: true})
	if err != nil {
		return
	}
	defer s.Close()
	defer context.AfterFunc(r.runCtx, func() { _ = s.Close() })()
	s.send(wire.Subscribe(wire.V5, 1, []wire.Sub{{Filter: "$events/#"}}))
	for err == nil {
		_, err = s.read()
	}
}

// mosquittoDB has the session "flight", with unacknowledged messages.
//
//go:embed testdata/mosquitto.db
var mosquittoDB []byte

func (r *sequenceRun) importSessions(node int) model.Outcome {
	outcome, _ := r.request(node, http.MethodPost, "mosquitto-import?trust_publishers=true&anonymous=*&assume_tenant=true", mosquittoDB)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hasImport = r.hasImport || outcome == model.Accepted
	return outcome
}

// checkImport checks that an imported session has outlived all later faults. The cluster must be
// idle.
func (r *sequenceRun) checkImport() {
	if !r.hasImport || r.hasViolation() {
		return
	}
	s, ack, err := r.open(r.nodes[0], "", wire.Connect{Version: wire.V311, ClientID: "flight"})
	if err == nil {
		defer s.Close()
		_ = s.SetReadDeadline(time.Now().Add(answerTime))
		_, err = s.read()
	}
	if err != nil || ack.Present != 1 {
		r.reportViolation(model.RuleLost, "", "an imported session or its messages are missing: %v, %v", ack, err)
	}
}
