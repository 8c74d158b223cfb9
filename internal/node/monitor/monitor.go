package monitor

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/platform/memory"
	"github.com/millrace-mq/millrace/internal/transport/listener"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Sources holds the node components that a Monitor reads.
type Sources struct {
	Poller     *netpoll.Poller
	Broker     *broker.Broker
	Listeners  *listener.Set
	Store      *storage.Storage
	Connectors *connector.Connectors
	Log        *logging.Log
	Routing    *routing.PeerNodes // nil on a standalone node
	Recorder   *history.Recorder  // nil if message history is disabled
	// MemoryLimit is the memory limit of the process in bytes; 0 means no limit.
	MemoryLimit int64
	// StaleCRL returns the error that kept the revocation lists from being reloaded, or nil.
	StaleCRL func() *error
	Access   *access.Authenticator
	Settings func() Settings
	// Record receives the changes of alarms and nodes, from any goroutine. It must not block.
	Record func(Transition)
}

// Settings lists the settings that are not in effect on a node.
type Settings struct {
	RestartRequired, Unapplied []string          // keys
	Error                      string            // why the cluster settings are not in effect
	ReloadError                string            // why the last reload has failed
	Unavailable                map[string]string // errors by feature
}

// Monitor observes a node. Every 10 seconds it adds a point to its time series, looks for slow
// clients and updates the alarms. Its methods are safe for concurrent use.
type Monitor struct {
	sources  Sources
	clock    *clock.Clock
	started  int64 // in milliseconds on the node's clock, like all timestamps here
	series   *metrics.TimeSeries
	loopWait atomic.Uint64 // latest event loop delay, in microseconds
	// longestTurn is the longest event loop turn of the last minute, in microseconds.
	longestTurn atomic.Uint64
	measured    chan int64 // passes the time of each measurement to Collect
	collected   collectedSeries
	losses      lossLog

	mu struct {
		sync.Mutex
		measured int64 // when totals was last updated
		totals   [numCounters]uint64
		rates    [numCounters]float64
		latest   []float64 // the last point of the series; never modified
		latency  latencyMeter
		looked   int64 // when sample was taken
		sample   metrics.Sample
		lossesAt uint64 // the version of the document catalog.Losses that alarms reflects
		alarms   alarms
	}
}

// seriesNames lists the time series. The first numCounters entries are rates, and the rest are
// gauges.
var seriesNames = [...]string{
	"messages_in", "messages_out", "bytes_in", "bytes_out", "connects", "queue_in", "queue_out", "dropped", "refused",
	"connections", "clients", "memory_used", "disk_free", "queue_messages", "loop_latency",
	"ack_latency_p50", "ack_latency_p99", "delivery_latency_p50", "delivery_latency_p99", "disk_latency_p50", "disk_latency_p99",
}

const (
	numCounters       = 9                // number of series derived from counters
	measureInterval   = 10 * time.Second // time between points of the time series
	sampleCacheMillis = 2_000            // how long a sample is reused
	// A measurement takes a full sample too, unless the node has more than 1,000 queue partitions.
	sampleMillisPerPartition = 10
	maxSampleIntervalMillis  = 60_000
)

// New returns a Monitor for a node that has finished starting.
func New(p Sources) *Monitor {
	c := p.Poller.Clock()
	m := &Monitor{sources: p, clock: c, started: c.Now(), series: metrics.NewTimeSeries(len(seriesNames)), measured: make(chan int64, 1)}
	m.mu.measured = m.started
	return m
}

// Run takes periodic measurements until stop is closed.
func (m *Monitor) Run(stop <-chan struct{}) {
	probe, measure := time.NewTicker(time.Second), time.NewTicker(time.Second)
	defer probe.Stop()
	defer measure.Stop()
	defer m.clock.SlowWhenIdle(probe, time.Second)()
	nodes := m.newNodeWatcher()
	var probes []time.Duration
	var turns [60]time.Duration // the longest turn of each second, newest first
	for probed, first := time.Now(), true; ; {
		select {
		case <-stop:
			return
		case now := <-probe.C:
			nodes.check()
			probes = append(probes, m.measureLoops(stop, len(probes)))
			seconds := min(max(1, int(now.Sub(probed).Round(time.Second)/time.Second)), len(turns))
			copy(turns[seconds:], turns[:])
			clear(turns[:seconds])
			probed, turns[0] = now, m.sources.Poller.TakeLongestTurn()
			m.longestTurn.Store(uint64(slices.Max(turns[:]).Microseconds()))
		case <-m.sources.Store.Queues.Grown():
			// A fast writer can fill a share between two measurements.
			m.mu.Lock()
			m.mu.looked = 0
			m.refreshSample(m.clock.Now())
			m.mu.Unlock()
		case <-measure.C:
			if first { // only the first measurement is taken after one second
				measure.Reset(measureInterval)
				first = false
			}
			if len(probes) == 0 {
				probes = append(probes, m.measureLoops(stop, len(probes)))
			}
			m.measure(probes)
			probes = probes[:0]
		}
	}
}

// readCounters returns the current counter totals, in the order of seriesNames.
func (m *Monitor) readCounters() [numCounters]uint64 {
	c := m.sources.Broker.Count
	return [numCounters]uint64{
		c(broker.PublishReceived0) + c(broker.PublishReceived1) + c(broker.PublishReceived2),
		c(broker.PublishSent0) + c(broker.PublishSent1) + c(broker.PublishSent2),
		c(broker.BytesReceived), c(broker.BytesSent), c(broker.ConnectsAccepted), c(broker.QueueStored), c(broker.QueueDelivered),
		m.sources.Broker.Drops().Total(),
		c(broker.ConnectsRefused) + c(broker.PublishRefused),
	}
}

// measure adds a point to the time series. probes holds the event loop delays measured since the
// previous point.
func (m *Monitor) measure(probes []time.Duration) {
	backlogs := m.sources.Broker.Directory.Backlogs(slowMinBacklog, maxSlowClients)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.alarms.trackBacklogs(backlogs)
	now, totals := m.clock.Now(), m.readCounters()
	if now <= m.mu.measured {
		return
	}
	if now-m.mu.looked >= min(int64(m.mu.sample.QueuePartitions)*sampleMillisPerPartition, maxSampleIntervalMillis) {
		m.refreshSample(now)
	}
	values := make([]float64, len(seriesNames))
	for i, n := range totals {
		m.mu.rates[i] = float64(n-m.mu.totals[i]) * 1000 / float64(now-m.mu.measured)
		values[i] = m.mu.rates[i]
	}
	m.mu.totals, m.mu.measured = totals, now
	m.mu.latency.measure(probes, &m.sources)
	m.loopWait.Store(uint64(m.mu.latency.LoopWait.Microseconds()))
	links, connected := m.sources.Broker.Connected()
	copy(values[numCounters:], append([]float64{
		float64(links), float64(connected), float64(memory.InUse()), float64(max(0, m.sources.Store.WAL.FreeBytes())), float64(m.mu.sample.QueueDepth),
	}, m.mu.latency.seriesValues()...))
	m.series.Add(now/1000, values)
	m.mu.latest = values
	select {
	case m.measured <- now:
	default:
	}
}

// refreshSample takes a full sample and updates the alarms, unless the last sample is still fresh.
// The caller must hold mu.
func (m *Monitor) refreshSample(now int64) {
	lossesAt := m.sources.Store.Replicas.Document(catalog.Losses).Version
	if m.mu.looked != 0 && now-m.mu.looked < sampleCacheMillis && lossesAt == m.mu.lossesAt {
		return
	}
	m.mu.lossesAt, m.mu.alarms.losses = lossesAt, m.listLosses(now)
	m.mu.looked, m.mu.sample = now, metrics.Sample{}
	m.Sample(&m.mu.sample)
	m.mu.alarms.update(&m.sources, &m.mu.sample, now)
}

// Scrape is like Sample, and adds the alarms.
func (m *Monitor) Scrape(s *metrics.Sample) {
	m.Sample(s)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refreshSample(m.clock.Now())
	s.Alarms = map[[3]string]uint64{}
	for _, a := range m.mu.alarms.active {
		// Client IDs must not become metric labels, because clients could create any number of
		// them.
		if strings.Contains(a.Code, "client") {
			a.Subject = ""
		}
		s.Alarms[[3]string{a.Code, a.Severity, strings.ToValidUTF8(a.Subject, "?")}]++
	}
}

// Series returns each time series by name, for a period that ends now. The argument last is the
// length of that period, and points is the maximum number of values per series. Values that were
// not measured are NaN.
//
// The result start is the node time of the first value, and step is the interval between values in
// seconds.
func (m *Monitor) Series(last time.Duration, points int) (start, step int64, series map[string][]float32) {
	return readSeries(m.series, seriesNames[:], last, points)
}

// Report is a summary of the node's present state.
type Report struct {
	Started   int64              // when the node started, in milliseconds on its clock
	Rates     map[string]float64 // per second over the last 10 seconds, by series name
	Totals    map[string]uint64  // totals since startup, by series name
	Latencies Latencies          // over the last 10 seconds
	Sample    metrics.Sample     // at most two seconds old; do not modify its maps
	Alarms    []Alarm            // most severe first
}

// Report returns a summary of the node's current state.
func (m *Monitor) Report() *Report {
	r := &Report{Started: m.started, Rates: make(map[string]float64, numCounters), Totals: make(map[string]uint64, numCounters)}
	totals := m.readCounters()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refreshSample(m.clock.Now())
	for i := range numCounters {
		r.Rates[seriesNames[i]], r.Totals[seriesNames[i]] = m.mu.rates[i], totals[i]
	}
	r.Latencies = m.mu.latency.Latencies
	r.Sample, r.Alarms = m.mu.sample, m.mu.alarms.list()
	return r
}
