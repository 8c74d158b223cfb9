package broker

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// A busy client is found among many clients that send only once, even if it starts late.
func TestTopTalkersFindsBusiest(t *testing.T) {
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

// Messages from another node are counted like messages from local clients.
func TestTopTalkersCountsPeerMessages(t *testing.T) {
	r := newRig(t, nil)
	r.dial(t, mqtt.V5, "a", nil).subscribe("x", 0)
	c := r.newTopTalkersRun(0)
	r.topTalkers.running.Store(c)
	for node := range uint64(peerWorkerIndexes) {
		from := r.NewPeerReceiver(node)
		from.Turn(func() {
			from.Deliver(&message.Message{Topic: []byte("x"), Payload: []byte("1")}, &LocalRecipients{Clean: true}, nil)
		})
	}
	r.topTalkers.finish(c)
	if len(c.clients) != 1 || c.clients[0] != (TrafficCount{Name: "a", Out: peerWorkerIndexes, BytesOut: peerWorkerIndexes}) {
		t.Errorf("counted %+v", c.clients)
	}
}
