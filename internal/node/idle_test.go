package node

import (
	"log/slog"
	"net"
	"testing"

	"github.com/millrace-mq/millrace/internal/broker"
)

// What a client leaves behind as it connects lies in memory until the heap has doubled, and so
// counts as if the client kept it. The broker's own part is counted by TestConnectLeavesLittle.
func TestLoginLeavesNoGarbage(t *testing.T) {
	n, err := Start(t.Context(), testConfig(t.TempDir()), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Stop(t.Context()); err != nil { // what it does meanwhile would be counted
		t.Fatal(err)
	}
	peer := &broker.ClientIdentity{Listener: "mqtt", ClientID: "c", Remote: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
	left := testing.AllocsPerRun(1000, func() {
		if _, known, err := n.access.Recall(peer, nil); !known || err != nil {
			t.Fatal(known, err)
		}
	})
	if left > 0 {
		t.Errorf("%g objects of garbage", left)
	}
}
