package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// clientsHost is the address of all clients. Only an unplug fault separates it from a node.
var clientsHost = netip.AddrFrom4([4]byte{127, 0, 2, 1})

// subscriberConnection records one connection of a subscriber, a member of a shared subscription
// group, or a queue consumer.
type subscriberConnection struct {
	client   *PlannedClient
	node     int
	since    time.Time // when the subscription became active; zero if it never did
	until    time.Time // when the connection ended; zero while it is open
	received []*publishedMessage
	status   []string // payloads from presence clients and retained writers
	// The client was notified that its history replay is incomplete.
	gap     bool
	offsets map[uint64]*publishedMessage // messages received by a queue consumer, by offset
}

// runClient runs a client in its role until the run ends.
func (w *World) runClient(p *PlannedClient) {
	switch p.Role {
	case publisher:
		w.runPublisher(p)
	case retainedWriter:
		w.runRetainedWriter(p)
	case presenceClient:
		w.runPresenceClient(p)
	case visitor:
		w.runVisitor(p)
	case racer:
		w.runRacer(p)
	case demotedUser:
		w.runDemotedUser(p)
	default:
		w.runSubscriber(p)
	}
}

// session adds the client's protocol version and session options to o.
func (p *PlannedClient) session(o client.Options) client.Options {
	o.CleanStart = !p.Persistent
	if p.V311 {
		o.Version = mqtt.V311
		return o
	}
	if p.Persistent {
		o.Properties.Has = o.Properties.Has.With(mqtt.PropSessionExpiry)
		o.Properties.SessionExpiry = 24 * 60 * 60
	}
	if p.Role == subscriber && p.Window > 0 {
		o.Properties.Has = o.Properties.Has.With(mqtt.PropReceiveMaximum)
		o.Properties.ReceiveMaximum = uint16(p.Window)
	}
	return o
}

// runSubscriber runs a subscriber, a member of a shared subscription group, or a queue consumer
// until the simulation ends.
func (w *World) runSubscriber(p *PlannedClient) {
	session, subscribed := client.NewSession(), false
	for wait(w.runCtx, p.ConnectDelay); w.runCtx.Err() == nil; {
		c, node := w.dial(p, w.runCtx, p.session(client.Options{Session: session}))
		if c == nil {
			return
		}
		if subscribed && !c.Connack().SessionPresent {
			w.reportViolation(ruleSession, p.Name, "%s reconnects to %s, which has lost its session", p.Name, nameOf(node))
			subscribed = false
		}
		v := &subscriberConnection{client: p, node: node, offsets: map[uint64]*publishedMessage{}}
		w.mu.Lock()
		w.connections = append(w.connections, v)
		w.mu.Unlock()
		if !subscribed && c.SubscribeAll(w.runCtx, p.buildSubscribe()) != nil {
			w.endConnection(c, v)
			wait(w.runCtx, retryPause)
			continue
		}
		w.mu.Lock()
		v.since = time.Now()
		w.mu.Unlock()
		subscribed = p.Persistent
		w.receiveMessages(c, v)
		w.endConnection(c, v)
		// Reconnect at once when publishing ends, for the final checks.
		wait(w.publishCtx, p.OfflineFor)
	}
}

// replaySince is how far back in the history a replay starts. It exceeds the length of any
// simulation plus its jumps of the date, which a node can count as downtime.
const replaySince = "87600h"

// buildSubscribe returns the client's SUBSCRIBE packet.
func (p *PlannedClient) buildSubscribe() *mqtt.Subscribe {
	s, filter := new(mqtt.Subscribe), p.Topic
	if p.Replay && p.V311 {
		filter = history.FilterPrefix + replaySince + "/" + filter
	} else if p.Replay {
		s.Properties.AddUser(history.SinceProperty, replaySince)
	}
	s.Subscriptions = []mqtt.Subscription{{Filter: []byte(filter), QoS: p.QoS}}
	return s
}

// connectionContext returns a context that is canceled after p.OnlineFor, when the client is due to
// disconnect. Clients stop disconnecting once the planned length of the simulation has passed.
func (w *World) connectionContext(p *PlannedClient) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(w.runCtx)
	if p.OnlineFor > 0 {
		time.AfterFunc(p.OnlineFor, func() {
			if time.Since(w.report.began) < warmupTime+w.plan.Length {
				cancel()
			}
		})
	}
	return ctx, cancel
}

// receiveMessages receives messages until the client disconnects or loses its connection.
func (w *World) receiveMessages(c *client.Client, v *subscriberConnection) {
	ctx, cancel := w.connectionContext(v.client)
	defer cancel()
	for {
		m, err := c.Receive(ctx)
		if err != nil {
			return
		}
		w.recordDelivery(v, m)
		if v.client.Interval > 0 && w.publishCtx.Err() == nil {
			wait(ctx, v.client.Interval)
			if ctx.Err() != nil {
				return
			}
		}
		for v.client.Role == consumer && w.stalls.Load() > 0 {
			w.sleep(100 * time.Millisecond)
		}
	}
}

// recordDelivery adds a received packet to the record of its connection.
func (w *World) recordDelivery(v *subscriberConnection, m *mqtt.Publish) {
	text, _, _ := strings.Cut(string(m.Payload), "\n")
	w.mu.Lock()
	defer w.mu.Unlock()
	switch known := w.messages[text]; {
	case string(m.Topic) == history.GapTopic:
		var notice history.GapNotice
		// Every replay asks to start before the first message was published, so a "too_old" notice
		// is normal and is ignored. The exception is a plan in which a node's wall clock jumps:
		// only then can such a notice explain a missing message.
		jumped := slices.ContainsFunc(w.plan.Faults, func(f Fault) bool { return f.Kind == setDate })
		if json.Unmarshal(m.Payload, &notice) == nil && (notice.Cause != history.TooOld || jumped) {
			v.gap = true
			w.report.add(v.client.Name, fmt.Sprintf("%s receives the gap notice %s", v.client.Name, notice.Cause))
		}
	case known == nil:
		if !m.Retain || v.client.Topic == "kept/#" || v.client.Topic == "$queue/"+presenceQueue {
			v.status = append(v.status, text)
		}
	case v.client.Role == consumer:
		property, _ := m.Properties.User.Get("offset")
		offset, err := strconv.ParseUint(string(property), 10, 64)
		if other := v.offsets[offset]; err != nil || other != nil && other != known {
			w.report.addViolation(ruleOrder, v.client.Name, fmt.Sprintf("%s receives %q with the invalid or reused offset %q", v.client.Name, text, property))
		} else if other == nil { // record each offset once, even if it is redelivered
			v.offsets[offset], v.received = known, append(v.received, known)
		}
	default:
		v.received = append(v.received, known)
	}
}

// endConnection records the end of a connection and closes it.
func (w *World) endConnection(c *client.Client, v *subscriberConnection) {
	w.mu.Lock()
	v.until = time.Now()
	w.mu.Unlock()
	switch err := c.Err(); {
	case err != nil:
		w.recordLostConnection(v.client, v.node, err)
		c.Close()
	case v.client.Abrupt:
		w.logEvent(v.client.Name, "%s closes its connection without DISCONNECT", v.client.Name)
		c.Close()
	default:
		w.logEvent(v.client.Name, "%s disconnects", v.client.Name)
		c.Disconnect(nil)
	}
}

// retainedWrite records a retained publish. An empty value clears the topic.
type retainedWrite struct {
	by              *PlannedClient
	node            int
	topic, value    string
	ended           time.Time
	acked, rejected bool
}

// runRetainedWriter runs a client that updates three retained topics, one publish at a time.
func (w *World) runRetainedWriter(p *PlannedClient) {
	until := w.publishCtx
	if p.OnlineFor > 0 {
		ctx, cancel := context.WithTimeout(w.publishCtx, p.OnlineFor)
		defer cancel()
		until = ctx
	}
	for number := 0; until.Err() == nil; {
		c, node := w.dial(p, until, client.Options{CleanStart: true})
		if c == nil {
			return
		}
		for until.Err() == nil {
			number++
			one := &retainedWrite{by: p, node: node, topic: fmt.Sprint(p.Topic, "/", number%3), value: fmt.Sprint(p.Name, " says ", number)}
			if number%7 == 0 {
				one.value = ""
			}
			w.mu.Lock()
			w.writes = append(w.writes, one)
			w.mu.Unlock()
			err := c.Publish(w.runCtx, &mqtt.Publish{Topic: []byte(one.topic), QoS: p.QoS, Retain: true, Payload: []byte(one.value)})
			w.mu.Lock()
			one.ended, one.acked, one.rejected = time.Now(), err == nil, isRejection(err)
			w.mu.Unlock()
			if one.rejected {
				wait(until, p.Interval)
				continue
			}
			if err != nil {
				w.recordLostConnection(p, node, err)
				break
			}
			w.logEvent(p.Name, "%s sets the retained message of %s to %q through %s", p.Name, one.topic, one.value, nameOf(node))
			wait(until, p.Interval)
		}
		c.Close()
	}
}

// presenceConnection records one connection of a presence client.
type presenceConnection struct {
	client    *PlannedClient
	number    int
	node      int
	announced bool      // the online message was acknowledged
	since     time.Time // when the connection was accepted
	until     time.Time // when the connection ended
	abrupt    bool      // the client closed the connection without DISCONNECT
	lost      bool      // the node closed the connection or failed
}

func (c *presenceConnection) onlinePayload() string {
	return fmt.Sprint(c.client.Name, " is here ", c.number)
}
func (c *presenceConnection) willPayload() string {
	return fmt.Sprint(c.client.Name, " is gone ", c.number)
}

// runPresenceClient runs a client that publishes a retained online message on each connection, and
// whose will message marks it as offline.
func (w *World) runPresenceClient(p *PlannedClient) {
	for s := new(presenceConnection); w.runCtx.Err() == nil; {
		// Give each connection attempt its own will payload, so that the checks can tell the wills
		// apart. The broker may accept an attempt that the client has already abandoned, and later
		// publish that attempt's will.
		c, node := w.dialEach(p, w.runCtx, func() client.Options {
			s = &presenceConnection{client: p, number: s.number + 1}
			id := p.Name
			if p.NewIDs {
				id = fmt.Sprint(id, "-", s.number)
			}
			return p.session(client.Options{ClientID: id, Will: &mqtt.Will{QoS: p.QoS, Retain: true, Topic: []byte(p.Topic), Payload: []byte(s.willPayload())}})
		})
		if c == nil {
			return
		}
		s.node, s.since = node, time.Now()
		w.mu.Lock()
		w.presences = append(w.presences, s)
		w.mu.Unlock()
		status := &mqtt.Publish{Topic: []byte(p.Topic), QoS: 1, Retain: true, Payload: []byte(s.onlinePayload())}
		err := c.Publish(w.runCtx, status)
		for ; isRejection(err); err = c.Publish(w.runCtx, status) {
			wait(w.runCtx, retryPause)
		}
		if err == nil {
			w.mu.Lock()
			s.announced = true
			w.mu.Unlock()
			ctx, cancel := w.connectionContext(p)
			select {
			case <-c.Done():
			case <-ctx.Done():
			}
			cancel()
		}
		w.mu.Lock()
		s.until, s.abrupt, s.lost = time.Now(), c.Err() == nil && p.Abrupt, c.Err() != nil
		w.mu.Unlock()
		w.endConnection(c, &subscriberConnection{client: p, node: node})
		wait(w.runCtx, p.OfflineFor)
	}
}
