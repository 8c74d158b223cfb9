package session

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// Will is a will message. It owns its byte slices.
type Will struct {
	Topic, Payload []byte
	Props          []byte // MQTT 5.0 properties to forward, encoded without a length prefix
	QoS            byte
	Retain         bool
	// Expiry is the message expiry interval in seconds, counted from publication. It is valid only
	// if HasExpiry is set; a value of 0 then makes the will expire immediately.
	Expiry    uint32
	HasExpiry bool
	// Delay is the maximum time in seconds between the disconnect and publication (3.1.3.2.2).
	Delay uint32
	// Author is copied to message.Message.Author. It is stored here because the client's identity
	// may no longer be available when the will is published.
	Author string
	// Disconnect is set by the broker for a retained will. Reattach clears it.
	Disconnect message.DisconnectWindow

	// at is when the will is published, in Unix milliseconds, or noDeadline while the client is
	// connected.
	at int64
}

// newWill copies the will out of a CONNECT packet. A will is a new message that has not passed
// through any broker, so newWill removes any loop-detection path from its properties.
func newWill(w *mqtt.Will) *Will {
	b := make([]byte, 0, len(w.Topic)+len(w.Payload))
	b = append(append(b, w.Topic...), w.Payload...)
	n := len(w.Topic)
	props := w.Properties.AppendForward(nil)
	return &Will{
		Topic: b[:n:n], Payload: b[n:], Props: slices.Clip(message.AppendWithoutPath(props[:0], props)),
		QoS: w.QoS, Retain: w.Retain,
		Expiry: w.Properties.MessageExpiry, HasExpiry: w.Properties.Has.Contains(mqtt.PropMessageExpiry),
		Delay: willDelay(&w.Properties),
		at:    noDeadline,
	}
}

func willDelay(p *mqtt.Properties) uint32 {
	if p.Has.Contains(mqtt.PropWillDelay) {
		return p.WillDelay
	}
	return 0
}

// Message returns the will as a message. now is the publish time, and sender identifies the
// publisher (see SenderOf). The result is a borrowed message, but its bytes belong to the will, so
// it stays valid after the current event loop turn.
func (w *Will) Message(now int64, sender uint64) *message.Message {
	m := &message.Message{
		Topic: w.Topic, Props: w.Props, Payload: w.Payload, QoS: w.QoS, Retain: w.Retain, Sender: sender, Author: w.Author,
	}
	if w.HasExpiry {
		m.Expires = addSeconds(now, w.Expiry)
	}
	return m
}

// Will returns the client's will message, or nil. The caller may set its Disconnect field, and
// must not modify it otherwise except through SetWillAuthor.
func (s *Session) Will() *Will { return s.readRare().will }

// SetWillAuthor sets the Author of the will, if there is a will, and reports whether the value
// changed.
func (s *Session) SetWillAuthor(author string) bool {
	w := s.Will()
	if w == nil || w.Author == author {
		return false
	}
	w.Author = author
	return true
}

// HasWillOn reports whether the client has a will message with the given topic.
func (s *Session) HasWillOn(topic []byte) bool {
	w := s.Will()
	return w != nil && bytes.Equal(w.Topic, topic)
}

// takeWill removes and returns the will, or nil, so that it is published at most once.
func (s *Session) takeWill() *Will {
	w := s.Will()
	if w != nil {
		s.rare.will = nil
	}
	return w
}
