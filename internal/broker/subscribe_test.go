package broker

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// One client subscribes to 100,000 wildcard filters, chosen so that as many as possible match one
// topic. The matching cost stays bounded for that topic and is unchanged for other topics.
func TestWildcardsOfOneClientCostOthersLittle(t *testing.T) {
	const forms, levels = 256, 17
	r := newRig(t, func(o *Options) { o.Limits.Session.MaxFilterForms = forms })
	r.dial(t, mqtt.V5, "other", nil).subscribe("plant/+/speed", 0)
	work := func(name string) int {
		var m topic.Matches[subscription]
		r.router.Match([]byte(name), &m)
		return m.Steps + len(m.Sets)
	}
	before := work("plant/1/speed")

	greedy := r.dial(t, mqtt.V5, "greedy", nil)
	for from := 0; from < 100_000; from += 1000 {
		p := mqtt.Subscribe{PacketID: 1}
		for i := from; i < from+1000; i++ {
			filter := fmt.Sprintf("fleet/%d/+", i)
			if i%2 == 1 {
				l := make([]string, levels)
				for k := range l {
					if l[k] = "w"; i>>k&1 == 1 {
						l[k] = "+"
					}
				}
				filter = strings.Join(l, "/")
			}
			p.Subscriptions = append(p.Subscriptions, mqtt.Subscription{Filter: []byte(filter)})
		}
		greedy.write(p.Append(nil, greedy.v))
		var ack mqtt.Suback
		greedy.read(mqtt.SUBACK, ack.Decode)
	}
	if n := r.router.Counts().Subscriptions; n < 50_000 {
		t.Errorf("%d subscriptions, and those that cost nobody anything are 50,000", n)
	}
	if n := work(strings.Repeat("w/", levels-1) + "w"); n > 2*forms {
		t.Errorf("a publish looks at %d nodes and sets", n)
	}
	if n := work("plant/1/speed"); n > before+4 {
		t.Errorf("a publish elsewhere looks at %d nodes and sets, before at %d", n, before)
	}
}
