package broker

import (
	"reflect"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// The header of a forwarded CONNECT survives encoding, and a truncated header is rejected.
func TestForwardedConnectHeaderRoundTrip(t *testing.T) {
	for _, v := range []forwardedConnectHeader{
		{Peer: []byte(`{"User":"anna"}`), Connect: []byte("packet")},
		{Peer: []byte(`{}`), Assigned: "auto-1", HasWill: true, Step: session.AuthStep{Method: "SCRAM", Data: []byte("v=1"), Done: true}, Connect: []byte("p")},
	} {
		hello := v.encode()
		var got forwardedConnectHeader
		if err := got.decode(hello); err != nil || !reflect.DeepEqual(got, v) {
			t.Errorf("%+v was decoded as %+v, %v", v, got, err)
		}
		for n := range len(hello) - len(v.Connect) {
			if err := new(forwardedConnectHeader).decode(hello[:n]); err == nil {
				t.Errorf("the truncated header %q was accepted", hello[:n])
			}
		}
	}
}
