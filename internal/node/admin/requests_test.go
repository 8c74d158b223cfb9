package admin_test

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// startRequest sends a command, and returns a function that checks its outcome.
func startRequest(r *nodetest.Rig, token, fields string) func(outcome string) adminapi.RequestResult {
	response := make(chan string, 1)
	go func() { // exits with the request
		_, body := r.Request(token, "POST requests {"+fields+"}")
		response <- body
	}()
	return func(outcome string) (result adminapi.RequestResult) {
		r.T.Helper()
		if body := <-response; json.Unmarshal([]byte(body), &result) != nil || result.Outcome != outcome {
			r.T.Fatalf("%s: got %s, want the outcome %s", fields, body, outcome)
		}
		return result
	}
}

func replyTo(c *wire.Conn, command wire.Packet, payload string) {
	c.Publish(wire.Publish{
		Topic: command.Props.Text(wire.ResponseTopic), Payload: payload, QoS: 1,
		Props: []wire.Prop{wire.Text(wire.CorrelationData, command.Props.Text(wire.CorrelationData))},
	})
}

func TestRequestOutcomes(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	device := r.JoinDevice("anna", "d")
	const command = `"topic": "commands/d", "client": "d", `

	expect := startRequest(r, "", command+`"payload": "status"`)
	got := device.Message()
	if got.Props.Has(wire.UserProperty) || got.Props.Int(wire.MessageExpiry, 0) > 10 || !got.Props.Has(wire.MessageExpiry) {
		t.Errorf("the command must expire with its timeout, and have no user property: %v", got)
	}
	replyTo(device, got, "fine")
	if reply := expect("replied").Reply; *reply.Payload != "fine" {
		t.Errorf("got the reply %+v", reply)
	}
	for qos := range 2 {
		expect = startRequest(r, "", fmt.Sprintf(`%s"wait": "acknowledged", "qos": %d`, command, qos+1))
		device.Message()
		expect("acknowledged")
	}
	expect = startRequest(r, "", command+`"wait": "acknowledged"`)
	device.Write(wire.AckCode(wire.PUBACK, device.Expect(wire.PUBLISH).ID, 0x80))
	expect("rejected")

	expect = startRequest(r, "", command+`"timeout": "1s"`)
	device.Message()
	expect("timed_out")
	startRequest(r, "", `"topic": "commands/other"`)("no_subscriber")
	startRequest(r, "", `"topic": "$events/x"`)("rejected")

	expect = startRequest(r, "", command+`"wait": "acknowledged"`)
	device.Expect(wire.PUBLISH)
	r.ExpectStatus("", "DELETE sessions/d", http.StatusOK)
	expect("unknown")

	r.JoinDevice("anna", "d").Leave()
	r.AwaitResponse("GET clients/d", `"connected":false`)
	startRequest(r, "", command+`"wait": "reply"`)("queued")
	startRequest(r, "", command+`"wait": "stored"`)("stored")
}

func TestReplyTopicServesOneRequest(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	device := r.JoinDevice("anna", "d")
	device.Publish(wire.Publish{Topic: "readings/d", Payload: "retained", QoS: 1, Retain: true})
	const command = `"topic": "commands/d", "reply_topic": "readings/d"`
	for range 2 {
		expect := startRequest(r, "", command)
		device.Message()
		r.ExpectStatus("", "POST requests {"+command+"}", http.StatusConflict)
		device.Publish(wire.Publish{Topic: "readings/d", Payload: "late", QoS: 1, Props: []wire.Prop{wire.Text(wire.CorrelationData, "earlier")}})
		device.Publish(wire.Publish{Topic: "readings/d", Payload: "fresh", QoS: 1})
		if reply := expect("replied").Reply; *reply.Payload != "fresh" {
			t.Errorf("got the reply %q", *reply.Payload)
		}
	}
	r.ExpectStatus("", `POST requests {"topic": "commands/d", "reply_topic": "$queue/jobs"}`, http.StatusBadRequest)
}

func TestWillIsNoReply(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	user := "anna"
	device := r.Join(wire.Connect{ClientID: "d", Username: &user, Password: &user, Will: &wire.Will{Topic: "readings/d", Payload: "offline"}})
	device.Subscribe("commands/d", 1)
	const command = `"topic": "commands/d", "client": "d", "reply_topic": "readings/d"`
	expect := startRequest(r, "", command)
	device.Message()
	device.Publish(wire.Publish{Topic: "readings/d", Payload: "idle", QoS: 1})
	expect("replied")
	expect = startRequest(r, "", command)
	device.Message()
	device.Close()
	expect("unknown")
}

func TestRequestsReachTenants(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	device := r.JoinDevice("anna", "d")
	tenantKey := r.RequestToken(`POST keys/a {"role": "operator", "tenant": "a"}`)
	const global = `"topic": "$tenants/a/commands/d", "client": "$tenants/a/d"`
	r.PutUser("app", `"tenant": "a", "groups": ["millrace-deliveries"]`)
	for token, command := range map[string]string{
		"": global, tenantKey: global, r.RequestToken(`POST keys/app {"role": "user", "user": "app"}`): `"topic": "commands/d", "client": "d"`,
	} {
		expect := startRequest(r, token, command)
		replyTo(device, device.Message(), "fine")
		expect("replied")
		expect = startRequest(r, token, command+`, "wait": "acknowledged"`)
		device.Message()
		expect("acknowledged")
	}
	for _, line := range []string{
		`POST requests {"topic": "$tenants/a/x", "client": "$tenants/b/d"}`, `POST requests {"topic": "$tenants/a/x", "reply_topic": "$tenants/b/x"}`,
		`POST messages {"topic": "$tenants/a/x", "delivery": {"client": "d", "id": "1"}}`,
	} {
		r.ExpectStatus(tenantKey, line, http.StatusForbidden)
	}
}

// A back end opens its connections before it writes to any of them.
func TestWaitingRequestsAreLimited(t *testing.T) {
	const limit = 1365 // for the memory limit below
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) {
		c.Node.MemoryLimit, c.Admin.Token = 256<<20, "a-token-for-this-test"
	})
	token := string(r.Settings.Admin.Token)
	device := r.JoinDevice("anna", "d")
	r.ExpectStatus(token, "GET me", http.StatusOK)
	conns := make([]net.Conn, limit)
	for i := range conns {
		c, err := net.Dial("tcp", r.AdminAddr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns[i] = c
	}
	const body = `{"topic": "commands/d", "timeout": "5m"}`
	for _, c := range conns {
		fmt.Fprintf(c, "POST /api/v1/requests HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\nContent-Length: %d\r\n\r\n%s", token, len(body), body)
	}
	var first wire.Packet
	for i := range conns {
		if command := device.Message(); i == 0 {
			first = command
		}
	}
	r.ExpectStatus(token, "POST requests "+body, http.StatusTooManyRequests)
	replyTo(device, first, "fine")
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if _, response := r.Request(token, `POST requests {"topic": "other"}`); strings.Contains(response, "no_subscriber") {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("no request is accepted after one has ended: %s", response)
		}
	}
}

func TestBatchReportsEachOutcome(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	device := r.JoinDevice("anna", "d")
	r.ExpectStatus("", `POST queues {"name": "tiny", "settings": {"capture": ["big"], "max_message_size": 100}}`, http.StatusOK)
	var all []string
	for _, result := range nodetest.DecodeResponse[adminapi.BatchResult](r, "", `POST message-batches {"messages": [
		{"topic": "commands/d", "payload": "1"}, {"topic": "other"}, {"topic": "a/#"}, {"topic": "$events/x"}, {"topic": "other", "qos": 0},
		{"topic": "`+strings.Repeat("a/", 500)+`"}, {"topic": "big", "payload": "`+strings.Repeat("x", 200)+`"}, {"topic": "commands/d", "payload": "2", "qos": 2}]}`).Results {
		all = append(all, result.Outcome)
	}
	if got := strings.Join(all, " "); got != "stored no_subscriber rejected rejected sent rejected rejected stored" {
		t.Errorf("got the outcomes %s", got)
	}
	device.Deliver("commands/d", "1")
	device.Deliver("commands/d", "2")

	batch := func(n int) string {
		return `POST message-batches {"messages": [` + strings.Repeat(`{"topic": "commands/d"},`, n-1) + `{"topic": "commands/d"}]}`
	}
	r.ExpectStatus("", batch(1001), http.StatusBadRequest)
	r.ExpectStatus("", `POST messages {"topic": "t", "properties": {"user": [`+strings.Repeat("{},", 1000)+"{}]}}", http.StatusBadRequest)
	if got := r.ExpectStatus("", batch(1000), http.StatusOK); strings.Count(got, "stored") != 1000 {
		t.Errorf("got %.200s", got)
	}
}

func TestPublishesShareAConnectionAndAnAuditEntry(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	for range 20 {
		r.ExpectStatus("", `POST messages {"topic": "a"}`, http.StatusOK)
	}
	if n := strings.Count(r.ExpectStatus("", "GET audit", http.StatusOK), "/messages"); n != 1 {
		t.Errorf("20 publishes have %d audit entries", n)
	}
	if n := len(nodetest.DecodeResponse[adminapi.Page[adminapi.Client]](r, "", "GET clients?id=admin/").Items); n > 1 {
		t.Errorf("20 publishes have used %d clients", n)
	}
}

func TestExpiredCommandIsNotSentAgain(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	silent := r.JoinDevice("anna", "d")
	startRequest(r, "", `"topic": "commands/d", "client": "d", "payload": "unlock", "wait": "acknowledged", "timeout": "1s"`)("timed_out")
	silent.Close()
	time.Sleep(time.Second) // an expiry interval has whole seconds
	r.ExpectStatus("", `POST messages {"topic": "commands/d", "payload": "next"}`, http.StatusOK)
	r.Join(wire.Connect{ClientID: "d", Username: new("anna"), Password: new("anna")}).Deliver("commands/d", "next")
}
