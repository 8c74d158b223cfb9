package sim

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// Machine is a simulated host with its disks, its clock and one node.
type Machine struct {
	Name string
	net  *Net
	log  *slog.Logger
	all  []*Machine    // all machines of the cluster
	busy chan struct{} // semaphore held while the node is being restarted

	plan *Plan

	mu          sync.Mutex
	addr        netip.Addr
	rng         *rand.Rand
	logs        *faultydisk.Disk
	state       *pebblefs.MemFS
	slow        time.Duration // delay of each write to the log's disk
	up          time.Time     // boot time of the machine
	ahead       time.Duration // offset of the machine's wall clock
	boots       int
	low, full   int   // number of lowDisk and fullDisk faults in progress
	foreign     int64 // size of another program's file on the disk, in bytes
	reloads     int
	file        string // a key of editedFiles, or ""
	lacksSecret bool   // see secretVariable
	damaged     bool   // a fault has flipped bits on the disks
	rebuilt     bool   // the node has quarantined its data; set by checkDamage
	diskState   *sharedDiskState
	process     *Process
	node        *node.Node // nil while the node is down
}

func newMachine(n *Net, seed uint64, i int, log *slog.Logger) *Machine {
	name := nameOf(i)
	return &Machine{
		Name: name, addr: netip.AddrFrom4([4]byte{127, 0, 1, byte(i + 1)}), net: n, log: log.With("at", name), busy: make(chan struct{}, 1),
		rng: rand.New(rand.NewPCG(seed, uint64(100+i))), logs: faultydisk.New(seed), state: pebblefs.NewCrashableMem(), up: time.Now(),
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

// move assigns a new address to the machine. Nodes that start afterwards have it in their join
// list.
func (m *Machine) move() {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := m.addr.As4()
	b[3] += 10
	m.addr = netip.AddrFrom4(b)
}

// loadConfig returns the node's configuration. The arguments are additional settings in the form
// KEY=VALUE.
func (m *Machine) loadConfig(more ...string) (*config.Config, error) {
	settings := append(m.plan.listSettings(),
		"listeners.mqtt.address="+m.at(clientPort), "admin.address="+m.at(adminPort), "admin.token="+adminToken,
		"node.name="+m.Name, "node.data_dir=/data", "node.loops=1",
		"network.backend=portable",
	)
	if !m.plan.hasDefaults() {
		// The broker delays each of the oversizedAttempts, and all of them must fit in answerTime.
		settings = append(settings, "limits.refusal_delay=1s", "limits.max_queued_messages=100000", "storage.min_free=256MiB")
	}
	if !m.plan.Standalone {
		join := make([]string, len(m.all))
		for i, other := range m.all {
			join[i] = other.at(clusterPort)
		}
		settings = append(settings, "cluster.address="+m.at(clusterPort), "cluster.join="+strings.Join(join, ","))
	}
	if q := m.plan.Sequence; q != nil {
		settings = append(settings, q.listSettings(m)...)
	}
	if len(m.plan.Fills) > 0 {
		settings = append(settings, fillSettings...)
	}
	var flags []config.Flag
	for _, s := range slices.Concat(settings, m.plan.Settings, more) {
		key, value, _ := strings.Cut(s, "=")
		if !m.hasBareFile() || (config.Document{}).Set(key, value) != nil { // a node setting
			flags = append(flags, config.Flag{Name: s, Key: key, Value: value})
		}
	}
	return config.LoadForNode(config.Source{Flags: flags, Env: m.listVariables()})
}

// Start starts the node from the contents of its disks, and returns when it serves clients.
func (m *Machine) Start(ctx context.Context) error {
	cfg, err := m.loadConfig()
	if err != nil {
		return err
	}
	process, disk := m.net.Run(m.host()), m.mountDisks()
	options := []node.Option{node.WithNetworkAndClock(process, m.clock()), node.OnDisk(disk), node.WithSpreadFrom(m.plan.SpreadFrom)}
	if q := m.plan.Sequence; q != nil && q.ChecksFiles {
		options = append(options, node.WithSettings(func() (*config.Config, error) { return m.loadConfig() }))
	}
	if m.plan.SmallTurns {
		options = append(options, node.WithSmallTurns())
	}
	if m.plan.Overload != nil {
		options = append(options, node.WithInputCost(m.plan.Overload.InputCost))
	}
	setProcess(m.processNumber())
	n, err := node.Start(ctx, cfg, m.log, options...)
	setProcess(0)
	if err != nil {
		process.Kill()
		return err
	}
	m.mu.Lock()
	m.node, m.process = n, process
	m.mu.Unlock()
	return nil
}

// mountDisks returns the disks for a new process.
func (m *Machine) mountDisks() storage.Disk {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.diskState = new(sharedDiskState)
	m.logs.Watch(m.delayWrite)
	m.applyCapacity()
	return storage.Disk{Log: m.logs, State: m.tables(), Segment: cmp.Or(m.plan.SegmentSize, 1<<20)}
}

// tables returns the file system of the session store. The caller holds mu.
func (m *Machine) tables() sharedDisk { return sharedDisk{m.state, m.logs, m.diskState} }

// processNumber identifies the node's goroutines; see setProcess.
func (m *Machine) processNumber() int { return 1 + slices.Index(m.all, m) }

// isUp reports whether the node has started, and has not begun to stop.
func (m *Machine) isUp() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.node != nil
}

// replaceDisks gives a machine that is down empty disks.
func (m *Machine) replaceDisks() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logs, m.state = faultydisk.New(m.rng.Uint64()), pebblefs.NewCrashableMem()
}

// discardPacketsInFlight loses the data that the node has written and that has not arrived. The
// node must be killed next.
func (m *Machine) discardPacketsInFlight() {
	m.mu.Lock()
	p := m.process
	m.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		c.out.drop()
	}
}

// clock returns the node's time source.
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

// delayWrite is called before each write to the log's disk, and sleeps if the disk is slow.
func (m *Machine) delayWrite() {
	m.mu.Lock()
	d := m.slow
	m.mu.Unlock()
	if d > 0 {
		time.Sleep(d)
	}
}

// setDiskDelay sets the delay of each write to the log's disk.
func (m *Machine) setDiskDelay(slow time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.slow = slow
}

// failNextSync makes the next sync of the log's disk fail.
func (m *Machine) failNextSync() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logs.FailSync(1)
}

// lowCapacity is the disk size in bytes during a lowDisk fault. It is below the nodes'
// storage.min_free, but larger than the data that a simulation writes.
const lowCapacity = 200 << 20

// unlimitedCapacity is the size of a disk without a fault.
const unlimitedCapacity = math.MaxInt64 / 2

// limitSpace starts or ends a lowDisk or fullDisk fault. Pass 1 to start the fault and -1 to end
// it. The fault persists across restarts.
func (m *Machine) limitSpace(kind faultKind, by int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if kind == fullDisk {
		m.full += by
	} else {
		m.low += by
	}
	m.applyCapacity()
}

// growForeignFile has another program use all but the given bytes of the free disk space.
func (m *Machine) growForeignFile(left int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if space, err := m.logs.Space(""); err == nil && space.Free > left && m.logs.Charge(space.Free-left) == nil {
		m.foreign += space.Free - left
	}
}

func (m *Machine) removeForeignFile() {
	m.mu.Lock()
	defer m.mu.Unlock()
	_ = m.logs.Charge(-m.foreign) // cannot fail
	m.foreign = 0
}

// applyCapacity sets the size of the disk. The caller holds mu.
func (m *Machine) applyCapacity() {
	switch {
	case m.full > 0:
		m.logs.SetCapacity(0)
	case m.low > 0:
		m.logs.SetCapacity(lowCapacity)
	case len(m.plan.Fills) > 0, m.plan.Keeping != nil && m.plan.Keeping.hasSmallDisk():
		m.logs.SetCapacity(smallCapacity)
	case m.plan.hasDefaults():
		m.logs.SetCapacity(roomyCapacity)
	default:
		m.logs.SetCapacity(unlimitedCapacity)
	}
}

// changeLimits sets other flow control limits, none of which permits dropping a message. A
// standalone node reloads them, unless it is down.
func (w *World) changeLimits(m *Machine) error {
	m.mu.Lock()
	m.reloads++
	n, window := m.node, []int{256, 4, 32}[m.reloads%3]
	m.mu.Unlock()
	if !m.plan.Standalone {
		w.post("config", "application/json", fmt.Sprintf(`{"set": {"limits.max_inflight": "%d", "limits.receive_maximum": "%d"}, "confirm_risks": true}`, window, 64+window))
		return nil
	}
	cfg, err := m.loadConfig(fmt.Sprint("limits.max_inflight=", window), fmt.Sprint("limits.receive_maximum=", 64+window))
	if err != nil || n == nil {
		return err
	}
	return n.Reload(cfg)
}

// detachNode removes the node from the machine and returns it, or nil if the node is down. The
// caller must stop it.
func (m *Machine) detachNode() (*node.Node, *Process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.node
	m.node = nil
	return n, m.process
}

// Stop shuts the node down gracefully, as a service manager would, and waits until it has stopped.
func (m *Machine) Stop(ctx context.Context) error {
	n, p := m.detachNode()
	if n == nil {
		return nil
	}
	err := n.Stop(ctx)
	p.Kill()
	m.mu.Lock()
	defer m.mu.Unlock()
	// A session store that cannot write stays open until the process exits.
	if lock, err := m.state.Lock(stateDir + "/LOCK"); err == nil {
		_ = lock.Close() // cannot fail
	} else {
		m.state = m.state.CrashClone(pebblefs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: m.rng})
		m.diskState.hasExited.Store(true)
	}
	return err
}

// Kill simulates a power loss. Some or all of the unsynced data on the machine's disks is lost.
func (m *Machine) Kill() {
	n, p := m.detachNode()
	if n == nil {
		return
	}
	m.cutPower()
	p.Kill()
	go func() { // exits once the old node, which has lost its disks and network, has stopped
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_ = n.Stop(ctx)
	}()
}

// cutPower takes the disks away from the running process.
func (m *Machine) cutPower() {
	m.mu.Lock()
	state := m.state.CrashClone(pebblefs.CrashCloneCfg{UnsyncedDataPercent: 50 * m.rng.IntN(3), RNG: m.rng})
	m.logs.CutPower(1)
	m.logs, m.state, m.up = m.logs.Crash(), state, time.Now()
	m.diskState.hasExited.Store(true)
	m.tables().chargeExisting(m.foreign)
	m.boots++
	m.mu.Unlock()
}
