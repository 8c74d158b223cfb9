package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/wire"
)

// workInBatches runs a worker that processes the messages that it holds at once, and crashes if one
// of them is poison. It returns when the given number of jobs is done, and the poison is the first
// dead letter.
func (r jobRig) workInBatches(jobs int, poison string) {
	reader, done := r.subscribe("reader", r.letters, 1), map[string]bool{}
	worker, hasLetter := r.subscribe("worker", r.filter, 1), false
	for ctx := within(r.t); len(done) < jobs || !hasLetter; {
		if ctx.Err() != nil {
			r.t.Fatalf("%d of %d jobs are done; the poison is a dead letter: %v", len(done), jobs, hasLetter)
		}
		batch := readAvailable(worker)
		if slices.ContainsFunc(batch, func(p wire.Packet) bool { return string(p.Payload) == poison }) {
			worker.Close()
			worker, batch = r.subscribe("worker", r.filter, 1), nil
		}
		for _, p := range batch {
			done[string(p.Payload)] = true
			worker.Acknowledge(p)
		}
		for _, p := range readAvailable(reader) {
			if hasLetter = true; string(p.Payload) != poison {
				r.t.Fatalf("the innocent job %s is a dead letter", p.Payload)
			}
		}
	}
}

// readAvailable returns the messages that arrive within a moment.
func readAvailable(c *wire.Conn) (messages []wire.Packet) {
	time.Sleep(5 * time.Millisecond)
	c.Write(wire.Pingreq())
	for p := c.Read(); p.Type == wire.PUBLISH; p = c.Read() {
		messages = append(messages, p)
	}
	return messages
}

func TestInnocentJobsDoNotBecomeDeadLetters(t *testing.T) {
	const total = 8
	no := start(t, 3, "queues.defaults.max_deliveries=3")
	test := func(r jobRig) {
		r.publishNumbered(r.t, 0, r.topic, total)
		r.workInBatches(total-1, "5")
	}
	forEachJobRig(t, no, "batch", test)
	for node := range 3 {
		name := fmt.Sprint("partitions", node)
		t.Run(name, func(t *testing.T) {
			no.mustRun(t, 0, true, "queue create --partitions 3 "+name)
			test(jobRig{no, t, node, "$queue/" + name, "$queue/" + name, "$queue/" + name + ".dlq"})
		})
	}
}
