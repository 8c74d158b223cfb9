package cluster

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// telemetryLoad is 3,000 messages per second for a group of persistent workers.
const telemetryLoad = "shared --persistent --qos 1 --publishers 300 --message-rate 10 --payload-size 1024 --warm-up 1s --duration 8s"

// BenchmarkStandby compares the median latency of clients beside a standby that is 150 ms away
// with that of the same cluster before it has one, and after it is removed. It also reports the
// longest lag of the standby while it follows. With TMPDIR=/dev/shm, the disk adds no noise.
func BenchmarkStandby(b *testing.B) {
	c := start(b, 3, "queues.declared.bulk.max_bytes=4GiB")
	c.measureLatency(b, "warm-up")
	before := c.measureLatency(b, "before")

	standby := c.addDistantStandby(b, 150*time.Millisecond)
	c.measureLatency(b, "first copy")
	stopWatching := c.watchStandbyLag(b)
	b.ReportMetric(c.measureLatency(b, "following")/before, "following/alone")
	b.ReportMetric(stopWatching().Seconds(), "lag-s")
	standby.Pause()
	b.ReportMetric(c.measureLatency(b, "frozen")/before, "frozen/alone")

	c.storeBulk(b, "$queue/bulk", 2e9)
	c.measureLatency(b, "frozen after 2 GB")
	resumed := time.Now()
	standby.Resume()
	catchingUp := c.measureLatency(b, "catching up") + c.measureLatency(b, "still catching up")
	if lag, err := c.readStandbyLag(within(b)); err == nil && lag < time.Since(resumed) {
		b.Fatal("the standby caught up before the measurement ended")
	}
	standby.Kill()
	if out, ok := c.command(within(b), 0, "cluster", "remove", "west"); !ok {
		b.Fatal(out)
	}
	b.ReportMetric(catchingUp/(c.measureLatency(b, "after")+c.measureLatency(b, "later")), "catching-up/alone")
}

// addDistantStandby starts a standby that shares as little with the nodes as one machine allows. It
// has its data in memory, the lowest CPU priority, and a network namespace in which proxies listen
// on the nodes' addresses.
func (no *nodes) addDistantStandby(b *testing.B, roundTrip time.Duration) *process.Node {
	need.Root(b, "create a network namespace")
	ip := need.Program(b, "ip")
	dir, err := os.MkdirTemp("/dev/shm", "millrace-standby")
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = os.RemoveAll(dir) })
	var delay atomic.Int64
	delay.Store(int64(roundTrip / 2))
	standby := process.New(b, dir, "cluster.standby=true", "cluster.address="+wire.FreeAddress(b), "cluster.join="+no.join, "node.name=west")
	standby.Spawn = func(cmd *exec.Cmd) error {
		started := make(chan error)
		go func() { // exits with its thread when the benchmark ends
			runtime.LockOSThread()
			started <- no.startIsolated(b, cmd, ip, &delay)
			<-b.Context().Done()
		}()
		return <-started
	}
	standby.Start()
	no.awaitStandby(b, time.Now())
	return standby
}

// startIsolated moves the calling thread into a new network namespace, and starts cmd there.
func (no *nodes) startIsolated(b *testing.B, cmd *exec.Cmd, ip string, delay *atomic.Int64) error {
	const lowestPriority = 19
	if err := errors.Join(syscall.Unshare(syscall.CLONE_NEWNET), syscall.Setpriority(syscall.PRIO_PROCESS, 0, lowestPriority)); err != nil {
		return err
	}
	if err := exec.Command(ip, "link", "set", "lo", "up").Run(); err != nil {
		return err
	}
	for address := range strings.SplitSeq(no.join, ",") {
		l, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		serveWithDelay(b, l, address, delay)
	}
	return cmd.Start()
}

// measureLatency runs telemetryLoad, and returns the median time to a delivery in milliseconds.
func (no *nodes) measureLatency(b *testing.B, phase string) float64 {
	program, err := process.Binary()
	if err != nil {
		b.Fatal(err)
	}
	args := strings.Fields("bench " + telemetryLoad + " --quiet -o json --broker " + strings.Join(no.addrs, ","))
	out, err := exec.CommandContext(within(b), program, args...).Output()
	var r bench.Result
	if err := errors.Join(err, json.Unmarshal(out, &r)); err != nil {
		b.Fatalf("%s: %v\n%s", phase, err, out)
	}
	latency := r.Stages[len(r.Stages)-1].Latency
	b.Logf("%s: median %v, p99 %v", phase, time.Duration(latency.P50), time.Duration(latency.P99))
	return float64(latency.P50) / 1e6
}

// watchStandbyLag samples the standby's lag until stop is called, which returns the longest.
func (no *nodes) watchStandbyLag(b *testing.B) (stop func() time.Duration) {
	ctx, cancel := context.WithCancel(b.Context())
	var watching sync.WaitGroup
	var longest time.Duration
	watching.Go(func() {
		for clock.Sleep(ctx, 100*time.Millisecond) {
			lag, err := no.readStandbyLag(b.Context())
			if longest = max(longest, lag); err != nil {
				b.Error(err)
			}
		}
	})
	return func() time.Duration {
		cancel()
		watching.Wait()
		b.Log("longest lag:", longest)
		return longest
	}
}

// storeBulk publishes random messages of 64 KiB that add up to size bytes.
func (no *nodes) storeBulk(b *testing.B, topic string, size int) {
	const publishers, messageSize = 8, 64 << 10
	var publishing sync.WaitGroup
	for i := range publishers {
		publishing.Go(func() {
			c, err := no.dial(within(b), i)
			if err != nil {
				b.Error(err)
				return
			}
			defer c.Close()
			m := &mqtt.Publish{Topic: []byte(topic), QoS: 1, Payload: make([]byte, messageSize)}
			_, _ = rand.Read(m.Payload) // never fails
			for range size / publishers / messageSize {
				if err := c.Publish(within(b), m); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	publishing.Wait()
}
