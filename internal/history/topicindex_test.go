package history

import (
	"cmp"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// storeMessages stores a block with one message for each pair of topic and payload.
func (l *memoryLog) storeMessages(now int64, pairs ...string) {
	var d blockDraft
	for i := 0; i < len(pairs); i += 2 {
		d.add(now, "c", &message.Message{Topic: []byte(pairs[i]), Payload: []byte(pairs[i+1])}, -1)
	}
	l.store(now, &d)
}

// formatTree returns a page as one line, with topic=payload for each branch and +n for the number
// of topics below it.
func formatTree(t *testing.T, x *TopicIndex, q TopicTreeQuery) string {
	t.Helper()
	tree, err := x.Tree(t.Context(), &q)
	for ; err == nil && tree.Unread > 0; tree, err = x.Tree(t.Context(), &q) {
	}
	if err != nil {
		t.Fatal(err)
	}
	var words []string
	for _, b := range tree.Branches {
		word := b.Topic
		if b.Last != nil {
			word += "=" + string(b.Last.Payload)
		}
		if b.Below > 0 {
			word += fmt.Sprint("+", b.Below)
		}
		words = append(words, word)
	}
	if tree.More {
		words = append(words, "...")
	}
	return strings.Join(words, " ")
}

// At any point in time, Tree returns the same last message for each topic as Find. This holds even
// if blocks overlap or are stored late, topics have no messages for several runs, and the log keeps
// growing.
func TestTreeAgreesWithFind(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	var log memoryLog
	x, archive, now := NewTopicIndex(&log), NewArchive(&log), int64(1000)
	forgotten := []DeletionMark{{Filter: "t/2", Until: 500_000}}
	for n := range 3*runLength + 100 {
		var d blockDraft
		at := now
		for i := range 1 + r.IntN(4) {
			at += r.Int64N(3) * 100
			// t/0 has half of the messages, t/1 a quarter, and so on
			name := fmt.Appendf(nil, "t/%x", min(11, bits.TrailingZeros32(r.Uint32())))
			d.add(at, "c", &message.Message{Topic: name, Payload: fmt.Append(nil, n, ".", i)}, -1)
		}
		log.store(max(at+r.Int64N(20_000), log.stored()), &d)
		if now += r.Int64N(6) * 100; n%20 != 0 {
			continue
		}
		border := log.blocks[r.IntN(n+1)/runLength*runLength].Time
		for _, until := range []int64{now, r.Int64N(now), max(1, border-r.Int64N(25_000))} {
			tree, err := x.Tree(t.Context(), &TopicTreeQuery{Until: until, Limit: 100, Forgotten: forgotten})
			if err != nil || n > 0 && len(tree.Branches) == 0 {
				t.Fatal(tree, err)
			}
			for _, b := range tree.Branches {
				found, err := archive.Find(t.Context(), &Query{Filter: b.Topic, Until: until, Newest: true, Limit: 1, Forgotten: forgotten})
				if err != nil || (b.Last == nil) != (len(found.List) == 0) || b.Last != nil && fmt.Sprint(*b.Last) != fmt.Sprint(found.List[0]) {
					t.Fatalf("%d blocks, %s before %d: %v, want %v (%v)", n+1, b.Topic, until, b.Last, found.List, err)
				}
			}
		}
	}
}

func TestTreeLevels(t *testing.T) {
	var log memoryLog
	log.storeMessages(10, "a", "1", "a/b", "2", "a-b", "3", "a/b/Cd", "4", "/x", "5", "$aws/y", "6")
	log.storeMessages(20, "a/b", "7", "a/e/f", "8")
	x := NewTopicIndex(&log)
	for want, q := range map[string]TopicTreeQuery{
		"/x=5 $aws/y=6 a=1 a/b=7 a/b/Cd=4 a/e/f=8 a-b=3": {},
		"/x=5 $aws/y=6 a=1 a/b=2 a/b/Cd=4 a/e/f a-b=3":   {Until: 20},
		"+1 $aws+1 a=1+3 a-b=3":                          {Depth: 1},
		"a/b=7+1 a/e+1":                                  {Under: "a/", Depth: 1},
		"+1 ...":                                         {Depth: 1, Limit: 1},
		"$aws+1 ...":                                     {Depth: 1, Limit: 1, After: new("")},
		"a/b/Cd=4":                                       {Contains: "b/cD"},
		"a=1 a/b=7":                                      {Names: []string{"a/b", "none", "a"}},
		"a/b a/e/f":                                      {Under: "a/", Until: 20, Forgotten: []DeletionMark{{Filter: "a/#", Until: 15}}},
	} {
		q.Until, q.Limit = cmp.Or(q.Until, 100), cmp.Or(q.Limit, 100)
		if got := formatTree(t, x, q); got != want {
			t.Errorf("%+v: %s, want %s", q, got, want)
		}
	}
}

// Once the log is indexed, a query reads at most one run, regardless of the age of a topic's last
// message. Indexing that timed out resumes without rereading blocks.
func TestTreeReadsAtMostOneRun(t *testing.T) {
	var log memoryLog
	log.storeMessages(1, "rare", "once")
	for i := range 4 * runLength {
		log.storeMessages(int64(1000*(i+1)), "often", fmt.Sprint(i+1))
	}
	x := NewTopicIndex(&log)
	x.updateTimeout = 0
	if tree, err := x.Tree(t.Context(), &TopicTreeQuery{Until: 1, Limit: 1}); err != nil || tree.Unread < 0.9 {
		t.Errorf("without patience: %+v, %v", tree, err)
	}
	if got := formatTree(t, x, TopicTreeQuery{Until: 1 << 40, Limit: 9}); got != "often=4096 rare=once" || log.read > len(log.blocks)+2*stride+3*summaryReach {
		t.Errorf("at first: %s, by %d blocks", got, log.read)
	}
	log.read = 0
	if got := formatTree(t, x, TopicTreeQuery{Until: 3000_500, Limit: 9}); got != "often=3000 rare=once" || log.read > 4*stride {
		t.Errorf("then: %s, by %d blocks", got, log.read)
	}
}

// An unbounded number of topics evicts the oldest from the index, and the page reports this. Large
// payloads are omitted from a full page.
func TestTreeIsBounded(t *testing.T) {
	var log memoryLog
	for i := range 1000 {
		log.storeMessages(int64(i+1), fmt.Sprintf("reply/%03d", i), "x")
	}
	large := strings.Repeat("x", maxPage*2/3)
	log.storeMessages(1001, "z/1", large, "z/2", large, "z/3", "small")
	x := NewTopicIndex(&log)
	x.maxBytes = 200 * (topicBytes + occurrenceBytes)
	tree, err := x.Tree(t.Context(), &TopicTreeQuery{Until: 2000, Limit: 1000})
	if err != nil {
		t.Fatal(err)
	}
	if n := len(tree.Branches); n < 100 || n > 200 || tree.Since != tree.Branches[0].Last.Time {
		t.Fatalf("%d topics since %d, the first of %d", n, tree.Since, tree.Branches[0].Last.Time)
	}
	var sizes []int
	for _, b := range tree.Branches[len(tree.Branches)-3:] {
		sizes = append(sizes, len(b.Last.Payload), b.Omitted)
	}
	if want := []int{len(large), 0, 0, len(large), 5, 0}; !slices.Equal(sizes, want) {
		t.Errorf("given and omitted: %v, want %v", sizes, want)
	}
	long := strings.Repeat("x", maxNames/2)
	log.storeMessages(1002, "y/1"+long, "", "y/2"+long, "", "y/3"+long, "")
	if tree, err = NewTopicIndex(&log).Tree(t.Context(), &TopicTreeQuery{Under: "y/", Until: 2000, Limit: 1000}); err != nil || len(tree.Branches) != 2 || !tree.More {
		t.Errorf("%d of three long names: %v", len(tree.Branches), err)
	}
}
