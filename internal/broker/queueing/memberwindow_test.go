package queueing

import "testing"

func TestMemberWindowFollowsAcknowledgements(t *testing.T) {
	const limit = 1024
	var w memberWindow
	now := int64(0)
	for range 6 { // each batch is a whole window, ten seconds after the previous one
		now += 10_000
		for range w.size(initialMemberWindow, limit) {
			w.recordAck(now)
		}
	}
	if got := w.size(initialMemberWindow, limit); got != limit {
		t.Errorf("the window is %d after six batches", got)
	}
	for range 20 {
		now += 200
		w.recordAck(now)
	}
	if got := w.size(initialMemberWindow, limit); got != initialMemberWindow {
		t.Errorf("the window is %d at five messages per second", got)
	}
}

func TestMemberWindowRestartsAfterIdleTime(t *testing.T) {
	const limit = 1024
	for gap, want := range map[int64]int{0: limit, 1000: initialMemberWindow} {
		var w memberWindow
		for range 600 {
			w.recordAck(0)
		}
		if w.restartIfIdle(windowPeriod) || !w.restartIfIdle(20_000) || w.size(initialMemberWindow, limit) != initialMemberWindow {
			t.Fatalf("after a pause, the state is %+v", w)
		}
		for i := range int64(initialMemberWindow) {
			w.recordAck(30_000 + i*gap)
		}
		if got := w.size(initialMemberWindow, limit); got != want {
			t.Errorf("the window is %d with a gap of %d ms", got, gap)
		}
	}
}
