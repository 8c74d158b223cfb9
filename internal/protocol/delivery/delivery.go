// Package delivery defines delivery events, which tell a publisher what became of a message at one
// client. The broker publishes them, and the admin API's requests wait for them. See
// docs/integrations/fleet-back-end.md.
package delivery

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// A publisher asks for events with both of these user properties. Subscribers do not receive them.
const (
	ClientProperty = "millrace-delivery-client"
	IDProperty     = "millrace-delivery-id"
)

// Kind is what has happened to a message.
type Kind string

// The kinds of events. All but Queued are final.
const (
	Queued       Kind = "queued" // the client is offline, and its session holds the message
	Acknowledged Kind = "acknowledged"
	Expired      Kind = "expired"
	Dropped      Kind = "dropped"
)

// Event is the payload of a delivery event. Within a tenant, its names are local.
type Event struct {
	Kind   Kind   `json:"event"`
	Client string `json:"client"`
	ID     string `json:"id"`
	Topic  string `json:"topic"`            // of the watched message
	Reason string `json:"reason,omitempty"` // for Dropped, a result of drop.Reason.Label
	Time   string `json:"time"`
	Node   string `json:"node"`
}

// Topic returns the topic of the events for w. It is in the tenant of the watched client.
func Topic(w message.Watch) []byte {
	t, client := tenant.Split(w.Client)
	name := message.AppendTopicLevel(t.AppendTopic(nil, []byte(message.DeliveryPrefix)), client)
	return append(append(name, '/'), w.ID...)
}

const maxIDBytes = 128

// Check returns an error unless w can have events.
func Check(w message.Watch) error {
	switch {
	case w.Client == "" || w.ID == "":
		return errors.New("delivery events need both a client ID and a delivery ID")
	case len(w.ID) > maxIDBytes || !mqtt.ValidText([]byte(w.ID)) || topic.ValidateName([]byte(w.ID), 0) != nil:
		return fmt.Errorf("a delivery ID must be a topic name of at most %d bytes, without wildcards", maxIDBytes)
	case !mqtt.ValidText([]byte(w.Client)) || len(Topic(w)) > topic.MaxLength:
		return fmt.Errorf("the client ID %.100q cannot have delivery events, because it is invalid or too long", w.Client)
	}
	return nil
}

// Request adds the properties that ask for the events of w.
func Request(p *mqtt.Properties, w message.Watch) {
	p.AddUser(ClientProperty, w.Client)
	p.AddUser(IDProperty, w.ID)
}

// FindRequest reverses Request. found is true if either property is present.
func FindRequest(user mqtt.UserProperties) (w message.Watch, found bool) {
	for key, value := range user.All() {
		switch string(key) {
		case ClientProperty:
			w.Client, found = string(value), true
		case IDProperty:
			w.ID, found = string(value), true
		}
	}
	return w, found
}
