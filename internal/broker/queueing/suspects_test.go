package queueing_test

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A worker leaves a job unacknowledged on its last attempt. After a pause it gets new jobs, but no
// other suspect, which might crash it and so make that job a dead letter.
func TestLastAttemptDoesNotStallItsWorker(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Queues.Defaults.MaxDeliveries, c.Queues.Defaults.Lease = 3, time.Hour })
	publisher := nodetest.Join(t, n, "publisher", false)
	expect := func(c *wire.Conn, payload string) wire.Packet {
		t.Helper()
		p, err := c.ReadWithin(time.Minute)
		if err != nil || string(p.Payload) != payload {
			t.Fatalf("got %v and %v, want the job %s", p, err, payload)
		}
		return p
	}
	startWorker := func() *wire.Conn {
		c := nodetest.Join(t, n, "worker", false)
		c.Subscribe("$queue/jobs", 1)
		return c
	}
	worker := startWorker()
	for _, job := range []string{"slow", "suspect"} {
		publisher.Publish(wire.Publish{Topic: "$queue/jobs", Payload: job, QoS: 1})
	}
	for range 2 {
		expect(worker, "slow")
		expect(worker, "suspect")
		worker.Close()
		worker = startWorker()
	}
	slow := expect(worker, "slow")

	publisher.Publish(wire.Publish{Topic: "$queue/other", Payload: "new", QoS: 1})
	worker.Subscribe("$queue/other", 1)
	worker.Acknowledge(expect(worker, "new"))
	worker.Quiet()
	worker.Acknowledge(slow)
	expect(worker, "suspect")
}
