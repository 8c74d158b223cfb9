package retained

import "github.com/millrace-mq/millrace/internal/protocol/message"

// Reservation holds space in a [Store] for a message that will be stored later. The space counts
// against the store's limits. The zero value holds no space. A Reservation is not safe for
// concurrent use.
type Reservation struct {
	store           *Store
	messages, bytes int64
	unlimited       bool // the limits do not apply
}

// Reserve reserves the additional space that storing m would need, compared with the topic's
// current retained message. It returns [ErrFull] if that would exceed a limit. The caller must call
// [Reservation.Release].
func (s *Store) Reserve(m *message.Message) (Reservation, error) {
	held := Reservation{store: s}
	if len(m.Payload) == 0 {
		return held, nil
	}
	growth := s.Growth(m)
	messages, bytes := growth.Messages, max(0, growth.Bytes)
	if !s.addUsage(messages, bytes) {
		return held, ErrFull
	}
	held.messages, held.bytes = messages, bytes
	return held, nil
}

// Set is like [Store.Set] but uses the reserved space. The reservation must come from
// [Store.Reserve].
func (r *Reservation) Set(m *message.Message) error { return r.store.set(m, r) }

// Release frees any reserved space that Set has not used.
func (r *Reservation) Release() {
	if r.store != nil {
		r.store.addUsage(-r.messages, -r.bytes)
		*r = Reservation{}
	}
}
