package admin

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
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

func (nc *NodeComponents) localTimeSeries(_ context.Context, in *timeSeriesRequest) (*adminapi.History, error) {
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
	h := adminapi.History{Start: nc.date(start), Step: step, Series: make(map[string][]adminapi.Point, len(series))}
	for name, values := range series {
		points := make([]adminapi.Point, len(values))
		for i, v := range values {
			points[i] = adminapi.Point(v)
		}
		h.Series[name] = points
	}
	return &h, nil
}

// fetchTimeSeries sends a request to all nodes. The response that reaches back furthest is first.
func (a *api) fetchTimeSeries(ctx context.Context, q *timeSeriesRequest) (all []nodeResponse[adminapi.History], missing []string, err error) {
	all, missing, err = callNodes(ctx, &a.NodeComponents, peerCall{method: "TimeSeries"}, q, a.localTimeSeries)
	slices.SortStableFunc(all, func(x, y nodeResponse[adminapi.History]) int {
		return cmp.Or(min(1, seriesLength(y.value))-min(1, seriesLength(x.value)), cmp.Compare(x.value.Start, y.value.Start))
	})
	return all, missing, err
}

func (a *api) timeSeries(ctx context.Context, in *struct {
	TimeSeriesParams
	adminapi.NodeParam
}) (adminapi.History, error) {
	all, missing, err := a.fetchTimeSeries(ctx, &timeSeriesRequest{TimeSeriesParams: in.TimeSeriesParams})
	if err != nil {
		return adminapi.History{}, err
	}
	h, found := mergeNodeSeries(all, missing, in.Node, func(keeper, peer string) *adminapi.History {
		q := &timeSeriesRequest{TimeSeriesParams: in.TimeSeriesParams, Peer: peer}
		if copies, _, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "TimeSeries", node: keeper}, q, a.localTimeSeries); err == nil {
			return copies[0].value
		}
		return new(adminapi.History)
	})
	if !found {
		return adminapi.History{}, errNoNode(in.Node)
	}
	if a.Member == nil || in.Node != "" {
		delete(h.Series, "nodes")
	}
	return *h, nil
}

// mergeNodeSeries combines the series of all nodes, or of only the given one, and reports whether
// that node exists. The responses must be in the order of fetchTimeSeries. If a node is missing or
// its series have gaps, fetchCopy is called for the copy that another node keeps.
func mergeNodeSeries(all []nodeResponse[adminapi.History], missing []string, only string, fetchCopy func(keeper, peer string) *adminapi.History) (sum *adminapi.History, found bool) {
	grid, nodes := all[0].value, slices.Clone(all)
	for _, name := range missing {
		nodes = append(nodes, nodeResponse[adminapi.History]{name, new(adminapi.History)})
	}
	sum, reporting := blankSeries(grid), make([]adminapi.Point, seriesLength(grid))
	for _, r := range nodes {
		if only != "" && r.node != only {
			continue
		}
		found = true
		if slices.Contains(missing, r.node) {
			sum.Missing = append(sum.Missing, r.node)
		}
		one := blankSeries(grid)
		mergeSeries(one, r.value, keepPoint)
		keeper := slices.IndexFunc(all, func(other nodeResponse[adminapi.History]) bool { return other.node != r.node })
		if keeper >= 0 && slices.ContainsFunc(one.Series["clients"], isGap) {
			mergeSeries(one, fetchCopy(all[keeper].node, r.node), keepPoint)
		}
		mergeSeries(sum, one, addPoints)
		for i, p := range one.Series["clients"] {
			if !isGap(p) {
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
}) (adminapi.History, error) {
	if _, err := a.findQueue(in.Queue); err != nil {
		return adminapi.History{}, err
	}
	all, _, err := a.fetchTimeSeries(ctx, &timeSeriesRequest{TimeSeriesParams: in.TimeSeriesParams, Queue: in.Queue})
	if err != nil {
		return adminapi.History{}, err
	}
	for _, r := range all[1:] { // every node has the totals of the cluster
		mergeSeries(all[0].value, r.value, keepPoint)
	}
	return *all[0].value, nil
}

func isGap(p adminapi.Point) bool { return math.IsNaN(float64(p)) }

// seriesLength returns the number of points in each series.
func seriesLength(h *adminapi.History) int {
	for _, points := range h.Series {
		return len(points)
	}
	return 0
}

// blankSeries returns series with the same names and times as h, and no values.
func blankSeries(h *adminapi.History) *adminapi.History {
	b := &adminapi.History{Start: h.Start, Step: h.Step, Series: map[string][]adminapi.Point{}}
	for name, points := range h.Series {
		b.Series[name] = slices.Repeat([]adminapi.Point{adminapi.Point(math.NaN())}, len(points))
	}
	return b
}

// keepPoint combines two measurements of the same thing.
func keepPoint(_ string, first, _ adminapi.Point) adminapi.Point { return first }

// addPoints combines the points of two nodes in the named series.
func addPoints(name string, a, b adminapi.Point) adminapi.Point {
	switch {
	case name == "disk_free":
		return min(a, b)
	case name == "queue_messages" || strings.Contains(name, "_latency"):
		return max(a, b)
	}
	return a + b
}

// mergeSeries combines each point of h with the point of n that is nearest in time. If only one of
// them was measured, that one is the result.
func mergeSeries(h *adminapi.History, n *adminapi.History, combine func(name string, a, b adminapi.Point) adminapi.Point) {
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
			case isGap(p):
			case isGap(sum):
				points[i] = p
			default:
				points[i] = combine(name, sum, p)
			}
		}
	}
}
