package routing

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

func TestOnlyBusyGroupsRotateInRuns(t *testing.T) {
	const messages = 100 * shareRunLength
	var r nodeRotation
	now := int64(0)
	countPositions := func(interval int64, allowRuns bool) uint32 {
		var from uint32
		for range 3 { // the first two passes establish the rate
			from = r.position
			for range messages {
				now += interval
				r.advancePosition(now, allowRuns)
			}
		}
		return r.position - from
	}
	busy, strict, quiet := countPositions(1, true), countPositions(1, false), countPositions(10, true)
	if busy != 100 || strict != messages || quiet != messages {
		t.Errorf("positions for %d messages: %d when busy, %d with round robin, %d when quiet", messages, busy, strict, quiet)
	}
}

func TestMemberCountIsSentWithoutTheFilter(t *testing.T) {
	here, there, peer := untimed(), untimed(), &peerNode{number: 1}
	filter, own := "$share/g/"+strings.Repeat("x", 60_000), &here.own[nodeItself]
	here.Subscribed(nodeItself, filter, 1)
	there.handleFilterSet(peer, &frameReader{wire.Decoder{Rest: own.appendAll(nil, nodeItself)}})
	here.CountOnlineMember(filter, 3)
	frame := own.encodeWeight(filter)
	there.handleFilterChange(peer, &frameReader{wire.Decoder{Rest: frame}})
	f := peer.filters.Load()
	if online := f.router.SubscribeShared("g", filter[len("$share/g/"):], f.subscriber).Online.Load(); online != 3 || len(frame) > 32 {
		t.Errorf("a frame of %d bytes reports %d members", len(frame), online)
	}
}
