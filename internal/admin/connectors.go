package admin

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/membership"
)

// ConnectorState is a connector in a list.
type ConnectorState struct {
	Name  string   `json:"name"`
	To    string   `json:"to" doc:"Where the other side is."`
	State string   `json:"state" enum:"sending,receiving,waiting,paused,starting" doc:"receiving: nothing is to be sent; waiting: there is no connection; starting: no node has begun with it yet."`
	Nodes []string `json:"nodes" doc:"Those that send; each partition of its queue has one."`
	Error string   `json:"error,omitempty" doc:"Why it waits."`
	Since string   `json:"since,omitempty" format:"date-time" doc:"Of the state."`
	// Messages of its queue, connector.<name>.
	Waiting  uint64 `json:"waiting"`
	Oldest   string `json:"oldest,omitempty" format:"date-time" doc:"When the oldest message was stored that waits."`
	Room     int64  `json:"room_seconds,omitempty" doc:"For how long there is room yet, if as much comes as since the oldest message that waits; absent if none has waited for a second."`
	SetAside uint64 `json:"set_aside" doc:"Dead letters of its queue, which the other side refused for good, and what could not be published here."`
	Dropped  uint64 `json:"dropped" doc:"By max_bytes and max_age."`
	Sent     int64  `json:"sent" doc:"Since the nodes were started."`
	Received int64  `json:"received" doc:"Likewise."`
}

// ConnectorDetail is a connector with its connections.
type ConnectorDetail struct {
	ConnectorState
	Connections []ConnectorLink `json:"connections"`
}

// ConnectorLink is one connection of a connector.
type ConnectorLink struct {
	Node      string `json:"node"`
	Direction string `json:"direction" enum:"out,in"`
	Partition int    `json:"partition" doc:"Of the queue, whose leader has the connection."`
	Up        bool   `json:"up"`
	Since     string `json:"since" format:"date-time" doc:"Of being up, or not."`
	Error     string `json:"error,omitempty" doc:"Why it is not."`
	Retries   int    `json:"retries" doc:"Since then."`
}

// connectorParams is a request about one connector.
type connectorParams struct {
	Connector string `path:"connector" doc:"Name of the connector."`
}

// Tried is the result of testing a connector.
type Tried struct {
	Answer string `json:"answer" doc:"What the other side says of itself."`
}

// Synced is the result of sending the retained messages through a connector.
type Synced struct {
	Messages int `json:"messages" doc:"That wait in the queue of the connector now, or are there already."`
}

func (a *api) ofConnectors() {
	const c = prefix + "connectors"
	serve(a, endpoint{request: "GET " + c, role: Viewer, about: "The connectors, by name, with what waits for them"}, a.connectors)
	serve(a, endpoint{request: "GET " + c + "/{connector}", role: Viewer, about: "One connector, with its connections"}, a.connectorDetail)
	serve(a, endpoint{request: "POST " + c + "/{connector}/try", role: Operator, about: "Connect to the other side, beside what runs, and say how that went"}, a.tryConnector)
	serve(a, endpoint{request: "POST " + c + "/{connector}/sync", role: Operator, about: "Send all that is retained and fits, once more"}, a.syncConnector)
}

// connectorsByNode describes them as each node sees them, by the node's name. missing are nodes
// that did not answer.
func (p *NodeComponents) connectorsByNode(ctx context.Context) (byNode map[string][]connect.ConnectorStatus, missing []string) {
	byNode = map[string][]connect.ConnectorStatus{p.Name: p.Connectors.Status()}
	if p.Member == nil {
		return byNode, nil
	}
	for _, n := range p.Member.Nodes() {
		if n.Number == p.Member.ID().Node {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, answerTime)
		list, err := membership.Ask[[]connect.ConnectorStatus](limited, p.Member, &n, "Connectors", &struct{}{}, nil)
		cancel()
		if err != nil {
			missing = append(missing, n.Name)
			continue
		}
		byNode[n.Name] = *list
	}
	return byNode, missing
}

// answerConnectors answers another node. One that starts has none yet.
func (a *PeerRPCHandlers) answerConnectors(context.Context, *struct{}) (*[]connect.ConnectorStatus, error) {
	list := []connect.ConnectorStatus{}
	if p := a.parts.Load(); p != nil {
		list = p.Connectors.Status()
	}
	return &list, nil
}

func (a *api) connectors(ctx context.Context, in *Paging) (page Page[ConnectorState], err error) {
	byNode, missing := a.connectorsByNode(ctx)
	var all []ConnectorState
	at := map[string]int{}
	for node, list := range byNode {
		for i := range list {
			s := &list[i]
			if _, known := at[s.Name]; !known {
				at[s.Name] = len(all)
				all = append(all, a.connector(s))
			}
			all[at[s.Name]].add(node, s)
		}
	}
	slices.SortFunc(all, func(a, b ConnectorState) int { return strings.Compare(a.Name, b.Name) })
	page = pageOf(all, in, func(c ConnectorState) string { return c.Name })
	page.Missing = missing
	return page, nil
}

// connector describes the queue of one.
func (a *api) connector(s *connect.ConnectorStatus) ConnectorState {
	c := ConnectorState{Name: s.Name, To: s.Address, State: "starting", Nodes: []string{}}
	q := a.Queues.Find([]byte(connect.QueueOf(s.Name)))
	if q == nil {
		return c
	}
	sum := a.summary(q)
	if refused := a.Queues.Find([]byte(connect.RefusedQueue(s.Name))); refused != nil {
		sum.DeadLetters += a.summary(refused).Messages
	}
	c.Waiting, c.SetAside, c.Dropped, c.Oldest = sum.Messages, sum.DeadLetters, sum.Dropped, sum.Oldest
	if oldest, err := time.Parse(time.RFC3339, sum.Oldest); err == nil {
		c.Room = roomFor(time.Since(oldest), float64(sum.Bytes), float64(q.Settings().MaxBytes))
	}
	if sum.Paused {
		c.State = "paused"
	}
	return c
}

// roomFor gives the seconds after which a backlog is full that has grown for some time.
func roomFor(grown time.Duration, bytes, most float64) int64 {
	if grown < time.Second || bytes == 0 {
		return 0
	}
	return int64(min(grown.Seconds()*max(0, most/bytes-1), 1e9))
}

// add adds what a node says. One partition that waits is worth more words than others that send.
func (c *ConnectorState) add(node string, s *connect.ConnectorStatus) {
	c.Sent += s.Sent
	c.Received += s.Received
	sends := false
	for _, p := range s.Connections() {
		if !p.Sends {
			continue
		}
		sends = true
		state := "waiting"
		if p.Up {
			state = "sending"
			if len(s.Partitions) == 0 {
				state = "receiving"
			}
		}
		if c.State == "starting" || c.State != "paused" && c.Error == "" && !p.Up {
			c.State, c.Error, c.Since = state, p.Error, p.Since.UTC().Format(time.RFC3339)
		}
	}
	if sends {
		c.Nodes = append(c.Nodes, node)
	}
}

func (a *api) connectorDetail(ctx context.Context, in *connectorParams) (d ConnectorDetail, err error) {
	byNode, _ := a.connectorsByNode(ctx)
	known := false
	d.Connections = []ConnectorLink{}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		at := slices.IndexFunc(byNode[node], func(s connect.ConnectorStatus) bool { return s.Name == in.Connector })
		if at < 0 {
			continue
		}
		s := &byNode[node][at]
		if !known {
			d.ConnectorState, known = a.connector(s), true
		}
		d.add(node, s)
		for i, c := range s.Connections() {
			if !c.Sends {
				continue
			}
			l := ConnectorLink{Node: node, Direction: "out", Partition: i, Up: c.Up, Since: c.Since.UTC().Format(time.RFC3339), Error: c.Error, Retries: c.Retries}
			if i == len(s.Partitions) {
				l.Direction, l.Partition = "in", 0
			}
			d.Connections = append(d.Connections, l)
		}
	}
	if !known {
		return d, connect.ErrNone
	}
	return d, nil
}

func (a *api) tryConnector(ctx context.Context, in *connectorParams) (out Tried, err error) {
	out.Answer, err = a.Connectors.Try(ctx, in.Connector)
	return out, err
}

func (a *api) syncConnector(ctx context.Context, in *connectorParams) (out Synced, err error) {
	out.Messages, err = a.Connectors.Sync(ctx, in.Connector)
	return out, err
}
