package history

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// With summaries, only a fraction of the log is read and the results are the same.
func TestSummariesReduceReads(t *testing.T) {
	const runs = 3
	answers := func(summarize bool) (text string, read int) {
		inRig(t, func(g *rig) {
			r, began := g.start(1, Options{}), now()
			for i := range runs*runLength + 50 {
				m := message.Message{Topic: fmt.Append(nil, "t/", i%7), Payload: fmt.Append(nil, i), Retain: true}
				if i == 10 || i == 1500 {
					m.Topic = fmt.Append(nil, "rare/", i)
				} else if i == 2500 {
					m.Payload = nil
				}
				r.Add(0, now(), "c", &m, 0)
				end, _ := r.Flush(g.t.Context())
				if run, ok := CompletedRun(end, 1); ok && summarize {
					if err := r.Summarize(g.t.Context(), &g.log, run); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(time.Second)
			}
			g.log.read = 0
			x := NewTopicIndex(&g.log)
			text = formatTree(g.t, x, TopicTreeQuery{Until: now(), Limit: 99})
			page, err := g.Find(g.t.Context(), &Query{Filter: "t/1", Until: now(), Retained: true, Fleeting: true, Limit: 99})
			if read = g.log.read; err != nil || len(page.List) != 1 {
				t.Fatal(page, err)
			}
			text += formatTree(g.t, x, TopicTreeQuery{Until: began + 1_400_500, Limit: 99}) + fmt.Sprint(page.List[0].Time-began)
		})
		return text, read
	}
	want, _ := answers(false)
	if got, read := answers(true); got != want || read > runLength/2 {
		t.Errorf("%d blocks were read for\n%s, want\n%s", read, got, want)
	}
}
