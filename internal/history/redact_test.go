package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// A stored block with an erased message and one that expires stays readable.
func TestBlockWithPlaceholderAndExpiry(t *testing.T) {
	block := []byte{
		2, 6, 5, 0, 0, 0, 0, 0xff, 21, 20 << 2,
		flagNew | qosBits, 0, 0, 1, '$', 0, 0,
		flagNew | 1, 0, 1, 'c', 1, 'a', 5, 2, 0, 0, 0, 60, 1, 'x',
	}
	page, err := NewArchive(&memoryLog{blocks: []StoredBlock{{Time: 5, Data: block}}}).Find(t.Context(), &Query{Filter: "#", Until: 9, Limit: 9})
	if err != nil || len(page.List) != 1 {
		t.Fatalf("%+v, %v", page, err)
	}
	if m := page.List[0]; m.Index != 1 || m.Expires != 60_005 || len(m.Props) != 0 || string(m.Payload) != "x" {
		t.Errorf("%+v", m)
	}
}

// A redacted block is no longer than before. It lacks the deleted messages and has all others,
// nearly always at the same positions.
func TestRedactBlock(t *testing.T) {
	r, moved := rand.New(rand.NewPCG(7, 8)), 0
	const rounds = 1000
	for range rounds {
		var d blockDraft
		for i := range 1 + r.IntN(30) {
			name := fmt.Append(nil, []string{"secret/", "public/"}[r.IntN(2)], r.IntN(3))
			d.add(int64(10+i), "client", &message.Message{Topic: name, Payload: []byte(strings.Repeat(fmt.Sprint(r.Uint64()), r.IntN(4))), Expires: int64(r.IntN(2)) * 5000}, 1)
		}
		var log memoryLog
		log.store(100, &d)
		marks := []DeletionMark{{Filter: "secret/#", Until: 10 + r.Int64N(40)}}
		read := func(marks []DeletionMark) []PastMessage {
			page, err := NewArchive(&log).Find(t.Context(), &Query{Filter: "#", Until: 100, Limit: 99, Forgotten: marks})
			if err != nil {
				t.Fatal(err)
			}
			return page.List
		}
		want, block := read(marks), log.blocks[0].Data
		if redacted := RedactBlock(block, marks); redacted != nil {
			if len(redacted) > len(block) || RedactBlock(redacted, marks) != nil {
				t.Fatalf("%d bytes became %d, or a second redaction changes them", len(block), len(redacted))
			}
			log.blocks[0].Data = redacted
		}
		got := read(nil)
		if !slices.EqualFunc(got, want, func(a, b PastMessage) bool { return a.Index == b.Index }) {
			moved++
		}
		if !slices.EqualFunc(got, want, func(a, b PastMessage) bool { a.Index = b.Index; return fmt.Sprint(a) == fmt.Sprint(b) }) {
			t.Fatalf("%v, want %v", got, want)
		}
	}
	if moved > rounds/50 {
		t.Errorf("positions changed in %d of %d blocks", moved, rounds)
	}
}
