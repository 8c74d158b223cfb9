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

// TraceQuery says what is to be recorded. What is given must all fit.
type TraceQuery struct {
	Client  string `json:"client,omitempty" doc:"What a client does and gets, and what becomes of its messages."`
	Topic   string `json:"topic,omitempty" doc:"A topic filter."`
	Address string `json:"address,omitempty" doc:"Of clients: an address, or a network such as 10.0.0.0/8."`
}

// NewTrace begins a trace.
type NewTrace struct {
	TraceQuery
	Lasting string `json:"lasting,omitempty" doc:"When it ends by itself, such as 5m, which is the default; 1h at most."`
}

// Trace is a record of decisions that goes on for a while.
type Trace struct {
	ID int `json:"id"`
	TraceQuery
	Ends    string `json:"ends" format:"date-time"`
	Ended   bool   `json:"ended"`
	Records uint64 `json:"records"`
	Lost    uint64 `json:"lost" doc:"Of the records the oldest, which are forgotten."`
}

// TraceRecord is one decision.
type TraceRecord struct {
	Seq      uint64 `json:"seq"`
	Time     string `json:"time" format:"date-time"`
	Event    string `json:"event" doc:"connected, disconnected, connect_refused, connection_refused, subscribed, subscribe_refused; of a message publish, publish_refused, matched, denied, sent, queued, dropped, acknowledged (by who got it) and answered (to who sent it)."`
	Client   string `json:"client,omitempty"`
	Address  string `json:"address,omitempty"`
	Topic    string `json:"topic,omitempty" doc:"Or the filter of a subscription; its beginning, if it is long."`
	QoS      int    `json:"qos"`
	PacketID int    `json:"packet_id,omitempty"`
	Code     int    `json:"code" doc:"Reason code of MQTT 5.0."`
	Reason   string `json:"reason,omitempty" doc:"The code in words, unless it is 0."`
	Detail   string `json:"detail,omitempty"`
}

// TraceRecords is a piece of a trace.
type TraceRecords struct {
	Items []TraceRecord `json:"items"`
	Next  uint64        `json:"next" doc:"The parameter after of the next request."`
	Ended bool          `json:"ended" doc:"There is nothing more to come."`
}

// TraceParams is a request about one trace.
type TraceParams struct {
	Trace int `path:"trace"`
}

func (a *api) ofTraces() {
	const t = prefix + "traces"
	serve(a, endpoint{request: "GET " + t, role: Viewer, about: "Traces, also such as have ended lately"}, a.listTraces)
	serve(a, endpoint{request: "POST " + t, role: Operator, status: 201, about: "Record for a while what is decided about a client, a topic or an address"}, a.startTrace)
	serve(a, endpoint{request: "GET " + t + "/{trace}/records", role: Viewer, about: "What was decided: why a message did not arrive, why a client was refused"}, a.traceRecords)
	serve(a, endpoint{request: "GET " + prefix + "busiest", role: Viewer, about: "The clients, or the topics, with the most messages; counted only while somebody asks"}, a.busiest)
	act(a, endpoint{request: "DELETE " + t + "/{trace}", role: Operator, about: "End a trace and forget it"}, a.endTrace)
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
		return out, Invalid("say what to trace: client, topic or address")
	}
	if q.Lasting != "" {
		if lasting, err = config.ParseDuration(q.Lasting); err != nil {
			return out, Invalid("lasting: %v", err)
		}
	}
	if lasting < time.Second || lasting > broker.LongestTrace {
		return out, Invalid("lasting: %s is not from 1s to 1h", q.Lasting)
	}
	var from netip.Prefix
	if q.Address != "" {
		if from, err = network(q.Address); err != nil {
			return out, err
		}
	}
	if q.Topic != "" {
		if err := topic.ValidateFilter([]byte(q.Topic), 0); err != nil {
			return out, Invalid("topic: %v", err)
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
	After uint64 `query:"after" doc:"Where to go on: next of the piece before."`
	LimitParam
	Wait int `query:"wait" minimum:"0" maximum:"15" default:"0" doc:"Seconds to wait for the first one."`
}) (out TraceRecords, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(in.Wait)*time.Second)
	defer cancel()
	all := a.Broker.Traces()
	at := slices.IndexFunc(all, func(t *broker.Trace) bool { return t.Number == in.Trace })
	if at < 0 {
		return out, errNoTrace(in.Trace)
	}
	list, changed, ended := all[at].Decisions(in.After, in.Limit)
	for len(list) == 0 && !ended && ctx.Err() == nil {
		select {
		case <-changed:
		case <-ctx.Done():
		}
		list, changed, ended = all[at].Decisions(in.After, in.Limit)
	}
	out = TraceRecords{Items: []TraceRecord{}, Next: in.After, Ended: ended && len(list) < in.Limit}
	for i := range list {
		out.Items = append(out.Items, a.describeDecision(&list[i]))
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

func errNoTrace(id int) error { return NotFound("there is no trace %d", id) }

func (a *api) describeTrace(x *broker.Trace) Trace {
	t := Trace{ID: x.Number, TraceQuery: TraceQuery{Client: x.Client, Topic: x.Topic}, Ends: a.date(x.Ends)}
	if x.Address.IsValid() {
		t.Address = x.Address.String()
	}
	t.Records, t.Lost, t.Ended = x.State()
	return t
}

func (a *api) describeDecision(d *broker.TraceEvent) TraceRecord {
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

// Busy is a client or a topic with much traffic, and its rates per second.
type Busy struct {
	Name        string  `json:"name" doc:"The beginning of it, if it is long."`
	MessagesIn  float64 `json:"messages_in" doc:"Published."`
	MessagesOut float64 `json:"messages_out" doc:"Delivered."`
	BytesIn     float64 `json:"bytes_in" doc:"Of payload."`
	BytesOut    float64 `json:"bytes_out"`
}

func (a *api) busiest(ctx context.Context, in *struct {
	By      string `query:"by" enum:"clients,topics" required:"true"`
	Seconds int    `query:"seconds" minimum:"1" maximum:"10" default:"2" doc:"How long to count. The answer comes then."`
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
