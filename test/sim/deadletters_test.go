package sim

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// Only an acknowledgement takes a message out of a queue, unless it is poison.
func TestConsumersLoseNoJobs(t *testing.T) {
	workers, look := model.Subscription{Filter: groupFilter("workers"), QoS: 1}, model.Subscription{Filter: groupFilter("workers")}
	for name, build := range map[string]func(s *script){
		"rejected dead letter": func(s *script) {
			s.add(Step{Kind: responds, Client: deadLetterReader, Result: model.Poisoned}).add(readDeadLetters)
			s.add(Step{Kind: responds, Client: 1, Result: model.Poisoned}).subscribe(1, workers).wait(untilIdle).enqueue(2, queueTopics[0]).wait(untilIdle)
			s.add(Step{Kind: disconnects, Client: deadLetterReader, Gap: untilIdle}).subscribe(3, readDeadLetters.Subscription)
		},
		"crashing worker": func(s *script) {
			s.add(readDeadLetters).add(Step{Kind: responds, Client: 1})
			for range 4 {
				s.enqueue(2, queueTopics[0]).enqueue(2, queueTopics[1])
			}
			s.wait(untilIdle).subscribe(1, workers).wait(untilIdle)
			for node := range 3 {
				s.add(Step{Kind: dropsSocket, Client: 1, Gap: untilIdle}).connect(1, node, longExpiry).wait(untilIdle)
			}
		},
		"look with QoS 0": func(s *script) {
			s.enqueue(2, queueTopics[0]).wait(untilIdle).subscribe(1, look).wait(untilIdle)
			for node := range 3 {
				s.enqueue(2, queueTopics[0]).wait(untilIdle)
				s.fault(Fault{Kind: kill, From: node, For: 400 * time.Millisecond}).wait(untilIdle)
			}
			s.subscribe(3, workers)
		},
	} {
		t.Run(name, func(t *testing.T) {
			if !delegate(t) {
				s := newQueueScript(model.QueueSettings{})
				build(s)
				s.check(t, 3)
			}
		})
	}
}
