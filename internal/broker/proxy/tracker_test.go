package proxy

import (
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

func TestRepeatedMessageDoesNotReplaceLaterRetainedMessage(t *testing.T) {
	publish := func(topic, payload string, id uint16) []byte {
		p := mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: byte(min(id, 1)), PacketID: id, Retain: true}
		return p.Append(nil, mqtt.V5)
	}
	k := &Tracker{Version: mqtt.V5}
	k.ObserveInput(slices.Concat(
		publish("answered", "a1", 1), publish("state", "s1", 2), publish("answered", "a2", 0),
		publish("state", "s2", 0), publish("other", "o1", 0), publish("state", "s3", 0),
	), InputOptions{Scratch: new(mqtt.Publish)})
	k.ObserveOutput(mqtt.AppendAck(nil, mqtt.V5, mqtt.PUBACK, 1, mqtt.Success))
	input, err := k.TakeRequests(0)
	var repeated []string
	for len(input) > 0 {
		h, _, _ := mqtt.ParseHeader(input)
		repeated, input = append(repeated, string(input[h.Len()-2:h.Len()])), input[h.Len():]
	}
	if want := []string{"s1", "s3"}; err != nil || !slices.Equal(repeated, want) {
		t.Errorf("the next owner gets %v, want %v (error: %v)", repeated, want, err)
	}
}

func TestAnsweredReportAllocatesNothing(t *testing.T) {
	k, o := &Tracker{Version: mqtt.V5}, InputOptions{Scratch: new(mqtt.Publish)}
	report := (&mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: 1, Payload: make([]byte, 1024)}).Append(nil, mqtt.V5)
	ack := mqtt.AppendAck(nil, mqtt.V5, mqtt.PUBACK, 1, mqtt.Success)
	if n := testing.AllocsPerRun(1000, func() { k.ObserveInput(report, o); k.ObserveOutput(ack) }); n != 0 {
		t.Errorf("a report takes %v allocations", n)
	}
}
