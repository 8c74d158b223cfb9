package history

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// model is the complete list of published messages, from which every past value follows.
type model []PastMessage

// valueAt returns the payload of the last message on a topic at a time, or "" if there is none or
// it has expired.
func (all model) valueAt(name string, at int64, retained bool) string {
	for _, m := range slices.Backward(all) {
		if m.Topic == name && m.Time <= at && (m.Retain || !retained) {
			if m.Expired(at) {
				return ""
			}
			return string(m.Payload)
		}
	}
	return ""
}

// modelTopics are the topics of a model run. Lower ones change more often.
var modelTopics = []string{"t/0", "t/1", "t/2", "t/3", "u/4", "u/5", "u/6", "u/7"}

// publishRandom publishes a message to the recorder and the model. The history omits it if it is
// too large.
func (all *model) publishRandom(g *rig, r *rand.Rand, tooLarge bool) {
	i := min(r.IntN(len(modelTopics)), r.IntN(len(modelTopics)))
	m := message.Message{Topic: []byte(modelTopics[i]), Payload: fmt.Append(nil, len(*all)), Retain: i%2 == 1 || r.IntN(2) == 0}
	switch r.IntN(8) {
	case 0:
		m.Payload = nil
	case 1:
		m.Expires = now() + 1000*r.Int64N(20)
	}
	*all = append(*all, PastMessage{MessagePosition: MessagePosition{Time: now()}, Topic: modelTopics[i], Payload: m.Payload, Expires: m.Expires, Retain: m.Retain})
	if tooLarge {
		m.Props = make([]byte, MaxMessage)
	}
	g.nodes[1].Add(r.IntN(2), now(), "c", &m, 0)
}

// injectFault makes the history incomplete in a random way.
func (all *model) injectFault(g *rig, r *rand.Rand) {
	switch r.IntN(6) {
	case 0:
		all.publishRandom(g, r, true)
	case 1:
		g.kill(1)
		g.start(1, Options{Exclude: g.exclude})
	case 2:
		g.nodes[1].Stop()
		g.start(1, Options{Exclude: [][]string{nil, {"u/5"}, {"t/#"}}[r.IntN(3)]})
		g.Cut(g.t.Context())
		// The period of an exclusion is recorded at shutdown, so end it before any crash.
		for range 3 {
			time.Sleep(time.Millisecond)
			all.publishRandom(g, r, false)
		}
		time.Sleep(time.Millisecond)
		g.nodes[1].Stop()
		g.start(1, Options{})
	case 3:
		g.mu.Lock()
		g.log.first += r.Uint64N(uint64(len(g.log.blocks)) - g.log.first)
		g.mu.Unlock()
	case 4:
		g.marks = append(g.marks, DeletionMark{Filter: modelTopics[r.IntN(len(modelTopics))], Until: now() + 1})
	case 5:
		g.refuse(errStopped, false)
		all.publishRandom(g, r, false)
		time.Sleep(2 * retryTime)
		g.refuse(nil, false)
	}
}

// check compares the values at one time with the model. It returns how many are known and unknown.
func (all model) check(g *rig, at int64) (known, unknown int) {
	t, current := g.t, map[string]*PastMessage{}
	for _, name := range modelTopics {
		if v := all.valueAt(name, now(), true); v != "" {
			current[name] = &PastMessage{Topic: name, Payload: []byte(v)}
		}
	}
	cut := g.Cut(t.Context())
	compare := func(retained bool, values []TopicValue, gaps []Gap, err error) {
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range modelTopics {
			want, got := all.valueAt(name, at, retained), ""
			i := slices.IndexFunc(values, func(v TopicValue) bool { return v.Topic == name })
			if i >= 0 && values[i].Message != nil {
				got = string(values[i].Message.Payload)
				if values[i].Message.Time == 0 { // presented as the retained message
					want = all.valueAt(name, at, true)
				}
			}
			// A deleted topic leaves no trace, and an unrecorded message may have expired since.
			deleted := slices.ContainsFunc(g.marks, func(m DeletionMark) bool { return m.Filter == name })
			expired := retained && slices.ContainsFunc(all, func(m PastMessage) bool { return string(m.Payload) == want && m.Expired(now()) })
			switch {
			case i >= 0 && values[i].Unknown != "":
				unknown++
			case got == want:
				known++
			case i >= 0 || len(gaps) == 0 && !deleted && !(expired && g.faulty):
				t.Fatalf("retained %t: %s at %d is %q, want %q; gaps: %v", retained, name, at, got, want, gaps)
			}
		}
	}
	values, gaps, err := RetainedAt(t.Context(), g, "#", at, current, cut)
	compare(true, values, gaps, err)
	q := &TopicTreeQuery{Until: at + 1, Limit: 99, Forgotten: g.marks, Exclude: g.exclude, Retained: slices.Collect(maps.Keys(current))}
	g.mu.Lock()
	tree, err := NewTopicIndex(&g.log).Tree(t.Context(), q)
	g.mu.Unlock()
	if err == nil {
		values, gaps, err = LastValues(t.Context(), g, q, tree, current, cut)
	}
	compare(false, values, gaps, err)
	return known, unknown
}

// A value at a past time is either right or marked as unknown, whatever the history has lost. A
// topic is missing only along with a gap. Without losses, every value is known.
func TestValuesMatchModel(t *testing.T) {
	var known, unknown int
	for seed := range uint64(40) {
		inRig(t, func(g *rig) {
			r, began := rand.New(rand.NewPCG(seed, 5)), now()
			g.faulty = seed%4 != 0
			g.start(1, Options{})
			var all model
			for step := range 100 {
				if time.Sleep(time.Duration(1+r.IntN(900)) * time.Millisecond); g.faulty && r.IntN(15) == 0 {
					all.injectFault(g, r)
				} else {
					all.publishRandom(g, r, false)
				}
				if time.Sleep(time.Millisecond); step%5 != 4 || len(all) == 0 {
					continue
				}
				for _, at := range []int64{now() - 1, began + r.Int64N(now()-began), all[r.IntN(len(all))].Time} {
					k, u := all.check(g, at)
					if known, unknown = known+k, unknown+u; u > 0 && !g.faulty {
						t.Fatalf("seed %d: %d values are unknown without a loss", seed, u)
					}
				}
			}
		})
	}
	if unknown == 0 || known < unknown {
		t.Errorf("%d values were known and %d unknown", known, unknown)
	}
}

// A retained message that is older than the history is still the topic's value.
func TestSteadyValueOutlivesHistory(t *testing.T) {
	inRig(t, func(g *rig) {
		g.start(1, Options{})
		g.add(1, "steady", "on")
		g.log.first = g.Cut(g.t.Context()).End
		g.add(1, "other", "x")
		g.Cut(g.t.Context())
		time.Sleep(time.Second)
		current := map[string]*PastMessage{"steady": {Payload: []byte("on")}}
		q := &TopicTreeQuery{Until: now(), Limit: 9, Retained: []string{"steady"}}
		tree, _ := NewTopicIndex(&g.log).Tree(g.t.Context(), q)
		last, _, _ := LastValues(g.t.Context(), g, q, tree, current, g.Cut(g.t.Context()))
		retained, _, _ := RetainedAt(g.t.Context(), g, "#", now()-1, current, g.Cut(g.t.Context()))
		if len(last) != 2 || last[1].Message != current["steady"] || len(retained) != 1 || retained[0].Message != current["steady"] {
			t.Errorf("last values %+v, retained %+v", last, retained)
		}
	})
}

// Summaries let a search for gaps skip most blocks, and hide no gap.
func TestSummariesHideNoGap(t *testing.T) {
	inRig(t, func(g *rig) {
		g.start(1, Options{})
		g.start(2, Options{})
		for i := range 3*runLength + 2*summaryReach {
			switch g.add(1, "a", "x"); i {
			case 100:
				g.add(2, "a", "x")
				g.Cut(g.t.Context())
				g.kill(2)
			case 1500:
				g.add(1, "b", string(make([]byte, MaxMessage)))
			case 2500:
				g.start(2, Options{})
			}
			before := len(g.log.blocks)
			end, _ := g.nodes[1].Flush(g.t.Context())
			if run, ok := CompletedRun(end, int(end)-before); ok {
				if err := g.nodes[1].Summarize(g.t.Context(), &g.log, run); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(100 * time.Millisecond)
		}
		g.log.read = 0
		page, err := g.Find(g.t.Context(), &Query{Filter: "#", Until: now(), Cut: g.Cut(g.t.Context())})
		if err != nil || len(page.Gaps) != 2 || g.log.read > runLength {
			t.Fatalf("%v, %v, by %d blocks", page, err, g.log.read)
		}
		if lost := page.Gaps[1]; page.Gaps[0].Why != LeftOut || lost.Why != NodeLost || (lost.Until-lost.Since)/10_000 != 24 {
			t.Errorf("gaps: %v", page.Gaps)
		}
	})
}
