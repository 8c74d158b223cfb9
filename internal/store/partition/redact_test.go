package partition

import (
	"bytes"
	"testing"
)

// A redacted batch has the new payload and none of the old one, for any difference in length.
func TestRedactPayloads(t *testing.T) {
	const size = 17_000
	var b Batch
	b.Begin(nil, &Settings{}, 1)
	for _, payload := range [][]byte{bytes.Repeat([]byte{'S'}, size), []byte("other")} {
		if _, err := b.Add(&Message{Payload: payload}); err != nil {
			t.Fatal(err)
		}
	}
	command := b.Command()
	for n := size; n >= 0; n-- { // each round redacts the result of the previous one
		want := bytes.Repeat([]byte{'x'}, n)
		RedactPayloads(command, func(old []byte) []byte {
			if string(old) == "other" {
				return nil
			}
			return want
		})
		var first, second Message
		if MessageAt(command, 0, &first) != nil || MessageAt(command, 1, &second) != nil || !bytes.Equal(first.Payload, want) ||
			string(second.Payload) != "other" || bytes.Contains(command, []byte("SS")) {
			t.Fatalf("with %d bytes, the payloads have %d and %d bytes", n, len(first.Payload), len(second.Payload))
		}
	}
}
