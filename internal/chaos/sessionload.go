package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// sessionLoad is messages of one QoS to those who have subscribed. There are some boxes. Each has
// readers, and a writer at each node, whose session is durable, so that a message of QoS 2 is never
// taken for another one.
type sessionLoad struct {
	*Ledger
	load *Load
	path string // begins topics and identifiers
	qos  byte

	boxes [boxes]struct { // guarded by mu
		lanes []int // of its writers
		// of the subscriber who is connected, where sessions are not durable; nil: he is not
		visit *subscriberConnection
	}
}

const (
	boxes = 6
	// maxBacklog is how far writers of bursts get ahead of readers. Else most messages would travel
	// when the faults are over.
	maxBacklog = 50_000
	// A reader stays and is away for so long at most.
	stayTime, awayTime = 20 * time.Second, 5 * time.Second
)

// subscriberFunc takes what comes to a box until the load ends, and says when he has subscribed.
type subscriberFunc func(m *sessionLoad, c *reconnectingClient, box, reader int, subscribed func())

// startSessionLoad begins to publish as soon as all readers have subscribed.
func startSessionLoad(l *Load, name string, qos byte, owed deliveryGuarantee, readers int, read subscriberFunc) *sessionLoad {
	m := &sessionLoad{load: l, path: fmt.Sprintf("%s/%s/%d", l.o.Queue, name, qos), qos: qos, Ledger: newLedger(owed, boxes, readers)}
	m.name = fmt.Sprintf("%s QoS %d", name, qos)
	var subscribed sync.WaitGroup
	for box := range boxes {
		for reader := range readers {
			subscribed.Add(1)
			c := &reconnectingClient{load: l, node: box + reader, as: l.keeps(m.client("reader", box, reader)), far: l.o.Far != nil}
			if owed == connected {
				c = l.settler(box, client.Options{CleanStart: true})
			}
			l.consumers.Go(func() { read(m, c, box, reader, sync.OnceFunc(subscribed.Done)) })
		}
		for node := range l.o.Nodes {
			c := l.settler(node, l.keeps(m.client("writer", box, node)))
			l.publishers.Go(func() { subscribed.Wait(); m.write(c, box) })
		}
	}
	return m
}

// keeps are the options of a client whose session is durable. It is for StartLoad.
func (l *Load) keeps(name string) client.Options {
	l.keeping = append(l.keeping, name)
	o := client.Options{ClientID: name, Session: client.NewSession()}
	o.Properties.SessionExpiry, o.Properties.Has = 60*60, o.Properties.Has.With(mqtt.PropSessionExpiry)
	return o
}

// client names one of those who write to a box, or read what is in it.
func (m *sessionLoad) client(role string, box, i int) string {
	return fmt.Sprintf("%s-%s-%d-%d", strings.ReplaceAll(m.path, "/", "-"), role, box, i)
}

func (m *sessionLoad) topic(box int) string { return fmt.Sprintf("%s/%d", m.path, box) }

// finish waits until everything that was acknowledged has come, or nothing comes any more.
func (m *sessionLoad) finish(ctx context.Context) {
	if m.owed == connected {
		m.heardAll(ctx)
	} else {
		m.rest(ctx)
	}
}

// write sends the messages of a lane, each burst when the one before it was acknowledged.
func (m *sessionLoad) write(c *reconnectingClient, box int) {
	w := &publisher{load: m, c: c, lane: m.newLane(), box: box}
	m.mu.Lock()
	m.boxes[box].lanes = append(m.boxes[box].lanes, w.lane)
	m.mu.Unlock()
	burst := max(1, m.load.o.Burst)
	for due := time.Now(); m.load.wait(&due, burst*boxes*m.load.o.Nodes) && w.send(burst); {
		for c := m.Counts(); burst > 1 && c.Acknowledged-c.Delivered > maxBacklog && m.load.publishing.Err() == nil; c = m.Counts() {
			m.load.pause(lateSend)
		}
	}
	c.lost(w.conn)
}

// publisher is a client that publishes to a box.
type publisher struct {
	load *sessionLoad
	c    *reconnectingClient
	conn *client.Client // the latest
	via  uint8          // counts the connections
	lane int
	box  int
	last int // the number of its newest message
}

// unackedPublish is a message that has no answer yet.
type unackedPublish struct {
	number   int
	packet   mqtt.Publish
	released bool
	token    *client.Token // of the latest connection; nil: it was not sent by that
}

// send sends the next messages until they were acknowledged; false: the load has ended before.
func (w *publisher) send(burst int) bool {
	m, l := w.load, w.load.load
	open := make([]*unackedPublish, burst)
	for i := range open {
		w.last = m.next(w.lane)
		open[i] = &unackedPublish{number: w.last, packet: mqtt.Publish{Topic: []byte(m.topic(w.box)), Payload: []byte(nameOf(w.lane, w.last)), QoS: m.qos}}
	}
	for l.consuming.Err() == nil {
		if conn, err := w.c.get(l.consuming); err == nil {
			if conn != w.conn {
				m.recognized(conn, w.conn == nil)
				w.conn = conn
				w.via++
			}
			if open = w.try(open); len(open) == 0 {
				return true
			}
		}
		l.pause(retryTime)
	}
	return false
}

// publishedBy notes on which connection a message is sent. Order is that of each: what waits at a
// node that is cut off may be overtaken by what its publisher says to another one.
func (m *sessionLoad) publishedBy(lane, number int, via uint8) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lanes[lane].messages[number].via = via
}

// try sends messages once, or goes on where the connection before left them, and gives those that
// are to be sent again.
func (w *publisher) try(open []*unackedPublish) (left []*unackedPublish) {
	m, sent := w.load, time.Now()
	limit, cancel := context.WithTimeout(m.load.consuming, answerTime)
	defer cancel()
	var err error
	for _, x := range open {
		if x.token = nil; err != nil {
			continue
		}
		m.publishedBy(w.lane, x.number, w.via)
		if x.packet.PacketID == 0 {
			x.token, err = w.conn.Start(limit, &x.packet)
		} else {
			x.token, err = w.conn.Resume(limit, &x.packet, x.released)
		}
	}
	for _, x := range open {
		switch err := w.answer(limit, x); {
		case err == nil:
			m.acknowledged(w.lane, x.number, w.box, 0, sent)
		case !errors.As(err, new(*client.PublishError)):
			left = append(left, x)
		default:
			m.refused(err.Error())
			x.packet.PacketID, x.released = 0, false // that ended the exchange
			if x.number == w.last {
				left = append(left, x) // another one would come behind later ones
			}
		}
	}
	return left
}

// answer waits for that to a message, and ends a connection that gives none.
func (w *publisher) answer(ctx context.Context, x *unackedPublish) error {
	err := errors.New("it was not sent")
	if x.token != nil {
		err = x.token.Wait(ctx)
	}
	if err != nil && !errors.As(err, new(*client.PublishError)) {
		w.c.lost(w.conn)
		if x.token != nil {
			<-x.token.Done() // the connection is closed
			x.released = x.token.Released()
		}
	}
	return err
}

// recognized notes where a durable session was not there.
func (m *sessionLoad) recognized(c *client.Client, first bool) {
	if !first && !c.Connack().SessionPresent {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.wrong.note(&m.wrong.Forgotten, "%s came back, and its session was gone", c.ClientID())
	}
}

// read is a reader whose session is durable. He is away now and then, and finds what has come in
// his session.
func (m *sessionLoad) read(c *reconnectingClient, box, reader int, subscribed func()) {
	defer subscribed()
	l := m.load
	for first := true; l.consuming.Err() == nil; {
		conn, err := c.get(l.consuming)
		if err == nil {
			m.recognized(conn, first)
			if first || !conn.Connack().SessionPresent {
				filter := m.topic(box)
				if m.owed.toOne() {
					filter = "$share/trial/" + filter
				}
				err = conn.SubscribeTo(l.consuming, 2, filter)
			}
		}
		if err == nil {
			first = false
			subscribed()
			if m.stay(conn, reader) {
				_ = conn.Disconnect(nil) // it may have ended by itself
				l.pause(rand.N(awayTime))
				c.node++
			}
		}
		c.lost(conn)
		l.pause(retryTime)
	}
}

// stay takes messages for some time, or to the end once there are no new ones; false: the
// connection was lost before.
func (m *sessionLoad) stay(conn *client.Client, reader int) bool {
	stay, cancel := context.WithTimeout(m.load.consuming, rand.N(stayTime))
	defer cancel()
	for {
		p, err := conn.Receive(stay)
		switch {
		case err == nil:
			m.received(string(p.Payload), reader)
		case stay.Err() != nil:
			return true
		default:
			return false
		}
	}
}
