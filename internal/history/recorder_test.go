package history

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

func now() int64 { return time.Now().UnixMilli() }

// Add records a message of an anonymous client.
func (r *Recorder) Add(loop int, now int64, client string, m *message.Message, receivers int) {
	r.AddFrom(loop, now, client, "", m, receivers)
}

// rig runs the recorders of several nodes on one log, in a synctest bubble. It implements Source.
type rig struct {
	t     *testing.T
	nodes map[uint16]*Recorder

	mu      sync.Mutex
	log     memoryLog
	has     map[[2]uint64]bool // stored blocks, keyed by node and sequence number
	refusal error
	unsure  bool // if true, blocks are stored even though Store returns an error
	stores  int
	exclude []string
	marks   []DeletionMark
	faulty  bool   // the test makes the history lose messages
	removed uint16 // the node that is no longer a member, or 0
}

func inRig(t *testing.T, test func(g *rig)) {
	synctest.Test(t, func(t *testing.T) {
		g := &rig{t: t, nodes: map[uint16]*Recorder{}, has: map[[2]uint64]bool{}}
		test(g)
		for _, r := range g.nodes {
			r.Stop()
		}
	})
}

func (r *rig) start(node uint16, o Options) *Recorder {
	o.Node, o.Now, o.Loops, r.exclude = node, now, 2, o.Exclude
	o.Members = func() []uint16 {
		r.mu.Lock()
		defer r.mu.Unlock()
		return slices.DeleteFunc([]uint16{1, 2, 3}, func(n uint16) bool { return n == r.removed })
	}
	o.Store = func(_ context.Context, seq uint64, blocks [][]byte) (uint64, error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.stores++
		for i, b := range blocks {
			if key := [2]uint64{uint64(node), seq + uint64(i)}; (r.refusal == nil || r.unsure) && !r.has[key] {
				r.has[key] = true
				r.log.blocks = append(r.log.blocks, StoredBlock{Offset: uint64(len(r.log.blocks)), Time: now(), Data: slices.Clone(b)})
			}
		}
		return uint64(len(r.log.blocks)), r.refusal
	}
	r.nodes[node] = NewRecorder(o)
	synctest.Wait()
	return r.nodes[node]
}

func (r *rig) refuse(err error, unsure bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refusal, r.unsure = err, unsure
}

// kill simulates a node crash, after which none of its blocks are stored.
func (r *rig) kill(node uint16) {
	r.refuse(errors.New("dead"), false)
	r.nodes[node].Stop()
	delete(r.nodes, node)
	r.refuse(nil, false)
}

// add publishes a message and advances the clock slightly.
func (r *rig) add(node uint16, name, payload string) {
	r.nodes[node].Add(0, now(), "c", &message.Message{Topic: []byte(name), Payload: []byte(payload)}, 0)
	time.Sleep(time.Millisecond)
}

func (r *rig) Cut(ctx context.Context) *LiveCutover {
	cut := &LiveCutover{Times: NodeTimes{}, Asked: now()}
	for _, node := range slices.Sorted(maps.Keys(r.nodes)) {
		cut.Times[node] = now()
		cut.End, _ = r.nodes[node].Flush(ctx)
	}
	return cut
}

func (r *rig) Find(ctx context.Context, q *Query) (*Page, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	q.Exclude, q.Forgotten = r.exclude, slices.Concat(q.Forgotten, r.marks)
	return NewArchive(&r.log).Find(ctx, q)
}

// round reads one round and returns its gap causes followed by its payloads.
func (r *rig) round(c *Cursor) (words []string) {
	for more := true; more; {
		page := c.Next(r.t.Context(), r)
		for _, gap := range page.Gaps {
			words = append(words, string(gap.Why))
		}
		for _, m := range page.List {
			words = append(words, string(m.Payload))
		}
		more = page.More
	}
	return words
}

func (r *rig) want(filter string, since int64, want string) {
	r.t.Helper()
	if got := strings.Join(r.round(NewCursor(filter, since)), " "); got != want {
		r.t.Errorf("%s: %.200q, want %q", filter, got, want)
	}
}

// Published messages reach the log automatically within a second, and excluded topics do not. An
// idle recorder writes nothing.
func TestRecorderFlushesEverySecond(t *testing.T) {
	inRig(t, func(g *rig) {
		r := g.start(1, Options{Exclude: []string{"secret/#"}})
		g.add(1, "a", "1")
		r.Add(-1, now(), "c", &message.Message{Topic: []byte("a"), Payload: []byte("2")}, 3)
		g.add(1, "secret/a", "x")
		g.add(1, "$SYS/a", "x")
		// Payload and topic together exceed MaxMessage.
		g.add(1, "large", strings.Repeat("x", MaxMessage))
		time.Sleep(time.Hour)
		if got, want := r.Counts(), [2]uint64{2, 1}; got != want || g.stores != 2 {
			t.Errorf("stored and dropped: %d, want %d, in %d steps", got, want, g.stores)
		}
		g.want("a", 0, "1 2")
		g.want("+/a", 0, "excluded")
		g.want("large", 0, "left_out")
		if page, _ := g.Find(t.Context(), &Query{Filter: "a", Until: now(), Limit: 9}); page.List[1].Receivers != 3 || page.List[1].Node != 1 {
			t.Errorf("%+v", page.List)
		}
	})
}

// A client that reconnects on another event loop within the same millisecond keeps its message
// order. A later or first connection does not end a block.
func TestOrderSurvivesReconnect(t *testing.T) {
	inRig(t, func(g *rig) {
		r := g.start(1, Options{})
		publish := func(loop int, client, payload string) {
			r.Connected(loop, now(), client)
			r.Add(loop, now(), client, &message.Message{Topic: []byte(client), Payload: []byte(payload)}, 0)
		}
		publish(1, "c", "1")
		publish(1, "other", "x")
		publish(0, "c", "2")
		publish(1, "c", "3")
		publish(0, "c", "4")
		time.Sleep(time.Millisecond)
		g.want("c", 0, "1 2 3 4")

		before := len(g.log.blocks)
		for i := range 100 {
			publish(i%2, "c", "x")
			publish(1-i%2, fmt.Sprint(i), "x")
			time.Sleep(time.Millisecond)
		}
		g.Cut(g.t.Context())
		if n := len(g.log.blocks) - before; n != 2 {
			t.Errorf("two lanes have made %d blocks", n)
		}
	})
}

// A flooding client loses part of its history, and readers get a gap. Other clients lose nothing.
func TestFloodingClientIsRateLimited(t *testing.T) {
	inRig(t, func(g *rig) {
		r := g.start(1, Options{MaxRate: 1000})
		send := func(sender uint64, n int) (stored uint64) {
			before := r.Counts()
			for i := range n {
				r.Add(0, now(), "c", &message.Message{Sender: sender, Topic: fmt.Appendf(nil, "of/%d/%d", sender, i%10), Payload: make([]byte, 994)}, 0)
			}
			time.Sleep(flushInterval + time.Millisecond)
			now := r.Counts()
			if now[0]-before[0]+now[1]-before[1] != uint64(n) {
				t.Errorf("%d messages, counted %d and %d", n, before, now)
			}
			return now[0] - before[0]
		}
		if n := send(1, 10_000); n < burst/1000 || n > burst/1000+2 {
			t.Errorf("%d messages of a flood", n)
		}
		if n := send(2, 100); n != 100 {
			t.Errorf("%d of 100 messages of another client", n)
		}
		if n := send(1, 100); n < 1 || n > 5 {
			t.Errorf("%d messages of the flood two seconds later", n)
		}
		for filter, wantGap := range map[string]bool{"of/1/7": true, "+/+/3": true, "#": true, "of/2/#": false, "other": false} {
			if got := g.round(NewCursor(filter, 0)); slices.Contains(got, string(LeftOut)) != wantGap {
				t.Errorf("%s is told of a gap: %t", filter, !wantGap)
			}
		}
		g.want("#", now()-1, "")
	})
}

// Every omitted message of a flood is counted and covered by a gap with its topic and time,
// including messages in the same millisecond as an earlier omitted one.
func TestFloodWithinAMillisecond(t *testing.T) {
	inRig(t, func(g *rig) {
		r := g.start(1, Options{MaxRate: 1})
		g.add(1, "first", strings.Repeat("x", burst+100))
		send := func(name string) { r.Add(0, now(), "c", &message.Message{Topic: []byte(name)}, 0) }
		for _, name := range []string{"a", "a", "b", "b"} {
			send(name)
		}
		time.Sleep(time.Millisecond)
		g.want("b", 0, "left_out")
		later := now()
		send("b")
		send("b")
		time.Sleep(time.Millisecond)
		if g.want("b", later, "left_out"); r.Counts() != [2]uint64{1, 6} {
			t.Errorf("stored and dropped: %d", r.Counts())
		}
	})
}

// blockOfNoise returns an incompressible payload that fills a whole block.
func blockOfNoise() []byte {
	b := make([]byte, blockSize-50)
	rand.Read(b)
	return b
}

// Batches are measured after compression. Highly compressible messages, such as telemetry, stay
// queued until the next flush and use little memory.
func TestQueuedBlocksAreCompressed(t *testing.T) {
	inRig(t, func(g *rig) {
		r, m := g.start(1, Options{}), &message.Message{Topic: []byte("a"), Payload: make([]byte, 1000)}
		const n = 2 * maxWaiting / 1000
		for range n {
			r.Add(0, now(), "c", m, 0)
		}
		time.Sleep(2 * flushInterval)
		if got := r.Counts(); got != [2]uint64{n, 0} || g.stores != 2 {
			t.Errorf("stored and dropped: %d, in %d steps", got, g.stores)
		}
	})
}

// Blocks are written in batches, and before the next flush only if a batch is full.
func TestBlocksAreWrittenInBatches(t *testing.T) {
	inRig(t, func(g *rig) {
		r := g.start(1, Options{})
		m := &message.Message{Topic: []byte("a"), Payload: blockOfNoise()}
		for _, want := range []struct{ added, stores int }{{batchThreshold / blockSize, 1}, {1, 2}, {1, 2}} {
			for range want.added {
				r.Add(0, now(), "c", m, 0)
			}
			synctest.Wait()
			g.mu.Lock()
			if g.stores != want.stores {
				t.Errorf("the log was asked %d times, not %d", g.stores, want.stores)
			}
			g.mu.Unlock()
		}
		if time.Sleep(2 * flushInterval); r.Counts()[0] != batchThreshold/blockSize+2 {
			t.Errorf("%d are stored after their time", r.Counts())
		}
	})
}

// A leader change neither loses nor duplicates messages. A long outage of the log leaves a gap and
// keeps at most maxWaiting bytes in memory.
func TestRecorderSurvivesLogOutage(t *testing.T) {
	inRig(t, func(g *rig) {
		r := g.start(1, Options{})
		g.refuse(errors.New("nobody knows"), true)
		g.add(1, "a", "1")
		time.Sleep(3 * flushInterval)
		g.add(1, "a", "2")
		g.refuse(nil, false)
		g.want("a", 0, "1 2")
		g.refuse(errors.New("full"), false)
		for range 2 * maxWaiting / blockSize {
			g.add(1, "b", string(blockOfNoise()))
		}
		if r.Counts()[dropped] < maxWaiting/blockSize/2 {
			t.Errorf("too much waits: %d", r.Counts())
		}
		time.Sleep(3 * retryTime)
		g.refuse(nil, false)
		g.add(1, "a", "3")
		g.want("a", 0, "not_stored 1 2 3")
	})
}

// A query that spans a node crash reports a gap. A clean shutdown leaves none.
func TestNodeCrashLeavesGap(t *testing.T) {
	inRig(t, func(g *rig) {
		g.start(1, Options{})
		g.start(2, Options{})
		g.add(2, "a", "1")
		g.nodes[2].Stop()
		g.start(2, Options{})
		g.add(2, "a", "2")
		g.want("a", 0, "1 2")
		time.Sleep(time.Hour)
		idle := now()
		g.add(2, "a", "lost")
		g.kill(2)
		g.add(1, "a", "3")
		g.want("a", 0, "node_lost 1 2 3")
		g.start(2, Options{})
		g.add(2, "a", "4")
		g.want("a", 0, "node_lost 1 2 3 4")
		g.want("a", idle, "node_lost 3 4")
		g.want("a", now()-1, "4")
	})
}

// Successive rounds return each message once, including at page boundaries and within one
// millisecond.
func TestCursorReturnsEachMessageOnce(t *testing.T) {
	inRig(t, func(g *rig) {
		r := g.start(1, Options{})
		c, n := NewCursor("a", 0), 0
		add := func(many int) {
			for range many {
				r.Add(0, now(), "c", &message.Message{Topic: []byte("a"), Payload: fmt.Appendf(nil, "%100d", n)}, 0)
				n++
			}
		}
		var got []string
		for range 3 {
			add(2500)
			time.Sleep(time.Millisecond)
			add(7) // these are stored, but are newer than the cutover
			got = append(got, g.round(c)...)
			if had := c.Covered(); len(got) != n-7 || !had.Covers(message.StampOf(1, now()-1)) || had.Covers(message.StampOf(1, now())) || had.Covers(message.StampOf(2, 1)) {
				t.Fatalf("%d of %d messages, up to %v", len(got), n, had)
			}
		}
		for i, text := range got {
			if text != fmt.Sprintf("%100d", i) {
				t.Fatalf("message %d is %s", i, strings.TrimSpace(text))
			}
		}
	})
}

// The stored form of a block must stay readable.
func TestStoredBlock(t *testing.T) {
	block := []byte{2, 6, 5, 0, 0, 0, 0, 0xff, 9, 8 << 2, flagNew | 1, 0, 1, 'c', 1, 'a', 0, 1, 'x'}
	page, err := NewArchive(&memoryLog{blocks: []StoredBlock{{Time: 5, Data: block}}}).Find(t.Context(), &Query{Filter: "a", Until: 9, Limit: 9})
	if err != nil || len(page.List) != 1 || string(page.List[0].Payload) != "x" || page.List[0].Receivers != -1 {
		t.Errorf("%+v, %v", page, err)
	}
}

// No batch and no message exceeds the size that the log accepts.
func TestBatchesAreBounded(t *testing.T) {
	const limit = 2 * blockSize
	r := NewRecorder(Options{Now: now, MaxBatch: limit, Store: func(_ context.Context, _ uint64, blocks [][]byte) (uint64, error) {
		if size := len(slices.Concat(blocks...)); size > limit {
			t.Errorf("%d bytes at a time", size)
		}
		return 0, nil
	}})
	payload := make([]byte, limit/2+1)
	rand.Read(payload)
	for range 20 {
		r.Add(0, 0, "c", &message.Message{Payload: payload[:blockSize-100]}, 0)
	}
	r.Add(0, 0, "c", &message.Message{Payload: payload}, 0)
	if _, err := r.Flush(t.Context()); err != nil || r.Counts() != [2]uint64{20, 1} {
		t.Error(r.Counts(), err)
	}
	r.Stop()
}

// The gap of a failed node ends when a remaining node learns of its removal.
func TestGapOfARemovedNodeEnds(t *testing.T) {
	for name, learn := range map[string]func(g *rig){
		"while running": func(g *rig) { g.nodes[1].MembersChanged() },
		"at a start": func(g *rig) {
			g.nodes[1].Stop()
			g.start(1, Options{})
		},
		"while the log is unavailable": func(g *rig) {
			g.refuse(errors.New("no leader"), false)
			g.nodes[1].MembersChanged()
			time.Sleep(2 * retryTime)
			g.refuse(nil, false)
		},
	} {
		inRig(t, func(g *rig) {
			g.start(1, Options{})
			g.start(2, Options{})
			g.kill(2)
			time.Sleep(time.Minute)
			g.mu.Lock()
			g.removed = 2
			g.mu.Unlock()
			removedAt := now()
			learn(g)
			time.Sleep(time.Minute)
			published := now()
			g.add(1, "a", "x")
			q := &Query{Filter: "#", Until: now(), Cut: g.Cut(g.t.Context()), Spans: []TopicSpan{{"a", removedAt - 1, removedAt}, {"a", published, now()}}}
			page, err := g.Find(g.t.Context(), q)
			if err != nil || !slices.Equal(page.Causes, []GapCause{NodeLost, ""}) {
				t.Errorf("%s: %+v, %v", name, page, err)
			}
		})
	}
}
