package cluster

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Pipelined QoS 2 messages from a durable session are stored in order, even if the leader fails
// while it holds some of them. At QoS 1, the queue stores a gap-free prefix of a connection's
// messages, so the rest stays in order when it is resent.
func TestOrderWhenLeaderIsLost(t *testing.T) {
	c := start(t, 3)
	ctx := within(t)
	l := startLoad(c, "jobs", 1)
	l.more(1)
	l.end()
	c.settle("jobs", 3)
	var acknowledged sync.Map
	const publishers = 6
	const atLeastOnce = 100 // number of the first QoS 1 publisher
	for victim := range c.list {
		var over atomic.Bool
		var running sync.WaitGroup
		for i := range publishers {
			o := client.Options{ClientID: fmt.Sprint(victim*publishers + i)}
			o.Properties.Has, o.Properties.SessionExpiry = o.Properties.Has.With(mqtt.PropSessionExpiry), 600
			// Connecting can fail while the session moves to another node.
			if conn, err := c.connect(ctx, (victim+1+i%2)%3, o); err == nil {
				running.Go(func() { publishInOrder(ctx, conn, 2, &over, &acknowledged) })
			}
			// Use MQTT 3.1.1, where any failure closes the connection. With 5.0, the broker can
			// reject a single message, which leaves a gap in the sequence.
			o = client.Options{ClientID: fmt.Sprint(atLeastOnce + victim*publishers + i), CleanStart: true, Version: mqtt.V311}
			if conn, err := c.connect(ctx, (victim+1+i%2)%3, o); err == nil {
				running.Go(func() { publishInOrder(ctx, conn, 1, &over, &acknowledged) })
			}
		}
		time.Sleep(50 * time.Millisecond)
		c.list[victim].Pause()
		time.Sleep(700 * time.Millisecond)
		c.list[victim].Resume()
		over.Store(true)
		running.Wait()
	}
	offsets := offsetsInQueue(ctx, t, c, &acknowledged)
	for name, offset := range offsets {
		var id, n int
		if _, err := fmt.Sscanf(name, "%d %d", &id, &n); err != nil || n == 0 {
			continue
		}
		if before, stored := offsets[fmt.Sprint(id, n-1)]; before > offset || !stored && id >= atLeastOnce {
			t.Fatalf("message %d of publisher %d is in the queue before the one before it", n, id)
		}
	}
}

// offsetsInQueue reads the queue "jobs" to its end and returns the offset of each payload. Every
// payload in acknowledged must be present.
func offsetsInQueue(ctx context.Context, t *testing.T, c *nodes, acknowledged *sync.Map) map[string]int {
	offsets, seen := map[string]int{}, map[int]bool{}
	first, last := math.MaxInt, -1
	acknowledged.Store("end", true)
	missing := 0
	for range acknowledged.Range {
		missing++
	}
	t.Logf("%d messages were acknowledged", missing)
	more := func() bool { return missing > 0 || len(seen) <= last-first }
	for more() {
		conn, err := c.dial(ctx, 0)
		if err != nil {
			t.Fatalf("%d messages are missing: %v", missing, err)
		}
		err = conn.Publish(ctx, &mqtt.Publish{Topic: []byte("$queue/jobs"), Payload: []byte("end"), QoS: 1})
		if err == nil {
			err = conn.SubscribeTo(ctx, 1, "$queue/jobs")
		}
		for err == nil && more() {
			var m *mqtt.Publish
			if m, err = conn.Receive(ctx); err == nil {
				text, _ := m.Properties.User.Get("offset")
				offset, _ := strconv.Atoi(string(text))
				offsets[string(m.Payload)], seen[offset], first, last = offset, true, min(first, offset), max(last, offset)
				if _, ok := acknowledged.LoadAndDelete(string(m.Payload)); ok {
					missing--
				}
			}
		}
		conn.Close()
	}
	return offsets
}

// publishInOrder sends numbered messages until over is set, and records which are acknowledged.
func publishInOrder(ctx context.Context, conn *client.Client, qos byte, over *atomic.Bool, acknowledged *sync.Map) {
	defer conn.Close()
	tokens := map[string]*client.Token{}
	for n := 0; !over.Load() && n < 500; n++ {
		name := fmt.Sprint(conn.ClientID(), " ", n)
		token, err := conn.Start(ctx, &mqtt.Publish{Topic: []byte("$queue/jobs"), Payload: []byte(name), QoS: qos})
		if err != nil {
			break
		}
		tokens[name] = token
		time.Sleep(2 * time.Millisecond)
	}
	for name, token := range tokens {
		if token.Wait(ctx) == nil {
			acknowledged.Store(name, true)
		}
	}
}
