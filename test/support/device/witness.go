package device

import (
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

// Witness is a Device that records the messages it receives and fails its test on errors. The
// device's lock guards the fields of Witness.
type Witness struct {
	*Device
	t        testing.TB
	Got      []string          // received messages as "topic payload", without QoS 2 duplicates
	Retained map[string]string // payloads of retained messages, by topic
	Dups     int               // number of messages received with the DUP flag
	Mute     bool              // if set, messages are not acknowledged
}

// NewWitness returns a Witness whose connection is closed when the test ends.
func NewWitness(t testing.TB, id string) *Witness {
	w := &Witness{Device: New(id), t: t, Retained: map[string]string{}}
	w.Message = w.recordMessage
	t.Cleanup(w.Drop)
	return w
}

func (w *Witness) recordMessage(m *mqtt.Publish, again bool) Answer {
	if m.Dup {
		w.Dups++
	}
	if m.Retain {
		w.Retained[string(m.Topic)] = string(m.Payload)
	} else if !again {
		w.Got = append(w.Got, string(m.Topic)+" "+string(m.Payload))
	}
	return Answer{Never: w.Mute}
}

// MustConnect connects to a running node. The argument named present is the expected Session
// Present flag of the CONNACK. The test fails if the flag differs.
func (w *Witness) MustConnect(addr string, clean, present bool) {
	w.t.Helper()
	if err := w.Connect(addr, clean); err != nil {
		w.t.Fatal(err)
	}
	if w.Present != present {
		w.t.Fatalf("%s: session present %v, want %v", w.ID, w.Present, present)
	}
}

// Post publishes a message, or queues it for the next connection. If done is not nil, it is called
// with the device's lock held when the final acknowledgement arrives.
func (w *Witness) Post(topic, payload string, qos byte, retain bool, done func()) {
	m := &mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: qos, Retain: retain}
	if done == nil {
		w.Send(m, nil, nil)
		return
	}
	w.Send(m, nil, func(a *mqtt.Ack) {
		// A PUBCOMP with Packet Identifier not found (0x92) is not an error when a session recovers
		// from a lost connection (section 3.7.2.1).
		if a.Code.IsError() && (a.Type != mqtt.PUBCOMP || a.Code != mqtt.PacketIdentifierNotFound) {
			w.t.Errorf("%s: %v: %v", w.ID, a.Type, a.Code)
		} else if a.Type != mqtt.PUBREC {
			done()
		}
	})
}

// MustAwaitAcks waits until every sent message is acknowledged, or fails the test.
func (w *Witness) MustAwaitAcks() {
	w.t.Helper()
	if err := w.AwaitAcks(); err != nil {
		w.t.Fatal(err)
	}
}

// MustSubscribe subscribes to a filter, or fails the test.
func (w *Witness) MustSubscribe(filter string, qos byte) {
	w.t.Helper()
	if err := w.Subscribe(filter, qos); err != nil {
		w.t.Fatal(err)
	}
}

// MustUnsubscribe removes the subscription to a filter, or fails the test.
func (w *Witness) MustUnsubscribe(filter string) {
	w.t.Helper()
	if err := w.Unsubscribe(filter); err != nil {
		w.t.Fatal(err)
	}
}

// MustGet waits until Got contains text, or fails the test.
func (w *Witness) MustGet(text string) {
	w.t.Helper()
	from := 0
	err := w.Await(func() bool {
		for ; from < len(w.Got); from++ {
			if w.Got[from] == text {
				return true
			}
		}
		return false
	})
	if err != nil {
		w.t.Fatalf("%q was not received: %v", text, err)
	}
}
