package sim

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/storage"
	"github.com/millrace-mq/millrace/internal/vfs/memdisk"
)

// Machine is a host of the network with disks, a clock and a node.
type Machine struct {
	Name string
	net  *Net
	log  *slog.Logger
	all  []*Machine    // of the cluster
	busy chan struct{} // has room for who starts and stops the node

	history bool // the node keeps one

	mu      sync.Mutex
	addr    netip.Addr
	rng     *rand.Rand
	logs    *memdisk.Faulty
	state   *pebblefs.MemFS
	slow    time.Duration // each change of a disk
	up      time.Time     // when the machine started
	ahead   time.Duration // of its date
	boots   int
	process *Process
	node    *node.Node // nil: it does not run
}

func newMachine(n *Net, seed uint64, i int, log *slog.Logger) *Machine {
	name := nameOf(i)
	return &Machine{
		Name: name, addr: netip.AddrFrom4([4]byte{127, 0, 1, byte(i + 1)}), net: n, log: log.With("at", name), busy: make(chan struct{}, 1),
		rng: rand.New(rand.NewPCG(seed, uint64(100+i))), logs: memdisk.NewFaulty(seed), state: pebblefs.NewCrashableMem(), up: time.Now(),
	}
}

const (
	clientPort  = 1883
	clusterPort = 7946
)

func (m *Machine) at(port uint16) string { return netip.AddrPortFrom(m.host(), port).String() }

func (m *Machine) host() netip.Addr {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.addr
}

// move gives the machine another address. Whoever starts from then on knows it.
func (m *Machine) move() {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := m.addr.As4()
	b[3] += 10
	m.addr = netip.AddrFrom4(b)
}

// Start starts the node on what the disks hold, and returns when it serves.
func (m *Machine) Start(ctx context.Context) error {
	join := make([]string, len(m.all))
	for i, other := range m.all {
		join[i] = other.at(clusterPort)
	}
	settings := []string{
		"listeners.mqtt.address=" + m.at(clientPort), "admin.address=", "node.name=" + m.Name, "node.data_dir=/data", "node.loops=1",
		"network.backend=portable", "limits.max_queued_messages=100000", fmt.Sprint("history.enabled=", m.history),
		"cluster.address=" + m.at(clusterPort), "cluster.join=" + strings.Join(join, ","),
	}
	flags := make([]config.Flag, len(settings))
	for i, s := range settings {
		key, value, _ := strings.Cut(s, "=")
		flags[i] = config.Flag{Name: s, Key: key, Value: value}
	}
	cfg, err := config.Load(config.Source{Flags: flags})
	if err != nil {
		return err
	}
	m.mu.Lock()
	process, disk := m.net.Run(m.addr), storage.Disk{Log: m.logs, State: m.state, Segment: 1 << 20}
	m.logs.Watch(m.change)
	m.mu.Unlock()
	n, err := node.Start(ctx, cfg, m.log, node.In(process, m.clock()), node.OnDisk(disk))
	if err != nil {
		process.Kill()
		return err
	}
	m.mu.Lock()
	m.node, m.process = n, process
	m.mu.Unlock()
	return nil
}

// clock is what the node reads the time from.
func (m *Machine) clock() clock.TimeSource {
	return clock.TimeSource{
		Wall: func() time.Time {
			m.mu.Lock()
			defer m.mu.Unlock()
			return time.Now().Add(m.ahead)
		},
		Up: func() time.Duration {
			m.mu.Lock()
			defer m.mu.Unlock()
			return time.Since(m.up)
		},
		Boot: fmt.Sprint(m.Name, m.boots),
	}
}

func (m *Machine) setDate(by time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ahead += by
}

// change is called before each change of the log.
func (m *Machine) change() {
	m.mu.Lock()
	d := m.slow
	m.mu.Unlock()
	if d > 0 {
		time.Sleep(d)
	}
}

// disk has each change of the log take a time.
func (m *Machine) disk(slow time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.slow = slow
}

// spoil has the disk fail once.
func (m *Machine) spoil() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logs.FailSync(1)
}

// take gives the node, which is the caller's to end then; nil: there is none.
func (m *Machine) take() (*node.Node, *Process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.node
	m.node = nil
	return n, m.process
}

// Stop ends the node as its service manager does, and returns when it has ended.
func (m *Machine) Stop(ctx context.Context) error {
	n, p := m.take()
	if n == nil {
		return nil
	}
	err := n.Stop(ctx)
	p.Kill()
	return err
}

// Kill ends the machine without a word: what its disks had not synced is lost, in part or whole.
func (m *Machine) Kill() {
	n, p := m.take()
	if n == nil {
		return
	}
	m.mu.Lock()
	state := m.state.CrashClone(pebblefs.CrashCloneCfg{UnsyncedDataPercent: 50 * m.rng.IntN(3), RNG: m.rng})
	m.logs.CutPower(1)
	m.logs, m.state, m.up = m.logs.Crash(), state, time.Now()
	m.boots++
	m.mu.Unlock()
	p.Kill()
	go func() { // ends by itself: what is left of the process finds dead disks, and no network
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_ = n.Stop(ctx)
	}()
}
