package broker

import (
	"encoding/json"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file publishes the events of package delivery. An event is not stored together with the
// change of the session that it reports, so a crash can lose or repeat it.

var (
	errWatchDenied = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "delivery events require the permission to receive their topic under " + message.DeliveryPrefix}
	errWatchKind   = errors.New("delivery events require QoS 1 or 2, no retain flag, and a topic that is not a queue")
	errWatchLevel  = errors.New("delivery events are available once all nodes are upgraded")
	errWatchSyntax = errors.New("delivery events need a client ID in " + delivery.ClientProperty + ", and a topic name of at most 128 bytes in " + delivery.IDProperty)
)

// applyWatch moves a request for delivery events from the properties of m, which has not been
// routed yet, to its author. An error rejects the message.
func (c *Connection) applyWatch(m *message.Message, user mqtt.UserProperties) error {
	watch, found := delivery.FindRequest(user)
	if !found || c.rare != nil && c.rare.connector { // a remote publisher has no permissions here
		return nil
	}
	t, hasClient := c.client.tenant(), watch.Client != ""
	watch.Client = t.Qualify(watch.Client)
	switch {
	case !hasClient || delivery.Check(watch) != nil:
		return errWatchSyntax
	case m.QoS == 0 || m.Retain || c.b.isQueueTopic(m.Topic):
		return errWatchKind
	case !c.b.Allows(feature.Keep): // an older node would take the mark for a revoked author
		return errWatchLevel
	}
	name := delivery.Topic(watch)
	if granted := c.client.readRare().rights; c.client.isHidden(name) || granted != nil && !granted.Receive(t.LocalTopic(name)) {
		return errWatchDenied
	}
	m.Author = watch.Mark() + m.Author
	m.Props = message.RemoveUserProperties(m.Props, delivery.ClientProperty, delivery.IDProperty)
	return nil
}

// announceDrop is like announceDelivery for any drop of a watched message.
func (ev *Events) announceDrop(e *drop.Event) {
	switch {
	case !e.To.IsClient():
	case e.Reason == drop.Expired:
		ev.announceDelivery(e.To.String(), e.Message, delivery.Expired, "")
	default:
		ev.announceDelivery(e.To.String(), e.Message, delivery.Dropped, e.Reason.Label())
	}
}

// announceDelivery publishes an event in a later turn, if m is watched for the given client. It
// takes only a leaf lock, and does not keep m.
func (ev *Events) announceDelivery(clientID string, m *message.Message, kind delivery.Kind, reason string) {
	watch := m.Watch()
	if watch.Client != clientID {
		return
	}
	b := ev.b
	t, local := tenant.Split(clientID)
	e := delivery.Event{Kind: kind, Client: local, ID: watch.ID, Topic: string(t.LocalTopic(m.Topic)), Reason: reason, Node: b.o.Node}
	// One loop publishes all events of a client, so that they stay in order.
	b.loops[sessionstore.ShardOf(clientID)%len(b.loops)].DoBulk(func(turn *netpoll.Turn) {
		e.Time = b.clock.Date(turn.Now()).UTC().Format(time.RFC3339Nano)
		text, _ := json.Marshal(e) // cannot fail for these field types
		w, event := b.worker(turn), &message.Message{Topic: delivery.Topic(watch), Payload: text, QoS: 1}
		w.setTimestamp(event)
		w.routeOwn(&reliableRouting{m: event, clientID: clientID}, firstRouting)
	})
}
