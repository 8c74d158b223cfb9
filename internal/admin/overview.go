package admin

import (
	"context"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/monitor"
)

// Overview is how the node is and what it does.
type Overview struct {
	Node    string `json:"node"`
	Version string `json:"version"`
	Started string `json:"started" format:"date-time"`
	Now     string `json:"now" format:"date-time"`
	Ready   bool   `json:"ready" doc:"It takes clients."`
	Trouble string `json:"trouble,omitempty" doc:"Why it does not."`

	Connections      uint64 `json:"connections" doc:"Whether they have sent CONNECT yet or not."`
	Clients          uint64 `json:"clients" doc:"Connected."`
	Sessions         uint64 `json:"sessions" doc:"Of connected clients and of those that are away."`
	Subscriptions    uint64 `json:"subscriptions"`
	RetainedMessages uint64 `json:"retained_messages"`
	RetainedBytes    uint64 `json:"retained_bytes"`

	Queues  QueueTotals        `json:"queues"`
	Rates   map[string]float64 `json:"rates" doc:"Per second, in the last 10 seconds: messages_in, messages_out, bytes_in, bytes_out, connects, queue_in, queue_out, dropped, refused."`
	Totals  map[string]uint64  `json:"totals" doc:"The same counted since the start, for who wants rates of other times."`
	Latency Latency            `json:"latency"`
	Memory  Memory             `json:"memory"`
	Disk    Disk               `json:"disk"`
	Dropped map[string]uint64  `json:"dropped" doc:"Messages that a subscriber did not get, since the start, by reason."`
	Refused map[string]uint64  `json:"refused" doc:"Connects by reason, and publishes, since the start."`

	Listeners []Listener `json:"listeners"`
	Alarms    []Alarm    `json:"alarms"`
}

// QueueTotals are the durable queues together, as far as this node has them.
type QueueTotals struct {
	Count    uint64 `json:"count"`
	Messages uint64 `json:"messages" doc:"That the slowest group of each has not settled."`
	Bytes    uint64 `json:"bytes"`
}

// Latency is how long what is sent waits in the node, in milliseconds: means of the last 10
// seconds.
type Latency struct {
	Loops float64 `json:"loops" doc:"Until the busiest event loop looks after it."`
	Disk  float64 `json:"disk" doc:"Until the disk has what is to be stored, whoever waits for it."`
}

// Memory is the heap of the process, in bytes.
type Memory struct {
	Used  uint64 `json:"used" doc:"At the last garbage collection."`
	Limit uint64 `json:"limit" doc:"node.memory_limit; 0: none."`
}

// Disk is the room for the node's folder, in bytes.
type Disk struct {
	Free    uint64 `json:"free"`
	MinFree uint64 `json:"min_free" doc:"storage.min_free."`
	Full    bool   `json:"full" doc:"What would have to be stored is refused."`
}

// Listener is an address that clients connect to.
type Listener struct {
	Name        string `json:"name"`
	Type        string `json:"type" enum:"mqtt,mqtts,ws,wss,unix"`
	Address     string `json:"address"`
	Path        string `json:"path,omitempty" doc:"Of WebSocket."`
	Connections int    `json:"connections"`
}

// Alarm is something that somebody should look at.
type Alarm struct {
	Code     string `json:"code" doc:"For programs: disk_failed, disk_full, disk_low, tables_failing, memory, queue_full, queue_grows, no_members, dead_letters, certificate, contested_client, denied_client, losing_client, stuck_client, node_down."`
	Severity string `json:"severity" enum:"critical,warning"`
	Subject  string `json:"subject,omitempty" doc:"Of which queue, client, listener or node."`
	Text     string `json:"text"`
	Since    string `json:"since" format:"date-time" doc:"To the minute."`
}

// History is the course of some figures, in steps of the same length.
type History struct {
	Start  string             `json:"start" format:"date-time"`
	Step   int64              `json:"step" doc:"Seconds."`
	Series map[string][]Point `json:"series" doc:"The rates of the overview, and connections, clients, memory_used, disk_free, queue_messages, loop_latency and disk_latency. null: not measured."`
}

// Point is one value of a History: a mean, or NaN if nothing was measured.
type Point float32

// MarshalJSON implements json.Marshaler.
func (p Point) MarshalJSON() ([]byte, error) {
	if p != p {
		return []byte("null"), nil
	}
	return strconv.AppendFloat(nil, float64(p), 'g', 6, 32), nil
}

func (a *api) ofMonitor() {
	serve(a, endpoint{request: "GET " + prefix + "overview", role: Viewer, about: "How the node is, what it does, and what somebody should look at"}, a.overview)
	serve(a, endpoint{request: "GET " + prefix + "history", role: Viewer, about: "The course of its figures"}, a.history)
}

func (a *api) overview(context.Context, *struct{}) (Overview, error) {
	r, state := a.Monitor.Report(), a.Broker.State()
	s := &r.Sample
	o := Overview{
		Node: a.Name, Version: a.Version, Started: a.date(r.Started), Now: a.date(a.Clock.Now()), Ready: true,
		Connections: state.Connections, Clients: state.Clients, Sessions: state.Sessions, Subscriptions: state.Subscriptions,
		RetainedMessages: state.RetainedMessages, RetainedBytes: state.RetainedBytes,
		Rates: r.Rates, Totals: r.Totals, Dropped: s.ByReason("Dropped"), Refused: s.ByReason("ConnectsRefused"),
		Queues:    QueueTotals{Count: s.Queues, Messages: s.QueueDepth, Bytes: s.QueueBytes},
		Latency:   Latency{Loops: monitor.Milliseconds(r.LoopWait), Disk: monitor.Milliseconds(r.DiskWait)},
		Memory:    Memory{Used: s.MemoryInUse, Limit: s.MemoryLimit},
		Disk:      Disk{Free: s.DiskFree, MinFree: s.DiskMinFree, Full: s.LogFull == 1},
		Listeners: []Listener{}, Alarms: []Alarm{},
	}
	o.Refused["publish"] = s.PublishRefused
	if err := a.Ready(); err != nil {
		o.Ready, o.Trouble = false, err.Error()
	}
	for _, l := range a.Listeners.Listeners() {
		o.Listeners = append(o.Listeners, Listener{
			Name: l.Name(), Type: string(l.Type()), Address: l.Addr().String(), Path: l.Path(), Connections: l.Connections(),
		})
	}
	for _, x := range r.Alarms {
		o.Alarms = append(o.Alarms, Alarm{Code: x.Code, Severity: x.Severity, Subject: x.Subject, Text: x.Text, Since: a.date(x.Since)})
	}
	return o, nil
}

// spans are the times that a history can be of.
var spans = map[string]time.Duration{"10m": 10 * time.Minute, "1h": time.Hour, "6h": 6 * time.Hour, "24h": 24 * time.Hour, "7d": 7 * 24 * time.Hour}

func (a *api) history(_ context.Context, in *struct {
	Last   string `query:"last" enum:"10m,1h,6h,24h,7d" default:"1h"`
	Points int    `query:"points" minimum:"1" maximum:"1500" default:"360" doc:"Steps at most."`
}) (History, error) {
	start, step, series := a.Monitor.Series(spans[in.Last], in.Points)
	h := History{Start: a.date(start), Step: step, Series: make(map[string][]Point, len(series))}
	for name, values := range series {
		points := make([]Point, len(values))
		for i, v := range values {
			points[i] = Point(v)
		}
		h.Series[name] = points
	}
	return h, nil
}
