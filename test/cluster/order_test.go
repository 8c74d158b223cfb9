package cluster

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// What a durable session publishes at QoS 2 without waiting for answers is in the queue in its
// order, also where the leader is lost with some of it.
func TestOutboxKeepsOrderWhenLeaderIsLost(t *testing.T) {
	c := start(t, 3)
	ctx := within(t)
	l := startLoad(c, "jobs", 1)
	l.more(1)
	l.end()
	c.settle("jobs", 3)
	var acknowledged sync.Map
	const publishers = 6 // the sessions of some are the victim's: they end early
	for victim := range c.list {
		var over atomic.Bool
		var running sync.WaitGroup
		for i := range publishers {
			o := client.Options{ClientID: fmt.Sprint(victim*publishers + i)}
			o.Properties.Has, o.Properties.SessionExpiry = o.Properties.Has.With(mqtt.PropSessionExpiry), 600
			// its session may be moving
			if conn, err := c.connect(ctx, (victim+1+i%2)%3, o); err == nil {
				running.Go(func() { publishInOrder(ctx, conn, &over, &acknowledged) })
			}
		}
		time.Sleep(50 * time.Millisecond)
		c.list[victim].Pause()
		time.Sleep(700 * time.Millisecond)
		c.list[victim].Resume()
		over.Store(true)
		running.Wait()
	}
	offsets := map[string]int{}
	missing := 0
	for range acknowledged.Range {
		missing++
	}
	t.Logf("%d messages were acknowledged", missing)
	for missing > 0 {
		conn, err := c.dial(ctx, 0)
		if err != nil {
			t.Fatalf("%d messages are missing: %v", missing, err)
		}
		for err = conn.SubscribeTo(ctx, 1, "$queue/jobs"); err == nil && missing > 0; {
			var m *mqtt.Publish
			if m, err = conn.Receive(ctx); err == nil {
				offset, _ := m.Properties.User.Get("offset")
				offsets[string(m.Payload)], _ = strconv.Atoi(string(offset))
				if _, ok := acknowledged.LoadAndDelete(string(m.Payload)); ok {
					missing--
				}
			}
		}
		conn.Close()
	}
	for name, offset := range offsets {
		var id, n int
		if _, err := fmt.Sscanf(name, "%d %d", &id, &n); err == nil && offsets[fmt.Sprint(id, n-1)] > offset {
			t.Fatalf("message %d of publisher %d is in the queue before the one before it", n, id)
		}
	}
}

// publishInOrder sends numbered messages until it is over, and notes which are acknowledged.
func publishInOrder(ctx context.Context, conn *client.Client, over *atomic.Bool, acknowledged *sync.Map) {
	defer conn.Close()
	tokens := map[string]*client.Token{}
	for n := 0; !over.Load() && n < 500; n++ {
		name := fmt.Sprint(conn.ClientID(), " ", n)
		token, err := conn.Start(ctx, &mqtt.Publish{Topic: []byte("$queue/jobs"), Payload: []byte(name), QoS: 2})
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
