package monitor

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/metrics"
	"github.com/millrace-mq/millrace/internal/queues"
)

// This file keeps the time series that a node collects from the whole cluster: a copy of each
// peer's series, which outlives that peer, and the series of the queues.

// Measurement is one node's contribution to the collected series.
type Measurement struct {
	// Values holds the node's latest point, in the order of seriesNames. It is nil if the node
	// keeps no time series.
	Values []float64
	Queues map[string]QueueCounters // by queue name
	// Connections is the number of open connections of the listeners. It is nil for an earlier
	// version.
	Connections *int
}

// QueueCounters holds one node's share of the counters of a queue.
type QueueCounters struct {
	Partitions int
	Led        int // number of partitions that the node leads; Depth and Stored cover only those
	Depth      uint64
	Stored     uint64 // messages stored since the queue was created
	Received   int64  // inbound messages of the queue's connector since the node started
}

// MaxChartedQueues is the number of queues that have time series. Each uses 44 KiB.
const MaxChartedQueues = 100

// queueSeriesNames lists the time series of a queue. All but the first are rates.
var queueSeriesNames = [...]string{"depth", "messages_in", "messages_out", "received"}

// Measurement returns this node's current Measurement.
func (m *Monitor) Measurement() *Measurement {
	x := &Measurement{Queues: map[string]QueueCounters{}, Connections: new(m.sources.Listeners.CountConnections())}
	received := map[string]int64{}
	for _, s := range m.sources.Connectors.Status() {
		received[connector.QueueOf(s.Name)] = s.Received
	}
	all := m.sources.Store.Queues.Queues()
	slices.SortStableFunc(all, func(a, b *queues.Queue) int { return chartRank(a.Name) - chartRank(b.Name) })
	for _, q := range all[:min(len(all), MaxChartedQueues)] {
		c := QueueCounters{Partitions: len(q.Partitions()), Received: received[q.Name]}
		for _, p := range q.Partitions() {
			if s := p.LocalStatus(); s.Leads {
				c.Led = c.Led + 1
				c.Depth = c.Depth + s.Depth
				c.Stored = c.Stored + s.End
			}
		}
		x.Queues[q.Name] = c
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	x.Values = m.mu.latest
	return x
}

// chartRank orders queues for MaxChartedQueues: connectors first, and dead-letter queues last.
func chartRank(queue string) int {
	switch {
	case catalog.IsDeadLetterQueue(queue):
		return 2
	case strings.HasPrefix(queue, connector.QueueOf("")):
		return 0
	}
	return 1
}

// Collect adds a point to the collected series after each measurement of Run, until stop is closed.
// self is the name of this node. The function fetch returns the Measurement of every node by name,
// with nil for a node that did not respond.
func (m *Monitor) Collect(stop <-chan struct{}, self string, fetch func() map[string]*Measurement) {
	for {
		select {
		case <-stop:
			return
		case now := <-m.measured:
			m.collected.record(now, self, fetch())
		}
	}
}

// PeerSeries is like Series for this node's copy of a peer's series. The result is empty if there
// is no copy.
func (m *Monitor) PeerSeries(node string, last time.Duration, points int) (start, step int64, series map[string][]float32) {
	m.collected.mu.Lock()
	defer m.collected.mu.Unlock()
	return readSeries(m.collected.peers[node], seriesNames[:], last, points)
}

// QueueSeries is like Series for a queue, summed over the cluster. The result is empty for a queue
// that is new or exceeds MaxChartedQueues.
func (m *Monitor) QueueSeries(queue string, last time.Duration, points int) (start, step int64, series map[string][]float32) {
	m.collected.mu.Lock()
	defer m.collected.mu.Unlock()
	return readSeries(m.collected.queues[queue].series, queueSeriesNames[:], last, points)
}

// QueueRates returns the last point of a queue's series, in messages per second.
func (m *Monitor) QueueRates(queue string) (in, out float64, ok bool) {
	m.collected.mu.Lock()
	defer m.collected.mu.Unlock()
	if point := m.collected.queues[queue].latest; point != nil {
		return point[1], point[2], true
	}
	return 0, 0, false
}

// readSeries implements Monitor.Series for the series s, which may be nil.
func readSeries(s *metrics.TimeSeries, names []string, last time.Duration, points int) (start, step int64, series map[string][]float32) {
	if s == nil {
		return 0, 0, nil
	}
	start, step, values := s.Last(int64(last/time.Second), points)
	series = make(map[string][]float32, len(names))
	for i, name := range names {
		series[name] = values[i]
	}
	return start * 1000, step, series
}

// collectedSeries holds the series that Monitor.Collect records. The zero value is ready for use.
type collectedSeries struct {
	mu     sync.Mutex
	peers  map[string]*metrics.TimeSeries // by node name; guarded by mu, like queues
	queues map[string]queueSeries
	// connections has the last Measurement.Connections of each node.
	connections map[string]int
}

// takeConnections returns the last reported connection count of a node. It deletes the count, so
// that a later outage does not count the same clients.
func (c *collectedSeries) takeConnections(node string) (count int, isKnown bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	count, isKnown = c.connections[node]
	delete(c.connections, node)
	return count, isKnown
}

// queueSeries holds the time series of a queue, and the counters of its last point.
type queueSeries struct {
	series   *metrics.TimeSeries
	latest   []float64 // the last point; nil if it was not measured
	at       int64     // node time of the counters, or 0
	sum      QueueCounters
	received map[string]int64 // by node name
}

// record adds a point to each series, and discards those of removed nodes and deleted queues. now
// is in milliseconds.
func (c *collectedSeries) record(now int64, self string, nodes map[string]*Measurement) {
	if nodes[self] == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.peers == nil {
		c.peers, c.queues, c.connections = map[string]*metrics.TimeSeries{}, map[string]queueSeries{}, map[string]int{}
	}
	maps.DeleteFunc(c.peers, func(name string, _ *metrics.TimeSeries) bool { _, exists := nodes[name]; return !exists })
	maps.DeleteFunc(c.connections, func(name string, _ int) bool { _, exists := nodes[name]; return !exists })
	for name, x := range nodes {
		if x != nil && x.Connections != nil {
			c.connections[name] = *x.Connections
		}
		switch {
		case name == self:
		case x != nil && len(x.Values) == len(seriesNames):
			if c.peers[name] == nil {
				c.peers[name] = metrics.NewTimeSeries(len(seriesNames))
			}
			c.peers[name].Add(now/1000, x.Values)
		case c.peers[name] != nil:
			c.peers[name].Add(now/1000, nil)
		}
	}
	charted := nodes[self].Queues
	maps.DeleteFunc(c.queues, func(name string, _ queueSeries) bool { _, exists := charted[name]; return !exists })
	for name, own := range charted {
		q := c.queues[name]
		if q.series == nil {
			q.series = metrics.NewTimeSeries(len(queueSeriesNames))
		}
		q.latest = q.measure(now, name, own.Partitions, nodes)
		q.series.Add(now/1000, q.latest)
		c.queues[name] = q
	}
}

// measure returns the next point of a queue. It returns nil unless each partition has exactly one
// leader, because the sums would be wrong.
func (q *queueSeries) measure(now int64, name string, partitions int, nodes map[string]*Measurement) []float64 {
	var sum QueueCounters
	received := map[string]int64{}
	for node, x := range nodes {
		if x == nil {
			continue
		}
		c := x.Queues[name]
		sum.Led, sum.Depth, sum.Stored, received[node] = sum.Led+c.Led, sum.Depth+c.Depth, sum.Stored+c.Stored, c.Received
		if before, known := q.received[node]; known {
			sum.Received += max(0, c.Received-before) // a restart resets the counter
		}
	}
	if sum.Led != partitions {
		return nil
	}
	before, at := q.sum, q.at
	q.sum = sum
	q.at = now
	q.received = received
	if at == 0 || sum.Stored < before.Stored {
		return nil // the queue is new, or was created again
	}
	seconds, in := float64(now-at)/1000, float64(sum.Stored-before.Stored)
	out := max(0, in+float64(before.Depth)-float64(sum.Depth))
	return []float64{float64(sum.Depth), in / seconds, out / seconds, float64(sum.Received) / seconds}
}
