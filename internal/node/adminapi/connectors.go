package adminapi

import (
	"github.com/millrace-mq/millrace/internal/connector"
)

// ConnectorState summarizes a connector across all nodes.
type ConnectorState struct {
	Name  string   `json:"name"`
	To    string   `json:"to" doc:"Address of the remote endpoint."`
	State string   `json:"state" enum:"sending,receiving,waiting,paused,starting" doc:"State of the connector. 'sending': connected. 'receiving': connected, with inbound routes only. 'waiting': not connected, or unable to deliver. 'paused': paused by an operator. 'starting': not yet running on any node."`
	Nodes []string `json:"nodes" doc:"Nodes that run the connector. Each partition of its queue is handled by one node."`
	Error string   `json:"error,omitempty" doc:"Connection error, if the state is 'waiting'."`
	Since string   `json:"since,omitempty" format:"date-time" doc:"Time when the connector entered this state."`
	// Waiting is the number of messages in the connector's queue, connector.<name>.
	Waiting          uint64 `json:"waiting"`
	Oldest           string `json:"oldest,omitempty" format:"date-time" doc:"Time when the oldest queued message was stored."`
	SecondsUntilFull int64  `json:"room_seconds,omitempty" doc:"Estimated seconds until the connector's queue is full, if the backlog keeps growing at its average rate. Omitted if the backlog is empty or less than a second old."`
	SetAside         uint64 `json:"set_aside" doc:"Number of dead letters. These are outbound messages that a route expression or the remote endpoint rejected permanently, and inbound messages that could not be published locally."`
	Dropped          uint64 `json:"dropped" doc:"Number of messages dropped from the connector's queue because of its 'max_bytes' or 'max_age' limit."`
	Sent             int64  `json:"sent" doc:"Number of messages sent since the nodes started."`
	Filtered         int64  `json:"filtered" doc:"Number of messages that the routes filtered out since the nodes started."`
	Received         int64  `json:"received" doc:"Number of messages received since the nodes started."`
}

// ConnectorDetail is a connector with its connections.
type ConnectorDetail struct {
	ConnectorState
	Out         []string        `json:"out,omitempty" doc:"Outbound routes."`
	OutYAML     string          `json:"out_yaml,omitempty" doc:"Outbound routes as a YAML list."`
	In          []string        `json:"in,omitempty" doc:"Inbound routes."`
	Connections []ConnectorLink `json:"connections"`
	Note        string          `json:"note,omitempty" doc:"Set if the connector has a route for all topics, which omits those of tenants."`
}

// ConnectorLink is one connection of a connector.
type ConnectorLink struct {
	Node      string `json:"node"`
	Direction string `json:"direction" enum:"out,in"`
	Partition int    `json:"partition" doc:"Queue partition that the connection serves. The connection runs on the node that leads this partition."`
	Up        bool   `json:"up"`
	Since     string `json:"since" format:"date-time" doc:"Time when the connection last went up or down."`
	Error     string `json:"error,omitempty" doc:"Reason why the connection is down."`
	Retries   int    `json:"retries" doc:"Number of connection retries since the connection last went up or down."`
}

// Tried is the result of testing a connector.
type Tried struct {
	Answer string `json:"answer" doc:"Information that the remote endpoint returned about itself."`
}

// Synced is the result of sending the retained messages through a connector.
type Synced struct {
	Messages int `json:"messages" doc:"Number of retained messages that were queued for resending, including any that have already been delivered."`
}

// ConnectorDraft is a change of one connector's settings. Its fields are those of ConfigChange.
type ConnectorDraft struct {
	Version      *uint64             `json:"version,omitempty" doc:"Version of the cluster settings that the draft is based on. The request fails if that is not the current one."`
	Unset        []string            `json:"unset,omitempty" doc:"Keys of settings to reset to their defaults. Each key begins with connectors.NAME."`
	Set          map[string]string   `json:"set,omitempty" doc:"Values by key, in the syntax of the flag --set."`
	Lists        map[string][]string `json:"lists,omitempty" doc:"Items of list settings by key. A masked secret keeps its current value."`
	ConfirmRisks bool                `json:"confirm_risks,omitempty" doc:"Whether to test even if applying the change would have risks, such as a new URL for stored credentials."`
}

// DraftResult is the result of testing a ConnectorDraft.
type DraftResult struct {
	Succeeded bool   `json:"succeeded"`
	Text      string `json:"text" doc:"What the test found, or why it failed and what to check. Secrets are masked."`
	Node      string `json:"node,omitempty" doc:"Node that opened the connection. Only set in a cluster."`
}

// PreviewRequest selects the routes and the messages of a preview.
type PreviewRequest struct {
	Routes string `json:"routes,omitempty" maxLength:"65536" doc:"Outbound routes as a YAML list, to use instead of the configured ones."`
	Scheme string `json:"scheme,omitempty" pattern:"^[a-z]+$" doc:"URL scheme of the connector, such as postgres. Set it together with 'routes' to preview a connector that is not configured on the node."`
	Format string `json:"format,omitempty" enum:"influx,ndjson" doc:"Format of the connector. Applies only if 'scheme' is set."`
	Limit  int    `json:"limit,omitempty" minimum:"0" maximum:"1000" doc:"Number of recent messages to examine for each route. The default is 100."`
}

// ConnectorPreview shows what the outbound routes of a connector would send.
type ConnectorPreview struct {
	YAML   string                   `json:"yaml" doc:"The routes as a YAML list, for use in the connector's 'out' setting."`
	Routes []connector.RoutePreview `json:"routes"`
}
