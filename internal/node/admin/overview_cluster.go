package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// This file merges the overviews of the nodes of a cluster.

func (a *api) overview(ctx context.Context, in *adminapi.NodeParam) (o adminapi.Overview, err error) {
	all, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Overview", node: in.Node}, &struct{}{}, a.localOverview)
	if err != nil {
		return o, err
	}
	if a.Member == nil {
		return all[0].value.Overview, nil
	}
	own := all[max(0, slices.IndexFunc(all, func(r nodeResponse[nodeOverview]) bool { return r.node == a.Name }))].value
	o = adminapi.Overview{
		Node: own.Node, Version: own.Version, Started: own.Started, Now: own.Now, Ready: own.Ready, NotReadyReason: own.NotReadyReason, Disk: own.Disk,
		Rates: map[string]float64{}, Totals: map[string]uint64{}, Dropped: map[string]uint64{}, Refused: map[string]uint64{},
		Queues: adminapi.QueueTotals{Count: own.Queues.Count, Messages: own.Queues.Messages, Bytes: own.Queues.Bytes}, Listeners: []adminapi.Listener{}, Alarms: []adminapi.Alarm{}, Missing: missing,
		Standbys: describeStandbys(a.Standbys),
	}
	for _, r := range all {
		addNodeOverview(&o, r.value)
	}
	if in.Node == "" { // a node holds only some replicas
		o.Queues.Messages, o.Queues.Bytes = o.Queues.GroupMessages, o.Queues.GroupBytes
		for _, q := range a.Queues.Queues() {
			sum := a.queueSummary(q)
			o.Queues.Messages, o.Queues.Bytes = o.Queues.Messages+sum.Depth, o.Queues.Bytes+sum.Bytes
		}
	}
	dropMinorityQuorumAlarms(&o)
	// Put critical alarms first. Alphabetical order achieves that, because "critical" sorts before
	// "warning".
	slices.SortStableFunc(o.Alarms, func(x, y adminapi.Alarm) int { return strings.Compare(x.Severity, y.Severity) })
	return o, nil
}

// addNodeOverview merges one node's overview into o.
func addNodeOverview(o *adminapi.Overview, n *nodeOverview) {
	o.Nodes = append(o.Nodes, adminapi.NodeSummary{
		Name: n.Node, Zone: n.Zone, Version: n.Version, Started: n.Started, Ready: n.Ready, Clients: n.Clients, Connections: n.Connections,
		MessagesIn: n.Rates["messages_in"], MessagesOut: n.Rates["messages_out"], Latency: n.Latency, Memory: n.Memory, Disk: n.Disk, Listeners: n.Listeners,
	})
	o.Connections = o.Connections + n.Connections
	o.Clients = o.Clients + n.Clients
	o.Sessions = o.Sessions + n.Sessions
	o.Subscriptions = o.Subscriptions + n.Subscriptions
	q := &o.Queues
	q.Groups, q.GroupMessages, q.GroupBytes = q.Groups+n.Queues.Groups, q.GroupMessages+n.Queues.GroupMessages, q.GroupBytes+n.Queues.GroupBytes
	// Use the maximum and not the sum, because every node has a copy of the retained messages.
	o.RetainedMessages, o.RetainedBytes = max(o.RetainedMessages, n.RetainedMessages), max(o.RetainedBytes, n.RetainedBytes)
	o.Latency = slowestLatency(o.Latency, n.Latency)
	o.Memory = adminapi.Memory{Used: o.Memory.Used + n.Memory.Used, Resident: o.Memory.Resident + n.Memory.Resident, Limit: o.Memory.Limit + n.Memory.Limit}
	if n.Disk.Full && !o.Disk.Full || n.Disk.Full == o.Disk.Full && n.Disk.Free < o.Disk.Free {
		o.Disk = n.Disk
	}
	addValues(o.Rates, n.Rates)
	addValues(o.Totals, n.Totals)
	addValues(o.Dropped, n.Dropped)
	addValues(o.Refused, n.Refused)
	for _, l := range n.Listeners {
		at := slices.IndexFunc(o.Listeners, func(other adminapi.Listener) bool { return other.Name == l.Name })
		if at < 0 {
			o.Listeners = append(o.Listeners, l)
			continue
		}
		l.Connections += o.Listeners[at].Connections
		if n.Node == o.Node { // prefer this node's address
			o.Listeners[at] = l
		}
		o.Listeners[at].Connections = l.Connections
	}
	for _, alarm := range n.Alarms {
		addAlarm(o, n.Node, alarm)
	}
}

func addValues[V uint64 | float64](sums, values map[string]V) {
	for key, v := range values {
		sums[key] += v
	}
}

// addAlarm adds an alarm of a node. Several nodes that report the same problem with the same
// subject share one entry.
func addAlarm(o *adminapi.Overview, node string, alarm adminapi.Alarm) {
	at := slices.IndexFunc(o.Alarms, func(other adminapi.Alarm) bool {
		return other.Code == alarm.Code && other.Subject == alarm.Subject && (alarm.Subject != "" || other.Text == alarm.Text) && !slices.Contains(other.Nodes, node)
	})
	if at < 0 {
		at, o.Alarms = len(o.Alarms), append(o.Alarms, alarm)
	}
	merged := &o.Alarms[at]
	merged.Nodes, merged.Since = append(merged.Nodes, node), min(merged.Since, alarm.Since)
}

// dropMinorityQuorumAlarms removes the no_quorum alarms if most responding nodes do not report that
// alarm. A node that was paused or partitioned raises the alarm briefly after it rejoins, even
// though the other nodes never lost their quorum.
func dropMinorityQuorumAlarms(o *adminapi.Overview) {
	isQuorumAlarm := func(a adminapi.Alarm) bool { return a.Code == "no_quorum" }
	reporting := 0
	for _, a := range o.Alarms {
		if isQuorumAlarm(a) {
			reporting += len(a.Nodes)
		}
	}
	if 2*reporting < len(o.Nodes) {
		o.Alarms = slices.DeleteFunc(o.Alarms, isQuorumAlarm)
	}
}
