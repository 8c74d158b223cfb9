package session

import (
	"fmt"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// newStoredMessage returns a message whose payload is its journal number.
func newStoredMessage(number uint64, qos byte, id uint16) SnapshotMessage {
	return SnapshotMessage{Number: number, QoS: qos, PacketID: id, Message: &message.Message{Topic: []byte("t"), Payload: fmt.Append(nil, number), QoS: qos}}
}

func observeMessage(number uint64, stage DeliveryStage) ObservedDelivery {
	return ObservedDelivery{number, (&outboundMessage{m: newStoredMessage(number, 1, 0).Message}).checksum(), stage}
}

// reattachStored restores a session with a window of two messages, and reattaches a connection.
func reattachStored(stored []SnapshotMessage, seen ...ObservedDelivery) (*Session, error) {
	limits, n := DefaultLimits(), &Snapshot{Expiry: 60}
	limits.MaxInflight = 2
	for _, m := range stored {
		if m.PacketID == 0 {
			n.Waiting = append(n.Waiting, m)
		} else {
			n.Inflight = append(n.Inflight, m)
		}
	}
	s := new(New(&limits, "c"))
	s.Restore(1, n)
	_, err := s.Reattach(1, connect5(false, sessionExpiry(60)), &ConnectionState{Deliveries: seen})
	return s, err
}

func expectSent(t *testing.T, s *Session, want ...string) {
	t.Helper()
	var got []string
	for d, m, ok := s.Next(1); ok; d, m, ok = s.Next(1) {
		switch {
		case m == nil:
			got = append(got, fmt.Sprint("PUBREL ", d.PacketID))
		case d.Dup:
			got = append(got, fmt.Sprintf("%s again as %d", m.Payload, d.PacketID))
		default:
			got = append(got, fmt.Sprintf("%s as %d", m.Payload, d.PacketID))
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("sent %q, want %q", got, want)
	}
}

// [MQTT-4.4.0-1]
func TestReattachSendsOnlyUnseenPackets(t *testing.T) {
	released := SnapshotMessage{Number: 7, QoS: 2, PacketID: 1, Released: true}
	for name, c := range map[string]struct {
		stored SnapshotMessage
		seen   ObservedDelivery
		load   int
		want   []string
	}{
		"QoS 1, not seen":              {newStoredMessage(7, 1, 1), ObservedDelivery{}, 1, []string{"7 as 1"}},
		"QoS 1, open":                  {newStoredMessage(7, 1, 1), observeMessage(7, OpenQoS1), 1, nil},
		"QoS 1, open and queued":       {newStoredMessage(7, 1, 0), observeMessage(7, OpenQoS1), 1, nil},
		"QoS 1, acknowledged":          {newStoredMessage(7, 1, 1), observeMessage(7, Completed), 0, nil},
		"QoS 1, reused journal number": {newStoredMessage(7, 1, 1), ObservedDelivery{7, 1, Completed}, 1, []string{"7 as 1"}},
		"QoS 2, not seen":              {newStoredMessage(7, 2, 1), ObservedDelivery{Stage: Completed}, 1, []string{"7 as 1"}},
		"QoS 2, open":                  {newStoredMessage(7, 2, 1), ObservedDelivery{Stage: OpenQoS2}, 1, nil},
		"PUBREL not seen":              {released, ObservedDelivery{}, 1, []string{"PUBREL 1"}},
		"PUBCOMP not stored":           {released, ObservedDelivery{Stage: Completed}, 0, nil},
		"identifier reused at QoS 1":   {released, observeMessage(8, OpenQoS1), 0, nil},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := reattachStored([]SnapshotMessage{c.stored}, c.seen)
			if err != nil || s.Load() != c.load {
				t.Fatalf("%d messages, error %v", s.Load(), err)
			}
			expectSent(t, s, c.want...)
		})
	}
}

func TestLatePubackSettlesNoOtherMessage(t *testing.T) {
	s, err := reattachStored([]SnapshotMessage{newStoredMessage(7, 1, 1), newStoredMessage(8, 1, 0)}, observeMessage(9, OpenQoS1))
	if err != nil {
		t.Fatal(err)
	}
	expectSent(t, s, "7 as 2") // the unknown message occupies the other half of the window
	if done, _ := s.Puback(1, mqtt.Success); !done.Done || s.Load() != 2 {
		t.Errorf("done: %v; %d messages remain, want 2", done.Done, s.Load())
	}
	expectSent(t, s, "8 as 3")
	s.Close(1, Lost)
	s.Connect(1, connect5(false, sessionExpiry(60)), true)
	expectSent(t, s, "7 again as 2", "8 again as 3")
}

func TestReattachRefusesConflictingIdentifiers(t *testing.T) {
	for qos, stage := range map[byte]DeliveryStage{1: OpenQoS2, 2: OpenQoS1} {
		s, err := reattachStored([]SnapshotMessage{newStoredMessage(7, qos, 1)}, ObservedDelivery{Stage: stage})
		if err != errDeliveryConflict || s.state != offline || s.Load() != 1 {
			t.Errorf("QoS %d: error %v, state %v, %d messages", qos, err, s.state, s.Load())
		}
	}
}
