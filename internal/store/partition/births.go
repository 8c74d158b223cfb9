package partition

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
)

// SyncMarker is the encoded user property retain=sync. It ends the properties of a captured message
// that was copied from the retained store. A publisher cannot forge it; see queues.RetainMarker.
const SyncMarker = "\x26\x00\x06retain\x00\x04sync"

// IsSynced reports whether m was copied from the retained store. Its offset then does not show
// which messages were published before it.
func (m *Message) IsSynced() bool {
	return m.Captured && bytes.HasSuffix(m.Props, []byte(SyncMarker))
}

// indexBirths records the Sparkplug B birth certificates among the newly stored messages of r, if
// Settings.BirthScope is set. b holds the encoded messages, starting with the first message of r.
//
// Certificates are indexed when they are stored, not when they are consumed. The index is therefore
// complete even if overflow, expiry or a purge removes messages before any consumer sees them.
func (m *Machine) indexBirths(r *offsetRun, b []byte, info *decodedBatchHeader) {
	// A batch for one group holds redriven messages, which are out of order.
	if m.settings.BirthScope == 0 || info.group != nil {
		return
	}
	eachBirth(b, r.count, func(position uint32, msg *Message) {
		if !msg.IsSynced() {
			m.births.Add(string(msg.Topic), msg.Payload, r.first+uint64(position), m.start-m.retired.count)
		}
	})
}

// eachBirth calls visit for those of the first count messages in b whose topic may be that of a
// birth certificate.
func eachBirth(b []byte, count uint32, visit func(position uint32, m *Message)) {
	var msg Message
	for position := range count {
		n, ok := msg.decode(b, 0)
		if !ok {
			return // the dispatcher reports the malformed message when it reads it
		}
		b = b[n:]
		if bytes.Contains(msg.Topic, []byte("BIRTH/")) {
			visit(position, &msg)
		}
	}
}

// Births returns the index of Sparkplug B birth certificates. The caller must not modify it.
func (m *Machine) Births() *births.Index { return &m.births }
