package monitor

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/listener"
	"github.com/millrace-mq/millrace/internal/logging"
	"github.com/millrace-mq/millrace/internal/memory"
	"github.com/millrace-mq/millrace/internal/metrics"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/storage"
)

// Sources are the parts of the node that a Monitor reads.
type Sources struct {
	Poller     *netpoll.Poller
	Broker     *broker.Broker
	Listeners  *listener.Set
	Store      *storage.Storage
	Connectors *connect.Connectors
	Log        *logging.Log
	Routing    *routing.PeerNodes // nil: the node is alone
	Recorder   *history.Recorder  // nil: nothing is remembered
	// MemoryLimit is that of the process, in bytes; 0: none.
	MemoryLimit int64
}

// Monitor follows a node. The figures of its history cost a few loads each 10 seconds; queues are
// looked at each minute, and when somebody asks. Its methods may be called by any goroutine.
type Monitor struct {
	parts    Sources
	clock    *clock.Clock
	started  int64 // node time, like all of them
	history  *metrics.TimeSeries
	loopWait atomic.Uint64 // microseconds, as they were measured last

	mu struct {
		sync.Mutex
		measured int64 // when totals were
		totals   [rated]uint64
		rates    [rated]float64
		latency  latencyMeans
		looked   int64 // when sample was taken
		sample   metrics.Sample
		alarms   alarms
	}
}

// figures are what the history has: first those that are counted, then those that are measured.
var figures = [...]string{
	"messages_in", "messages_out", "bytes_in", "bytes_out", "connects", "queue_in", "queue_out", "dropped", "refused",
	"connections", "clients", "memory_used", "disk_free", "queue_messages", "loop_latency", "disk_latency",
}

const (
	rated      = 9                // figures that are counted
	measuring  = 10 * time.Second // between two entries of the history
	lookAgain  = 2_000            // milliseconds for which a look at the queues is good enough
	lookedEach = 60_000           // milliseconds after which there is one though nobody asks
)

// New makes the monitor of a node that serves.
func New(p Sources) *Monitor {
	c := p.Poller.Clock()
	m := &Monitor{parts: p, clock: c, started: c.Now(), history: metrics.NewTimeSeries(len(figures))}
	m.mu.measured = m.started
	return m
}

// Run measures until stop is closed.
func (m *Monitor) Run(stop <-chan struct{}) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	var probes []time.Duration
	for next := time.Now(); ; { // the first figures are there at once
		select {
		case <-stop:
			return
		case <-tick.C:
		}
		probes = append(probes, m.measureLoops(stop))
		if now := time.Now(); !now.Before(next) {
			next = now.Add(measuring - time.Second/2)
			m.measure(probes)
			probes = probes[:0]
		}
	}
}

// count gives what is counted.
func (m *Monitor) count() [rated]uint64 {
	c := m.parts.Broker.Count
	return [rated]uint64{
		c(broker.PublishReceived0) + c(broker.PublishReceived1) + c(broker.PublishReceived2),
		c(broker.PublishSent0) + c(broker.PublishSent1) + c(broker.PublishSent2),
		c(broker.BytesReceived), c(broker.BytesSent), c(broker.ConnectsAccepted), c(broker.QueueStored), c(broker.QueueDelivered),
		c(broker.DroppedSlow) + c(broker.DroppedQueueFull) + c(broker.DroppedExpired) + c(broker.DroppedTooLarge) + c(broker.DroppedNode),
		c(broker.ConnectsRefused) + c(broker.PublishRefused),
	}
}

// measure adds an entry to the history. probes are the times that loops took since the last one.
func (m *Monitor) measure(probes []time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now, totals := m.clock.Now(), m.count()
	if now <= m.mu.measured {
		return
	}
	if now-m.mu.looked >= lookedEach {
		m.look(now)
	}
	values := make([]float64, len(figures))
	for i, n := range totals {
		m.mu.rates[i] = float64(n-m.mu.totals[i]) * 1000 / float64(now-m.mu.measured)
		values[i] = m.mu.rates[i]
	}
	m.mu.totals, m.mu.measured = totals, now
	m.mu.latency.measure(probes, m.parts.Store.WAL.Stats())
	m.loopWait.Store(uint64(m.mu.latency.loops.Microseconds()))
	links, connected := m.parts.Broker.Connected()
	copy(values[rated:], []float64{
		float64(links), float64(connected), float64(memory.InUse()), float64(max(0, m.parts.Store.WAL.Room())), float64(m.mu.sample.QueueDepth),
		Milliseconds(m.mu.latency.loops), Milliseconds(m.mu.latency.disk),
	})
	m.history.Add(now/1000, values)
}

// look takes all that there is to know. The caller holds mu.
func (m *Monitor) look(now int64) {
	if m.mu.looked != 0 && now-m.mu.looked < lookAgain {
		return
	}
	m.mu.looked, m.mu.sample = now, metrics.Sample{}
	m.Sample(&m.mu.sample)
	m.mu.alarms.update(&m.parts, &m.mu.sample, now)
}

// Series gives the course of each figure by its name, over the last time and in so many points at
// most: from start on, in node time, in steps of seconds. NaN: it was not measured.
func (m *Monitor) Series(last time.Duration, points int) (start, step int64, series map[string][]float32) {
	start, step, values := m.history.Last(int64(last/time.Second), points)
	series = make(map[string][]float32, len(figures))
	for i, name := range figures {
		series[name] = values[i]
	}
	return start * 1000, step, series
}

// Report is a summary of the node's present state.
type Report struct {
	Started int64              // node time
	Rates   map[string]float64 // per second in the last 10 seconds, by the name of the figure
	Totals  map[string]uint64  // the same, counted since the start
	// LoopWait and DiskWait are the means of the last 10 seconds.
	LoopWait, DiskWait time.Duration
	Sample             metrics.Sample // two seconds old at most; its maps must not be changed
	Alarms             []Alarm        // the worst first
}

// Report gives that of now.
func (m *Monitor) Report() *Report {
	r := &Report{Started: m.started, Rates: make(map[string]float64, rated), Totals: make(map[string]uint64, rated)}
	totals := m.count()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.look(m.clock.Now())
	for i := range rated {
		r.Rates[figures[i]], r.Totals[figures[i]] = m.mu.rates[i], totals[i]
	}
	r.LoopWait, r.DiskWait = m.mu.latency.loops, m.mu.latency.disk
	r.Sample, r.Alarms = m.mu.sample, m.mu.alarms.list()
	return r
}
