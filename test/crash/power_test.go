package crash

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/tier"
)

var cutsWanted = flag.Int("cuts", 0, "number of writes at which to cut the power (make test-long NAME=powerloss); 0 uses a small fixed set, -1 uses every write")

// machine is a simulated computer that runs a node. Its two disks, for the log and for the session
// state, lose power at the same moment.
type machine struct {
	log    *faultydisk.Disk
	state  *pebblefs.MemFS
	node   *node.Node
	output *logBuffer

	mu    sync.Mutex
	rng   *rand.Rand // guarded by mu
	ops   int        // number of disk writes since the start; guarded by mu
	cutAt int        // value of ops at which power is cut, or 0 for never; guarded by mu
	// State files that survived the power cut, or nil if there was no cut; guarded by mu.
	found *pebblefs.MemFS
	off   chan struct{} // closed by the power cut
}

// logBuffer collects the log output of a node.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func newMachine(seed uint64) *machine {
	m := &machine{log: faultydisk.New(seed), state: pebblefs.NewCrashableMem(), rng: rand.New(rand.NewPCG(seed, 2)), output: &logBuffer{}, off: make(chan struct{})}
	m.log.Watch(m.change)
	return m
}

// change is called before each disk write.
func (m *machine) change() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ops++
	if m.ops == m.cutAt {
		m.found = m.left()
		m.log.CutPower(1)
		close(m.off)
	}
}

// left returns the session state that would survive a power cut now. The caller holds the lock.
func (m *machine) left() *pebblefs.MemFS {
	return m.state.CrashClone(pebblefs.CrashCloneCfg{UnsyncedDataPercent: 50 * m.rng.IntN(3), RNG: m.rng})
}

// changes returns the number of disk writes so far.
func (m *machine) changes() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ops
}

// cutPower cuts the power during the n-th write from now.
func (m *machine) cutPower(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cutAt = m.ops + n
}

// start starts a node from the contents of the disks.
func (m *machine) start(settings ...string) error {
	flags := []config.Flag{}
	for _, s := range append([]string{"listeners.mqtt.address=127.0.0.1:0", "admin.address=", "node.data_dir=/data", "node.loops=2"}, settings...) {
		key, value, _ := strings.Cut(s, "=")
		flags = append(flags, config.Flag{Name: s, Key: key, Value: value})
	}
	cfg, err := config.Load(config.Source{Flags: flags})
	if err != nil {
		return err
	}
	state := errorfs.Wrap(m.state, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			m.change()
		}
		return nil // Pebble keeps writing, but to a disk that is discarded
	}))
	log := slog.New(slog.NewTextHandler(m.output, nil))
	// Start has no timeout. If it hangs, even on a powered-off disk, the test timeout prints the
	// blocked goroutines.
	m.node, err = node.Start(context.Background(), cfg, log, node.OnDisk(storage.Disk{Log: m.log, State: state, Segment: 512 << 10}))
	return err
}

func (m *machine) addr() string { return m.node.Addr("mqtt").String() }

// stop stops the node, if one is running.
func (m *machine) stop() {
	if m.node != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		_ = m.node.Stop(ctx) // may fail, because the disks may be powered off
		m.node = nil
	}
}

// reboot returns the machine as it is after power is restored.
func (m *machine) reboot() *machine {
	m.stop()
	m.mu.Lock()
	defer m.mu.Unlock()
	n := &machine{log: m.log.Crash(), state: m.found, rng: m.rng, output: m.output, off: make(chan struct{})}
	if n.state == nil {
		n.state = m.left()
	}
	n.log.Watch(n.change)
	return n
}

// outage is a run of the workload with the power cut in its n-th write.
type outage struct {
	t     *testing.T
	seed  uint64
	plant func(*faultydisk.Disk)
	// bare disables the session clients, whose checks would fail the test immediately.
	bare bool
}

// run returns the violations found after recovery, whether the workload finished before the n-th
// write, and the number of writes.
func (o *outage) run(n int) (found []string, over bool, writes int) {
	q := newTrial(o.t, "q", n%2 == 1, true, 2)
	q.limit, q.window, q.refuses = 12, 4, true
	settings := q.settings(len(q.settled))
	m := newMachine(o.seed + uint64(n))
	if o.plant != nil {
		o.plant(m.log)
	}
	defer func() { m.stop() }()
	if err := m.start(settings...); err != nil {
		return []string{fmt.Sprintf("start: %v\n%s", err, m.output)}, false, 0
	}
	if err := q.learn(m.addr()); err != nil {
		return []string{"before the workload: " + err.Error()}, false, 0
	}
	var s *sessions
	if !o.bare {
		s = newSessions(o.t, m.addr())
		s.limit = 12
	}
	before := m.changes()
	m.cutPower(n)
	over = !o.load(m, q, s)
	writes = m.changes() - before
	m = m.reboot()
	if n%3 == 0 && !over { // cut power again, during or soon after recovery
		m.cutPower(1 + n%40)
		if m.start(settings...) == nil {
			o.load(m, q, s)
		}
		m = m.reboot()
	}
	if err := m.start(settings...); err != nil {
		return []string{fmt.Sprintf("start on what is left: %v\n%s", err, m.output)}, over, writes
	}
	found = q.finish(m.addr())
	if s != nil {
		s.check(m.addr())
	}
	return found, over, writes
}

// load runs the workload until it finishes or the power is cut, and reports whether the power was
// cut.
func (o *outage) load(m *machine, q *trial, s *sessions) (cut bool) {
	end, addr := make(chan struct{}), m.addr()
	if s != nil {
		// A CONNACK waits for the disk, so the connects end only if a power cut stops the node.
		connected := make(chan struct{})
		var watching sync.WaitGroup
		watching.Go(func() {
			select {
			case <-m.off:
				m.stop()
			case <-connected:
			}
		})
		s.begin(addr)
		close(connected)
		watching.Wait()
	}
	q.begin(addr, end)
	done := make(chan struct{})
	go func() { // exits when the producers finish or lose their connections
		q.publishing.Wait()
		if s != nil {
			s.wg.Wait()
		}
		close(done)
	}()
	select {
	case <-m.off:
		cut = true
	case <-done:
	}
	close(end)
	q.part(m.off) // a graceful shutdown redelivers a member's messages to the remaining members
	m.stop()
	q.crashed()
	if s != nil {
		s.crashed()
	}
	return cut
}

// The power is cut during every write of a workload, or during a sample of them, and the node
// restarts from the surviving data. Some or all unsynced data is lost, and the last write is torn.
func TestPowerLoss(t *testing.T) {
	cuts, seed := cmp.Or(*cutsWanted, 16), tier.Seed(t)
	o := &outage{t: t, seed: seed}
	found, over, writes := o.run(1 << 30)
	if !over || len(found) > 0 {
		t.Fatalf("without a power cut: %s", strings.Join(found, "\n"))
	}
	step := 1
	if cuts > 0 {
		step = max(1, writes/cuts)
	}
	t.Logf("seed %d: about %d writes, the power is cut in every %d.", o.seed, writes, step)
	done := 0
	for n := 1 + int(o.seed%uint64(step)); ; n += step {
		found, over, _ := o.run(n)
		if len(found) > 0 {
			t.Fatalf("seed %d, power cut in write %d:\n%s", o.seed, n, strings.Join(found, "\n"))
		}
		if over {
			break
		}
		done++
	}
	t.Logf("%d power cuts", done)
}

// The power is cut during every write of a node's first start.
func TestPowerLossDuringFirstStart(t *testing.T) {
	step := 16
	if *cutsWanted < 0 {
		step = 1
	}
	for n := 1; ; n += step {
		m := newMachine(uint64(n))
		m.cutPower(n)
		over := m.start() == nil
		m = m.reboot()
		if err := m.start(); err != nil {
			t.Fatalf("power cut in write %d: start on what is left: %v\n%s", n, err, m.output)
		}
		m.stop()
		if over {
			t.Logf("%d writes", n)
			return
		}
	}
}

// This test validates the checker: it must detect a disk that reports a sync without performing it.
func TestPowerLossFindsPlantedBugs(t *testing.T) {
	for name, plant := range map[string]func(*faultydisk.Disk){
		"acknowledge before fsync": (*faultydisk.Disk).LieAboutSync, "forget the directory": (*faultydisk.Disk).LieAboutSyncDir,
	} {
		t.Run(name, func(t *testing.T) {
			o := &outage{t: t, seed: 1, plant: plant, bare: true}
			for n := 20; n < 400; n += 20 {
				found, over, _ := o.run(n)
				if len(found) > 0 {
					t.Logf("power cut in write %d: %s", n, found[0])
					return
				}
				if over {
					break
				}
			}
			t.Error("not found")
		})
	}
}
