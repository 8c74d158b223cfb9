package node_test

import (
	"log/slog"
	"net"
	"testing"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// Garbage allocated during a connect stays in memory until the heap has doubled, so it adds to the
// memory used per client. TestConnectProducesLittleGarbage covers the broker's share.
func TestLoginLeavesNoGarbage(t *testing.T) {
	n, err := node.Start(t.Context(), nodetest.NewConfig(t.TempDir()), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Stop(t.Context()); err != nil { // a running node would distort the measurement
		t.Fatal(err)
	}
	peer := &broker.ClientIdentity{Listener: "mqtt", ClientID: "c", Remote: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
	left := testing.AllocsPerRun(1000, func() {
		if _, known, err := n.Internals().Access.Recall(peer, nil); !known || err != nil {
			t.Fatal(known, err)
		}
	})
	if left > 0 {
		t.Errorf("%g objects of garbage", left)
	}
}
