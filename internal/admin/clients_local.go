package admin

import (
	"math"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/internal/logging"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// What the broker of this node knows of clients, in the words of the API.

// shown is how many items of a client's lists are given with it.
const shown = 100

// clientsHere gives a page that may be short and have a next one: each call looks at a bounded
// piece of a registry that may have millions.
func (p *NodeComponents) clientsHere(q *ClientQuery, after string, limit int) (page Page[Client], err error) {
	from, err := parseCursor(after)
	if err != nil {
		return page, err
	}
	look := &broker.ClientQuery{Prefix: q.Prefix, User: q.User, Address: q.Network, Filter: q.Filter, Topic: q.Topic, Lasting: q.Lasting, Waiting: q.Waiting}
	if q.Connected != "" {
		connected := q.Connected == "true"
		look.Connected = &connected
	}
	list, next := p.Broker.Clients(look, from.Client, limit)
	page.Items, page.Next = make([]Client, len(list)), cursorText(broker.SubscriptionCursor{Client: next})
	for i := range list {
		page.Items[i] = p.describeClient(&list[i])
	}
	return page, nil
}

func (p *NodeComponents) describeClient(i *broker.ClientInfo) Client {
	a := Client{
		ID: i.ID, Connected: i.Connected, User: logging.Masked(i.User), Listener: i.Listener, Protocol: protocolOf(i.Version), KeepAlive: int(i.KeepAlive),
		SessionExpiry: i.Expiry, Subscriptions: i.Subscriptions, InFlight: i.InFlight, Waiting: i.Waiting,
	}
	if p.Member != nil {
		a.Node = p.Name
	}
	switch {
	case i.Connected:
		a.Since = p.date(i.Since)
	case i.EndsIn >= 0:
		a.Ends = p.date(p.Clock.Now() + i.EndsIn)
	}
	if i.Remote != nil {
		a.Address = i.Remote.String()
	}
	return a
}

func protocolOf(v mqtt.Version) string {
	if v == mqtt.V5 {
		return "5.0"
	}
	return "3.1.1"
}

// clientHere is nil if there is none.
func (p *NodeComponents) clientHere(id string) *ClientDetail {
	d := p.Broker.Client(id, shown)
	if d == nil {
		return nil
	}
	a := &ClientDetail{
		Client: p.describeClient(&d.ClientInfo), WaitingBytes: d.WaitingBytes, MaxInFlight: d.Window, MaxWaiting: d.MaxWaiting, Filters: describeSubscriptions(d.Subscriptions),
		Messages: []ClientMessage{}, Refusals: p.refusalsHere(id, netip.Addr{}, shown),
	}
	if d.Unacknowledged != 0 {
		a.Silent = p.date(d.Unacknowledged)
	}
	if w := d.Will; w != nil {
		a.Will = &ClientMessage{Topic: string(w.Topic), QoS: int(w.QoS), Bytes: len(w.Topic) + len(w.Payload)}
	}
	for _, m := range d.Messages {
		state := "in_flight"
		if m.PacketID == 0 {
			state = "waiting"
		}
		one := ClientMessage{State: state, Topic: m.Topic, QoS: int(m.QoS), Bytes: m.Bytes, PacketID: int(m.PacketID)}
		if m.Published != 0 {
			one.Published = p.date(m.Published)
		}
		a.Messages = append(a.Messages, one)
	}
	return a
}

func (p *NodeComponents) subscriptionsHere(client, filter, name, after string, limit int) (page Page[Subscription], err error) {
	from, err := parseCursor(after)
	if err != nil {
		return page, err
	}
	list, next := p.Broker.Subscriptions(&broker.ClientQuery{ID: client, Filter: filter, Topic: name}, from, limit)
	page.Items, page.Next = describeSubscriptions(list), cursorText(next)
	return page, nil
}

func describeSubscriptions(list []broker.SubscriptionInfo) []Subscription {
	all := make([]Subscription, len(list))
	for i, s := range list {
		group, _, _, _ := topic.ParseShared(s.Filter) // it was valid when it was made
		all[i] = Subscription{
			Client: s.Client, Filter: s.Filter, Group: group, QoS: int(s.QoS), NoLocal: s.NoLocal,
			RetainAsPublished: s.RetainAsPublished, RetainHandling: int(s.RetainHandling), Identifier: s.ID,
		}
	}
	return all
}

func (p *NodeComponents) refusalsHere(client string, from netip.Addr, limit int) []Refusal {
	if from.IsValid() {
		// as they are kept
		from = fairshare.Origin(net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0)))
	}
	all := []Refusal{}
	for _, r := range p.Broker.Refusals(client, from, limit) {
		a := Refusal{
			Client: r.Client, What: r.What, Code: int(r.Code), Reason: r.Code.String(), About: r.About, Detail: r.Why,
			Times: r.Times, First: p.date(r.First), Last: p.date(r.Last),
		}
		if r.Address.IsValid() {
			a.Address = r.Address.String()
		}
		all = append(all, a)
	}
	return all
}

// cursorText is a cursor as the parameter after has it; "" at the end.
func cursorText(p broker.SubscriptionCursor) string {
	if p.Client == 0 {
		return ""
	}
	return strconv.FormatUint(p.Client, 36) + "." + strconv.Itoa(p.Behind)
}

// parseCursor reads what cursorText has written.
func parseCursor(text string) (p broker.SubscriptionCursor, err error) {
	if text == "" {
		return p, nil
	}
	client, behind, _ := strings.Cut(text, ".")
	if p.Client, err = strconv.ParseUint(client, 36, 64); err == nil {
		p.Behind, err = strconv.Atoi(behind)
	}
	if err != nil || p.Behind < 0 || p.Behind > math.MaxInt32 {
		return p, Invalid("parameter after: %q is not what a page had as next", text)
	}
	return p, nil
}
