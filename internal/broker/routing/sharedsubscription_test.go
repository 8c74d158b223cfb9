package routing

import "testing"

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
