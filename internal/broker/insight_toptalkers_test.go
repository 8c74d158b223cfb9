package broker

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// Among many who send once, the one who sends much is found, however late he comes.
func TestCensusFindsTheBusiest(t *testing.T) {
	x := trafficCounts{}
	for i := range 10 * maxTalkers {
		x.find([]byte(fmt.Sprint("idle", i))).add(1, true)
		if i > 5*maxTalkers && i%10 == 0 {
			x.find([]byte("busy")).add(100, false)
		}
		if len(x) > maxTalkers {
			t.Fatalf("%d names", len(x))
		}
	}
	if all := x.sorted(); all[0].Name != "busy" || all[0].Out < 4*maxTalkers/10 || all[0].BytesOut != 100*all[0].Out {
		t.Errorf("the busiest is %+v", all[0])
	}
}

// What another node sends is counted like what a client here does.
func TestCensusCountsArrivals(t *testing.T) {
	r := startRig(t, nil, func(b *Broker) { b.addLanes(arrivalLanes) })
	r.dial(t, mqtt.V5, "a", nil).subscribe("x", 0)
	c := r.countTalkers(0)
	r.topTalkers.running.Store(c)
	for node := range uint64(arrivalLanes) {
		from := r.NewPeerReceiver(node)
		from.Turn(func() {
			from.Deliver(&message.Message{Topic: []byte("x"), Payload: []byte("1")}, &LocalRecipients{Clean: true}, nil)
		})
	}
	r.topTalkers.finish(c)
	if len(c.clients) != 1 || c.clients[0] != (TrafficCount{Name: "a", Out: arrivalLanes, BytesOut: arrivalLanes}) {
		t.Errorf("counted %+v", c.clients)
	}
}
