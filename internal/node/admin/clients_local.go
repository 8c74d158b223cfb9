package admin

import (
	"cmp"
	"context"
	"encoding/base64"
	"math"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// This file converts the local broker's client state to API types.

// maxDetailItems is the maximum length of each list in a ClientDetail.
const maxDetailItems = 100

// localSortedClients returns a page of this node's clients, sorted by ID. The page starts after the
// given ID and has at most the given number of clients.
func (nc *NodeComponents) localSortedClients(ctx context.Context, q *ClientQuery, after string, limit int) (page adminapi.Page[adminapi.Client], err error) {
	list, err := nc.Broker.Directory.SortedClients(ctx, q.forBroker(), after, limit)
	page.Items = make([]adminapi.Client, 0, len(list))
	for i := range list {
		page.Items = append(page.Items, nc.describeClient(&list[i]))
	}
	return page, err
}

func (q *ClientQuery) forBroker() *broker.ClientQuery {
	look := &broker.ClientQuery{Prefix: q.Prefix, User: q.User, Address: q.Network, Filter: q.Filter, Topic: q.Topic, Persistent: q.Lasting, Waiting: q.Waiting}
	look.LocalPrefix, look.Issuer, look.ExpiresBefore = q.LocalID, q.Issuer, q.ExpiresBefore
	look.LeftAfter, look.LeftBefore = q.LeftAfter, q.LeftBefore
	if q.Connected != "" {
		look.Connected = new(q.Connected == "true")
	}
	return look
}

func (nc *NodeComponents) describeClient(i *broker.ClientInfo) adminapi.Client {
	a := adminapi.Client{
		ID: i.ID, Connected: i.Connected, User: logging.Masked(i.User), Listener: i.Listener, Reason: i.Reason, KeepAlive: int(i.KeepAlive),
		SessionExpiry: i.Expiry, Subscriptions: i.Subscriptions, InFlight: i.InFlight, Waiting: i.Waiting,
	}
	if nc.Member != nil {
		a.Node = cmp.Or(i.Node, nc.Name)
	}
	if i.Since != 0 {
		a.Since = nc.date(i.Since)
	}
	if a.HasSession() {
		a.Protocol = protocolName(i.Version)
	}
	if !i.Connected && a.HasSession() && i.EndsIn >= 0 {
		a.Ends = nc.date(nc.Clock.Now() + i.EndsIn)
	}
	if c := i.Certificate; c != nil {
		a.Issuer, a.CertificateExpires = c.Issuer.String(), c.NotAfter.UTC().Format(time.RFC3339)
	}
	if i.Remote != nil {
		a.Address = i.Remote.String()
	}
	return a
}

func protocolName(v mqtt.Version) string {
	if v == mqtt.V5 {
		return "5.0"
	}
	return "3.1.1"
}

// localClient returns the details of a client on this node, or nil if there is no such client.
func (nc *NodeComponents) localClient(id string) *adminapi.ClientDetail {
	d := nc.Broker.Directory.Client(id, maxDetailItems)
	if d == nil {
		return nil
	}
	a := &adminapi.ClientDetail{
		Client: nc.describeClient(&d.ClientInfo), WaitingBytes: d.WaitingBytes, MaxInFlight: d.Window, MaxWaiting: d.MaxWaiting, Filters: describeSubscriptions(d.Subscriptions),
		Messages: []adminapi.ClientMessage{}, Refusals: nc.localRefusals(id, netip.Addr{}, maxDetailItems),
	}
	a.Quotas, a.Throttled = d.Quota.Quotas, d.Quota.Throttled
	if d.Unacknowledged != 0 {
		a.UnacknowledgedSince = nc.date(d.Unacknowledged)
	}
	if w := d.Will; w != nil {
		a.Will = &adminapi.ClientMessage{Topic: string(w.Topic), QoS: int(w.QoS), Bytes: len(w.Topic) + len(w.Payload)}
	}
	for _, m := range d.Messages {
		state := "in_flight"
		if m.PacketID == 0 {
			state = "waiting"
		}
		one := adminapi.ClientMessage{State: state, Topic: m.Topic, QoS: int(m.QoS), Bytes: m.Bytes, PacketID: int(m.PacketID)}
		if m.Published != 0 {
			one.Published = nc.date(m.Published)
		}
		a.Messages = append(a.Messages, one)
	}
	return a
}

func (nc *NodeComponents) localSubscriptions(client, filter, name, after string, limit int) (page adminapi.Page[adminapi.Subscription], err error) {
	from, err := parseCursor(after)
	if err != nil {
		return page, err
	}
	list, next := nc.Broker.Directory.Subscriptions(&broker.ClientQuery{ID: client, Filter: filter, Topic: name}, from, limit)
	page.Items, page.Next = describeSubscriptions(list), formatCursor(next)
	return page, nil
}

func describeSubscriptions(list []broker.SubscriptionInfo) []adminapi.Subscription {
	all := make([]adminapi.Subscription, len(list))
	for i, s := range list {
		group, _, _, _ := topic.ParseShared(s.Filter) // validated on subscribe
		all[i] = adminapi.Subscription{
			Client: s.Client, Filter: s.Filter, Group: group, QoS: int(s.QoS), NoLocal: s.NoLocal,
			RetainAsPublished: s.RetainAsPublished, RetainHandling: int(s.RetainHandling), Identifier: s.ID,
		}
	}
	return all
}

func (nc *NodeComponents) localRefusals(client string, from netip.Addr, limit int) []adminapi.Refusal {
	if from.IsValid() {
		// The broker records IPv6 refusals by /64 prefix, so convert the address in the same way.
		from = fairshare.Origin(net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0)))
	}
	all := []adminapi.Refusal{}
	for _, r := range nc.Broker.Refusals().List(client, from, limit) {
		a := adminapi.Refusal{
			Client: r.Client, What: r.What, Code: int(r.Code), Reason: r.Code.String(), About: r.About, Detail: r.Why,
			Times: r.Times, First: nc.date(r.First), Last: nc.date(r.Last), Node: nc.clusterNodeName(),
		}
		if r.What == insight.MessagesDropped {
			a.Drop = r.Drop.Label()
		}
		if r.Address.IsValid() {
			a.Address = r.Address.String()
		}
		all = append(all, a)
	}
	return all
}

// formatCursor formats a cursor for the after parameter. It returns "" at the end of the list.
func formatCursor(p broker.SubscriptionCursor) string {
	if p.Client == "" {
		return ""
	}
	return base64.RawURLEncoding.EncodeToString([]byte(p.Client)) + "." + strconv.Itoa(p.Skip)
}

// parseCursor is the inverse of formatCursor.
func parseCursor(text string) (p broker.SubscriptionCursor, err error) {
	if text == "" {
		return p, nil
	}
	client, behind, _ := strings.Cut(text, ".")
	id, err := base64.RawURLEncoding.DecodeString(client)
	p.Client = string(id)
	if err == nil {
		p.Skip, err = strconv.Atoi(behind)
	}
	if err != nil || p.Client == "" || p.Skip < 0 || p.Skip > math.MaxInt32 {
		return p, Invalid(`invalid cursor %q in parameter "after"; use the value of "next" from the previous page`, text)
	}
	return p, nil
}
