package queueing_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// publishWatched publishes a command for the client d, and asks for its delivery events.
func publishWatched(c *wire.Conn, id string, props ...wire.Prop) mqtt.ReasonCode {
	props = append(props, wire.User(delivery.ClientProperty, "d"), wire.User(delivery.IDProperty, id))
	c.Write(wire.Publish{Topic: "commands/d", Payload: id, QoS: 1, ID: c.ID(), Props: props}.Bytes(wire.V5))
	return mqtt.ReasonCode(c.Await(wire.PUBACK).Code)
}

func expectDelivery(c *wire.Conn, want string) {
	c.TB().Helper()
	var e delivery.Event
	m := c.Message()
	if err := json.Unmarshal(m.Payload, &e); err != nil || strings.TrimSpace(fmt.Sprint(m.Topic, " ", e.Kind, " ", e.Reason)) != want || e.Topic != "commands/d" {
		c.TB().Fatalf("got %s %s, want %s", m.Topic, m.Payload, want)
	}
}

func TestDeliveryEvents(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	r.PutUser("backend", `"groups": ["millrace-deliveries"]`)
	backend, events, other := r.JoinDevice("backend", "backend"), r.JoinDevice("backend", "events"), r.JoinDevice("ben", "other")
	events.Subscribe("$deliveries/+/#", 1)
	other.Subscribe("commands/#", 1)
	if nodetest.TrySubscribe(other, "$deliveries/#") != mqtt.NotAuthorized || publishWatched(other, "x") != mqtt.NotAuthorized || nodetest.TryPublish(backend, "$deliveries/d/x") != mqtt.NotAuthorized {
		t.Error("delivery events are not protected")
	}
	if code := publishWatched(backend, "a/+"); code != mqtt.ImplementationSpecificError {
		t.Errorf("an ID with a wildcard: %v", code)
	}
	r.JoinDevice("anna", "d").Leave()
	r.AwaitResponse("GET clients/d", `"connected":false`)

	publishWatched(backend, "short", wire.Num(wire.MessageExpiry, 1))
	other.Deliver("commands/d", "short") // its acknowledgement causes no event
	expectDelivery(events, "$deliveries/d/short queued")
	expectDelivery(events, "$deliveries/d/short expired")
	for _, id := range []string{"job/1", "job/2", "job/3"} {
		publishWatched(backend, id)
		expectDelivery(events, "$deliveries/d/"+id+" queued")
	}

	first := nodetest.DecodeResponse[adminapi.Page[adminapi.SessionMessage]](r, "", "GET sessions/d/messages?limit=1")
	rest := nodetest.DecodeResponse[adminapi.Page[adminapi.SessionMessage]](r, "", "GET sessions/d/messages?after="+first.Next)
	if len(rest.Items) != 2 || rest.Next != "" || *rest.Items[0].Payload != "job/2" || rest.Items[0].DeliveryID != "job/2" {
		t.Fatalf("got the pages %+v and %+v", first, rest)
	}
	r.ExpectStatus("", "DELETE sessions/d/messages/"+rest.Items[0].ID, http.StatusOK)
	r.ExpectStatus("", "DELETE sessions/d/messages/"+rest.Items[0].ID, http.StatusNotFound)
	expectDelivery(events, "$deliveries/d/job/2 dropped session_purged")

	device := r.Join(wire.Connect{ClientID: "d", Username: new("anna"), Password: new("anna")})
	for _, id := range []string{"job/1", "job/3"} {
		if m := device.Deliver("commands/d", id); m.Props.Has(wire.UserProperty) {
			t.Errorf("the device sees the request for events: %v", m)
		}
		expectDelivery(events, "$deliveries/d/"+id+" acknowledged")
	}
}

func TestQueueMessageIsScheduledAndCanceled(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	r.ExpectStatus("", `POST queues {"name": "jobs"}`, http.StatusOK)
	at := time.Now().Add(time.Hour).Truncate(time.Second)
	later := nodetest.DecodeResponse[adminapi.Stored](r, "", fmt.Sprintf(`POST queues/jobs/messages {"payload": "later", "delay": %q}`, at.Format(time.RFC3339)))
	worker := r.JoinDevice("anna", "worker")
	worker.Publish(wire.Publish{Topic: "$queue/jobs", Payload: "due", QoS: 1, Props: []wire.Prop{wire.User("delay", "2020-01-01T00:00:00+01:00")}})
	waiting := nodetest.DecodeResponse[adminapi.Page[adminapi.Message]](r, "", "GET queues/jobs/messages").Items
	if due, _ := time.Parse(time.RFC3339, waiting[0].NotBefore); due.Sub(at).Abs() > time.Second {
		t.Errorf("the message is due at %v, want %v", due, at)
	}
	worker.Subscribe("$queue/jobs", 1)
	worker.Deliver("$queue/jobs", "due")
	cancel := fmt.Sprint("DELETE queues/jobs/partitions/0/messages/", later.Offset)
	r.ExpectStatus("", cancel, http.StatusOK)
	r.ExpectStatus("", cancel, http.StatusNotFound)
	r.AwaitResponse("GET queues/jobs", `"depth":0`)
}
