package cluster

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// This file has the neighbors of TestTenantsObserveWhatTheyObserveAlone that belong to no tenant or
// are not clients.

func (no *nodes) joinAs(node int, user string) *wire.Conn {
	id := fmt.Sprint(user, node)
	c := wire.Dial(no.t, wire.TCP, no.addr(node), wire.V5, id)
	c.Join(wire.Connect{ClientID: id, Clean: true, Username: &user, Password: new("sesame"), Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600)}})
	return c
}

// watchFromOutside connects a client without a tenant, which tries every way into the tenant a. The
// result checks that it has observed nothing of any tenant since.
func watchFromOutside(t *testing.T, c *nodes) (check func()) {
	outsider := c.joinAs(0, "outsider")
	for _, filter := range []string{
		"$tenants/#", "$tenants-sys/+/#", "$share/a:workers/$tenants-sys/a/$work/1", "$history/1h/$tenants/a/#", "$queue/a:jobs", "$stream/a:jobs",
		"$share/g/$queue/a:jobs", "$stream/connector.routes", "$queue/connector.routes.dlq",
		"$events/clients/$tenants%2Fa%2Fmortal/+",
	} {
		outsider.Write(wire.Subscribe(wire.V5, outsider.ID(), []wire.Sub{{Filter: filter, Options: 1}}))
		if code := mqtt.ReasonCode(outsider.Await(wire.SUBACK).Codes[0]); code != mqtt.NotAuthorized {
			t.Errorf("the filter %s gets %v", filter, code)
		}
	}
	for _, p := range []wire.Publish{{Topic: "$tenants/a/plant"}, {Topic: "$queue/a:jobs"}, {Topic: "$queue/connector.routes/$tenants/a/in/x"}, newRequest("x", "$tenants/a/plant")} {
		p.QoS, p.ID = 1, outsider.ID()
		outsider.Write(p.Bytes(wire.V5))
		if code := mqtt.ReasonCode(outsider.Await(wire.PUBACK).Code); code != mqtt.NotAuthorized {
			t.Errorf("the topic %s gets %v", p.Topic, code)
		}
	}
	mortal := wire.Dial(t, wire.TCP, c.addr(1), wire.V5, "mortal")
	will := wire.Connect{Version: wire.V5, Clean: true, Username: new("outsider"), Password: new("sesame"), Will: &wire.Will{Topic: "$tenants/a/plant"}}
	mortal.Write(will.Bytes())
	if code := mqtt.ReasonCode(mortal.Expect(wire.CONNACK).Code); code != mqtt.NotAuthorized {
		t.Errorf("a will in a tenant gets %v", code)
	}
	for _, filter := range []string{"$events/#", "$share/g/$events/#", "$SYS/broker/clients/#", "$queue/events", "$end"} {
		outsider.Subscribe(filter, 0)
	}
	return func() {
		c.joinAs(1, "outsider").Publish(wire.Publish{Topic: "$end", QoS: 1})
		for p := outsider.Message(); p.Topic != "$end"; p = outsider.Message() {
			if strings.Contains(p.Topic+string(p.Payload), "$tenants") {
				t.Fatalf("a client without a tenant receives %v", p)
			}
		}
	}
}

func newRequest(topic, responseTopic string) wire.Publish {
	return wire.Publish{Topic: topic, QoS: 1, Props: []wire.Prop{wire.Text(wire.ResponseTopic, responseTopic)}}
}

// startCustomerBroker starts the broker of the tenant c. It returns its address, and the settings
// of a bridge to it, of local routes and of a queue for events.
func startCustomerBroker(t *testing.T) (address string, settings []string) {
	remote := &nodes{t: t, addrs: make([]string, 1), list: []*process.Node{process.New(t, "", "listeners.mqtt.tenant=*")}}
	remote.up(0)
	return remote.addr(0), []string{
		"connectors.customer.url=" + process.URL(remote.addr(0)),
		"connectors.customer.in=up/# -> $tenants/c/up/#,open/# -> #", "connectors.customer.out=$tenants/c/down/# -> #",
		"queues.declared.events.capture=$events/#",
		"connectors.routes.url=local://", "connectors.routes.out=$tenants/c/in/# -> $tenants/d/#",
	}
}

// checkConnectorsStayInTheirTenant sends a hostile message and then an ordinary one on each route.
func checkConnectorsStayInTheirTenant(t *testing.T, c *nodes, remote string) {
	customer, device, backend := joinClean(t, remote, "customer", ""), c.joinAs(0, "c"), c.joinAs(2, "backend")
	expect := func(receiver *wire.Conn, topic, responseTopic string) {
		t.Helper()
		if got := receiver.Deliver(topic, "").Props.Text(wire.ResponseTopic); got != responseTopic {
			t.Errorf("%s has the Response Topic %q, want %q", topic, got, responseTopic)
		}
	}
	for _, filter := range []string{"$tenants/c/up/#", "$tenants/d/#", "hello"} {
		backend.Subscribe(filter, 1)
	}
	customer.Publish(wire.Publish{Topic: "up/ready", Payload: "1", QoS: 1, Retain: true})
	backend.Deliver("$tenants/c/up/ready", "1")
	customer.Publish(newRequest("open/$tenants/d/door", "reply"))
	customer.Publish(newRequest("open/hello", "$tenants/d/door"))
	customer.Publish(newRequest("up/1", "$tenants/d/door"))
	customer.Publish(newRequest("up/2", "reply"))
	expect(backend, "$tenants/c/up/1", "$tenants-sys/c/$tenants/d/door")
	expect(backend, "$tenants/c/up/2", "$tenants/c/reply")

	c.callAPI(within(t), 0, http.MethodPut, "/api/v1/users/outsider", "{}") // a barrier
	outsider := c.joinAs(2, "outsider")
	outsider.Write(wire.Subscribe(wire.V5, outsider.ID(), []wire.Sub{{Filter: "$stream/connector.customer.refused"}}))
	if code := mqtt.ReasonCode(outsider.Await(wire.SUBACK).Codes[0]); code != mqtt.NotAuthorized {
		t.Errorf("a subscription to the refused messages gets %v", code)
	}

	customer.Subscribe("$tenants/#", 1)
	customer.Subscribe("lamp", 1)
	device.Publish(newRequest("down/$tenants/d/door", "reply"))
	device.Publish(newRequest("down/lamp", "$tenants/d/door"))
	device.Publish(newRequest("down/lamp", "reply"))
	expect(customer, "lamp", "reply")

	device.Publish(newRequest("in/$tenants/a/door", "reply"))
	device.Publish(newRequest("in/news", "reply"))
	expect(backend, "$tenants/d/news", "$tenants/d/reply")
}
