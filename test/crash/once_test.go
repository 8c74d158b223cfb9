package crash

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/device"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// QoS 2 messages from durable sessions are stored exactly once whenever the node is killed, also by
// a capturing queue and without a deduplication window. The queue has many partitions, so a
// duplicate could land in a different one.
func TestQueuesStoreQoS2OnceAcrossKills(t *testing.T) {
	kills := killsOr(8)
	n := process.New(t, "", "queues.defaults.dedup_window=0s", "queues.defaults.partitions=3", "queues.declared.taken.capture=c/#")
	n.Start()
	rng := tier.NewRand(t)
	// Topics with extra levels have a partition key. The rest go to any partition.
	topics := []string{"$queue/q", "$queue/q/k", "c/x"}
	sent := make([]int, len(topics))
	peers := make([]*device.Witness, len(topics))
	for i := range topics {
		peers[i] = device.NewWitness(t, fmt.Sprint("publisher", i))
	}
	for range kills {
		done := make(chan bool)
		for i, p := range peers {
			p.MustConnect(n.Addr, false, sent[i] > 0)
			go func() { // ends with the connection
				for p.AwaitWindow(1 + i*20) {
					sent[i]++
					p.Post(topics[i], strconv.Itoa(sent[i]), 2, false, nil)
				}
				done <- true
			}()
		}
		time.Sleep(time.Duration(rng.IntN(200)) * time.Millisecond)
		n.Kill()
		for range peers {
			<-done
		}
		for _, p := range peers {
			p.Drop()
		}
		n.Start()
	}
	for i, p := range peers {
		p.MustConnect(n.Addr, false, sent[i] > 0)
		p.MustAwaitAcks()
	}
	want := map[string]int{}
	for i, on := range []string{"$queue/q", "$queue/q/k", "$queue/taken/c/x"} {
		for k := range sent[i] {
			want[fmt.Sprint(on, " ", k+1)]++
		}
	}
	reader := device.NewWitness(t, "reader")
	reader.MustConnect(n.Addr, true, false)
	reader.MustSubscribe("$queue/q/#", 1)
	reader.MustSubscribe("$queue/taken/#", 1)
	if err := reader.Await(func() bool { return len(reader.Got) >= len(want) }); err != nil {
		t.Error(err)
	}
	time.Sleep(100 * time.Millisecond) // wait for any unexpected messages
	reader.Lock()
	defer reader.Unlock()
	problems := 0
	for text, count := range count(reader.Got) {
		if count != want[text] {
			if problems++; problems <= 10 {
				t.Errorf("%s came %d times, want %d", text, count, want[text])
			}
		}
		delete(want, text)
	}
	if problems += len(want); problems > 0 {
		t.Errorf("%d problems, %d of them messages that did not come", problems, len(want))
	}
	t.Logf("%d messages of QoS 2", sent)
}

func count(texts []string) map[string]int {
	m := map[string]int{}
	for _, text := range texts {
		m[text]++
	}
	return m
}
