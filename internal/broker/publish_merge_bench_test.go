package broker

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// BenchmarkMatches measures matching and merging of subscriptions, both with a single subscriber
// and with an additional client that has 64 matching filters. No messages are sent.
func BenchmarkMatches(b *testing.B) {
	const levels = 6
	for _, c := range []struct{ name, topic string }{
		{"one", "v/v/v/v/v/v"}, {"two", "u/u/u/u/u/u"}, {"all-forms", "w/w/w/w/w/w"},
	} {
		b.Run(c.name, func(b *testing.B) {
			r := newRig(b, nil)
			greedy := r.dial(b, mqtt.V5, "greedy", nil)
			greedy.subscribe("u/#", 0)
			for plus := range 1 << levels {
				l := strings.Split("w/w/w/w/w/w", "/")
				for i := range l {
					if plus>>i&1 == 1 {
						l[i] = "+"
					}
				}
				if l[0] == "w" {
					greedy.subscribe(strings.Join(l, "/"), 0)
				}
			}
			r.dial(b, mqtt.V5, "other", nil).subscribe(c.topic, 0)
			m := &message.Message{Topic: []byte(c.topic)}
			b.ReportAllocs()
			r.poller.Turn(func(t *netpoll.Turn) {
				w := r.worker(t)
				for b.Loop() {
					p := w.Begin(m)
					p.match()
					p.mergeMatches().reset()
				}
			})
		})
	}
}
