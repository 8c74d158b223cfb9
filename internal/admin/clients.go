package admin

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/rules"
)

// Client is a client identifier with its session, whether it is connected or not.
type Client struct {
	ID        string `json:"id"`
	Connected bool   `json:"connected"`
	User      string `json:"user,omitempty" doc:"Whom it logged in as."`
	Address   string `json:"address,omitempty" doc:"Where it connects from, with the port."`
	Listener  string `json:"listener,omitempty"`
	Node      string `json:"node,omitempty" doc:"Of a cluster, the node that has its session."`
	Protocol  string `json:"protocol" enum:"3.1,3.1.1,5.0" doc:"Of its last connection."`
	KeepAlive int    `json:"keep_alive,omitempty" doc:"Seconds; missing: it may be silent for ever."`
	Since     string `json:"since,omitempty" format:"date-time" doc:"When it connected."`

	SessionExpiry uint32 `json:"session_expiry" doc:"Seconds for which its session outlives the connection; 4294967295: for ever."`
	Ends          string `json:"ends,omitempty" format:"date-time" doc:"When the session of a client that is away ends."`
	Subscriptions int    `json:"subscriptions"`
	InFlight      int    `json:"in_flight" doc:"Messages that it was sent and has not acknowledged."`
	Waiting       int    `json:"waiting" doc:"Messages that it was not sent yet."`
}

// ClientDetail is one client with the beginning of its lists.
type ClientDetail struct {
	Client
	WaitingBytes int             `json:"waiting_bytes" doc:"Memory that the waiting messages take."`
	MaxInFlight  int             `json:"max_in_flight" doc:"Messages that it is sent without an acknowledgement: its Receive Maximum, or limits.max_inflight."`
	MaxWaiting   int             `json:"max_waiting" doc:"Messages that may wait for it: limits.max_queued_messages, or its quota."`
	Silent       string          `json:"silent,omitempty" format:"date-time" doc:"Since when it has acknowledged none of the messages in flight."`
	Will         *ClientMessage  `json:"will,omitempty"`
	Filters      []Subscription  `json:"filters" doc:"100 at most; /subscriptions has all."`
	Messages     []ClientMessage `json:"messages" doc:"In flight and waiting, the oldest first, 100 at most."`
	Refusals     []Refusal       `json:"refusals" doc:"What went wrong lately."`
}

// ClientMessage is a message on its way to a client, or its will.
type ClientMessage struct {
	State     string `json:"state,omitempty" enum:"in_flight,waiting"`
	Topic     string `json:"topic,omitempty" doc:"Missing when the client has the message, and only the end of the exchange of QoS 2 is to come."`
	QoS       int    `json:"qos"`
	Bytes     int    `json:"bytes,omitempty" doc:"Of topic, properties and payload."`
	PacketID  int    `json:"packet_id,omitempty"`
	Published string `json:"published,omitempty" format:"date-time" doc:"Its time in the history; missing: that is not known."`
}

// Subscription is a subscription of a client.
type Subscription struct {
	Client            string `json:"client"`
	Filter            string `json:"filter" doc:"As the client sent it."`
	Group             string `json:"group,omitempty" doc:"Of a shared subscription."`
	QoS               int    `json:"qos"`
	NoLocal           bool   `json:"no_local,omitempty"`
	RetainAsPublished bool   `json:"retain_as_published,omitempty"`
	RetainHandling    int    `json:"retain_handling,omitempty"`
	Identifier        uint32 `json:"id,omitempty"`
}

// Refusal is what went wrong with a client, once or again and again: something was refused, another
// client took its identifier, or messages for it were dropped, or rejected by it.
type Refusal struct {
	Client  string `json:"client,omitempty" doc:"Missing for what had not said who it is."`
	Address string `json:"address,omitempty" doc:"Of IPv6, the first 64 bits."`
	What    string `json:"what" example:"publish refused" doc:"connection, connect, publish or subscribe refused, session taken over, messages dropped, messages rejected or nothing acknowledged."`
	Code    int    `json:"code" doc:"Reason code of MQTT 5.0."`
	Reason  string `json:"reason" doc:"The code in words."`
	About   string `json:"about,omitempty" doc:"The last topic or filter."`
	Detail  string `json:"detail,omitempty" doc:"More than the client was told."`
	Times   uint64 `json:"times"`
	First   string `json:"first" format:"date-time"`
	Last    string `json:"last" format:"date-time"`
}

// Usage is what a client, a user, or all clients together take of a quota.
type Usage struct {
	Key         string `json:"key" doc:"Its place in the list."`
	Quota       string `json:"quota" doc:"Name in the section quotas."`
	Scope       string `json:"scope" enum:"client,user,together" doc:"Who counts as one."`
	Name        string `json:"name,omitempty" doc:"Of the client or the user; missing: clients without a user name."`
	Connections int    `json:"connections"`
	Behind      int64  `json:"behind" doc:"Milliseconds until the messages that it has published are within its rate. Beyond 1000 it is not read."`
}

// ClientQuery says which clients are looked for.
type ClientQuery struct {
	Prefix    string `query:"id" doc:"Beginning of the client identifier."`
	User      string `query:"user"`
	Address   string `query:"address" doc:"An address, or a network such as 10.0.0.0/8."`
	Filter    string `query:"filter" doc:"Who subscribes to just this topic filter."`
	Topic     string `query:"topic" doc:"Who has a subscription that matches this topic."`
	Connected string `query:"connected" enum:"true,false"`
	Waiting   int    `query:"waiting" minimum:"0" doc:"For whom at least so many messages wait: who does not keep up."`

	Network netip.Prefix // that Address means
	Lasting bool         // only those whose session outlives the connection
}

// errAway: a node that may have the client does not answer.
var errAway = errors.New("a node of the cluster does not answer")

// ClientParams is a request about one client.
type ClientParams struct {
	Client string `path:"client" doc:"Its identifier, percent-encoded."`
}

func (a *api) ofClients() {
	const c, s = prefix + "clients", prefix + "sessions"
	serve(a, endpoint{request: "GET " + c, role: Viewer, about: "Clients that are connected, or whose session stays while they are away"}, a.clients(false))
	serve(a, endpoint{request: "GET " + c + "/{client}", role: Viewer, about: "A client with its session, what is on its way to it, and what it was refused"}, a.client)
	act(a, endpoint{request: "DELETE " + c + "/{client}", role: Operator, about: "Disconnect a client; its session stays"}, a.disconnect(false))
	serve(a, endpoint{request: "GET " + s, role: Viewer, about: "The same of those alone whose session outlives the connection"}, a.clients(true))
	act(a, endpoint{request: "DELETE " + s + "/{client}", role: Operator, about: "End a session with all that waits in it, and the connection"}, a.disconnect(true))
	serve(a, endpoint{request: "GET " + prefix + "subscriptions", role: Viewer, about: "Subscriptions: of one client, to a filter, or such as match a topic"}, a.subscriptions)
	serve(a, endpoint{request: "GET " + prefix + "usage", role: Viewer, about: "What clients, users and all together take of their quotas; those who take nothing are left out"}, a.usage)
	serve(a, endpoint{request: "GET " + prefix + "refusals", role: Viewer, about: "Who was refused what and why, the latest first"}, a.refusals)
}

func (a *api) clients(lasting bool) func(context.Context, *struct {
	ClientQuery
	Paging
}) (Page[Client], error) {
	return func(ctx context.Context, in *struct {
		ClientQuery
		Paging
	}) (page Page[Client], err error) {
		if in.Lasting = lasting; in.Address != "" {
			if in.Network, err = network(in.Address); err != nil {
				return page, err
			}
		}
		return a.findClients(ctx, &in.ClientQuery, in.After, in.Limit)
	}
}

// network reads the parameter address where it may be that of a network.
func network(text string) (netip.Prefix, error) {
	p, err := rules.ParseNetwork(text)
	if err != nil {
		return p, Invalid("parameter address: %v", err)
	}
	return p, nil
}

func errNoClient(id string) error { return NotFound("there is no client %q", id) }

func (a *api) client(ctx context.Context, in *ClientParams) (out ClientDetail, err error) {
	d := a.findClient(ctx, in.Client)
	if d == nil {
		return out, errNoClient(in.Client)
	}
	return *d, nil
}

func (a *api) disconnect(ends bool) func(context.Context, *ClientParams) error {
	return func(ctx context.Context, in *ClientParams) error {
		found, err := a.disconnectClient(ctx, in.Client, ends)
		if err == nil && !found {
			err = errNoClient(in.Client)
		}
		return err
	}
}

func (a *api) subscriptions(ctx context.Context, in *struct {
	Client string `query:"client"`
	Filter string `query:"filter" doc:"Just this one."`
	Topic  string `query:"topic" doc:"Such as match it."`
	Paging
}) (Page[Subscription], error) {
	return a.findSubscriptions(ctx, &subscriptionQuery{in.Client, in.Filter, in.Topic}, in.After, in.Limit)
}

// usage and refusals are of this node alone: each counts for itself.
func (a *api) usage(_ context.Context, in *struct {
	Quota string `query:"quota" doc:"Just this one."`
	Paging
}) (Page[Usage], error) {
	var all []Usage
	for _, u := range a.Broker.QuotaUsage() {
		if in.Quota == "" || u.Quota == in.Quota {
			all = append(all, Usage{
				Key: u.Quota + "/" + string(u.Scope) + "/" + u.Name, Quota: u.Quota, Scope: string(u.Scope), Name: u.Name,
				Connections: u.Connections, Behind: u.Behind.Milliseconds(),
			})
		}
	}
	slices.SortFunc(all, func(a, b Usage) int { return strings.Compare(a.Key, b.Key) })
	return pageOf(all, &in.Paging, func(u Usage) string { return u.Key }), nil
}

func (a *api) refusals(_ context.Context, in *struct {
	Client  string `query:"client"`
	Address string `query:"address"`
	LimitParam
}) (page Page[Refusal], err error) {
	var from netip.Addr
	if in.Address != "" {
		if from, err = netip.ParseAddr(in.Address); err != nil {
			return page, Invalid("parameter address: %q is no address", in.Address)
		}
	}
	page.Items = a.refusalsHere(in.Client, from, in.Limit)
	return page, nil
}
