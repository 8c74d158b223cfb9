package broker

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

type bufferingPeers struct {
	Peers
	buffers bool
}

func (p bufferingPeers) BuffersForLivePeer() bool { return p.buffers }

// The pause before a move may be the last thing that a tracker learns from the old owner.
func TestPauseForMoveReportsEmptyBuffers(t *testing.T) {
	for _, buffers := range []bool{false, true} {
		r := newRig(t, nil)
		stream := r.dial(t, mqtt.V5, "c", nil)
		r.onLoop("c", func(live *Connection, turn *netpoll.Turn) {
			c := *live
			c.ListenerInfo = &ListenerInfo{b: &Broker{peers: bufferingPeers{buffers: buffers}}}
			c.tracking, c.rare = trackedByProxy, nil
			c.pauseForMove(turn)
		})
		var first [1]byte
		if _, err := stream.c.Read(first[:]); err != nil || (first[0] == proxy.FrameFlushed) == buffers {
			t.Errorf("buffers: %t; the first frame is %d: %v", buffers, first[0], err)
		}
	}
}
