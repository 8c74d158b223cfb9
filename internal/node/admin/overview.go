package admin

import (
	"context"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/monitor"
	"github.com/millrace-mq/millrace/internal/platform/memory"
)

func newLatency(l monitor.Latencies) adminapi.Latency {
	convert := func(p monitor.Percentiles) adminapi.Percentiles {
		return adminapi.Percentiles{P50: monitor.Milliseconds(p.P50), P99: monitor.Milliseconds(p.P99)}
	}
	return adminapi.Latency{Loops: monitor.Milliseconds(l.LoopWait), Ack: convert(l.Ack), Delivery: convert(l.Delivery), Disk: convert(l.Disk)}
}

// slowestLatency returns the higher of each value.
func slowestLatency(l adminapi.Latency, other adminapi.Latency) adminapi.Latency {
	higher := func(a, b adminapi.Percentiles) adminapi.Percentiles {
		return adminapi.Percentiles{P50: max(a.P50, b.P50), P99: max(a.P99, b.P99)}
	}
	return adminapi.Latency{Loops: max(l.Loops, other.Loops), Ack: higher(l.Ack, other.Ack), Delivery: higher(l.Delivery, other.Delivery), Disk: higher(l.Disk, other.Disk)}
}

func (a *api) registerMonitorEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "overview", role: adminauth.Viewer, summary: "Get the health, activity and active alarms of the cluster or of one node"}, a.overview)
	registerJSON(a, endpoint{request: "POST " + prefix + "alarms/dismiss", role: adminauth.Operator, summary: "Dismiss the alarms about lost messages"}, a.dismissAlarms)
	registerJSON(a, endpoint{request: "GET " + prefix + "disk", role: adminauth.Viewer, summary: "Get the disk usage of each node by queue, backlog, connector and other data"}, a.diskUsage)
	registerJSON(a, endpoint{request: "GET " + prefix + "timeline", role: adminauth.Viewer, summary: "List past alarms and node changes, newest first; for an admin, also versions of the settings and admin actions"}, a.listTimeline)
	registerJSON(a, endpoint{request: "GET " + prefix + "explain", role: adminauth.Viewer, summary: "Explain why a client was refused or disconnected, or what happened to a message"}, a.explain)
	registerJSON(a, endpoint{request: "GET " + prefix + "history", role: adminauth.Viewer, summary: "Get metric time series"}, a.timeSeries)
	registerJSON(a, endpoint{request: "GET " + prefix + "queues/{queue}/history", role: adminauth.Viewer, summary: "Get the time series of a queue's depth and message rates"}, a.queueTimeSeries)
}

// nodeOverview is one node's part of the overview.
type nodeOverview struct {
	adminapi.Overview
	Zone string
}

func (nc *NodeComponents) localOverview(context.Context, *struct{}) (*nodeOverview, error) {
	r, state := nc.Monitor.Report(), nc.Broker.State()
	s := &r.Sample
	o := adminapi.Overview{
		Node: nc.Name, Version: nc.Version, Started: nc.date(r.Started), Now: nc.date(nc.Clock.Now()), Ready: true,
		Connections: state.Connections, Clients: state.Clients, Sessions: state.Sessions, Subscriptions: state.Subscriptions,
		RetainedMessages: state.RetainedMessages, RetainedBytes: state.RetainedBytes,
		Rates: r.Rates, Totals: r.Totals, Dropped: s.ByReason("Dropped"), Refused: s.ByReason("ConnectsRefused"),
		Queues:    adminapi.QueueTotals{Count: s.Queues, Messages: s.QueueDepth, Bytes: s.QueueBytes, Groups: s.SharedBacklogs, GroupMessages: s.SharedMessages, GroupBytes: s.SharedMessageBytes},
		Latency:   newLatency(r.Latencies),
		Memory:    adminapi.Memory{Used: s.MemoryInUse, Resident: memory.Resident(), Limit: s.MemoryLimit},
		Disk:      adminapi.Disk{Free: s.DiskFree, MinFree: s.DiskMinFree, Full: s.LogFull == 1},
		Listeners: []adminapi.Listener{}, Alarms: []adminapi.Alarm{},
	}
	o.Refused["publish"] = s.PublishRefused
	if err := nc.CheckReady(); err != nil {
		o.Ready, o.NotReadyReason = false, err.Error()
	}
	for _, l := range nc.Listeners.Listeners() {
		o.Listeners = append(o.Listeners, adminapi.Listener{
			Name: l.Name(), Type: string(l.Type()), Address: l.Addr().String(), Path: l.Path(), Connections: l.Connections(),
		})
	}
	for _, x := range r.Alarms {
		o.Alarms = append(o.Alarms, adminapi.Alarm{Code: x.Code, Severity: x.Severity, Subject: x.Subject, Text: x.Text, Since: nc.date(x.Since)})
	}
	return &nodeOverview{o, nc.Zone}, nil
}
