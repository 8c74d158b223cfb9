package queues

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// An entry that was never committed can have the index of one that a later leader refers to.
func TestReferenceResolvesOnlyInItsTerm(t *testing.T) {
	p := &Partition{set: &Set{caches: newCacheBudget(1 << 20)}}
	p.mu.used = 1
	var at partition.Reference
	receive := func(term uint64, payload string) {
		var b partition.Batch
		b.Begin(nil, &partition.Settings{}, 1)
		at = partition.Reference{Index: 7, At: len(b.Command())}
		if _, err := b.Add(&partition.Message{Topic: []byte("t"), Payload: []byte(payload), QoS: 1}); err != nil {
			t.Fatal(err)
		}
		p.Received(replog.Entry{Index: 7, Term: term, Commands: []replog.Command{{Data: b.Command()}}})
	}
	expect := func(term uint64, payload string) {
		t.Helper()
		a := messageFromLeader{term: term}
		p.resolveReference(&a, &wire.Decoder{Rest: appendReference(nil, &partition.Delivery{Reference: at})})
		if string(a.Message.Payload) != payload || a.isMissing != (payload == "") {
			t.Errorf("term %d finds %q (missing: %v), want %q", term, a.Message.Payload, a.isMissing, payload)
		}
	}
	receive(1, "old")
	expect(1, "old")
	expect(2, "")
	receive(2, "new")
	receive(1, "old")
	expect(2, "new")
	expect(1, "")
	at.Index++
	expect(2, "")
}
