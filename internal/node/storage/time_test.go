package storage_test

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// board simulates a machine without a battery-backed clock.
type board struct {
	t     *testing.T
	ahead atomic.Int64 // how far the wall clock is ahead, as a time.Duration
	boot  string
}

func (b *board) date() time.Time { return time.Now().Add(time.Duration(b.ahead.Load())) }

// run starts a node on the board.
func (b *board) run(dir string) *node.Node {
	source := clock.System()
	source.Wall, source.Boot = b.date, b.boot
	return nodetest.Start(b.t, dir, nil, node.WithNetworkAndClock(nil, source))
}

// set shifts the wall clock and waits until the node has detected the change.
func (b *board) set(n *node.Node, by time.Duration) {
	b.t.Helper()
	b.ahead.Add(int64(by))
	for end := time.Now().Add(wire.Timeout); ; time.Sleep(10 * time.Millisecond) {
		c := n.Internals().Clock
		if off := c.Date(c.Now()).Sub(b.date()); off.Abs() < time.Hour {
			return
		}
		if time.Now().After(end) {
			b.t.Fatal("the node does not notice that the date was set")
		}
	}
}

// The wall clock is set from the network long after the node has started, and is later set back.
// Sessions, messages and leases are unaffected, also after a restart, and delays still end.
func TestWallClockJumpsDoNotAffectTimers(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, boot := range []string{"the same boot", "another boot"} {
		t.Run(boot, func(t *testing.T) {
			t.Parallel()
			b, dir := &board{t: t, boot: "the same boot"}, t.TempDir()
			b.ahead.Store(int64(-6 * year))
			expires := wire.Num(wire.MessageExpiry, 300)

			n := b.run(dir)
			away, worker, pub := nodetest.Join(t, n, "away", true), nodetest.Join(t, n, "worker", true), nodetest.Join(t, n, "pub", false)
			away.Subscribe("news", 1)
			away.Leave()
			worker.Subscribe("$queue/jobs", 1)
			pub.Publish(wire.Publish{Topic: "news", Payload: "early", QoS: 1, Props: []wire.Prop{expires}})
			pub.Publish(wire.Publish{Topic: "$queue/jobs", Payload: "early", QoS: 1, Props: []wire.Prop{expires}})
			pub.Publish(wire.Publish{Topic: "$queue/later", Payload: "early", QoS: 1, Props: []wire.Prop{expires}})
			job := worker.Expect(wire.PUBLISH)

			b.set(n, 6*year)
			worker.Quiet() // the lease has not expired
			worker.Acknowledge(job)
			worker.Subscribe("$queue/later", 1)
			b.near(worker.Deliver("$queue/later", "early"))
			pub.Publish(wire.Publish{Topic: "$queue/jobs", Payload: "right", QoS: 1, Props: []wire.Prop{expires}})
			b.near(worker.Deliver("$queue/jobs", "right"))
			pub.Publish(wire.Publish{Topic: "$queue/last", Payload: "right", QoS: 1, Props: []wire.Prop{expires}})
			worker.Ping()
			if err := n.Stop(context.Background()); err != nil {
				t.Fatal(err)
			}

			b.boot = boot
			n = b.run(dir)
			away = wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), wire.V5, "away")
			if p := away.Join(wire.Connect{ClientID: "away"}); p.Present != 1 {
				t.Error("the session is gone")
			}
			away.Deliver("news", "early")
			pub = nodetest.Join(t, n, "pub", false)
			published := b.date()
			b.set(n, -7*year)
			pub.Publish(wire.Publish{Topic: "$queue/last", Payload: "delayed", QoS: 1, Props: []wire.Prop{wire.User("delay", "1s")}})
			pub.Subscribe("$queue/last", 1)
			if boot == "the same boot" { // only a message from an earlier boot keeps its date
				published = b.date()
			}
			b.storedAt(pub.Deliver("$queue/last", "right"), published)
			b.near(pub.Deliver("$queue/last", "delayed"))
		})
	}
}

// A board restarts with the date at which it lost power. Once NTP corrects the date, commands that
// expired during the outage are not delivered.
func TestCommandsExpireDuringPowerCut(t *testing.T) {
	b, dir := &board{t: t, boot: "first"}, t.TempDir()
	n := b.run(dir)
	device, pub := nodetest.Join(t, n, "device", true), nodetest.Join(t, n, "pub", false)
	device.Subscribe("valve", 1)
	device.Leave()
	for _, name := range []string{"valve", "$queue/jobs"} {
		for _, seconds := range []uint32{3600, 86400} {
			pub.Publish(wire.Publish{Topic: name, Payload: fmt.Sprint(seconds), QoS: 1, Props: []wire.Prop{wire.Num(wire.MessageExpiry, seconds)}})
		}
	}
	if err := n.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
	b.boot = "second"
	n = b.run(dir)
	b.set(n, 3*time.Hour)
	device = nodetest.Join(t, n, "device", true)
	device.Deliver("valve", "86400")
	device.Subscribe("$queue/jobs", 1)
	device.Deliver("$queue/jobs", "86400")
}

// near fails the test unless the message's stored timestamp is close to the board's current time.
func (b *board) near(p wire.Packet) {
	b.t.Helper()
	b.storedAt(p, b.date())
}

// storedAt fails the test unless the message's stored timestamp is close to date.
func (b *board) storedAt(p wire.Packet, date time.Time) {
	b.t.Helper()
	for _, u := range p.Props {
		if u.Key == "timestamp" {
			ms, err := strconv.ParseInt(u.Text, 10, 64)
			if off := time.UnixMilli(ms).Sub(date); err != nil || off.Abs() > time.Hour {
				b.t.Errorf("%s: stored at %s, which is %s off", p.Payload, time.UnixMilli(ms), off)
			}
			return
		}
	}
	b.t.Errorf("%s has no timestamp", p.Payload)
}
