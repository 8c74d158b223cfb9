package broker

import (
	"reflect"
	"testing"

	"github.com/millrace-mq/millrace/internal/session"
)

// What a node says of a client that it brings is the same to nodes of every version. What is cut
// off is refused.
func TestVisitors(t *testing.T) {
	for _, v := range []forwardedConnectHeader{
		{Peer: []byte(`{"User":"anna"}`), Connect: []byte("packet")},
		{Peer: []byte(`{}`), Assigned: "auto-1", HasWill: true, Confirms: true, Step: session.AuthStep{Method: "SCRAM", Data: []byte("v=1"), Done: true}, Connect: []byte("p")},
	} {
		for version := plainHellos - 1; version <= plainHellos; version++ {
			hello, err := v.encode(version)
			if err != nil {
				t.Fatal(err)
			}
			var got forwardedConnectHeader
			if err := got.decode(hello); err != nil || !reflect.DeepEqual(got, v) {
				t.Errorf("version %d: %+v came as %+v, %v", version, v, got, err)
			}
			for n := range len(hello) - len(v.Connect) {
				if err := new(forwardedConnectHeader).decode(hello[:n]); err == nil {
					t.Errorf("version %d: %q is taken for a visitor", version, hello[:n])
				}
			}
		}
	}
}
