package broker

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A subscriber who lacks a message gets none of those that follow, however busy its loop is.
func TestNothingFollowsWhatWasMissed(t *testing.T) {
	r := startRig(t, nil, func(b *Broker) { b.addLanes(arrivalLanes) })
	p := r.dial(t, mqtt.V5, "subscriber", nil)
	p.subscribe("t", 1)
	r.link("subscriber").do(func(*netpoll.Turn) { time.Sleep(100 * time.Millisecond) })
	from := r.NewPeerReceiver(2)
	from.Turn(func() {
		from.Missed("t")
		from.Deliver(&message.Message{Topic: []byte("t"), Payload: []byte("later"), QoS: 1}, &LocalRecipients{Clean: true}, nil)
	})
	if last, _ := p.closed(); last.Type == mqtt.PUBLISH {
		t.Error("it got a message behind the gap")
	}
}
