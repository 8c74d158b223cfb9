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
		r.dial(t, mqtt.V5, "c", nil)
		r.onLoop("c", func(live *Connection, turn *netpoll.Turn) {
			c, tracker := *live, new(connectionTracker)
			c.ListenerInfo = &ListenerInfo{b: &Broker{peers: bufferingPeers{buffers: buffers}}}
			c.tracking, c.rare = trackedHere, &rareConnectionFields{tracker: tracker}
			c.reportBuffering(turn, proxy.FrameBuffering)
			c.pauseForMove(turn)
			c.conn.Resume()
			if _, err := tracker.TakeRequests(turn.Awake()); (err != nil) != buffers {
				t.Errorf("buffers: %t; reattaching returned %v", buffers, err)
			}
		})
	}
}
