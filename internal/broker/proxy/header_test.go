package proxy

import (
	"bytes"
	"reflect"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// The header of a forwarded CONNECT survives encoding, and a truncated header is rejected.
func TestForwardedConnectHeaderRoundTrip(t *testing.T) {
	for _, v := range []Header{
		{Peer: []byte(`{"User":"anna"}`), Connect: []byte("packet")},
		{Peer: []byte(`{}`), Assigned: "auto-1", HasWill: true, Step: session.AuthStep{Method: "SCRAM", Data: []byte("v=1"), Done: true}, Connect: []byte("p")},
	} {
		hello := v.Encode()
		var got Header
		if err := got.Decode(hello); err != nil || !reflect.DeepEqual(got, v) {
			t.Errorf("%+v was decoded as %+v, %v", v, got, err)
		}
		for n := range len(hello) - len(v.Connect) {
			if err := new(Header).Decode(hello[:n]); err == nil {
				t.Errorf("the truncated header %q was accepted", hello[:n])
			}
		}
	}
}

func TestUncopiedRequestPreventsReattachUntilAnswered(t *testing.T) {
	k := &Tracker{Version: mqtt.V311}
	large := mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: make([]byte, maxRequestBytes)}
	small := (&mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 2}).Append(nil, k.Version)
	k.ObserveInput(append(large.Append(nil, k.Version), small...), InputOptions{})
	if _, err := k.TakeRequests(0); err != errRequestNotCopied {
		t.Errorf("before the PUBACK: %v", err)
	}
	k.ObserveOutput(mqtt.AppendAck(nil, k.Version, mqtt.PUBACK, 1, mqtt.Success))
	small[0] |= 0x08 // DUP
	if input, err := k.TakeRequests(0); err != nil || !bytes.Equal(input, small) {
		t.Errorf("after the PUBACK: %q, %v", input, err)
	}
}

func TestReattachRequestEncoding(t *testing.T) {
	want := &ReattachRequest{Attachment{1 << 63, 2, 3}, &session.ConnectionState{
		Deliveries: []session.ObservedDelivery{{}, {Number: 1 << 40, Checksum: 1 << 31, Stage: session.Completed}},
		Aliases:    [][]byte{nil, []byte("a/b")},
	}, 1 << 60}
	data := (&Header{Reattach: want}).Encode()
	var h Header
	if err := h.Decode(data); err != nil || !reflect.DeepEqual(h.Reattach, want) {
		t.Errorf("decoded %+v, %v", h.Reattach, err)
	}
	for n := range data {
		if h.Decode(data[:n]) == nil {
			t.Errorf("the first %d bytes were accepted", n)
		}
	}
}
