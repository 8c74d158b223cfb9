package crash

import (
	"bytes"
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

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/storage"
	"github.com/millrace-mq/millrace/internal/vfs/memdisk"
)

var cutsWanted = flag.Int("cuts", 0, "at how many writes of a workload the power is cut (make powerloss); 0: at a few, the same each time; -1: at every one")

// machine is a computer with a node: two disks that lose power at the same moment, that of the log
// and that of the state of sessions.
type machine struct {
	log   *memdisk.Faulty
	state *pebblefs.MemFS
	node  *millrace.Node
	said  *said

	mu    sync.Mutex
	rng   *rand.Rand      // guarded by mu
	ops   int             // guarded by mu: changes of the disks since the start
	cutAt int             // guarded by mu: the power is cut in this one; 0 never
	found *pebblefs.MemFS // guarded by mu: what the power cut left of state; nil: there was none
	off   chan struct{}   // closed by the power cut
}

// said is what a node logs.
type said struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (s *said) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(b)
}

func (s *said) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

func newMachine(seed uint64) *machine {
	m := &machine{log: memdisk.NewFaulty(seed), state: pebblefs.NewCrashableMem(), rng: rand.New(rand.NewPCG(seed, 2)), said: &said{}, off: make(chan struct{})}
	m.log.Watch(m.change)
	return m
}

// change is called before each change of a disk.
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

// left is what the state would be after a power cut now. The caller holds the lock.
func (m *machine) left() *pebblefs.MemFS {
	return m.state.CrashClone(pebblefs.CrashCloneCfg{UnsyncedDataPercent: 50 * m.rng.IntN(3), RNG: m.rng})
}

// changes is the number of changes of the disks so far.
func (m *machine) changes() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ops
}

// cutPower cuts the power in the n-th change from now.
func (m *machine) cutPower(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cutAt = m.ops + n
}

// start starts a node on what the disks hold.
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
		return nil // Pebble goes on with a disk that nobody looks at any more
	}))
	log := slog.New(slog.NewTextHandler(m.said, nil))
	// A start that hangs, also on a disk that is off, is left to the limit of the tests, which
	// shows who waits for what.
	m.node, err = millrace.Start(context.Background(), cfg, log, node.OnDisk(storage.Disk{Log: m.log, State: state, Segment: 512 << 10}))
	return err
}

func (m *machine) addr() string { return m.node.Addr("mqtt").String() }

// stop ends the node, if there is one.
func (m *machine) stop() {
	if m.node != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		_ = m.node.Stop(ctx) // the disks may be dead
		m.node = nil
	}
}

// again is the machine after the power came back.
func (m *machine) again() *machine {
	m.stop()
	m.mu.Lock()
	defer m.mu.Unlock()
	n := &machine{log: m.log.Crash(), state: m.found, rng: m.rng, said: m.said, off: make(chan struct{})}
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
	plant func(*memdisk.Faulty)
	// bare leaves the sessions out, whose witnesses fail the test at once.
	bare bool
}

// run gives what is wrong afterwards, and whether the workload was over before the n-th write.
// writes is the number of writes.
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
		return []string{fmt.Sprintf("start: %v\n%s", err, m.said)}, false, 0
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
	m = m.again()
	if n%3 == 0 && !over { // and once more, while the node recovers or soon after
		m.cutPower(1 + n%40)
		if m.start(settings...) == nil {
			o.load(m, q, s)
		}
		m = m.again()
	}
	if err := m.start(settings...); err != nil {
		return []string{fmt.Sprintf("start on what is left: %v\n%s", err, m.said)}, over, writes
	}
	found = q.finish(m.addr())
	if s != nil {
		s.check(m.addr())
	}
	return found, over, writes
}

// load has everybody work until the workload is done or the power is cut, and gives whether it was.
func (o *outage) load(m *machine, q *trial, s *sessions) (cut bool) {
	end := make(chan struct{})
	if s != nil {
		s.begin(m.addr())
	}
	q.begin(m.addr(), end)
	done := make(chan struct{})
	go func() { // ends when the producers have, or their connections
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
	q.part() // a node that ends in order gives what a member had to those that are still there
	m.stop()
	q.crashed()
	if s != nil {
		s.crashed()
	}
	return cut
}

// The power is cut in every write of a workload, or in some that are spread over it, and the node
// started again on what is left: what was not synced is lost, whole or in part, and the last write
// is torn.
func TestPowerLoss(t *testing.T) {
	cuts, seed := *cutsWanted, *seedWanted
	if cuts == 0 {
		cuts, seed = 16, max(seed, 1)
	}
	if seed == 0 {
		seed = uint64(time.Now().UnixNano())
	}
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

// The power is cut in every write of the first start.
func TestPowerLossWhileTheNodeIsMade(t *testing.T) {
	step := 16
	if *cutsWanted < 0 {
		step = 1
	}
	for n := 1; ; n += step {
		m := newMachine(uint64(n))
		m.cutPower(n)
		over := m.start() == nil
		m = m.again()
		if err := m.start(); err != nil {
			t.Fatalf("power cut in write %d: start on what is left: %v\n%s", n, err, m.said)
		}
		m.stop()
		if over {
			t.Logf("%d writes", n)
			return
		}
	}
}

// A checker that finds nothing proves nothing: a disk that lies about having synced is found out.
func TestPowerLossFindsPlantedBugs(t *testing.T) {
	for name, plant := range map[string]func(*memdisk.Faulty){
		"acknowledge before fsync": (*memdisk.Faulty).LieAboutSync, "forget the directory": (*memdisk.Faulty).LieAboutSyncDir,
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
