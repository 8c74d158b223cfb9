package admin

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/node/monitor"
)

// This file collects and merges the time series of the nodes of a cluster.

// timeRanges maps the allowed values of the query parameter "last" to durations.
var timeRanges = map[string]time.Duration{"10m": 10 * time.Minute, "1h": time.Hour, "6h": 6 * time.Hour, "24h": 24 * time.Hour, "7d": 7 * 24 * time.Hour}

// TimeSeriesParams selects the range and resolution of the time series.
type TimeSeriesParams struct {
	Last   string `query:"last" enum:"10m,1h,6h,24h,7d" default:"1h"`
	Points int    `query:"points" minimum:"1" maximum:"1500" default:"360" doc:"Maximum number of points per series."`
}

// timeSeriesRequest requests a node's own series, unless it names a peer or a queue.
type timeSeriesRequest struct {
	TimeSeriesParams
	Peer, Queue string
}

// CollectSeries runs monitor.Monitor.Collect over all nodes until ctx is done.
func (nc *NodeComponents) CollectSeries(ctx context.Context) {
	nc.Monitor.Collect(ctx.Done(), nc.Name, func() map[string]*monitor.Measurement {
		// The failures are listed in missing.
		all, missing, _ := callNodes(ctx, nc, peerCall{method: "Measurement"}, &struct{}{}, nc.localMeasurement)
		nodes := map[string]*monitor.Measurement{}
		for _, name := range missing {
			nodes[name] = nil
		}
		for _, r := range all {
			nodes[r.node] = r.value
		}
		return nodes
	})
}

func (nc *NodeComponents) localMeasurement(context.Context, *struct{}) (*monitor.Measurement, error) {
	return nc.Monitor.Measurement(), nil
}

func (nc *NodeComponents) localTimeSeries(_ context.Context, in *timeSeriesRequest) (*History, error) {
	var start, step int64
	var series map[string][]float32
	switch last := timeRanges[in.Last]; {
	case in.Queue != "":
		start, step, series = nc.Monitor.QueueSeries(in.Queue, last, in.Points)
	case in.Peer != "":
		start, step, series = nc.Monitor.PeerSeries(in.Peer, last, in.Points)
	default:
		start, step, series = nc.Monitor.Series(last, in.Points)
	}
	h := History{Start: nc.date(start), Step: step, Series: make(map[string][]Point, len(series))}
	for name, values := range series {
		points := make([]Point, len(values))
		for i, v := range values {
			points[i] = Point(v)
		}
		h.Series[name] = points
	}
	return &h, nil
}

// fetchTimeSeries sends a request to all nodes. The response that reaches back furthest is first.
func (a *api) fetchTimeSeries(ctx context.Context, q *timeSeriesRequest) (all []nodeResponse[History], missing []string, err error) {
	all, missing, err = callNodes(ctx, &a.NodeComponents, peerCall{method: "TimeSeries"}, q, a.localTimeSeries)
	slices.SortStableFunc(all, func(x, y nodeResponse[History]) int {
		return cmp.Or(min(1, y.value.length())-min(1, x.value.length()), cmp.Compare(x.value.Start, y.value.Start))
	})
	return all, missing, err
}

func (a *api) timeSeries(ctx context.Context, in *struct {
	TimeSeriesParams
	NodeParam
}) (History, error) {
	all, missing, err := a.fetchTimeSeries(ctx, &timeSeriesRequest{TimeSeriesParams: in.TimeSeriesParams})
	if err != nil {
		return History{}, err
	}
	h, found := mergeNodeSeries(all, missing, in.Node, func(keeper, peer string) *History {
		q := &timeSeriesRequest{TimeSeriesParams: in.TimeSeriesParams, Peer: peer}
		if copies, _, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "TimeSeries", node: keeper}, q, a.localTimeSeries); err == nil {
			return copies[0].value
		}
		return new(History)
	})
	if !found {
		return History{}, errNoNode(in.Node)
	}
	if a.Member == nil || in.Node != "" {
		delete(h.Series, "nodes")
	}
	return *h, nil
}

// mergeNodeSeries combines the series of all nodes, or of only the given one, and reports whether
// that node exists. The responses must be in the order of fetchTimeSeries. If a node is missing or
// its series have gaps, fetchCopy is called for the copy that another node keeps.
func mergeNodeSeries(all []nodeResponse[History], missing []string, only string, fetchCopy func(keeper, peer string) *History) (sum *History, found bool) {
	grid, nodes := all[0].value, slices.Clone(all)
	for _, name := range missing {
		nodes = append(nodes, nodeResponse[History]{name, new(History)})
	}
	sum, reporting := grid.blank(), make([]Point, grid.length())
	for _, r := range nodes {
		if only != "" && r.node != only {
			continue
		}
		found = true
		if slices.Contains(missing, r.node) {
			sum.Missing = append(sum.Missing, r.node)
		}
		one := grid.blank()
		one.merge(r.value, keepPoint)
		keeper := slices.IndexFunc(all, func(other nodeResponse[History]) bool { return other.node != r.node })
		if keeper >= 0 && slices.ContainsFunc(one.Series["clients"], Point.isGap) {
			one.merge(fetchCopy(all[keeper].node, r.node), keepPoint)
		}
		sum.merge(one, addPoints)
		for i, p := range one.Series["clients"] {
			if !p.isGap() {
				reporting[i]++
			}
		}
	}
	sum.Series["nodes"] = reporting
	return sum, found
}

func (a *api) queueTimeSeries(ctx context.Context, in *struct {
	QueueParams
	TimeSeriesParams
}) (History, error) {
	if _, err := a.findQueue(in.Queue); err != nil {
		return History{}, err
	}
	all, _, err := a.fetchTimeSeries(ctx, &timeSeriesRequest{TimeSeriesParams: in.TimeSeriesParams, Queue: in.Queue})
	if err != nil {
		return History{}, err
	}
	for _, r := range all[1:] { // every node has the totals of the cluster
		all[0].value.merge(r.value, keepPoint)
	}
	return *all[0].value, nil
}

func (p Point) isGap() bool { return math.IsNaN(float64(p)) }

// length returns the number of points in each series.
func (h *History) length() int {
	for _, points := range h.Series {
		return len(points)
	}
	return 0
}

// blank returns series with the same names and times as h, and no values.
func (h *History) blank() *History {
	b := &History{Start: h.Start, Step: h.Step, Series: map[string][]Point{}}
	for name, points := range h.Series {
		b.Series[name] = slices.Repeat([]Point{Point(math.NaN())}, len(points))
	}
	return b
}

// keepPoint combines two measurements of the same thing.
func keepPoint(_ string, first, _ Point) Point { return first }

// addPoints combines the points of two nodes in the named series.
func addPoints(name string, a, b Point) Point {
	switch {
	case name == "disk_free":
		return min(a, b)
	case name == "queue_messages" || strings.Contains(name, "_latency"):
		return max(a, b)
	}
	return a + b
}

// merge combines each point of h with the point of n that is nearest in time. If only one of them
// was measured, that one is the result.
func (h *History) merge(n *History, combine func(name string, a, b Point) Point) {
	own, _ := time.Parse(time.RFC3339, h.Start) // both were formatted by Date
	other, _ := time.Parse(time.RFC3339, n.Start)
	for name, points := range h.Series {
		for i, sum := range points {
			at := int(math.Round((own.Sub(other).Seconds() + float64(int64(i)*h.Step)) / float64(max(1, n.Step))))
			if at == len(n.Series[name]) && i == len(points)-1 { // the node has not measured it yet
				at--
			}
			if at < 0 || at >= len(n.Series[name]) {
				continue
			}
			switch p := n.Series[name][at]; {
			case p.isGap():
			case sum.isGap():
				points[i] = p
			default:
				points[i] = combine(name, sum, p)
			}
		}
	}
}
