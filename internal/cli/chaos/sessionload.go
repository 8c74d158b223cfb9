package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// sessionLoad publishes messages at one QoS to the subscribers of several topics. The code calls
// each topic a box. Each topic has some subscribers (readers) and one publisher (writer) per node.
// Publishers use durable sessions, so that the broker can recognize a retried QoS 2 message.
type sessionLoad struct {
	*Ledger
	load *Load
	path string // prefix of topics and client IDs
	qos  byte

	boxes [boxes]struct { // guarded by mu
		lanes []int // indexes into Ledger.lanes, one per publisher
		// visit is the current connection of the topic's clean-session subscriber, or nil if the
		// subscriber is not connected.
		visit *subscriberConnection
	}
}

const (
	boxes = 6
	// maxBacklog limits the number of undelivered messages. Publishers that send bursts pause when
	// it is reached. Without this limit, most messages would be delivered after the faults have
	// ended.
	maxBacklog = 50_000
	// stayTime is the maximum time that a subscriber stays connected, and awayTime is the maximum
	// time that it stays offline.
	stayTime, awayTime = 20 * time.Second, 5 * time.Second
)

// subscriberFunc runs a subscriber until the load ends. The box parameter is the index of the topic
// to subscribe to. The function calls subscribed() once the subscription is in place.
type subscriberFunc func(m *sessionLoad, c *reconnectingClient, box, reader int, subscribed func())

// startSessionLoad starts the subscribers and publishers of a sessionLoad. Publishing begins once
// all subscribers have subscribed.
func startSessionLoad(l *Load, name string, qos byte, owed deliveryGuarantee, readers int, read subscriberFunc) *sessionLoad {
	m := &sessionLoad{load: l, path: fmt.Sprintf("%s/%s/%d", l.o.Queue, name, qos), qos: qos, Ledger: newLedger(owed, boxes, readers)}
	m.name = fmt.Sprintf("%s QoS %d", name, qos)
	var subscribed sync.WaitGroup
	for box := range boxes {
		for reader := range readers {
			subscribed.Add(1)
			c := &reconnectingClient{load: l, node: box + reader, opts: l.durableOptions(m.clientID("reader", box, reader)), far: l.o.Far != nil}
			if owed == connected {
				c = l.newPinnedClient(box, client.Options{CleanStart: true})
			}
			l.consumers.Go(func() { read(m, c, box, reader, sync.OnceFunc(subscribed.Done)) })
		}
		for node := range l.o.Nodes {
			c := l.newPinnedClient(node, l.durableOptions(m.clientID("writer", box, node)))
			l.publishers.Go(func() { subscribed.Wait(); m.write(c, box) })
		}
	}
	return m
}

// durableOptions returns the options for a client with a durable session and registers the client
// for CleanUp. It may only be called during StartLoad.
func (l *Load) durableOptions(name string) client.Options {
	l.durableClientIDs = append(l.durableClientIDs, name)
	o := client.Options{ClientID: name, Session: client.NewSession()}
	o.Properties.SessionExpiry, o.Properties.Has = 60*60, o.Properties.Has.With(mqtt.PropSessionExpiry)
	return o
}

// clientID returns the client ID of a publisher or subscriber of the topic with index box.
func (s *sessionLoad) clientID(role string, box, i int) string {
	return fmt.Sprintf("%s-%s-%d-%d", strings.ReplaceAll(s.path, "/", "-"), role, box, i)
}

func (s *sessionLoad) topic(box int) string { return fmt.Sprintf("%s/%d", s.path, box) }

// finish waits until all acknowledged messages have been delivered or deliveries have stopped.
func (s *sessionLoad) finish(ctx context.Context) {
	if s.guarantee == connected {
		s.waitConnectedDelivered(ctx)
	} else {
		s.waitDelivered(ctx)
	}
}

// write publishes an ordered sequence of messages to the topic with index box. Each burst is sent
// after the previous one was acknowledged.
func (s *sessionLoad) write(c *reconnectingClient, box int) {
	w := &publisher{load: s, c: c, lane: s.newLane(), box: box}
	s.mu.Lock()
	s.boxes[box].lanes = append(s.boxes[box].lanes, w.lane)
	s.mu.Unlock()
	burst := max(1, s.load.o.Burst)
	for due := time.Now(); s.load.pace(&due, burst*boxes*s.load.o.Nodes) && w.send(burst); {
		for c := s.Counts(); burst > 1 && c.Acknowledged-c.Delivered > maxBacklog && s.load.publishing.Err() == nil; c = s.Counts() {
			s.load.pause(lateSend)
		}
	}
	c.discard(w.conn)
}

// publisher is a client that publishes to one topic of a sessionLoad.
type publisher struct {
	load *sessionLoad
	c    *reconnectingClient
	conn *client.Client // most recent connection
	via  uint8          // connection counter
	lane int
	box  int
	last int // number of the newest message
}

// unackedPublish is a message that has not been acknowledged yet.
type unackedPublish struct {
	number   int
	packet   mqtt.Publish
	released bool
	token    *client.Token // nil if not sent on the current connection
}

// send publishes the next burst of messages and retries until they are acknowledged. It returns
// false if the load ends first.
func (p *publisher) send(burst int) bool {
	m, l := p.load, p.load.load
	open := make([]*unackedPublish, burst)
	for i := range open {
		p.last = m.next(p.lane)
		open[i] = &unackedPublish{number: p.last, packet: mqtt.Publish{Topic: []byte(m.topic(p.box)), Payload: []byte(nameOf(p.lane, p.last)), QoS: m.qos}}
	}
	for l.consuming.Err() == nil {
		if conn, err := p.c.get(l.consuming); err == nil {
			if conn != p.conn {
				m.checkSessionPresent(conn, p.conn == nil)
				p.conn = conn
				p.via++
			}
			open = p.sendOnce(open)
			if len(open) == 0 {
				return true
			}
		}
		l.pause(retryTime)
	}
	return false
}

// recordConnection records the connection on which a message is sent. The order check needs this
// information, because order is guaranteed only within one connection. For example, a publisher may
// reconnect to another node during a network partition. Its new messages can then overtake the ones
// that the first node still holds.
func (s *sessionLoad) recordConnection(lane, number int, via uint8) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lanes[lane].messages[number].via = via
}

// sendOnce sends the messages, or resumes their exchanges from the previous connection. It returns
// the messages that must be retried.
func (p *publisher) sendOnce(open []*unackedPublish) (left []*unackedPublish) {
	m, sent := p.load, time.Now()
	limit, cancel := context.WithTimeout(m.load.consuming, ackTimeout)
	defer cancel()
	var err error
	for _, x := range open {
		x.token = nil
		if err != nil {
			continue
		}
		m.recordConnection(p.lane, x.number, p.via)
		if x.packet.PacketID == 0 {
			x.token, err = p.conn.Start(limit, &x.packet)
		} else {
			x.token, err = p.conn.Resume(limit, &x.packet, x.released)
		}
	}
	for _, x := range open {
		switch err := p.waitAck(limit, x); {
		case err == nil:
			m.recordAck(p.lane, x.number, p.box, 0, sent)
		case !errors.As(err, new(*client.PublishError)):
			left = append(left, x)
		default:
			m.recordRejection(err.Error())
			x.packet.PacketID, x.released = 0, false // the rejection ended the QoS exchange
			if x.number == p.last {
				left = append(left, x) // retry only the newest message, to preserve the order
			}
		}
	}
	return left
}

// waitAck waits for the acknowledgement of x. It closes the connection if none arrives.
func (p *publisher) waitAck(ctx context.Context, x *unackedPublish) error {
	err := errors.New("message was not sent")
	if x.token != nil {
		err = x.token.Wait(ctx)
	}
	if err != nil && !errors.As(err, new(*client.PublishError)) {
		p.c.discard(p.conn)
		if x.token != nil {
			<-x.token.Done() // returns promptly, because the connection is closed
			x.released = x.token.Released()
		}
	}
	return err
}

// checkSessionPresent records a violation if a reconnecting client's durable session is missing.
func (s *sessionLoad) checkSessionPresent(c *client.Client, first bool) {
	if !first && !c.Connack().SessionPresent {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.violations.record(&s.violations.SessionsLost, "client %s reconnected, but its persistent session was lost", c.ClientID())
	}
}

// read runs a subscriber with a durable session. It goes offline periodically and receives the
// queued messages after reconnecting.
func (s *sessionLoad) read(c *reconnectingClient, box, reader int, subscribed func()) {
	defer subscribed()
	l := s.load
	for first := true; l.consuming.Err() == nil; {
		conn, err := c.get(l.consuming)
		if err == nil {
			s.checkSessionPresent(conn, first)
			if first || !conn.Connack().SessionPresent {
				filter := s.topic(box)
				if s.guarantee.isShared() {
					filter = "$share/trial/" + filter
				}
				err = conn.SubscribeTo(l.consuming, 2, filter)
			}
		}
		if err == nil {
			first = false
			subscribed()
			if s.receiveForRandomTime(conn, reader) {
				_ = conn.Disconnect(nil) // the connection may already be closed
				l.pause(rand.N(awayTime))
				c.node++
			}
		}
		c.discard(conn)
		l.pause(retryTime)
	}
}

// receiveForRandomTime receives messages for up to stayTime, or until the load ends. It returns
// false if the connection is lost first.
func (s *sessionLoad) receiveForRandomTime(conn *client.Client, reader int) bool {
	stay, cancel := context.WithTimeout(s.load.consuming, rand.N(stayTime))
	defer cancel()
	for {
		p, err := conn.Receive(stay)
		switch {
		case err == nil:
			s.recordDelivery(string(p.Payload), reader)
		case stay.Err() != nil:
			return true
		default:
			return false
		}
	}
}
