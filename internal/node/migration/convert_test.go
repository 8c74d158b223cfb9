package migration

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// QoS 2 messages keep their packet identifiers, and no identifier is used twice.
func TestAssignPacketIDs(t *testing.T) {
	n := &session.Snapshot{Inflight: []session.SnapshotMessage{
		{QoS: 1, PacketID: 60_000}, {QoS: 1, PacketID: 2}, {QoS: 2, PacketID: 2}, {QoS: 2, PacketID: 60_001}, {QoS: 1, PacketID: 1}, {QoS: 2, PacketID: 2},
	}}
	assignPacketIDs(n)
	var ids []uint16
	for _, o := range n.Inflight {
		ids = append(ids, o.PacketID)
	}
	if got := fmt.Sprint(ids, len(n.Waiting)); got != "[3 4 2 60001 1] 1" {
		t.Error(got)
	}
}
