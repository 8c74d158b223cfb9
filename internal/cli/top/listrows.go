package top

import (
	"context"
	"strings"

	"github.com/millrace-mq/millrace/internal/cli/screen"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

var lists = []listTab{
	{
		name: "Queues", itemNoun: "queue", open: openQueue, rows: queueRows,
		columns: []screen.Column{{Heading: "name"}, {Heading: "backlog", Width: 11, Right: true}, {Heading: "growth/s", Width: 8, Right: true}, {Heading: "in flight", Width: 9, Right: true}, {Heading: "DLQ", Width: 7, Right: true}, {Heading: "size", Width: 8, Right: true}},
	},
	{
		name: "Clients", itemNoun: "client", usesTopTalkers: true, open: openClient, columns: busyColumns,
		rows: func(x *Sample) []row { return busyRows(x.Clients) },
	},
	{
		name: "Topics", itemNoun: "topic", usesTopTalkers: true, columns: busyColumns,
		rows: func(x *Sample) []row { return busyRows(x.Topics) },
	},
	{
		name: "Nodes", itemNoun: "node", rows: nodeRows,
		columns: []screen.Column{{Heading: "name"}, {Heading: "address", Width: 22}, {Heading: "state", Width: 5}, {Heading: "replicas", Width: 8, Right: true}, {Heading: "leaders", Width: 7, Right: true}},
	},
}

var busyColumns = []screen.Column{
	{Heading: "name"}, {Heading: "in/s", Width: 9, Right: true}, {Heading: "out/s", Width: 9, Right: true}, {Heading: "bytes in", Width: 9, Right: true}, {Heading: "bytes out", Width: 9, Right: true},
}

func busyRows(list []adminapi.Busy) (rows []row) {
	for _, b := range list {
		rows = append(rows, row{{text: b.Name}, number(b.MessagesIn), number(b.MessagesOut), size(b.BytesIn), size(b.BytesOut)})
	}
	return rows
}

// openClient fetches a client's session and returns the tables for its detail view.
func openClient(ctx context.Context, node AdminClient, name string) ([]detailTable, error) {
	var c adminapi.ClientDetail
	if err := node.Get(ctx, adminapi.PathOf("/api/v1/clients", name), &c); err != nil {
		return nil, err
	}
	first := detailTable{title: "offline", columns: []screen.Column{{Heading: "subscription"}, {Heading: "QoS", Width: 3, Right: true}}}
	if c.Connected {
		first.title = "from " + c.Address + ", MQTT " + c.Protocol
	} else if c.Reason != "" {
		first.title += " (" + c.Reason + ")"
	}
	first.title += "; " + screen.Count(c.InFlight) + " messages in flight, " + screen.Count(c.Waiting) + " queued"
	for _, s := range c.Filters {
		first.rows = append(first.rows, row{{text: s.Filter}, number(s.QoS)})
	}
	second := detailTable{columns: []screen.Column{{Heading: "refused", Width: 20}, {Heading: "count", Width: 7, Right: true}, {Heading: "reason"}}}
	for _, r := range c.Refusals {
		second.rows = append(second.rows, row{{text: r.What}, number(r.Times), {text: strings.TrimSpace(r.Reason + " " + r.About + " " + r.Detail)}})
	}
	return []detailTable{first, second}, nil
}

func queueRows(x *Sample) (rows []row) {
	for i := range x.Queues {
		q := &x.Queues[i]
		rows = append(rows, row{{text: q.Name}, number(q.Depth), number(q.Growth), number(q.InFlight), number(q.DeadLetters), size(q.Bytes)})
	}
	return rows
}

func nodeRows(x *Sample) (rows []row) {
	for _, n := range x.Nodes {
		state := "down"
		if n.Up {
			state = "up"
		}
		rows = append(rows, row{{text: n.Name}, {text: n.Address}, {text: state}, number(n.Replicas), number(n.Leads)})
	}
	return rows
}

// openQueue fetches a queue's consumer groups and partitions and returns the tables for its detail
// view.
func openQueue(ctx context.Context, node AdminClient, name string) ([]detailTable, error) {
	path := adminapi.PathOf("/api/v1/queues", name)
	var groups adminapi.Page[adminapi.Group]
	var partitions adminapi.Page[adminapi.Partition]
	if err := node.Get(ctx, path+"/groups", &groups); err != nil {
		return nil, err
	}
	if err := node.Get(ctx, path+"/partitions", &partitions); err != nil {
		return nil, err
	}
	first := detailTable{columns: []screen.Column{
		{Heading: "group"}, {Heading: "members", Width: 7, Right: true}, {Heading: "lag", Width: 11, Right: true}, {Heading: "in flight", Width: 9, Right: true},
		{Heading: "deferred", Width: 8, Right: true}, {Heading: "DLQ", Width: 7, Right: true},
	}}
	for _, g := range groups.Items {
		first.rows = append(first.rows, row{{text: g.Name}, number(g.Members), number(g.Lag), number(g.InFlight), number(g.Waiting), number(g.DeadLetters)})
	}
	second := detailTable{columns: []screen.Column{
		{Heading: "partition", Width: 9}, {Heading: "start", Width: 11, Right: true}, {Heading: "end", Width: 11, Right: true}, {Heading: "backlog", Width: 11, Right: true},
		{Heading: "size", Width: 8, Right: true}, {Heading: "in sync", Width: 8, Right: true},
	}}
	for _, p := range partitions.Items {
		var inSync cell // stays blank on a standalone node, which reports no replicas
		for _, r := range p.Replicas {
			if r.InSync {
				inSync = number(inSync.number + 1)
			}
		}
		second.rows = append(second.rows, row{number(p.Partition), number(p.Start), number(p.End), number(p.Depth), size(p.Bytes), inSync})
	}
	return []detailTable{first, second}, nil
}
