package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// awaitEvent waits until the timeline has an event of the node n3 with all the given texts.
func (no *nodes) awaitEvent(t *testing.T, texts ...string) {
	t.Helper()
	eventually(t, func(ctx context.Context) error {
		out, _ := no.command(ctx, 0, "timeline", "--kind", "node")
		for line := range strings.Lines(out) {
			found := strings.Contains(line, "n3")
			for _, text := range texts {
				found = found && strings.Contains(line, text)
			}
			if found {
				return nil
			}
		}
		return fmt.Errorf("no event has %q:\n%s", texts, out)
	})
}

// dropMessages publishes messages that are too large for their only subscriber.
func (no *nodes) dropMessages(t *testing.T, count int) {
	ctx, o := within(t), client.Options{ClientID: "small", CleanStart: true}
	o.Properties.MaximumPacketSize, o.Properties.Has = 200, o.Properties.Has.With(mqtt.PropMaximumPacketSize)
	c, err := no.connect(ctx, 0, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SubscribeTo(ctx, 0, "large"); err != nil {
		t.Fatal(err)
	}
	for range count {
		publish(t, ctx, c, "large", 1, strings.Repeat("x", 300))
	}
}

// The timeline tells a crash from an orderly stop, and gives the effect of both.
func TestTimelineShowsTheEffectOfAnOutage(t *testing.T) {
	tier.SkipInGate(t, "waits for two measurements, which are 10 seconds apart")
	no := start(t, 3)
	connect := func(count int) {
		for i := range count {
			no.client(t, within(t), 2, fmt.Sprint("press-", count, "-", i))
		}
	}
	connect(7)
	var before adminapi.History
	awaitPoints := func(count int) { // a node asks its peers for their counts after each point
		eventually(t, func(ctx context.Context) error {
			var now adminapi.History
			err := get(ctx, "http://"+no.admin[0]+"/api/v1/history?last=10m&node=n1", &now)
			if before.Series == nil {
				before = now
			}
			if got := len(now.Series["clients"]) - len(before.Series["clients"]); err != nil || got < count {
				return fmt.Errorf("%d new points: %v", got, err)
			}
			return nil
		})
	}
	awaitPoints(2)
	no.kill(2)
	no.awaitEvent(t, "critical", "became unreachable", "down for at least", "about 7 clients disconnected")
	no.dropMessages(t, 3)
	no.awaitEvent(t, "n1,n2", "became unreachable", "about 3 messages dropped")
	no.up(2)
	no.awaitEvent(t, "n1,n2", "became reachable")
	no.awaitEvent(t, "became unreachable", "down for about", "about 7 clients disconnected", "about 3 messages dropped")

	connect(4)
	no.set(2, "")
	no.list[2].Stop()
	no.awaitEvent(t, "n1,n2", "stopped", "down for at least")
	no.awaitOutput(t, 0, "status", "the node was stopped")
	no.up(2)
	no.awaitEvent(t, "n1,n2,n3", "stopped", "down for about", "; 4 clients disconnected")
	if out, _ := no.command(within(t), 0, "timeline", "--kind", "node"); strings.Count(out, "critical") != 1 {
		t.Errorf("only the crash is critical:\n%s", out)
	}
}

// An alarm that moves to another node with its queue's leadership has not cleared.
func TestTimelineDoesNotClearAMovedAlarm(t *testing.T) {
	tier.SkipInGate(t, "waits for two alarm checks")
	no := start(t, 3, "queues.declared.jobs.partitions=1", "queues.declared.jobs.capture=jobs/#")
	no.settle("jobs", 3)
	no.leadOn(0, "jobs/0")
	worker := no.joinPersistent(0, "worker", 3600)
	worker.Subscribe("$queue/jobs", 1)
	worker.Leave()
	no.publishNumbered(t, 0, "jobs/new", 1)
	no.awaitOutput(t, 0, "timeline", "no_members")
	no.leadOn(1, "jobs/0")
	no.awaitOutput(t, 0, "timeline", "no longer watched by this node")
}
