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

	"github.com/danielgtaylor/huma/v2"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// supersedes reports whether c is a better description of a client than another node's. Two nodes
// can list one client, for example during a takeover.
func supersedes(c *adminapi.Client, other *adminapi.Client) bool {
	switch {
	case c.Connected != other.Connected:
		return c.Connected
	case c.HasSession() != other.HasSession():
		return c.HasSession()
	}
	return c.Since > other.Since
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

	adminapi.NodeParam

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
	Client string `path:"client" doc:"Client ID, percent-encoded. A leading %00 is ignored, so that browsers can send the IDs . and .. too."`
}

// dotGuard keeps a path segment of dots from being normalized away. No client ID can contain it.
const dotGuard = "\x00"

// Resolve implements huma.Resolver.
func (p *ClientParams) Resolve(huma.Context) []error {
	p.Client = strings.TrimPrefix(p.Client, dotGuard)
	return nil
}

func (a *api) registerClientEndpoints() {
	const c, s = prefix + "clients", prefix + "sessions"
	registerJSON(a, endpoint{request: "GET " + c, role: adminauth.Viewer, summary: "List connected clients and offline clients with a persistent session, sorted by client ID"}, a.clients(false))
	registerJSON(a, endpoint{request: "GET " + c + "/{client}", role: adminauth.Viewer, summary: "Get a client with its session, pending messages and recent errors"}, a.client)
	registerJSON(a, endpoint{request: "GET " + c + "/{client}/connections", role: adminauth.Viewer, summary: "List a client's recently ended connections with their causes, newest first"}, a.connections)
	registerAction(a, endpoint{request: "DELETE " + c + "/{client}", role: adminauth.Operator, summary: "Disconnect a client and keep its session"}, a.disconnect(false))
	registerStream(a, endpoint{request: "GET " + prefix + "client-batches", isInternal: true, role: adminauth.Viewer, summary: "List clients in an internal binary format for the command line; other programs should use /clients"}, "application/octet-stream", a.writeClientBatch)
	registerJSON(a, endpoint{request: "GET " + s, role: adminauth.Viewer, summary: "List clients with a persistent session"}, a.clients(true))
	registerAction(a, endpoint{request: "DELETE " + s + "/{client}", role: adminauth.Operator, summary: "Delete a session with its queued messages, and disconnect the client"}, a.disconnect(true))
	registerJSON(a, endpoint{request: "POST " + s + "/{client}/purge", role: adminauth.Operator, summary: "Delete the queued messages of a session, and keep its subscriptions and its connection"}, a.purgeSession)
	registerJSON(a, endpoint{request: "GET " + s + "/{client}/messages", role: adminauth.Viewer, summary: "List the oldest 10,000 unacknowledged messages of a session with their payloads"}, a.listSessionMessages)
	registerAction(a, endpoint{request: "DELETE " + s + "/{client}/messages/{message}", role: adminauth.Operator, summary: "Cancel one waiting message of a session"}, a.cancelSessionMessage)
	registerJSON(a, endpoint{request: "GET " + prefix + "subscriptions", role: adminauth.Viewer, summary: "List subscriptions by client, topic filter or matching topic"}, a.subscriptions)
	registerJSON(a, endpoint{request: "GET " + prefix + "usage", role: adminauth.Viewer, summary: "List quota usage per client, per user and per quota; entries with no usage are omitted"}, a.usage)
	registerJSON(a, endpoint{request: "GET " + prefix + "refusals", role: adminauth.Viewer, summary: "List recent client errors and refusals with their reasons, newest first"}, a.refusals)
}

func (a *api) clients(persistent bool) func(context.Context, *struct {
	ClientQuery
	Paging
}) (adminapi.Page[adminapi.Client], error) {
	return func(ctx context.Context, in *struct {
		ClientQuery
		Paging
	}) (page adminapi.Page[adminapi.Client], err error) {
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
func errNoClient(id string, responses []nodeResponse[clientsRPCResponse], missing []string) *adminapi.Failure {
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
func errNotFoundOnNodes(kind string, id any, missing []string) *adminapi.Failure {
	f := &adminapi.Failure{Message: fmt.Sprintf("%s %#v not found", kind, id), Code: "not_found", Missing: missing, Status: http.StatusNotFound}
	if len(missing) > 0 {
		f.Message += "; the result is partial, and the " + kind + " may be on a node that did not respond: " + strings.Join(missing, ", ")
	}
	return f
}

func (a *api) client(ctx context.Context, in *ClientParams) (out adminapi.ClientDetail, err error) {
	all, missing, err := a.callOwners(ctx, "", &clientsRPCRequest{Client: in.Client, Suggests: true})
	var found *adminapi.ClientDetail
	for _, r := range all {
		if d := r.value.Client; d != nil && (found == nil || supersedes(&d.Client, &found.Client)) {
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
}) (adminapi.Page[adminapi.Subscription], error) {
	return a.findSubscriptions(ctx, &subscriptionQuery{in.Client, in.Filter, in.Topic}, in.After, in.Limit)
}

// usage lists the quota usage on this node. It does not include other nodes, because each node
// enforces quotas independently.
func (a *api) usage(_ context.Context, in *struct {
	Quota string `query:"quota" doc:"Only entries for the quota with this name."`
	Paging
}) (adminapi.Page[adminapi.Usage], error) {
	var all []adminapi.Usage
	for _, u := range a.Broker.Access.QuotaUsage() {
		if in.Quota == "" || u.Quota == in.Quota {
			all = append(all, adminapi.Usage{
				Key: u.Quota + "/" + string(u.Scope) + "/" + u.Name, Quota: u.Quota, Scope: string(u.Scope), Name: u.Name,
				Connections: u.Connections, Behind: u.Behind.Milliseconds(),
			})
		}
	}
	slices.SortFunc(all, func(a, b adminapi.Usage) int { return strings.Compare(a.Key, b.Key) })
	return paginate(all, &in.Paging, func(u adminapi.Usage) string { return u.Key }), nil
}

func (a *api) refusals(ctx context.Context, in *struct {
	Client  string `query:"client"`
	Address string `query:"address"`
	adminapi.NodeParam
	LimitParam
}) (page adminapi.Page[adminapi.Refusal], err error) {
	var from netip.Addr
	if in.Address != "" {
		if from, err = netip.ParseAddr(in.Address); err != nil {
			return page, Invalid("parameter address: %q is not an IP address", in.Address)
		}
	}
	return a.findRefusals(ctx, in.Node, &refusalQuery{in.Client, from.Unmap(), in.Limit})
}
