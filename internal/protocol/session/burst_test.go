package session

import (
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// A queue may exceed MaxQueued only while its client is connected and acknowledges, for a limited
// time and within the other limits.
func TestBurstAllowance(t *testing.T) {
	acknowledge := func(r *rig) {
		r.Puback(r.out.first, 0)
		r.Next(r.now)
	}
	for name, c := range map[string]struct {
		done         func(*rig) // runs with 50 messages queued
		more, queued int
	}{
		"acknowledging": {func(r *rig) { r.now += maxBurstSilence; acknowledge(r) }, 20, 69},
		"message limit": {func(*rig) {}, 200, 110},
		"byte limit":    {func(r *rig) { r.limits.MaxQueuedBytes = 60 }, 20, 60},
		"memory for one doubling": {func(r *rig) {
			r.limits.MaxBurst, r.limits.BurstMemory = 1000, new(atomic.Int64)
			r.limits.BurstMemory.Store(256 * entryBytes)
		}, 200, 128},
		"stalled":     {func(r *rig) { r.now += maxBurstSilence }, 200, 10},
		"offline":     {func(r *rig) { r.Close(r.now, Lost) }, 5, 45},
		"always slow": {func(r *rig) { r.now += maxBurstTime; acknowledge(r) }, 200, 10},
		"second burst": {func(r *rig) {
			r.now += maxBurstTime
			for range 50 {
				acknowledge(r)
			}
		}, 30, 30},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.limits.MaxQueued, r.limits.MaxBurst = 10, 100
			r.connect(connect5(true, receiveMaximum(1), sessionExpiry(100)))
			deliver := func(n int) {
				for range n {
					m := &message.Message{Topic: []byte("a"), QoS: 1}
					r.Deliver(r.now, m, &SubOptions{QoS: 1}, true)
					m.Return()
				}
			}
			deliver(51)
			want(t, "queued in the burst", r.Queued(), 50)
			c.done(r)
			deliver(c.more)
			want(t, "queued", r.Queued(), c.queued)
		})
	}
}
