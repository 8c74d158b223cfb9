package broker

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// The drop report names the client that lost messages and the limit that it reached.
func TestDropReportNamesClientAndLimit(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Session.MaxQueued = 10 })
	slow := r.persistentClient(t, "slow", 1)
	slow.subscribe("heat", 1)
	publish := func(bytes, times int) {
		t.Helper()
		for range times {
			if _, err := r.Publish(&message.Message{Topic: []byte("heat"), Payload: make([]byte, bytes), QoS: 1}); err != nil {
				t.Fatal(err)
			}
		}
	}
	publish(1000, 16) // one message is in flight, ten are queued, five are dropped
	list := r.Refusals().List("slow", netip.Addr{}, 10)
	if len(list) != 1 || list[0].What != insight.MessagesDropped || list[0].Times != 5 || list[0].About != "heat" || !strings.Contains(list[0].Why, "10 messages are queued, which is the limit") {
		t.Errorf("%+v", list)
	}
}
