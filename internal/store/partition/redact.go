package partition

import "encoding/binary"

// RedactPayloads replaces payloads in a batch in place, and reports whether it replaced any. It
// ignores other commands, and messages that have a topic or any optional field.
//
// The callback redact returns the new payload, or nil to keep the old one. The new payload must not
// be longer than the old one, and must not alias it. Each changed message is padded to its previous
// size with a zero-filled topic and properties. Because the sizes do not change, the batch has the
// same effect on a Machine as before.
func RedactPayloads(command []byte, redact func(payload []byte) []byte) (changed bool) {
	info, ok := parseBatch(command)
	if !ok {
		return false
	}
	b := command[info.begin:]
	for range info.count {
		var m Message
		n, ok := m.decode(b, info.time)
		if !ok {
			break
		}
		if flags, body, _, _ := frame(b); flags == 0 && (len(m.Topic) == 0 || m.Topic[0] == 0) {
			if payload := redact(m.Payload); payload != nil {
				padMessage(body, payload)
				changed = true
			}
		}
		b = b[n:]
	}
	return changed
}

// padMessage overwrites the message body so that it contains payload, preceded by a zero-filled
// topic and properties that keep the body's length unchanged.
func padMessage(body, payload []byte) {
	start := len(body) - len(payload)
	clear(body[:start])
	copy(body[start:], payload)
	// The length of the properties is a uvarint, so padding with properties cannot reach every
	// total size. In those cases, a one-byte topic makes up the difference.
	var length [binary.MaxVarintLen64]byte
	for topic := range 2 {
		for size := 1; size <= min(len(length), start-1-topic); size++ {
			if binary.PutUvarint(length[:], uint64(start-1-topic-size)) == size {
				body[0] = byte(topic)
				copy(body[1:], length[:size])
				return
			}
		}
	}
}
