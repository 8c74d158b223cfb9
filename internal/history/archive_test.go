package history

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// memoryLog is an in-memory BlockLog that counts its reads.
type memoryLog struct {
	blocks []StoredBlock
	read   int
	first  uint64 // offset of the oldest block that retention has kept
	// largestRead is the size in bytes of the largest result of Read.
	largestRead uint64
}

func (l *memoryLog) From(time int64) uint64 {
	i := slices.IndexFunc(l.blocks, func(b StoredBlock) bool { return b.Time >= time })
	if i < 0 {
		return uint64(len(l.blocks))
	}
	return max(l.first, uint64(i))
}

func (l *memoryLog) Read(from, to uint64) (list []StoredBlock, err error) {
	l.largestRead = max(l.largestRead, l.BytesBetween(from, to))
	for _, b := range l.blocks[from:to] {
		if b.Data != nil && b.Offset >= l.first { // nil data marks a deleted block
			l.read++
			list = append(list, b)
		}
	}
	return list, nil
}

func (l *memoryLog) BytesBetween(from, to uint64) (bytes uint64) {
	for _, b := range l.blocks[from:to] {
		bytes += uint64(len(b.Data))
	}
	return bytes
}

// store encodes a draft and appends it to the log at the time now.
func (l *memoryLog) store(now int64, d *blockDraft) {
	l.blocks = append(l.blocks, StoredBlock{Offset: uint64(len(l.blocks)), Time: now, Data: d.encode(0)})
}

// Paged queries return the same ordered results as a brute-force scan, even if blocks from several
// event loops overlap, are stored late or are partly missing.
func TestFindMatchesBruteForceScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	names := []string{"a", "a/b", "a/b/c", "a/c", "/x", "b//c", "b/1/temp", "b/2/temp"}
	filters := []string{"#", "a", "a/#", "a/b/#", "a/+", "+/b", "b/+/temp", "/x", "/#", "b//c", "none/#", "a/b/c"}
	var log memoryLog
	var all []PastMessage
	now := int64(1000)
	for range 300 {
		var d blockDraft
		first := now
		for i := range 1 + r.IntN(20) {
			first += r.Int64N(200)
			m := &message.Message{Topic: []byte(names[r.IntN(len(names))]), Payload: []byte(fmt.Sprint(len(all))), QoS: uint8(r.IntN(3)), Retain: r.IntN(4) == 0}
			d.add(first, "c", m, -1)
			all = append(all, PastMessage{MessagePosition: MessagePosition{first, uint64(len(log.blocks)), i}, Client: "c", Topic: string(m.Topic), Payload: m.Payload, QoS: m.QoS, Retain: m.Retain, Receivers: -1})
		}
		log.store(max(first+r.Int64N(5000), log.stored()), &d)
		now += r.Int64N(3000)
	}
	log.blocks[7].Data = nil
	all = slices.DeleteFunc(all, func(m PastMessage) bool { return m.Block == 7 })
	archive := NewArchive(&log)
	for range 150 {
		q := Query{Filter: filters[r.IntN(len(filters))], Since: r.Int64N(now), Newest: r.IntN(2) == 0, Retained: r.IntN(3) == 0, Limit: 1 + r.IntN(300)}
		q.Until = q.Since + r.Int64N(now)
		order := (&pageBuilder{q: &q}).order
		var want, got []PastMessage
		for _, m := range all {
			if m.Time >= q.Since && m.Time < q.Until && (m.Retain || !q.Retained) && topic.Match([]byte(q.Filter), []byte(m.Topic)) {
				want = append(want, m)
			}
		}
		slices.SortFunc(want, func(x, y PastMessage) int { return order(x.MessagePosition, y.MessagePosition) })
		for more := true; more; {
			found, err := archive.Find(t.Context(), &q)
			if err != nil {
				t.Fatal(err)
			}
			if got, more = append(got, found.List...), found.More; more {
				q.After = got[len(got)-1].MessagePosition
			}
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			i := 0
			for i < min(len(got), len(want)) && got[i].MessagePosition == want[i].MessagePosition {
				i++
			}
			t.Fatalf("%+v: %d messages, want %d; they differ from the %dth on, %v, %v", q, len(got), len(want), i, got[i:min(i+2, len(got))], want[i:min(i+2, len(want))])
		}
	}
}

func (l *memoryLog) stored() int64 {
	if len(l.blocks) == 0 {
		return 0
	}
	return l.blocks[len(l.blocks)-1].Time
}

// Finding one topic among a thousand skips blocks that lack it, and finding the last message skips
// earlier blocks.
func TestFindSkipsIrrelevantBlocks(t *testing.T) {
	var log memoryLog
	for i := range 1000 {
		var d blockDraft
		for k := range 50 {
			d.add(int64(1000*i), "c", &message.Message{Topic: fmt.Appendf(nil, "site/%d/temperature", (50*i+k)%1000), Payload: []byte("21.5")}, -1)
		}
		log.store(int64(1000*i+999), &d)
	}
	archive := NewArchive(&log)
	q := Query{Filter: "site/7/temperature", Until: 1 << 40, Limit: 1, Newest: true}
	found, err := archive.Find(t.Context(), &q)
	if err != nil || len(found.List) != 1 || log.read > 3*stride {
		t.Fatalf("the last one: %v, %v, by %d blocks", found, err, log.read)
	}
	q.Limit = 1000
	if found, err = archive.Find(t.Context(), &q); err != nil || len(found.List) != 50 {
		t.Fatalf("all: %d messages, %v", len(found.List), err)
	}
	log.read = 0
	if found, err = archive.Find(t.Context(), &q); err != nil || len(found.List) != 50 || log.read > 150 {
		t.Errorf("once more: %d messages, %v, by %d blocks", len(found.List), err, log.read)
	}
}

// The header cache follows retention: it evicts the headers of deleted blocks, and only those.
func TestHeaderCacheEvictsDeletedBlocks(t *testing.T) {
	const kept = 100
	var log memoryLog
	archive := NewArchive(&log)
	find := func() {
		if _, err := archive.Find(t.Context(), &Query{Filter: "other", Until: 1 << 40, Limit: 1}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 10 * kept {
		var d blockDraft
		d.add(int64(i), "c", &message.Message{Topic: []byte("a")}, -1)
		log.store(int64(i), &d)
		log.first = uint64(max(0, len(log.blocks)-kept))
		find()
	}
	if n := len(archive.mu.heads); n > 2*kept {
		t.Errorf("%d headers are cached for %d blocks", n, kept)
	}
	want := 0
	for _, x := range archive.mu.heads {
		want += x.size()
	}
	if archive.mu.bytes != want {
		t.Errorf("the cache counts %d bytes, want %d", archive.mu.bytes, want)
	}
	log.read = 0
	if find(); log.read > 0 {
		t.Errorf("a repeated query read %d blocks, want 0", log.read)
	}
}

// Decoding an invalid block returns an error and never panics.
func FuzzBlock(f *testing.F) {
	var d blockDraft
	d.add(5, "c", &message.Message{Topic: []byte("a/b"), Payload: []byte(strings.Repeat("x", 100)), Retain: true}, -1)
	f.Add(d.encode(0))
	f.Fuzz(func(t *testing.T, b []byte) {
		h, messages, err := decodeHead(b)
		if err != nil {
			return
		}
		h.keys.mayMatch("a/b")
		if n := 0; h.each(messages, func(i int, _ int64, _ *blockEntry) { n = cmp.Or(i, n) }) == nil && n > len(b)*1000 {
			t.Error("more messages than there can be")
		}
	})
}
