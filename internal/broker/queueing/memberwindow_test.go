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
