package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Client describes a connected or offline client and its session.
type Client struct {
	ID        string `json:"id"`
	Connected bool   `json:"connected"`
	User      string `json:"user,omitempty" doc:"User name that the client authenticated as."`
	Address   string `json:"address,omitempty" doc:"Remote address and port of the current or last connection."`
	Listener  string `json:"listener,omitempty"`
	Node      string `json:"node,omitempty" doc:"Node that holds the session, or that last served a client without a session. Only set in a cluster."`
	Protocol  string `json:"protocol,omitempty" enum:"3.1,3.1.1,5.0" doc:"MQTT version of the most recent connection. Omitted for an offline client without a session."`
	KeepAlive int    `json:"keep_alive,omitempty" doc:"Keep alive interval in seconds. Omitted if keep alive is disabled."`
	Since     string `json:"since,omitempty" format:"date-time" doc:"Time when the client connected or, if it is offline, when it disconnected. Omitted if unknown."`
	Reason    string `json:"reason,omitempty" example:"keep alive timeout" doc:"Cause of an offline client's last disconnect. See docs/operations/managing-clients.md for the values."`

	Issuer             string `json:"certificate_issuer,omitempty" doc:"Issuer of the client's verified certificate. For an offline client, it is known until the session's node restarts or the session moves."`
	CertificateExpires string `json:"certificate_expires,omitempty" format:"date-time" doc:"Time when that certificate expires."`

	SessionExpiry uint32 `json:"session_expiry" doc:"Session expiry interval in seconds. 4294967295 means that the session never expires. An offline client with the value 0 has no session."`
	Ends          string `json:"ends,omitempty" format:"date-time" doc:"Time when the session of an offline client expires."`
	Subscriptions int    `json:"subscriptions"`
	InFlight      int    `json:"in_flight" doc:"Number of messages sent to the client and not yet acknowledged."`
	Waiting       int    `json:"waiting" doc:"Number of queued messages not yet sent to the client."`
}

// HasSession reports whether the client is connected or has a persistent session.
func (c *Client) HasSession() bool { return c.Connected || c.SessionExpiry > 0 }

// supersedes reports whether c is a better description of a client than another node's. Two nodes
// can list one client, for example during a takeover.
func (c *Client) supersedes(other *Client) bool {
	switch {
	case c.Connected != other.Connected:
		return c.Connected
	case c.HasSession() != other.HasSession():
		return c.HasSession()
	}
	return c.Since > other.Since
}

// ClientDetail extends Client with its subscriptions, pending messages and recent errors. Each list
// has at most maxDetailItems entries.
type ClientDetail struct {
	Client
	WaitingBytes        int             `json:"waiting_bytes" doc:"Memory used by the queued messages, in bytes."`
	MaxInFlight         int             `json:"max_in_flight" doc:"Maximum number of unacknowledged messages. It is the lower of the client's Receive Maximum and limits.max_inflight."`
	MaxWaiting          int             `json:"max_waiting" doc:"Maximum number of queued messages, or -1 if the queue grows while the disk has room. Set by limits.max_queued_messages or by the client's quota."`
	UnacknowledgedSince string          `json:"silent,omitempty" format:"date-time" doc:"Time since which the client has had messages in flight without acknowledging any of them."`
	Quotas              []string        `json:"quotas,omitempty" doc:"Names of the quotas that apply to the client: its own, and those of its tenant."`
	Throttled           string          `json:"throttled,omitempty" example:"quotas.sensors.client.message_rate" doc:"The rate limit that currently slows down the client's publishes. Omitted if there is none."`
	Will                *ClientMessage  `json:"will,omitempty"`
	Filters             []Subscription  `json:"filters" doc:"The first 100 subscriptions. Use /subscriptions to list all of them."`
	Messages            []ClientMessage `json:"messages" doc:"The first 100 in-flight and queued messages, oldest first."`
	Refusals            []Refusal       `json:"refusals" doc:"Recent errors and refusals for this client, on all nodes."`
	Missing             []string        `json:"missing,omitempty" doc:"Cluster nodes that did not respond. The 'refusals' list omits events recorded on these nodes."`
}

// ClientMessage describes an in-flight or queued message of a client, or its will message.
type ClientMessage struct {
	State     string `json:"state,omitempty" enum:"in_flight,waiting"`
	Topic     string `json:"topic,omitempty" doc:"Topic. Omitted if the client has received the message and only the QoS 2 handshake remains."`
	QoS       int    `json:"qos"`
	Bytes     int    `json:"bytes,omitempty" doc:"Size of the topic, properties and payload, in bytes."`
	PacketID  int    `json:"packet_id,omitempty"`
	Published string `json:"published,omitempty" format:"date-time" doc:"Timestamp of the message in the message history. Omitted if unknown."`
}

// Subscription is a subscription of a client.
type Subscription struct {
	Client            string `json:"client"`
	Filter            string `json:"filter" doc:"Topic filter, as sent by the client."`
	Group             string `json:"group,omitempty" doc:"Group name, for a shared subscription."`
	QoS               int    `json:"qos"`
	NoLocal           bool   `json:"no_local,omitempty"`
	RetainAsPublished bool   `json:"retain_as_published,omitempty"`
	RetainHandling    int    `json:"retain_handling,omitempty"`
	Identifier        uint32 `json:"id,omitempty"`
}

// Refusal describes a problem with a client and how often it has occurred. The problem is a refused
// request, a session takeover, dropped messages, or messages that the client rejected.
type Refusal struct {
	Client  string `json:"client,omitempty" doc:"Client ID. Omitted if the connection had not sent one."`
	Address string `json:"address,omitempty" doc:"IP address. For IPv6, only the first 64 bits."`
	What    string `json:"what" example:"publish refused" doc:"Type of event. 'connect refused', 'publish refused' and 'subscribe refused': the broker rejected a CONNECT, PUBLISH or SUBSCRIBE packet. 'connection refused': the broker closed the connection because of a client error. 'session taken over': another connection used the same client ID. 'access revoked': the broker disconnected a client that could no longer log in. 'TLS handshake failed': the connection ended before it could send a client ID. 'messages dropped': the broker discarded messages. 'messages rejected': a queue consumer rejected messages. 'nothing acknowledged': the client has stopped acknowledging messages."`
	Code    int    `json:"code" doc:"MQTT 5.0 reason code."`
	Reason  string `json:"reason" doc:"Name of the reason code."`
	Drop    string `json:"drop_reason,omitempty" doc:"Reason why messages were dropped. The values match the 'reason' label of millrace_messages_dropped_total. For dropped messages, the 'client' field holds their intended destination: a client ID, or a name such as $queue/jobs."`
	About   string `json:"about,omitempty" doc:"Topic or topic filter involved the last time that this event occurred."`
	Detail  string `json:"detail,omitempty" doc:"Additional details that were not sent to the client. Omitted for a tenant's API key."`
	Times   uint64 `json:"times"`
	First   string `json:"first" format:"date-time"`
	Last    string `json:"last" format:"date-time"`
	Node    string `json:"node,omitempty" doc:"Node that recorded the event. Only set in a cluster."`
}

// Usage is the quota usage of a client, a user, or all clients that a quota matches.
type Usage struct {
	Key         string `json:"key" doc:"Sort key of the entry, used for pagination."`
	Quota       string `json:"quota" doc:"Name of the quota, as defined in the 'quotas' section of the configuration."`
	Scope       string `json:"scope" enum:"client,user,tenant,together" doc:"Whether the entry covers one client, one user, one tenant, or all clients of the quota together."`
	Name        string `json:"name,omitempty" doc:"Client ID or user name. Omitted for anonymous clients."`
	Connections int    `json:"connections"`
	Behind      int64  `json:"behind" doc:"How far publishing exceeds the rate limit, expressed as the pause (in milliseconds) needed to get back within the limit. While this value is above 1000, the broker stops reading from the affected connections."`
}

// ClientQuery holds the filters of a client list.
type ClientQuery struct {
	Prefix        string `query:"id" doc:"Only clients whose client ID starts with this prefix."`
	LocalID       string `query:"local_id" doc:"Only clients whose own client ID, without $tenants/NAME/, starts with this prefix."`
	User          string `query:"user"`
	Issuer        string `query:"issuer" doc:"Only clients with a certificate whose issuer contains this text."`
	ExpiresWithin string `query:"expires_within" doc:"Only clients with a certificate that expires within this duration, such as 30d."`
	Address       string `query:"address" doc:"Only clients whose current or last connection is from this IP address or network, such as 10.0.0.0/8."`
	Filter        string `query:"filter" doc:"Only clients that subscribe to exactly this topic filter."`
	Topic         string `query:"topic" doc:"Only clients with a subscription that matches this topic."`
	Connected     string `query:"connected" enum:"true,false"`
	Waiting       int    `query:"waiting" minimum:"0" doc:"Only clients with at least this many queued messages. Use it to find slow subscribers."`

	OfflineFor    string `query:"offline_for" doc:"Only clients that have been offline for at least this duration, such as 30m or 7d."`
	OfflineWithin string `query:"offline_within" doc:"Only offline clients that disconnected at most this duration ago."`

	NodeParam

	Network netip.Prefix // parsed form of Address
	Lasting bool         // match only persistent sessions
	// These are the parsed forms of OfflineWithin and OfflineFor; see broker.ClientQuery.
	LeftAfter, LeftBefore int64
	ExpiresBefore         time.Time // parsed form of ExpiresWithin
}

// parse fills in the parsed forms of the parameters. c is the node's clock.
func (q *ClientQuery) parse(c *clock.Clock) (err error) {
	now := c.Now()
	if q.ExpiresWithin != "" {
		d, err := config.ParseDuration(q.ExpiresWithin)
		if err != nil {
			return Invalid("parameter expires_within: %v", err)
		}
		q.ExpiresBefore = c.Date(now).Add(d)
	}
	if q.Address != "" {
		if q.Network, err = parseNetworkParam(q.Address); err != nil {
			return err
		}
	}
	q.LeftBefore, err = parseAgeParam("offline_for", q.OfflineFor, now)
	if err == nil {
		q.LeftAfter, err = parseAgeParam("offline_within", q.OfflineWithin, now)
	}
	return err
}

// parseAgeParam returns the time that lies the duration in text before now, or 0 if text is empty.
func parseAgeParam(name, text string, now int64) (int64, error) {
	if text == "" {
		return 0, nil
	}
	d, err := config.ParseDuration(text)
	if err != nil {
		return 0, Invalid("parameter %s: %v", name, err)
	}
	return max(1, now-d.Milliseconds()), nil
}

// errNodeUnreachable is returned when a node that may hold the client does not respond.
var errNodeUnreachable = errors.New("a cluster node did not respond")

// ClientParams holds the path parameter that identifies a client.
type ClientParams struct {
	Client string `path:"client" doc:"Client ID, percent-encoded."`
}

func (a *api) registerClientEndpoints() {
	const c, s = prefix + "clients", prefix + "sessions"
	registerJSON(a, endpoint{request: "GET " + c, role: Viewer, summary: "List connected clients and offline clients with a persistent session, sorted by client ID"}, a.clients(false))
	registerJSON(a, endpoint{request: "GET " + c + "/{client}", role: Viewer, summary: "Get a client with its session, pending messages and recent errors"}, a.client)
	registerJSON(a, endpoint{request: "GET " + c + "/{client}/connections", role: Viewer, summary: "List a client's recently ended connections with their causes, newest first"}, a.connections)
	registerAction(a, endpoint{request: "DELETE " + c + "/{client}", role: Operator, summary: "Disconnect a client and keep its session"}, a.disconnect(false))
	registerStream(a, endpoint{request: "GET " + prefix + "client-batches", role: Viewer, summary: "List clients in an internal binary format for the command line; other programs should use /clients"}, "application/octet-stream", a.writeClientBatch)
	registerJSON(a, endpoint{request: "GET " + s, role: Viewer, summary: "List clients with a persistent session"}, a.clients(true))
	registerAction(a, endpoint{request: "DELETE " + s + "/{client}", role: Operator, summary: "Delete a session with its queued messages, and disconnect the client"}, a.disconnect(true))
	registerJSON(a, endpoint{request: "POST " + s + "/{client}/purge", role: Operator, summary: "Delete the queued messages of a session, and keep its subscriptions and its connection"}, a.purgeSession)
	registerJSON(a, endpoint{request: "GET " + s + "/{client}/messages", role: Viewer, summary: "List the oldest 10,000 unacknowledged messages of a session with their payloads"}, a.listSessionMessages)
	registerAction(a, endpoint{request: "DELETE " + s + "/{client}/messages/{message}", role: Operator, summary: "Cancel one waiting message of a session"}, a.cancelSessionMessage)
	registerJSON(a, endpoint{request: "GET " + prefix + "subscriptions", role: Viewer, summary: "List subscriptions by client, topic filter or matching topic"}, a.subscriptions)
	registerJSON(a, endpoint{request: "GET " + prefix + "usage", role: Viewer, summary: "List quota usage per client, per user and per quota; entries with no usage are omitted"}, a.usage)
	registerJSON(a, endpoint{request: "GET " + prefix + "refusals", role: Viewer, summary: "List recent client errors and refusals with their reasons, newest first"}, a.refusals)
}

func (a *api) clients(persistent bool) func(context.Context, *struct {
	ClientQuery
	Paging
}) (Page[Client], error) {
	return func(ctx context.Context, in *struct {
		ClientQuery
		Paging
	}) (page Page[Client], err error) {
		in.Lasting = persistent
		return a.findClients(ctx, &in.ClientQuery, in.After, in.Limit)
	}
}

// parseNetworkParam parses an address parameter, which is an IP address or a network in CIDR
// notation.
func parseNetworkParam(text string) (netip.Prefix, error) {
	p, err := rules.ParseNetwork(text)
	if err != nil {
		return p, Invalid("parameter address: %v", err)
	}
	return p, nil
}

// errNoClient returns the error for a client that is in none of the responses.
func errNoClient(id string, responses []nodeResponse[clientsRPCResponse], missing []string) *Failure {
	f := errNotFoundOnNodes("client", id, missing)
	if hint := suggestTenants(id, responses); hint != "" {
		f.Message += "; " + hint
		f.Code = "in_tenant"
	}
	return f
}

// suggestTenants names the tenants that have a client with the given ID, or returns "".
func suggestTenants(id string, responses []nodeResponse[clientsRPCResponse]) string {
	var names []string
	for _, r := range responses {
		names = append(names, r.value.InTenants...)
	}
	if len(names) == 0 {
		return ""
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	first, list := names[0], strings.Join(names[:min(len(names), maxSuggestedTenants)], ", ")
	if len(names) > maxSuggestedTenants {
		list += " and others"
	}
	return fmt.Sprintf("the client ID exists in the tenant %s, so add --tenant %s or use the ID %s", list, first, tenant.ID(first).Qualify(id))
}

const maxSuggestedTenants = 5

// errNotFoundOnNodes returns the error for a resource that none of the responding nodes has.
func errNotFoundOnNodes(kind string, id any, missing []string) *Failure {
	f := &Failure{Message: fmt.Sprintf("%s %#v not found", kind, id), Code: "not_found", Missing: missing, status: http.StatusNotFound}
	if len(missing) > 0 {
		f.Message += "; the result is partial, and the " + kind + " may be on a node that did not respond: " + strings.Join(missing, ", ")
	}
	return f
}

func (a *api) client(ctx context.Context, in *ClientParams) (out ClientDetail, err error) {
	all, missing, err := a.callOwners(ctx, "", &clientsRPCRequest{Client: in.Client, Suggests: true})
	var found *ClientDetail
	for _, r := range all {
		if d := r.value.Client; d != nil && (found == nil || d.supersedes(&found.Client)) {
			found = d
		}
	}
	if found == nil {
		return out, cmp.Or(err, error(errNoClient(in.Client, all, missing)))
	}
	found.Missing = missing
	if a.Member != nil {
		page, err := a.findRefusals(ctx, "", &refusalQuery{Client: in.Client, Limit: maxDetailItems})
		if err == nil {
			found.Refusals = page.Items
		}
	}
	if a.Member != nil && found.Connected && len(found.Quotas) > 0 {
		// Publishes are throttled on the node that has the client's socket, which need not own the
		// session. Ask all nodes.
		limits, _, _ := callNodes(ctx, &a.NodeComponents, peerCall{method: "Throttle"}, &in.Client, a.localThrottle)
		for _, r := range limits {
			found.Throttled = cmp.Or(found.Throttled, *r.value)
		}
	}
	if callerFromContext(ctx).tenant != "" {
		for i := range found.Refusals {
			found.Refusals[i].Detail = "" // it can name the operator's files and servers
		}
	}
	return *found, nil
}

func (nc *NodeComponents) localThrottle(ctx context.Context, clientID *string) (*string, error) {
	limit, err := nc.Broker.FindThrottle(ctx, *clientID)
	return &limit, err
}

func (a *api) disconnect(ends bool) func(context.Context, *ClientParams) error {
	return func(ctx context.Context, in *ClientParams) error {
		found, err := a.disconnectClient(ctx, in.Client, ends)
		if err == nil && !found {
			return a.explainMissingClient(ctx, in.Client)
		}
		return err
	}
}

// explainMissingClient returns the error for a client that no node has.
func (a *api) explainMissingClient(ctx context.Context, id string) error {
	responses, _, _ := a.callOwners(ctx, "", &clientsRPCRequest{Client: id, Suggests: true})
	return errNoClient(id, responses, nil)
}

func (a *api) subscriptions(ctx context.Context, in *struct {
	Client string `query:"client"`
	Filter string `query:"filter" doc:"Only subscriptions with exactly this topic filter."`
	Topic  string `query:"topic" doc:"Only subscriptions that match this topic."`
	Paging
}) (Page[Subscription], error) {
	return a.findSubscriptions(ctx, &subscriptionQuery{in.Client, in.Filter, in.Topic}, in.After, in.Limit)
}

// usage lists the quota usage on this node. It does not include other nodes, because each node
// enforces quotas independently.
func (a *api) usage(_ context.Context, in *struct {
	Quota string `query:"quota" doc:"Only entries for the quota with this name."`
	Paging
}) (Page[Usage], error) {
	var all []Usage
	for _, u := range a.Broker.Access.QuotaUsage() {
		if in.Quota == "" || u.Quota == in.Quota {
			all = append(all, Usage{
				Key: u.Quota + "/" + string(u.Scope) + "/" + u.Name, Quota: u.Quota, Scope: string(u.Scope), Name: u.Name,
				Connections: u.Connections, Behind: u.Behind.Milliseconds(),
			})
		}
	}
	slices.SortFunc(all, func(a, b Usage) int { return strings.Compare(a.Key, b.Key) })
	return paginate(all, &in.Paging, func(u Usage) string { return u.Key }), nil
}

func (a *api) refusals(ctx context.Context, in *struct {
	Client  string `query:"client"`
	Address string `query:"address"`
	NodeParam
	LimitParam
}) (page Page[Refusal], err error) {
	var from netip.Addr
	if in.Address != "" {
		if from, err = netip.ParseAddr(in.Address); err != nil {
			return page, Invalid("parameter address: %q is not an IP address", in.Address)
		}
	}
	return a.findRefusals(ctx, in.Node, &refusalQuery{in.Client, from.Unmap(), in.Limit})
}
