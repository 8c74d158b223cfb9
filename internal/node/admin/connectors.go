package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// ConnectorParams holds the path parameter that identifies a connector.
type ConnectorParams struct {
	Connector string `path:"connector" doc:"Name of the connector."`
}

func (a *api) registerConnectorEndpoints() {
	const c = prefix + "connectors"
	registerJSON(a, endpoint{request: "GET " + c, role: adminauth.Viewer, summary: "List connectors with their backlog, sorted by name"}, a.connectors)
	registerJSON(a, endpoint{request: "GET " + c + "/{connector}", role: adminauth.Viewer, summary: "Get a connector with its connections"}, a.connectorDetail)
	registerJSON(a, endpoint{request: "POST " + c + "/{connector}/try", noBarrier: true, role: adminauth.Operator, summary: "Test a connector by opening a separate connection to its remote endpoint"}, a.testConnector)
	registerJSON(a, endpoint{request: "POST " + c + "/{connector}/try-draft", noBarrier: true, role: adminauth.Admin, summary: "Test the connection of a new or changed connector without applying its settings", timeout: time.Minute}, a.tryDraft)
	registerJSON(a, endpoint{request: "POST " + c + "/{connector}/preview", noBarrier: true, role: adminauth.Operator, summary: "Preview the rows that a connector's routes produce from the message history, without writing anything"}, a.previewConnector)
	registerJSON(a, endpoint{request: "POST " + c + "/{connector}/sync", role: adminauth.Operator, summary: "Resend all matching retained messages through a connector"}, a.syncConnector)
}

// connectorsByNode returns the connector statuses of every node, keyed by node name. missing lists
// the nodes that did not respond.
func (nc *NodeComponents) connectorsByNode(ctx context.Context) (byNode map[string][]connector.ConnectorStatus, missing []string) {
	byNode = map[string][]connector.ConnectorStatus{nc.Name: nc.Connectors.Status()}
	if nc.Member == nil {
		return byNode, nil
	}
	for _, n := range nc.Member.Nodes() {
		if n.Number == nc.Member.ID().Node {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, peerRPCTimeout)
		list, err := membership.Call[[]connector.ConnectorStatus](limited, nc.Member, &n, "Connectors", &struct{}{}, nil)
		cancel()
		if err != nil {
			missing = append(missing, n.Name)
			continue
		}
		byNode[n.Name] = *list
	}
	return byNode, missing
}

// handleConnectorsRPC returns this node's connector statuses to a peer. The list is empty while the
// node is starting.
func (h *PeerRPCHandlers) handleConnectorsRPC(context.Context, *struct{}) (*[]connector.ConnectorStatus, error) {
	list := []connector.ConnectorStatus{}
	if p := h.components.Load(); p != nil {
		list = p.Connectors.Status()
	}
	return &list, nil
}

func (a *api) connectors(ctx context.Context, in *Paging) (page adminapi.Page[adminapi.ConnectorState], err error) {
	byNode, missing := a.connectorsByNode(ctx)
	var all []adminapi.ConnectorState
	at := map[string]int{}
	for node, list := range byNode {
		for i := range list {
			s := &list[i]
			if _, known := at[s.Name]; !known {
				at[s.Name] = len(all)
				all = append(all, a.describeConnector(s))
			}
			addConnectorStatus(&all[at[s.Name]], node, s)
		}
	}
	slices.SortFunc(all, func(a, b adminapi.ConnectorState) int { return strings.Compare(a.Name, b.Name) })
	page = paginate(all, in, func(c adminapi.ConnectorState) string { return c.Name })
	page.Missing = missing
	return page, nil
}

// describeConnector returns a ConnectorState with the statistics of the connector's queue. The
// caller then calls ConnectorState.add to merge in each node's status.
func (a *api) describeConnector(s *connector.ConnectorStatus) adminapi.ConnectorState {
	c := adminapi.ConnectorState{Name: s.Name, To: s.Address, State: "starting", Nodes: []string{}}
	q := a.Queues.Find([]byte(connector.QueueOf(s.Name)))
	if q == nil {
		return c
	}
	sum := a.queueSummary(q)
	if refused := a.Queues.Find([]byte(connector.RefusedQueue(s.Name))); refused != nil {
		sum.DeadLetters += a.queueSummary(refused).Messages
	}
	c.Waiting = sum.Messages
	c.SetAside = sum.DeadLetters
	c.Dropped = sum.Dropped
	c.Oldest = sum.Oldest
	if oldest, err := time.Parse(time.RFC3339, sum.Oldest); err == nil {
		c.SecondsUntilFull = secondsUntilFull(time.Since(oldest), float64(sum.Bytes), float64(config.Or(q.Settings().MaxBytes, config.Size(sum.DiskShare))))
	}
	if sum.Paused {
		c.State = "paused"
	}
	return c
}

// secondsUntilFull estimates the time until a backlog reaches its size limit, assuming that it
// keeps growing at the same average rate. The arguments are, in order, the backlog's age, its size
// in bytes and its size limit. The result is 0 if the backlog is empty or less than a second old.
func secondsUntilFull(grown time.Duration, bytes, highest float64) int64 {
	if grown < time.Second || bytes == 0 {
		return 0
	}
	return int64(min(grown.Seconds()*max(0, highest/bytes-1), 1e9))
}

// addConnectorStatus merges one node's status into c. A connection that is down takes precedence
// over connections that are up.
func addConnectorStatus(c *adminapi.ConnectorState, node string, s *connector.ConnectorStatus) {
	c.Sent += s.Sent
	c.Filtered += s.Filtered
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

func (a *api) connectorDetail(ctx context.Context, in *ConnectorParams) (d adminapi.ConnectorDetail, err error) {
	byNode, _ := a.connectorsByNode(ctx)
	known := false
	d.Connections = []adminapi.ConnectorLink{}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		at := slices.IndexFunc(byNode[node], func(s connector.ConnectorStatus) bool { return s.Name == in.Connector })
		if at < 0 {
			continue
		}
		s := &byNode[node][at]
		if !known {
			d.ConnectorState, d.Out, d.In, known = a.describeConnector(s), s.Out, s.In, true
			if len(s.Out) > 0 {
				d.OutYAML = config.FormatRoutes(s.Out)
			}
			if a.omitsTenants(s.Name) {
				d.Note = connector.OmittedTenantsNote
			}
		}
		addConnectorStatus(&d.ConnectorState, node, s)
		for i, c := range s.Connections() {
			if !c.Sends {
				continue
			}
			l := adminapi.ConnectorLink{Node: node, Direction: "out", Partition: i, Up: c.Up, Since: c.Since.UTC().Format(time.RFC3339), Error: c.Error, Retries: c.Retries}
			if i == len(s.Partitions) {
				l.Direction, l.Partition = "in", 0
			}
			d.Connections = append(d.Connections, l)
		}
	}
	if !known {
		return d, connector.ErrNotFound
	}
	return d, nil
}

// recoveryWait is how long a test waits for a failing connector to deliver a message.
const recoveryWait = 3 * time.Second

// testConnector opens a test connection for a connector. The test connection sends no message, so
// its success does not prove that deliveries work. testConnector therefore also checks the running
// connector, and fails if the connector still cannot deliver messages after recoveryWait.
func (a *api) testConnector(ctx context.Context, in *ConnectorParams) (out adminapi.Tried, err error) {
	out.Answer, err = a.Connectors.Try(ctx, in.Connector)
	if errors.Is(err, connector.ErrNotFound) {
		return out, err
	} else if err != nil {
		return out, Conflict(err) // the failure is the test's result
	}
	// Other nodes may run the connector. One that does not respond retries after its backoff.
	_, _, _ = callNodes(ctx, &a.NodeComponents, peerCall{method: "EndBackoff"}, &in.Connector, a.localEndBackoff)
	for end := time.Now().Add(recoveryWait); ; {
		d, err := a.connectorDetail(ctx, in)
		if err != nil || d.State != "waiting" {
			return out, err
		}
		if time.Now().After(end) || !clock.Sleep(ctx, 100*time.Millisecond) {
			return out, Conflict(fmt.Errorf("a test connection succeeded, but the connector is failing: %s", d.Error))
		}
	}
}

func (nc *NodeComponents) localEndBackoff(_ context.Context, name *string) (*struct{}, error) {
	nc.Connectors.EndBackoff(*name)
	return &struct{}{}, nil
}

func (a *api) syncConnector(ctx context.Context, in *ConnectorParams) (out adminapi.Synced, err error) {
	out.Messages, err = a.Connectors.Sync(ctx, in.Connector)
	return out, err
}

// omitsTenants reports whether tenants are in use, and the named connector's route for all topics
// omits them.
func (nc *NodeComponents) omitsTenants(name string) bool {
	settings, err := nc.Connectors.Settings(name)
	return err == nil && connector.OmitsTenants(&settings) && nc.Broker.Tenants.IsInUse()
}

// warnAboutOmittedTenants logs a warning for each connector that omits tenants, unless it is in
// warned. It returns those connectors.
func (nc *NodeComponents) warnAboutOmittedTenants(warned []string) (names []string) {
	for _, s := range nc.Connectors.Status() {
		if !nc.omitsTenants(s.Name) {
			continue
		}
		names = append(names, s.Name)
		if !slices.Contains(warned, s.Name) {
			nc.Tenants.log.Warn("connector omits tenants", "connector", s.Name, "detail", connector.OmittedTenantsNote)
		}
	}
	return names
}
