package session

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
)

// MaxListed is the number of queued messages, counted from the oldest, that Waiting and Cancel
// consider. It limits how long they keep a long session locked.
const MaxListed = 10_000

// WaitingMessage is a message that the client has not acknowledged.
type WaitingMessage struct {
	SnapshotMessage
	// Name identifies the message within its session. Without a Journal, equal messages have the
	// same name.
	Name string
}

func (e *outboundMessage) name() string { return fmt.Sprintf("%d-%08x", e.number, e.checksum()) }

// Waiting returns the messages in flight, and then the queued ones, under the rules of Snapshot.
func (s *Session) Waiting() (list []WaitingMessage) {
	all := s.SnapshotFront(MaxListed)
	for _, m := range slices.Concat(all.Inflight, all.Waiting) {
		if m.Message != nil {
			e := outboundMessage{m: m.Message, number: m.Number}
			list = append(list, WaitingMessage{m, e.name()})
		}
	}
	return list
}

// Cancel drops the oldest queued message with the given WaitingMessage.Name, and reports whether
// there is one. If the client is connected, the caller must then call Next.
func (s *Session) Cancel(name string) bool {
	if !s.HasQueued() {
		return false
	}
	left := MaxListed
	return 0 < s.filterQueue(drop.SessionPurged, func(*segment) bool { return left > 0 }, func(e *outboundMessage) bool {
		if left--; left < 0 || e.name() != name {
			return true
		}
		left = 0
		return false
	})
}
