package cluster

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

var (
	backlogDevices = flag.Int("backlog-devices", 1000, "offline devices in TestBacklogExceedsMemory")
	backlogLength  = flag.Int("backlog-length", 150, "messages of 1 KiB for each of them; a cluster gets a quarter")
	backlogMemory  = flag.Int("backlog-memory", 128, "node.memory_limit for it, in MiB")
)

// Offline devices get more messages than fit in memory. After a crash, all arrive in order.
func TestBacklogExceedsMemory(t *testing.T) {
	settings := []string{fmt.Sprintf("node.memory_limit=%dMiB", *backlogMemory), "history.enabled=false"}
	t.Run("restart", func(t *testing.T) {
		tier.SkipInGate(t, "stores four times as many messages as the failover case")
		no := standalone(t, settings...)
		b := offlineBacklog{no, t, *backlogLength}
		b.fill()
		b.logPeakMemory(0)
		no.kill(0)
		no.up(0)
		b.drain(0)
		b.logPeakMemory(0)
	})
	t.Run("failover", func(t *testing.T) {
		no := start(t, 3, settings...)
		b := offlineBacklog{no, t, *backlogLength / 4}
		b.fill()
		b.logPeakMemory(0)
		no.kill(0)
		b.drain(1)
		b.logPeakMemory(1)
		b.logPeakMemory(2)
	})
}

type offlineBacklog struct {
	*nodes
	t      *testing.T
	length int
}

// inParallel calls f on a few goroutines, each with its number and the devices that it serves.
func (b offlineBacklog) inParallel(f func(worker int, devices []string)) {
	const workers = 32
	var running sync.WaitGroup
	for worker := range workers {
		var devices []string
		for i := worker; i < *backlogDevices; i += workers {
			devices = append(devices, fmt.Sprint("device", i))
		}
		running.Go(func() { f(worker, devices) })
	}
	running.Wait()
	if b.t.Failed() {
		b.t.FailNow()
	}
}

func commandOf(device string, number int) string {
	return fmt.Sprintf("%-1024s", fmt.Sprint(device, " ", number))
}

// connect returns a connection that leaves no transcript behind.
func (b offlineBacklog) connect(node int, id string, isClean bool) *wire.Conn {
	c := wire.Dial(untracked{b.t}, wire.TCP, b.addr(node), wire.V311, id)
	c.Join(wire.Connect{ClientID: id, Clean: isClean})
	return c
}

type untracked struct{ testing.TB }

func (untracked) Cleanup(func()) {}

func (b offlineBacklog) fill() {
	b.inParallel(func(_ int, devices []string) {
		for _, id := range devices {
			c := b.connect(0, id, false)
			c.Subscribe(id, 1)
			c.Leave()
		}
	})
	b.inParallel(func(worker int, devices []string) {
		for number := range b.length {
			c := b.connect(0, fmt.Sprint("backend", worker), true)
			for window := range slices.Chunk(devices, 256) {
				var packets []byte
				for i, id := range window {
					packets = append(packets, wire.Publish{Topic: id, Payload: commandOf(id, number), QoS: 1, ID: uint16(i + 1)}.Bytes(wire.V311)...)
				}
				c.Write(packets)
				for range window {
					c.Expect(wire.PUBACK)
				}
			}
			c.Leave()
		}
	})
}

func (b offlineBacklog) drain(node int) {
	b.inParallel(func(_ int, devices []string) {
		for _, id := range devices {
			c := b.connect(node, id, false)
			for next := 0; next < b.length; {
				// A session that moves can get a message again.
				p := c.Message()
				number, _ := strconv.Atoi(strings.Fields(string(p.Payload))[1])
				if number > next || string(p.Payload) != commandOf(id, number) {
					b.t.Errorf("%s receives %.20q instead of message %d", id, p.Payload, next)
					return
				}
				next = max(next, number+1)
			}
			c.Leave()
		}
	})
}

// logPeakMemory logs the peak resident memory of a node, where the system reports it.
func (b offlineBacklog) logPeakMemory(node int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", b.list[node].PID()))
	if m := regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status); m != nil {
		kib, _ := strconv.Atoi(string(m[1]))
		b.t.Logf("node %d had at most %d MiB resident", node+1, kib>>10)
	}
}
