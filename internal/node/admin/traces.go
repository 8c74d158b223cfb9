package admin

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// TraceQuery selects the events that a trace records. An event must match all fields that are set.
type TraceQuery struct {
	Client  string `json:"client,omitempty" doc:"Client ID. Traces the client's actions, the messages it receives, and the delivery of the messages it publishes."`
	Topic   string `json:"topic,omitempty" doc:"Topic filter to trace."`
	Address string `json:"address,omitempty" doc:"Client IP address or network to trace, such as 10.0.0.0/8."`
}

// NewTrace is the body of a request to start a trace.
type NewTrace struct {
	TraceQuery
	Duration string `json:"lasting,omitempty" doc:"Duration of the trace. The default is 5m and the maximum is 1h."`
}

// Trace describes a time-limited recording of broker events.
type Trace struct {
	ID int `json:"id"`
	TraceQuery
	Ends    string `json:"ends" format:"date-time"`
	Ended   bool   `json:"ended"`
	Records uint64 `json:"records"`
	Lost    uint64 `json:"lost" doc:"Number of records discarded because the trace buffer was full. The oldest records are discarded first."`
}

// TraceRecord is one event in a trace.
type TraceRecord struct {
	Seq      uint64 `json:"seq"`
	Time     string `json:"time" format:"date-time"`
	Event    string `json:"event" doc:"Type of event. For clients: connected, disconnected, connect_refused, connection_refused, subscribed, subscribe_refused. For messages: publish, publish_refused, matched, denied, sent, queued, dropped, acknowledged (by the subscriber) and answered (acknowledged to the publisher)."`
	Client   string `json:"client,omitempty"`
	Address  string `json:"address,omitempty"`
	Topic    string `json:"topic,omitempty" doc:"Topic, or topic filter of a subscription. Long values are truncated."`
	QoS      int    `json:"qos"`
	PacketID int    `json:"packet_id,omitempty"`
	Code     int    `json:"code" doc:"MQTT 5.0 reason code."`
	Reason   string `json:"reason,omitempty" doc:"Name of the reason code. Omitted for Success (0x00)."`
	Detail   string `json:"detail,omitempty"`
}

// TraceRecords is a page of the records of a trace.
type TraceRecords struct {
	Items []TraceRecord `json:"items"`
	Next  uint64        `json:"next" doc:"Value to pass as the after parameter of the next request."`
	Ended bool          `json:"ended" doc:"Whether the trace has ended and all its records have been returned."`
}

// TraceParams holds the path parameter that identifies a trace.
type TraceParams struct {
	Trace int `path:"trace"`
}

func (a *api) registerTraceEndpoints() {
	const t = prefix + "traces"
	registerJSON(a, endpoint{request: "GET " + t, role: Viewer, summary: "List active and recently ended traces"}, a.listTraces)
	registerJSON(a, endpoint{request: "POST " + t, role: Operator, status: 201, summary: "Start a time-limited trace of a client, topic or address"}, a.startTrace)
	registerJSON(a, endpoint{request: "GET " + t + "/{trace}/records", role: Viewer, summary: "Get the records of a trace, to find out why a message was not delivered or a client was refused"}, a.traceRecords)
	registerJSON(a, endpoint{request: "GET " + prefix + "busiest", role: Viewer, summary: "List the clients or topics with the most messages; traffic is measured only during the request"}, a.busiest)
	registerAction(a, endpoint{request: "DELETE " + t + "/{trace}", role: Operator, summary: "Stop and delete a trace"}, a.endTrace)
}

func (a *api) listTraces(context.Context, *struct{}) (page Page[Trace], err error) {
	page.Items = []Trace{}
	for _, t := range a.Broker.Traces() {
		page.Items = append(page.Items, a.describeTrace(t))
	}
	return page, nil
}

func (a *api) startTrace(_ context.Context, in *struct{ Body NewTrace }) (out Trace, err error) {
	q, lasting := &in.Body, 5*time.Minute
	if q.Client == "" && q.Topic == "" && q.Address == "" {
		return out, Invalid("set at least one of client, topic and address")
	}
	if q.Duration != "" {
		if lasting, err = config.ParseDuration(q.Duration); err != nil {
			return out, Invalid(`invalid trace duration in field "lasting": %v`, err)
		}
	}
	if lasting < time.Second || lasting > broker.LongestTrace {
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
	started, err := a.Broker.StartTrace(broker.TraceQuery{Client: q.Client, Topic: q.Topic, Address: from}, lasting)
	if err != nil {
		return out, Conflict(err)
	}
	return a.describeTrace(started), nil
}

func (a *api) traceRecords(ctx context.Context, in *struct {
	TraceParams
	After uint64 `query:"after" doc:"Pagination cursor: the value of 'next' in the previous response."`
	LimitParam
	Wait int `query:"wait" minimum:"0" maximum:"15" default:"0" doc:"Seconds to wait for a record if none is available yet (long polling)."`
}) (out TraceRecords, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(in.Wait)*time.Second)
	defer cancel()
	all := a.Broker.Traces()
	at := slices.IndexFunc(all, func(t *broker.Trace) bool { return t.Number == in.Trace })
	if at < 0 {
		return out, errNoTrace(in.Trace)
	}
	list, changed, ended := all[at].Events(in.After, in.Limit)
	for len(list) == 0 && !ended && ctx.Err() == nil {
		select {
		case <-changed:
		case <-ctx.Done():
		}
		list, changed, ended = all[at].Events(in.After, in.Limit)
	}
	out = TraceRecords{Items: []TraceRecord{}, Next: in.After, Ended: ended && len(list) < in.Limit}
	for i := range list {
		out.Items = append(out.Items, a.describeTraceEvent(&list[i]))
		out.Next = list[i].Seq
	}
	return out, nil
}

func (a *api) endTrace(_ context.Context, in *TraceParams) error {
	if !a.Broker.EndTrace(in.Trace) {
		return errNoTrace(in.Trace)
	}
	return nil
}

func errNoTrace(id int) error { return NotFound("trace %d not found", id) }

func (a *api) describeTrace(x *broker.Trace) Trace {
	t := Trace{ID: x.Number, TraceQuery: TraceQuery{Client: x.Client, Topic: x.Topic}, Ends: a.date(x.Ends)}
	if x.Address.IsValid() {
		t.Address = x.Address.String()
	}
	t.Records, t.Lost, t.Ended = x.State()
	return t
}

func (a *api) describeTraceEvent(d *broker.TraceEvent) TraceRecord {
	r := TraceRecord{
		Seq: d.Seq, Time: a.date(d.Time), Event: d.What, Client: d.Client, Topic: d.Topic, QoS: int(d.QoS), PacketID: int(d.ID),
		Code: int(d.Code), Detail: d.Detail,
	}
	if d.Remote != nil {
		r.Address = d.Remote.String()
	}
	if d.Code != mqtt.Success {
		r.Reason = d.Code.String()
	}
	return r
}

// Busy holds the per-second traffic rates of one of the busiest clients or topics.
type Busy struct {
	Name        string  `json:"name" doc:"Client ID or topic. Long values are truncated."`
	MessagesIn  float64 `json:"messages_in" doc:"Messages published per second."`
	MessagesOut float64 `json:"messages_out" doc:"Messages delivered per second."`
	BytesIn     float64 `json:"bytes_in" doc:"Payload bytes published per second."`
	BytesOut    float64 `json:"bytes_out"`
}

func (a *api) busiest(ctx context.Context, in *struct {
	By      string `query:"by" enum:"clients,topics" required:"true"`
	Seconds int    `query:"seconds" minimum:"1" maximum:"10" default:"2" doc:"Seconds to measure traffic. The response is sent after this time."`
	LimitParam
}) (page Page[Busy], err error) {
	list, topics, counted, err := a.Broker.Busiest(ctx, time.Duration(in.Seconds)*time.Second)
	if err != nil {
		return page, err
	}
	if in.By == "topics" {
		list = topics
	}
	page.Items = make([]Busy, min(len(list), in.Limit))
	for i, x := range list[:len(page.Items)] {
		s := counted.Seconds()
		page.Items[i] = Busy{Name: x.Name, MessagesIn: float64(x.In) / s, MessagesOut: float64(x.Out) / s, BytesIn: float64(x.BytesIn) / s, BytesOut: float64(x.BytesOut) / s}
	}
	return page, nil
}
