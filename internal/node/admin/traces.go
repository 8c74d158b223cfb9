package admin

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// TraceParams holds the path parameter that identifies a trace.
type TraceParams struct {
	Trace int `path:"trace"`
}

func (a *api) registerTraceEndpoints() {
	const t = prefix + "traces"
	registerJSON(a, endpoint{request: "GET " + t, role: adminauth.Viewer, summary: "List active and recently ended traces"}, a.listTraces)
	registerJSON(a, endpoint{request: "POST " + t, role: adminauth.Operator, status: 201, summary: "Start a time-limited trace of a client, topic or address"}, a.startTrace)
	registerJSON(a, endpoint{request: "GET " + t + "/{trace}/records", role: adminauth.Viewer, summary: "Get the records of a trace, to find out why a message was not delivered or a client was refused"}, a.traceRecords)
	registerJSON(a, endpoint{request: "GET " + prefix + "busiest", role: adminauth.Viewer, summary: "List the clients or topics with the highest message rates, measured while the request runs"}, a.busiest)
	registerAction(a, endpoint{request: "DELETE " + t + "/{trace}", role: adminauth.Operator, summary: "Stop and delete a trace"}, a.endTrace)
}

// tracesRPCRequest requests the list of a node's traces. If Start is set, the node starts a new
// trace first. If ID is set, the request instead reads or deletes the trace with that ID.
type tracesRPCRequest struct {
	Start    *insight.TraceQuery
	Duration time.Duration

	ID     int
	Delete bool
	After  map[string]uint64 // last record that was read, by node name
	Limit  int
	Wait   time.Duration // how long to wait for a record
}

type tracesRPCResponse struct {
	Traces  []adminapi.Trace // the traces that the request selects
	Records []adminapi.TraceRecord
	Ended   bool // the trace has ended, and has no further records
}

// handleTracesRPC executes a tracesRPCRequest on this node.
func (nc *NodeComponents) handleTracesRPC(ctx context.Context, q *tracesRPCRequest) (*tracesRPCResponse, error) {
	a := new(tracesRPCResponse)
	if q.Start != nil {
		t, err := nc.Broker.Traces().Start(*q.Start, nc.Clock.Now(), q.Duration)
		if err != nil {
			return nil, Conflict(err)
		}
		return &tracesRPCResponse{Traces: []adminapi.Trace{nc.describeTrace(t)}}, nil
	}
	for _, t := range nc.Broker.Traces().List() {
		if q.ID != 0 && t.Number != q.ID {
			continue
		}
		a.Traces = append(a.Traces, nc.describeTrace(t))
		if q.Delete {
			nc.Broker.Traces().End(t.Number)
		} else if q.ID != 0 {
			a.Records, a.Ended = nc.readTrace(ctx, t, q)
		}
	}
	return a, nil
}

// readTrace returns the records of t that q selects, and reports whether they are the last ones.
func (nc *NodeComponents) readTrace(ctx context.Context, t *insight.Trace, q *tracesRPCRequest) (records []adminapi.TraceRecord, last bool) {
	ctx, cancel := context.WithTimeout(ctx, q.Wait)
	defer cancel()
	list, changed, ended := t.Events(q.After[nc.Name], q.Limit)
	for len(list) == 0 && !ended && ctx.Err() == nil {
		select {
		case <-changed:
		case <-ctx.Done():
		}
		list, changed, ended = t.Events(q.After[nc.Name], q.Limit)
	}
	for i := range list {
		records = append(records, nc.describeTraceEvent(&list[i]))
	}
	return records, ended && len(list) < q.Limit
}

func (a *api) callTraces(ctx context.Context, node string, q *tracesRPCRequest) ([]nodeResponse[tracesRPCResponse], []string, error) {
	return callNodes(ctx, &a.NodeComponents, peerCall{method: "Traces", node: node, timeout: q.Wait}, q, a.handleTracesRPC)
}

// mergeTraces combines the nodes' responses into one entry per trace.
func mergeTraces(responses []nodeResponse[tracesRPCResponse]) []adminapi.Trace {
	all := []adminapi.Trace{}
	for _, r := range responses {
		for _, t := range r.value.Traces {
			if at := slices.IndexFunc(all, func(other adminapi.Trace) bool { return other.ID == t.ID }); at >= 0 {
				all[at].Records = all[at].Records + t.Records
				all[at].Lost = all[at].Lost + t.Lost
				all[at].Ended = all[at].Ended && t.Ended
			} else {
				all = append(all, t)
			}
		}
	}
	return all
}

func (a *api) listTraces(ctx context.Context, in *adminapi.NodeParam) (adminapi.Page[adminapi.Trace], error) {
	responses, missing, err := a.callTraces(ctx, in.Node, new(tracesRPCRequest))
	return adminapi.Page[adminapi.Trace]{Items: mergeTraces(responses), Missing: missing}, err
}

func (a *api) startTrace(ctx context.Context, in *struct{ Body adminapi.NewTrace }) (out adminapi.Trace, err error) {
	q, duration := &in.Body, 5*time.Minute
	if q.Client == "" && q.Topic == "" && q.Address == "" {
		return out, Invalid("set at least one of the fields 'client', 'topic' and 'address'")
	}
	if q.Duration != "" {
		if duration, err = config.ParseDuration(q.Duration); err != nil {
			return out, Invalid(`invalid trace duration in field "lasting": %v`, err)
		}
	}
	if duration < time.Second || duration > insight.LongestTrace {
		return out, Invalid(`invalid trace duration %s in field "lasting": must be between 1s and 1h`, q.Duration)
	}
	var from netip.Prefix
	if q.Address != "" {
		if from, err = parseNetworkParam(q.Address); err != nil {
			return out, err
		}
	}
	if q.Topic != "" {
		if err := topic.ValidateFilter([]byte(q.Topic), 0); err != nil {
			return out, Invalid(`invalid field "topic": %v`, err)
		}
	}
	start := &insight.TraceQuery{Client: q.Client, Topic: q.Topic, Address: from}
	if a.Member != nil { // any node can start a trace, so choose an ID without coordination
		start.Number = 1e8 + rand.IntN(9e8)
	}
	responses, missing, err := a.callTraces(ctx, q.Node, &tracesRPCRequest{Start: start, Duration: duration})
	if err != nil {
		return out, err
	}
	out = mergeTraces(responses)[0]
	out.Missing = missing
	return out, nil
}

// clusterTraceWait is how long a cluster node waits for new trace records before it responds to an
// RPC. The API returns only after all nodes have responded. This limit therefore bounds how long a
// node without records can delay the records of the other nodes.
const clusterTraceWait = 250 * time.Millisecond

func (a *api) traceRecords(ctx context.Context, in *struct {
	TraceParams
	Cursor string `query:"cursor" doc:"The value of 'cursor' in the previous response."`
	After  uint64 `query:"after" doc:"The value of 'next' in the previous response. You can use this parameter instead of 'cursor' if the trace runs only on the responding node."`
	LimitParam
	Wait int `query:"wait" minimum:"0" maximum:"15" default:"0" doc:"Seconds to wait for a record if none is available yet (long polling)."`
}) (out adminapi.TraceRecords, err error) {
	q := &tracesRPCRequest{ID: in.Trace, After: map[string]uint64{a.Name: in.After}, Limit: in.Limit, Wait: time.Duration(in.Wait) * time.Second}
	if text, err := base64.RawURLEncoding.DecodeString(in.Cursor); err != nil || in.Cursor != "" && json.Unmarshal(text, &q.After) != nil || q.After == nil {
		return out, Invalid(`invalid parameter "cursor"; use the value of "cursor" from the previous response`)
	}
	end := time.Now().Add(q.Wait)
	if a.Member != nil {
		q.Wait = min(q.Wait, clusterTraceWait)
	}
	for {
		responses, missing, err := a.callTraces(ctx, "", q)
		if err != nil || in.Trace == 0 || len(mergeTraces(responses)) == 0 {
			return out, cmp.Or(err, errNoTrace(in.Trace, missing...))
		}
		out = mergeRecords(responses, q)
		out.Next, out.Missing = q.After[a.Name], missing
		if len(out.Items) > 0 || out.Ended || !time.Now().Before(end) {
			return out, nil
		}
	}
}

// mergeRecords merges the records of all nodes and returns the oldest q.Limit of them. It advances
// q.After past the returned records.
func mergeRecords(responses []nodeResponse[tracesRPCResponse], q *tracesRPCRequest) adminapi.TraceRecords {
	out := adminapi.TraceRecords{Items: []adminapi.TraceRecord{}, Ended: true}
	for len(out.Items) < q.Limit {
		var oldest *nodeResponse[tracesRPCResponse]
		for i, r := range responses {
			if len(r.value.Records) > 0 && (oldest == nil || r.value.Records[0].Time < oldest.value.Records[0].Time) {
				oldest = &responses[i]
			}
		}
		if oldest == nil {
			break
		}
		record := oldest.value.Records[0]
		out.Items, out.Skipped = append(out.Items, record), out.Skipped+record.Seq-q.After[oldest.node]-1
		oldest.value.Records, q.After[oldest.node] = oldest.value.Records[1:], record.Seq
	}
	for _, r := range responses {
		out.Ended = out.Ended && (len(r.value.Traces) == 0 || r.value.Ended && len(r.value.Records) == 0)
	}
	text, _ := json.Marshal(q.After) // cannot fail for this type
	out.Cursor = base64.RawURLEncoding.EncodeToString(text)
	return out
}

func (a *api) endTrace(ctx context.Context, in *TraceParams) error {
	if in.Trace == 0 {
		return errNoTrace(0)
	}
	responses, missing, err := a.callTraces(ctx, "", &tracesRPCRequest{ID: in.Trace, Delete: true})
	if err == nil && len(mergeTraces(responses)) == 0 {
		return errNoTrace(in.Trace, missing...)
	}
	return err
}

func errNoTrace(id int, missing ...string) error { return errNotFoundOnNodes("trace", id, missing) }

func (nc *NodeComponents) describeTrace(x *insight.Trace) adminapi.Trace {
	t := adminapi.Trace{ID: x.Number, TraceQuery: adminapi.TraceQuery{Client: x.Client, Topic: x.Topic}, Ends: nc.date(x.Ends)}
	if x.Address.IsValid() {
		t.Address = x.Address.String()
	}
	t.Records, t.Lost, t.Ended = x.State()
	return t
}

func (nc *NodeComponents) describeTraceEvent(d *insight.TraceEvent) adminapi.TraceRecord {
	r := adminapi.TraceRecord{
		Seq: d.Seq, Time: nc.date(d.Time), Event: d.What, Client: d.Client, Topic: d.Topic, QoS: int(d.QoS), PacketID: int(d.ID),
		Code: int(d.Code), Detail: d.Detail, Node: nc.clusterNodeName(),
	}
	if d.Remote != nil {
		r.Address = d.Remote.String()
	}
	if d.Code != mqtt.Success {
		r.Reason = d.Code.String()
	}
	return r
}

// BusiestParams selects what is measured for the list of the busiest clients or topics.
type BusiestParams struct {
	By      string `query:"by" enum:"clients,topics" required:"true"`
	Seconds int    `query:"seconds" minimum:"1" maximum:"10" default:"2" doc:"How long to measure traffic, in seconds. The response is sent after this time."`
	Client  string `query:"client" doc:"With by=clients, list only the client with this ID. The list is empty if that client has no traffic."`
	LimitParam
}

func (nc *NodeComponents) localBusiest(ctx context.Context, in *BusiestParams) (*[]adminapi.Busy, error) {
	list, topics, counted, err := nc.Broker.Busiest(ctx, time.Duration(in.Seconds)*time.Second, in.Client)
	if in.By == "topics" {
		list = topics
	}
	all := make([]adminapi.Busy, min(len(list), in.Limit))
	for i, x := range list[:len(all)] {
		s := counted.Seconds()
		all[i] = adminapi.Busy{Name: x.Name, MessagesIn: float64(x.In) / s, MessagesOut: float64(x.Out) / s, BytesIn: float64(x.BytesIn) / s, BytesOut: float64(x.BytesOut) / s}
	}
	return &all, err
}

func (a *api) busiest(ctx context.Context, in *struct {
	BusiestParams
	adminapi.NodeParam
}) (adminapi.Page[adminapi.Busy], error) {
	call := peerCall{method: "Busiest", node: in.Node, timeout: time.Duration(in.Seconds) * time.Second}
	responses, missing, err := callNodes(ctx, &a.NodeComponents, call, &in.BusiestParams, a.localBusiest)
	all, index := []adminapi.Busy{}, map[string]int{}
	for _, r := range responses {
		for _, b := range *r.value {
			at, known := index[b.Name]
			if !known {
				at, index[b.Name], all = len(all), len(all), append(all, adminapi.Busy{Name: b.Name})
			}
			sum := &all[at]
			sum.MessagesIn, sum.MessagesOut = sum.MessagesIn+b.MessagesIn, sum.MessagesOut+b.MessagesOut
			sum.BytesIn, sum.BytesOut = sum.BytesIn+b.BytesIn, sum.BytesOut+b.BytesOut
		}
	}
	slices.SortStableFunc(all, func(x, y adminapi.Busy) int {
		return cmp.Compare(y.MessagesIn+y.MessagesOut, x.MessagesIn+x.MessagesOut)
	})
	return adminapi.Page[adminapi.Busy]{Items: all[:min(len(all), in.Limit)], Missing: missing}, err
}
