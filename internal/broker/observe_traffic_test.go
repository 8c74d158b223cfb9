package broker

import (
	"runtime"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// Messages from another node are counted like messages from local clients.
func TestTopTalkersCountsPeerMessages(t *testing.T) {
	r := newRig(t, nil)
	r.dial(t, mqtt.V5, "a", nil).subscribe("x", 0)
	result := make(chan []insight.TrafficCount)
	go func() { // exits after the measurement
		clients, _, _, _ := r.Busiest(t.Context(), time.Second, "")
		result <- clients
	}()
	for r.topTalkers.Running() == nil {
		runtime.Gosched()
	}
	for node := range uint64(peerWorkerIndexes) {
		from := r.NewPeerReceiver(node)
		from.Turn(func() {
			from.Deliver(&message.Message{Topic: []byte("x"), Payload: []byte("1")}, &LocalRecipients{Clean: true}, nil)
		})
	}
	if clients := <-result; len(clients) != 1 || clients[0] != (insight.TrafficCount{Name: "a", Out: peerWorkerIndexes, BytesOut: peerWorkerIndexes}) {
		t.Errorf("counted %+v", clients)
	}
}
