package cluster

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// Devices reconnect to one node while an operator deletes their offline statuses on another. The
// latency makes the two cross.
func TestStatusCleanupRacesWithReconnects(t *testing.T) {
	tier.SkipInGate(t, "starts a cluster with slow links")
	const devices = 40
	c := startWithLatency(t, 3, 50*time.Millisecond, func() []string { return []string{"presence.enabled=true"} })
	ctx := within(t)
	watcher := c.client(t, ctx, 1, "")
	if err := watcher.SubscribeTo(ctx, 1, "$presence/+", "marker"); err != nil {
		t.Fatal(err)
	}
	last := map[string]string{}
	await := func(text string, want int) {
		for strings.Count(fmt.Sprint(last), text) != want {
			m, err := watcher.Receive(ctx)
			if err != nil {
				t.Fatalf("%v: the last messages are %v", err, last)
			}
			last[string(m.Topic)] = string(m.Payload)
		}
	}
	var running sync.WaitGroup
	connections := make([]*client.Client, devices)
	connectAll := func() {
		for i := range devices {
			running.Go(func() {
				time.Sleep(time.Duration(i) * 10 * time.Millisecond)
				connections[i] = c.client(t, ctx, 1, fmt.Sprint("device", i))
			})
		}
	}
	connectAll()
	running.Wait()
	for _, device := range connections {
		_ = device.Close()
	}
	await(`"offline"`, devices)
	connectAll()
	time.Sleep(300 * time.Millisecond)
	status, _, err := request(ctx, http.MethodDelete, "http://"+c.admin[0]+"/api/v1/retained?filter=%24presence/%2B", "")
	if status != http.StatusOK {
		t.Error(status, err)
	}
	running.Wait()
	publish(t, ctx, c.client(t, ctx, 0, ""), "marker", 1, "after the deletions")
	await("after the deletions", 1)
	await(`"online"`, devices)
}
