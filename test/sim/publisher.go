package sim

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// publishedMessage is a published message and its outcome: acknowledged, rejected, or unknown if it
// is neither.
type publishedMessage struct {
	by        *PlannedClient
	text      string
	topic     string
	qos       byte
	oversized bool // it exceeds max_message_size of a queue that stores its topic
	node      int  // node that received the latest attempt
	number    int
	attempts  []publishAttempt // never empty
	sent      time.Time        // time of the first attempt
	ended     time.Time        // when it was acknowledged, rejected or abandoned
	acked     bool
	rejected  bool // the latest attempt was answered with an error reason code
}

// publishAttempt is one PUBLISH packet of a message.
type publishAttempt struct {
	connection  int // number of the publisher's connection, starting at 1
	sent, ended time.Time
	// behindOversized is set if an oversized message was sent earlier on the same connection and
	// was still in flight.
	behindOversized bool
}

func (m *publishedMessage) lastAttempt() *publishAttempt { return &m.attempts[len(m.attempts)-1] }

func (m *publishedMessage) wasResent() bool { return len(m.attempts) > 1 }

// unackedPublish is a message that the broker has neither acknowledged nor rejected yet.
type unackedPublish struct {
	*publishedMessage
	packet   mqtt.Publish
	token    *client.Token // nil if it was not sent on this connection
	released bool          // its PUBREC has arrived
}

const (
	// pollInterval is the longest time that a publisher takes to notice a response or a closed
	// connection.
	pollInterval = 350 * time.Millisecond
	// retryPause is how long a client waits before it repeats a request that was rejected.
	retryPause = 300 * time.Millisecond
	// oversizedAttempts is the maximum number of times that an oversized message is sent. An MQTT
	// 3.1.1 publisher cannot detect that it will never be accepted.
	oversizedAttempts = 3
	// A surge is a period of fast publishing during a short link fault. surgePace is the time
	// between its messages, and surgeMargin is how long it continues after the fault.
	surgePace, surgeMargin = 40 * time.Millisecond, 500 * time.Millisecond
)

// publisherState is the state of a publisher across its connections. One goroutine owns it.
type publisherState struct {
	*PlannedClient
	w          *World
	conn       *client.Client
	node       int
	connection int // number of connections so far
	number     int // number of messages so far
	open       []*unackedPublish
}

// runPublisher runs a publisher until the publishing phase ends.
func (w *World) runPublisher(p *PlannedClient) {
	s := &publisherState{PlannedClient: p, w: w}
	for hadSession := false; w.publishCtx.Err() == nil; hadSession = p.Persistent {
		s.conn, s.node = w.dial(p, w.publishCtx, p.session(client.Options{}))
		if s.conn == nil {
			return
		}
		s.connection++
		if hadSession && !s.conn.Connack().SessionPresent {
			w.reportViolation(ruleSession, p.Name, "%s reconnects to %s, which has lost its session", p.Name, nameOf(s.node))
		}
		backlog := len(s.open)
		s.resendUnanswered()
		// A full queue closes an MQTT 3.1.1 connection. With a new burst for each reconnect, the
		// publisher would exceed its planned rate, and its backlog could never shrink.
		isBehind := p.V311 && p.Burst > 1 && backlog >= p.Burst
		for ; w.publishCtx.Err() == nil && s.conn.Err() == nil; isBehind = false {
			for i := 0; !isBehind && i < max(p.Burst, 1) && (p.Window == 0 || len(s.open) < p.Window); i++ {
				s.sendNext()
			}
			for left := s.choosePause(); left > 0 && s.conn.Err() == nil; left -= pollInterval {
				wait(w.publishCtx, min(left, pollInterval))
				s.collectAnswers()
			}
		}
		for w.publishCtx.Err() != nil && w.runCtx.Err() == nil && s.conn.Err() == nil && len(s.open) > 0 {
			wait(w.runCtx, 10*time.Millisecond)
			s.collectAnswers()
		}
		if w.publishCtx.Err() != nil {
			s.conn.Disconnect(nil)
			return
		}
		w.recordLostConnection(p, s.node, s.conn.Err())
		s.conn.Close()
		s.collectAnswers()
		if p.V311 && len(s.open) >= backlog {
			// In MQTT 3.1.1, a closed connection may mean that a publish was rejected. Back off
			// before reconnecting and resending it, unless the backlog is shrinking.
			wait(w.publishCtx, retryPause)
		}
	}
}

// choosePause returns the time until the next message.
func (s *publisherState) choosePause() time.Duration {
	pause, now := s.Interval, time.Since(s.w.epoch)
	for _, f := range s.w.plan.Faults {
		if s.Surges && f.affectsLinks() && f.For < 2*time.Second && now < f.At+f.For+surgeMargin {
			pause = min(pause, max(surgePace, f.At-now))
		}
	}
	return pause
}

// sendNext publishes a new message.
func (s *publisherState) sendNext() {
	s.number++
	m := &publishedMessage{by: s.PlannedClient, text: fmt.Sprint(s.Name, " ", s.number), topic: s.Topic, qos: s.QoS, number: s.number, sent: time.Now()}
	size := s.Size
	if s.OversizedEvery > 0 && s.number%s.OversizedEvery == 0 {
		m.oversized, size = true, oversizedPayload
	}
	payload := append([]byte(m.text+"\n"), bytes.Repeat([]byte{'.'}, size)...)
	one := &unackedPublish{publishedMessage: m, packet: mqtt.Publish{Topic: []byte(s.Topic), QoS: s.QoS, Payload: payload}}
	s.recordAttempt(m, s.open)
	one.token, _ = s.conn.Start(s.w.runCtx, &one.packet) // the connection reports the error
	s.open = append(s.open, one)
}

// resendUnanswered sends the unanswered messages again, in order [MQTT-4.4.0-1]. A publisher
// without a persistent session sends them as new packets.
func (s *publisherState) resendUnanswered() {
	for i, one := range s.open {
		if !one.released {
			s.recordAttempt(one.publishedMessage, s.open[:i])
		}
		if one.packet.PacketID == 0 || !s.Persistent {
			one.token, _ = s.conn.Start(s.w.runCtx, &one.packet)
		} else {
			one.token, _ = s.conn.Resume(s.w.runCtx, &one.packet, one.released)
		}
	}
}

// recordAttempt records that m is about to be sent. The last argument lists the unanswered messages
// that were sent before it.
func (s *publisherState) recordAttempt(m *publishedMessage, earlier []*unackedPublish) {
	behind := slices.ContainsFunc(earlier, func(one *unackedPublish) bool { return one.oversized })
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	s.w.messages[m.text], m.node = m, s.node
	m.attempts = append(m.attempts, publishAttempt{connection: s.connection, sent: time.Now(), behindOversized: behind})
}

// collectAnswers records the acknowledgements and rejections that have arrived. A message stays in
// s.open if it is still in flight or will be resent on the next connection.
func (s *publisherState) collectAnswers() {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	s.open = slices.DeleteFunc(s.open, func(one *unackedPublish) bool {
		err := net.ErrClosed
		if one.token != nil {
			select {
			case <-one.token.Done():
				err, one.released = one.token.Wait(s.w.runCtx), one.released || one.token.Released()
			default:
				return false
			}
		}
		if a := one.lastAttempt(); a.ended.IsZero() {
			a.ended = time.Now()
		}
		one.rejected = isRejection(err)
		resends := one.qos > 0 && (s.Persistent || s.Retries) && (!one.oversized || len(one.attempts) < oversizedAttempts)
		if err != nil && !one.rejected && resends {
			return false
		}
		// A QoS 2 message counts as acknowledged once its PUBREC has arrived, even if the
		// connection closes before PUBCOMP.
		one.ended, one.acked = time.Now(), (err == nil || one.released && !one.rejected) && one.qos > 0
		return true
	})
}

// isRejection reports whether err is a negative acknowledgement of a publish.
func isRejection(err error) bool { return errors.As(err, new(*client.PublishError)) }
