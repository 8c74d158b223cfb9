package history

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// events returns the events that match a query, formatted as text.
func (r *rig) events(q ClientEventQuery, forgotten ...DeletionMark) string {
	r.t.Helper()
	time.Sleep(2 * flushInterval)
	page, err := r.Find(r.t.Context(), &Query{Filter: EventTopic, Until: now(), Limit: 100_000, Events: &q, Forgotten: forgotten})
	if err != nil {
		r.t.Fatal(err)
	}
	var words []string
	for _, m := range page.List {
		e, _ := DecodeEvent(m.Payload)
		words = append(words, m.Client+":"+e.Kind.String()+e.Why)
	}
	return strings.Join(words, " ")
}

// Events are found by querying for the message that they concern, and never appear as ordinary
// messages.
func TestEventsAreFoundByMessage(t *testing.T) {
	inRig(t, func(g *rig) {
		r, at := g.start(1, Options{Exclude: []string{"secret"}}), now()
		m := &message.Message{Stamp: message.StampOf(1, at)}
		r.RecordEvent(0, at, "a", &ClientEvent{Kind: Subscribed, Filter: "t/#"})
		r.RecordEvent(0, at, "a", &ClientEvent{Kind: Subscribed, Filter: "other"})
		r.RecordEvent(0, at, "b", &ClientEvent{Kind: Unsubscribed, Filter: "$share/g/t/+"})
		r.RecordEvent(0, at, "a", &ClientEvent{Kind: Disconnected})
		r.RecordDrop(0, at, drop.Client("a"), []byte("t/1"), m, "-this")
		r.RecordDrop(0, at, drop.Client("a"), []byte("t/2"), m, "-elsewhere")
		r.RecordDrop(0, at, drop.Client("a"), []byte("secret"), m, "-secret")
		r.RecordDrop(0, at, drop.Client("a"), []byte("t/1"), &message.Message{Stamp: message.StampOf(1, at-5)}, "-earlier")
		for got, want := range map[string]string{
			g.events(ClientEventQuery{Topic: "t/1", Published: at}):                                                                   "a:subscribed b:unsubscribed",
			g.events(ClientEventQuery{Topic: "t/1", Published: at, Clients: []string{"a"}}):                                           "a:subscribed a:disconnected a:dropped-this",
			g.events(ClientEventQuery{Topic: "t/1", Published: at, Clients: []string{"a"}}, DeletionMark{Filter: "#", Until: at + 1}): "a:subscribed a:disconnected",
			g.events(ClientEventQuery{Topic: "secret", Published: at, Clients: []string{"a"}}):                                        "a:disconnected",
		} {
			if got != want {
				t.Errorf("%q, want %q", got, want)
			}
		}
		g.want("$history/#", 0, "")
		if got := formatTree(g.t, NewTopicIndex(&g.log), TopicTreeQuery{Until: now(), Limit: 9}); got != "" || r.Counts() != [2]uint64{} {
			t.Errorf("the tree has %q, and %d are counted", got, r.Counts())
		}
	})
}

// Drops beyond the rate limit are replaced by an Unrecorded event.
func TestDropsAreBounded(t *testing.T) {
	inRig(t, func(g *rig) {
		r := g.start(1, Options{})
		for range 100_000 {
			r.RecordDrop(0, now(), drop.Client("slow"), []byte("t"), &message.Message{}, "")
		}
		got := g.events(ClientEventQuery{Topic: "t", Clients: []string{"slow"}})
		if n := strings.Count(got, "dropped"); n == 0 || n > dropBurst/eventSize || strings.Count(got, "slow:unrecorded") != 1 {
			t.Errorf("%d drops, and at the end %q", n, got[max(0, len(got)-50):])
		}
	})
}

// Topics with a budget can use most of it but never exceed it. Other topics are not limited.
func TestTopicBudgetLimitsRecordedBytes(t *testing.T) {
	inRig(t, func(g *rig) {
		const bytes, size = 100_000, 100
		r := g.start(1, Options{Budgets: []*TopicByteBudget{NewTopicByteBudget([]string{"cam/#"}, bytes, time.Minute)}})
		for range 6000 {
			g.add(1, "cam/1", strings.Repeat("x", size-len("cam/1")))
			time.Sleep(9 * time.Millisecond)
		}
		g.add(1, "lamp", "on")
		g.want("lamp", 0, "on")
		if n := r.Counts()[stored]; n > bytes/size || n < bytes/size*3/4 {
			t.Errorf("%d are stored", n)
		}
		if got := g.round(NewCursor("cam/#", 0)); got[0] != string(LeftOut) {
			t.Errorf("readers are told %q", got[0])
		}
	})
}

// Messages older than their topic's age limit are not returned, and readers of that topic get a
// gap.
func TestTopicAgeLimitHidesOldMessages(t *testing.T) {
	inRig(t, func(g *rig) {
		g.start(1, Options{})
		g.add(1, "cam", "old")
		g.add(1, "lamp", "old")
		aged := []DeletionMark{{Filter: "cam", Until: now(), FromAgeLimit: true}}
		g.add(1, "cam", "new")
		for filter, want := range map[string]string{"cam": "1 [too_old]", "lamp": "1 []"} {
			page, _ := g.Find(g.t.Context(), &Query{Filter: filter, Until: now(), Limit: 9, Forgotten: aged, Cut: g.Cut(g.t.Context())})
			causes := []GapCause{}
			for _, gap := range page.Gaps {
				causes = append(causes, gap.Why)
			}
			if got := fmt.Sprint(len(page.List), causes); got != want {
				t.Errorf("%s: %s, want %s", filter, got, want)
			}
		}
	})
}

// Denials beyond the rate limit are replaced by one Unrecorded event, and leave room for drops.
func TestDenialsAreBounded(t *testing.T) {
	inRig(t, func(g *rig) {
		r, m := g.start(1, Options{}), &message.Message{Topic: []byte("t")}
		for range 100_000 {
			r.RecordDenial(0, now(), "nosy", m)
		}
		r.RecordDrop(0, now(), drop.Client("nosy"), m.Topic, m, "-other")
		got := g.events(ClientEventQuery{Topic: "t", Clients: []string{"nosy"}})
		n := strings.Count(got, "dropped"+DeniedByACL)
		if n == 0 || n > denialBurst/eventSize || strings.Count(got, "unrecorded"+DeniedByACL) != 1 || !strings.HasSuffix(got, "dropped-other") {
			t.Errorf("%d denials, and at the end %q", n, got[max(0, len(got)-50):])
		}
	})
}
