package sim

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// clientsHost is where all clients live. Nothing goes wrong between it and the nodes.
var clientsHost = netip.AddrFrom4([4]byte{127, 0, 2, 1})

// publishedMessage is one that somebody published.
type publishedMessage struct {
	by         *PlannedClient
	text       string
	topic      string
	qos        byte
	node       int
	connection int // of the publisher, counted
	number     int
	sent       time.Time
	ended      time.Time // it was answered, or its connection ended
	acked      bool
	again      bool // it was sent on more than one connection
}

// subscriberConnection is a connection of somebody who reads.
type subscriberConnection struct {
	who    *PlannedClient
	node   int
	since  time.Time // the subscription is acknowledged; zero: it never was
	until  time.Time // the connection ended
	got    []*publishedMessage
	status []string // of friends
}

// live has a person do what it does until everybody goes home.
func (w *World) live(p *PlannedClient) {
	switch p.Role {
	case publisher:
		w.publish(p)
	case writer:
		w.write(p)
	case friend:
		w.befriend(p)
	default:
		w.read(p)
	}
}

// unackedPublish is a message whose publisher has no answer yet.
type unackedPublish struct {
	*publishedMessage
	packet   mqtt.Publish
	token    *client.Token // nil: it was not sent on this connection
	released bool          // its PUBREC has come
}

// attention is how soon a publisher that says little notices an answer, or that its connection has
// ended.
const attention = 350 * time.Millisecond

func (w *World) publish(p *PlannedClient) {
	var open []*unackedPublish
	number, had := 0, false
	for connection := 1; w.talk.Err() == nil; connection++ {
		c, node := w.dial(p, w.talk, p.session(client.Options{}))
		if c == nil {
			return
		}
		if had && !c.Connack().SessionPresent {
			w.wrong(ruleSession, p.Name, "%s comes back to %s, which does not know its session", p.Name, nameOf(node))
		}
		had = p.Kept
		open = w.unanswered(open)
		for _, one := range open { // [MQTT-4.4.0-1]
			// a connection that ends at once gives no token, and what was released stays so
			one.released = one.released || one.token != nil && one.token.Released()
			one.node, one.again = node, true
			if one.packet.PacketID == 0 && one.qos > 0 { // it was not sent
				one.token, _ = c.Start(w.life, &one.packet)
				continue
			}
			one.token, _ = c.Resume(w.life, &one.packet, one.released)
		}
		for w.talk.Err() == nil && c.Err() == nil {
			number++
			m := &publishedMessage{by: p, text: fmt.Sprint(p.Name, " ", number), topic: p.Topic, qos: p.QoS, node: node, connection: connection, number: number, sent: time.Now()}
			w.mu.Lock()
			w.messages[m.text] = m
			w.mu.Unlock()
			payload := append([]byte(m.text+"\n"), bytes.Repeat([]byte{'.'}, p.Size)...)
			one := &unackedPublish{publishedMessage: m, packet: mqtt.Publish{Topic: []byte(p.Topic), QoS: p.QoS, Payload: payload}}
			one.token, _ = c.Start(w.life, &one.packet) // the connection says what is wrong
			open = append(w.unanswered(open), one)
			wait(w.talk, min(p.Pace, attention))
			for left := p.Pace - attention; left > 0 && c.Err() == nil; left -= attention {
				open = w.unanswered(open)
				wait(w.talk, min(left, attention))
			}
		}
		for w.talk.Err() != nil && w.life.Err() == nil && c.Err() == nil && len(open) > 0 {
			wait(w.life, 10*time.Millisecond)
			open = w.unanswered(open)
		}
		if w.talk.Err() != nil {
			c.Disconnect(nil)
			return
		}
		w.say(p.Name, "%s loses its connection to %s: %v", p.Name, nameOf(node), c.Err())
		c.Close()
		open = w.unanswered(open)
	}
}

// unanswered notes what was answered, and gives the rest: nothing of what ended with its
// connection, where the session did too.
func (w *World) unanswered(open []*unackedPublish) []*unackedPublish {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(open, func(one *unackedPublish) bool {
		var err error
		if one.token == nil {
			err = net.ErrClosed
		} else {
			select {
			case <-one.token.Done():
				err = one.token.Wait(w.life)
			default:
				return false
			}
		}
		if err != nil && one.by.Kept {
			return false
		}
		one.ended, one.acked = time.Now(), err == nil && one.qos > 0
		return true
	})
}

// session lays into o whether a session is to outlive its connection.
func (p *PlannedClient) session(o client.Options) client.Options {
	o.CleanStart = !p.Kept
	if p.Kept {
		o.Properties.Has = o.Properties.Has.With(mqtt.PropSessionExpiry)
		o.Properties.SessionExpiry = 24 * 60 * 60
	}
	return o
}

// read has somebody who subscribes come and go.
func (w *World) read(p *PlannedClient) {
	session, had := client.NewSession(), false
	for w.life.Err() == nil {
		c, node := w.dial(p, w.life, p.session(client.Options{Session: session}))
		if c == nil {
			return
		}
		if had && !c.Connack().SessionPresent {
			w.wrong(ruleSession, p.Name, "%s comes back to %s, which does not know its session", p.Name, nameOf(node))
		}
		v := &subscriberConnection{who: p, node: node}
		w.mu.Lock()
		w.visits = append(w.visits, v)
		w.mu.Unlock()
		if had = c.Connack().SessionPresent || c.SubscribeTo(w.life, p.QoS, p.Topic) == nil; had {
			w.mu.Lock()
			v.since = time.Now()
			w.mu.Unlock()
			had = p.Kept
			w.hear(c, v)
		}
		w.part(c, v)
		wait(w.life, p.Away)
	}
}

// stay ends when somebody leaves by its habits; while all is to come to rest nobody does.
func (w *World) stay(p *PlannedClient) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(w.life)
	if p.Stay > 0 {
		time.AfterFunc(p.Stay, func() {
			if time.Since(w.story.began) < calm+w.plan.Length {
				cancel()
			}
		})
	}
	return ctx, cancel
}

// hear takes messages until the client leaves or the connection ends.
func (w *World) hear(c *client.Client, v *subscriberConnection) {
	ctx, cancel := w.stay(v.who)
	defer cancel()
	for {
		m, err := c.Receive(ctx)
		if err != nil {
			return
		}
		text, _, _ := strings.Cut(string(m.Payload), "\n")
		w.mu.Lock()
		if known := w.messages[text]; known != nil {
			v.got = append(v.got, known)
		} else if !m.Retain || v.who.Topic == "kept/#" {
			v.status = append(v.status, text)
		}
		w.mu.Unlock()
	}
}

// part ends a visit.
func (w *World) part(c *client.Client, v *subscriberConnection) {
	w.mu.Lock()
	v.until = time.Now()
	w.mu.Unlock()
	switch err := c.Err(); {
	case err != nil:
		w.say(v.who.Name, "%s loses its connection to %s: %v", v.who.Name, nameOf(v.node), err)
		c.Close()
	case v.who.Rude:
		w.say(v.who.Name, "%s vanishes", v.who.Name)
		c.Close()
	default:
		w.say(v.who.Name, "%s leaves", v.who.Name)
		c.Disconnect(nil)
	}
}

// retainedWrite is what somebody wanted to be retained; "" is nothing.
type retainedWrite struct {
	topic, value string
	ended        time.Time
	acked        bool
}

// write has somebody change a few retained messages, one after the other.
func (w *World) write(p *PlannedClient) {
	until := w.talk
	if p.Stay > 0 {
		ctx, cancel := context.WithTimeout(w.talk, p.Stay)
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
			one := &retainedWrite{topic: fmt.Sprint(p.Topic, "/", number%3), value: fmt.Sprint(p.Name, " says ", number)}
			if number%7 == 0 {
				one.value = ""
			}
			w.mu.Lock()
			w.writes = append(w.writes, one)
			w.mu.Unlock()
			err := c.Publish(w.life, &mqtt.Publish{Topic: []byte(one.topic), QoS: p.QoS, Retain: true, Payload: []byte(one.value)})
			w.mu.Lock()
			one.ended, one.acked = time.Now(), err == nil
			w.mu.Unlock()
			if err != nil {
				w.say(p.Name, "%s loses its connection to %s: %v", p.Name, nameOf(node), err)
				break
			}
			w.say(p.Name, "%s has set %s to %q at %s", p.Name, one.topic, one.value, nameOf(node))
			wait(until, p.Pace)
		}
		c.Close()
	}
}

// presenceConnection is a connection of a friend.
type presenceConnection struct {
	who    *PlannedClient
	number int
	node   int
	said   bool      // that it is here was acknowledged
	until  time.Time // it ended
	rude   bool      // by the friend, without a word
	lost   bool      // by its node, or with it
}

func (s *presenceConnection) here() string { return fmt.Sprint(s.who.Name, " is here ", s.number) }
func (s *presenceConnection) gone() string { return fmt.Sprint(s.who.Name, " is gone ", s.number) }

// befriend has somebody say that it is there, and leave a will that says that it is not.
func (w *World) befriend(p *PlannedClient) {
	for s := new(presenceConnection); w.life.Err() == nil; {
		// An attempt that was given up may have been accepted, and have its own will published.
		c, node := w.dialEach(p, w.life, func() client.Options {
			s = &presenceConnection{who: p, number: s.number + 1}
			return p.session(client.Options{Will: &mqtt.Will{QoS: p.QoS, Retain: true, Topic: []byte(p.Topic), Payload: []byte(s.gone())}})
		})
		if c == nil {
			return
		}
		s.node = node
		w.mu.Lock()
		w.statuses = append(w.statuses, s)
		w.mu.Unlock()
		if c.Publish(w.life, &mqtt.Publish{Topic: []byte(p.Topic), QoS: 1, Retain: true, Payload: []byte(s.here())}) == nil {
			w.mu.Lock()
			s.said = true
			w.mu.Unlock()
			ctx, cancel := w.stay(p)
			select {
			case <-c.Done():
			case <-ctx.Done():
			}
			cancel()
		}
		w.mu.Lock()
		s.until, s.rude, s.lost = time.Now(), c.Err() == nil && p.Rude, c.Err() != nil
		w.mu.Unlock()
		w.part(c, &subscriberConnection{who: p, node: node})
		wait(w.life, p.Away)
	}
}
