package cluster

import (
	"context"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// BenchmarkFailover measures the time from a node's death until every partition accepts messages
// again. It kills the nodes in turn, MILLRACE_KILLS times in total, while publishing sequentially
// to each partition through the surviving nodes.
func BenchmarkFailover(b *testing.B) {
	kills, _ := strconv.Atoi(os.Getenv("MILLRACE_KILLS"))
	kills = max(kills, 3)
	c := start(b, 3, "queues.defaults.partitions=3")
	var gaps []time.Duration
	for b.Loop() {
		for k := range kills {
			gaps = append(gaps, c.failover(k%len(c.list)))
		}
	}
	slices.Sort(gaps)
	at := func(q int) float64 { return float64(gaps[min(len(gaps)-1, len(gaps)*q/100)].Microseconds()) / 1000 }
	b.ReportMetric(at(50), "p50-ms")
	b.ReportMetric(at(99), "p99-ms")
	b.ReportMetric(at(100), "max-ms")
	b.ReportMetric(0, "ns/op")
}

// failover kills and restarts a node. It returns the time until every partition had accepted a
// message sent after the kill.
func (no *nodes) failover(victim int) time.Duration {
	ctx := within(no.t)
	var probing sync.WaitGroup
	var mu sync.Mutex
	// Time from the kill to the next acknowledgement, by partition.
	next := map[string]time.Duration{}
	warm := make(chan struct{}, 64)
	var died time.Time // guarded by mu
	quit, stop := context.WithCancel(ctx)
	for probe := range 12 { // enough keys to cover all partitions
		probing.Go(func() {
			var conn *client.Client
			defer func() {
				if conn != nil {
					_ = conn.Close()
				}
			}()
			for quit.Err() == nil {
				var err error
				if conn == nil {
					if conn, err = no.dial(quit, victim+1+probe%2); err != nil {
						conn = nil
						continue
					}
				}
				p := &mqtt.Publish{Topic: []byte("$queue/failover/" + strconv.Itoa(probe)), Payload: []byte("x"), QoS: 1}
				sent := time.Now()
				token, err := conn.Start(quit, p)
				if err == nil {
					err = token.Wait(quit)
				}
				if err != nil {
					_ = conn.Close()
					conn = nil
					continue
				}
				partition := ""
				for k, v := range token.Properties().User.All() {
					if string(k) == "partition" {
						partition = string(v)
					}
				}
				mu.Lock()
				if died.IsZero() {
					select {
					case warm <- struct{}{}:
					default:
					}
				} else if _, ok := next[partition]; !ok && sent.After(died) {
					if next[partition] = time.Since(died); len(next) == 3 {
						stop()
					}
				}
				mu.Unlock()
				time.Sleep(time.Millisecond)
			}
		})
	}
	for range 40 {
		<-warm
	}
	mu.Lock()
	died = time.Now()
	mu.Unlock()
	no.kill(victim)
	probing.Wait()
	stop()
	if len(next) < 3 {
		no.t.Fatalf("only partitions %v took messages again", next)
	}
	no.up(victim)
	longest := time.Duration(0)
	for _, d := range next {
		longest = max(longest, d)
	}
	return longest
}
