package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// deliveryExplanation is the output of `millrace explain`: the findings as sentences, and the data
// they are based on.
type deliveryExplanation struct {
	Findings []string            `json:"findings"`
	Client   *admin.ClientDetail `json:"client,omitempty"`
	// Recently ended, newest first.
	Connections []admin.EndedConnection `json:"connections,omitempty"`
	Refusals    []admin.Refusal         `json:"refusals"`
	Message     *admin.PastMessage      `json:"message,omitempty"`
	Receivers   []deliveryOutcome       `json:"receivers,omitempty"`
	Missing     []string                `json:"missing,omitempty"` // nodes that did not respond

	node string // if set, only the refusals of this node are described
}

func explainCommand() *cobra.Command {
	var q adminCommand
	var past pastMessageQuery
	var node string
	c := &cobra.Command{
		Use:   "explain [CLIENT|ADDRESS [TOPIC]]",
		Short: "Troubleshoot a refused client or a missing message",
		Long: `Explain why a client was refused, why it disconnected or why messages do not reach it. The
diagnosis uses the client's session, its subscriptions, its recent connections, and the
operations that any node rejected in the last hour. Pass an IP address to cover all clients
that connect from it. To watch live events instead, use "millrace trace".

With --topic, --at or --payload, the command looks up a message in the message history. It
shows the publisher and the delivery outcome for each subscriber, or only for CLIENT. Each
finding states whether it was recorded, observed in the session, or inferred.

To list the messages that were dropped for a destination other than a client, pass one of
these names instead of CLIENT: $queue/NAME, $share/GROUP, $connector/NAME, $node/NUMBER,
$retained or $subscribers.`,
		Example: `  millrace explain sensor-7
  millrace explain 10.0.0.7
  millrace explain '$queue/jobs'
  millrace explain dashboard factory/1/temperature
  millrace explain --topic factory/1/temperature --at 14:32
  millrace explain dashboard --payload order-4711`,
		Args: func(c *cobra.Command, words []string) error {
			if past.isSet() {
				return argRange(0, 1)(c, words)
			}
			return argRange(1, 2)(c, words)
		},
	}
	c.Flags().StringVarP(&past.filter, "topic", "t", "", "explain the latest message that matches this topic `filter`")
	c.Flags().Var(&past.at, "at", "explain the message published closest to this time: "+timeFlagHelp)
	c.Flags().StringVar(&past.payloadText, "payload", "", "explain the latest message whose payload contains this `text`")
	c.Flags().StringVar(&node, "node", "", "list only the rejected requests and dropped messages recorded on this `node`")
	return q.bindWithTenant(c, func(args []string) error {
		x := deliveryExplanation{node: node}
		var err error
		if past.isSet() {
			past.filter = globalFilter(q.tenant, cmp.Or(past.filter, "#"))
			err = q.explainPast(&x, &past, strings.Join(args, ""))
		} else if _, notAddress := netip.ParseAddr(args[0]); notAddress == nil {
			if len(args) > 1 {
				return errors.New("a TOPIC argument cannot be combined with an IP address; pass a client ID as the first argument")
			}
			err = q.explainAddress(&x, args[0])
		} else {
			err = q.explainClient(&x, args[0], strings.Join(args[1:], ""))
		}
		if err != nil {
			return err
		}
		if !past.isSet() && (x.Client == nil || !x.Client.Connected) {
			q.explainOverload(&x)
		}
		if len(x.Missing) > 0 {
			x.addFinding("This result is partial, because %s did not respond.", strings.Join(x.Missing, " and "))
		}
		for i, finding := range x.Findings {
			x.Findings[i] = q.localText(finding)
		}
		if q.json() {
			return writeJSON(q.out, &x)
		}
		_, err = fmt.Fprintln(q.out, strings.Join(x.Findings, "\n"))
		return err
	}, globalClientOrAddress, globalFilter)
}

func (e *deliveryExplanation) addFinding(format string, args ...any) {
	e.Findings = append(e.Findings, fmt.Sprintf(format, args...))
}

// explainOverload adds a finding if a node is delaying new connections.
func (a *adminCommand) explainOverload(x *deliveryExplanation) {
	var o admin.Overview
	if err := a.call(a.ctx, http.MethodGet, withNode("/api/v1/overview", x.node), nil, &o); err != nil {
		return // for example, a tenant's key cannot read alarms
	}
	for _, alarm := range o.Alarms {
		if alarm.Code == "connect_overload" {
			x.addFinding("A new connection may be waiting to be accepted: %s.", alarm.Text)
		}
	}
}

func (a *adminCommand) explainAddress(x *deliveryExplanation, address string) error {
	var page admin.Page[admin.Refusal]
	if err := a.call(a.ctx, http.MethodGet, withNode("/api/v1/refusals?address="+url.QueryEscape(address), x.node), nil, &page); err != nil {
		return err
	}
	x.Missing = page.Missing
	x.describeRefusals(page.Items)
	if len(page.Items) == 0 {
		x.addFinding("No requests from %s were rejected in the last hour. If a client at that address cannot connect, its packets are not reaching the broker.", address)
	}
	return nil
}

func (a *adminCommand) explainClient(x *deliveryExplanation, id, topic string) error {
	var c admin.ClientDetail
	var f *apiError
	if err := a.fetchConnections(x, id); err != nil {
		return err
	}
	err := a.call(a.ctx, http.MethodGet, admin.PathOf("/api/v1/clients", id), nil, &c)
	if errors.As(err, &f) && (f.Code == "not_found" || f.Code == "in_tenant") {
		var page admin.Page[admin.Refusal]
		if err := a.call(a.ctx, http.MethodGet, withNode("/api/v1/refusals?client="+url.QueryEscape(id), x.node), nil, &page); err != nil {
			return err
		}
		x.Missing = slices.Compact(slices.Sorted(slices.Values(append(f.Missing, page.Missing...))))
		if f.Code == "in_tenant" && len(page.Items)+len(x.Connections) == 0 {
			return f
		} else if f.Code == "in_tenant" {
			x.addFinding("Note: %s.", f.Message)
		}
		x.describeMissingSession(id, page.Items)
		a.explainHandshakes(x)
		return a.checkTenantExists()
	}
	if err != nil {
		return err
	}
	x.Missing = c.Missing
	c.Refusals = slices.DeleteFunc(c.Refusals, func(r admin.Refusal) bool { return x.node != "" && r.Node != x.node })
	x.describeSession(&c)
	x.describeRefusals(c.Refusals)
	if !c.Connected {
		a.explainHandshakes(x)
	}
	if topic != "" && c.HasSession() {
		return a.explainMessage(x, topic)
	}
	return nil
}

// explainHandshakes adds the failed TLS handshakes from an offline client's last address. They have
// no client ID.
func (a *adminCommand) explainHandshakes(x *deliveryExplanation) {
	address := ""
	if x.Client != nil {
		address = x.Client.Address
	} else if len(x.Connections) > 0 {
		address = x.Connections[0].Address
	}
	at, err := netip.ParseAddrPort(address)
	var page admin.Page[admin.Refusal]
	if err != nil || a.call(a.ctx, http.MethodGet, withNode("/api/v1/refusals?address="+url.QueryEscape(at.Addr().String()), x.node), nil, &page) != nil {
		return // for example, a tenant's key cannot list refusals
	}
	failed := slices.DeleteFunc(page.Items, func(r admin.Refusal) bool { return r.What != insight.HandshakeFailed })
	if len(failed) > 0 {
		x.addFinding("Connections from its last address, %v, have failed before they could send a client ID:", at.Addr())
		own := x.Refusals
		x.describeRefusals(failed)
		x.Refusals = append(own, failed...)
	}
}

// describeMissingSession adds findings for a name that has no session on the node. The name is a
// client ID or a destination such as a queue.
func (e *deliveryExplanation) describeMissingSession(name string, refusals []admin.Refusal) {
	none := "There is no record of messages dropped for " + printable(name) + "."
	switch {
	case strings.HasPrefix(name, "$"):
	case len(e.Missing) > 0:
		e.addFinding("%s was not found on the nodes that responded. The client may be connected to another node that did not respond, or have a session on such a node.", printable(name))
		none = "On the nodes that responded, no requests from this client were rejected in the last hour."
	default:
		e.addFinding("%s is not connected and has no session, so no messages are queued for it.", printable(name))
		none = "No requests from this client were rejected in the last hour. If the client is trying to connect, it is not reaching the broker or is using a different client ID."
	}
	e.describeConnections()
	e.describeRefusals(refusals)
	if len(refusals) == 0 && len(e.Connections) == 0 {
		e.addFinding("%s", none)
	}
}

// describeSession adds findings about a client's connection state and the cause of any backlog.
func (e *deliveryExplanation) describeSession(c *admin.ClientDetail) {
	e.Client = c
	if c.Connected {
		e.addFinding("%s has been connected from %s since %s.", printable(c.ID), c.Address, formatLocalTime(c.Since))
	} else {
		e.describeOffline(&c.Client)
	}
	e.describeConnections()
	e.describeAccess(c)
	switch {
	case c.Waiting > 0 && c.Connected && c.InFlight > 0:
		e.addFinding("%d messages are queued because the client has not acknowledged %d in-flight messages.", c.Waiting, c.InFlight)
	case c.Waiting > 0 && c.Connected:
		e.addFinding("%d messages are queued because the client is not reading from its connection.", c.Waiting)
	case c.Waiting > 0:
		e.addFinding("%d messages are queued.", c.Waiting)
	}
	if c.Subscriptions == 0 && c.HasSession() {
		e.addFinding("The client has no subscriptions, so it receives no messages.")
	}
}

// describeAccess adds findings about a client's certificate and quotas.
func (e *deliveryExplanation) describeAccess(c *admin.ClientDetail) {
	if c.CertificateExpires != "" {
		e.addFinding("Its certificate was issued by %s, and is valid until %s.", printable(c.Issuer), formatLocalDate(c.CertificateExpires, c.CertificateExpires))
	}
	if len(c.Quotas) > 0 {
		e.addFinding("Quotas: %s.", strings.Join(c.Quotas, ", "))
	}
	if c.Throttled != "" {
		e.addFinding("Its publishes are throttled by %s.", c.Throttled)
	}
}

// describeRefusals adds a finding for each rejected operation, with its reason.
func (e *deliveryExplanation) describeRefusals(list []admin.Refusal) {
	e.Refusals = append([]admin.Refusal{}, list...)
	for _, r := range list {
		when := "at " + formatLocalTime(r.Last)
		if r.Times > 1 {
			when = fmt.Sprintf("%d times, most recently %s", r.Times, when)
		}
		if r.Node != "" {
			when = "on " + r.Node + " " + when
		}
		text := fmt.Sprintf("%s %s: %s", r.What, when, cmp.Or(r.Drop, r.Reason))
		if r.Client != "" {
			text = printable(r.Client) + ": " + text
		}
		for _, more := range []string{r.About, r.Detail} {
			if more != "" {
				text += ", " + printable(more)
			}
		}
		e.addFinding("%s.", text)
	}
}

// explainMessage adds findings on whether a message published to topic would reach the client.
func (a *adminCommand) explainMessage(x *deliveryExplanation, topic string) error {
	c := x.Client
	var fitting []admin.Subscription
	err := eachPage(a.ctx, &a.adminFlags, "/api/v1/subscriptions", "after", url.Values{"client": {c.ID}, "topic": {topic}}, func(page []admin.Subscription) (bool, error) {
		fitting = append(fitting, page...)
		return len(fitting) == 0, nil
	})
	if err != nil {
		return err
	}
	if len(fitting) == 0 {
		var has []string
		for _, f := range c.Filters[:min(len(c.Filters), 10)] {
			has = append(has, printable(f.Filter))
		}
		x.addFinding("Messages on %s do not reach the client because no subscription matches. Its subscriptions: %s", printable(topic), strings.Join(has, ", "))
		return nil
	}
	s := fitting[0]
	err = a.checkReceiveACL(&c.Client, topic)
	var no deniedError
	switch {
	case errors.As(err, &no):
		x.addFinding("Messages on %s match the subscription %s, but the client is not authorized to receive them: %s", printable(topic), printable(s.Filter), string(no))
		return nil
	case err != nil:
		x.addFinding("Could not check whether the client is authorized to receive %s: %v", printable(topic), err)
	}
	switch {
	case s.Group != "":
		x.addFinding("Each message on %s goes to one member of the shared subscription group %s (subscription %s). Another member may receive the message instead of this client.", printable(topic), printable(s.Group), printable(s.Filter))
	case !c.Connected && s.QoS == 0:
		x.addFinding("Messages on %s match the QoS 0 subscription %s, so they are dropped while the client is offline.", printable(topic), printable(s.Filter))
	default:
		x.addFinding("Messages on %s reach the client through its subscription %s, with maximum QoS %d.", printable(topic), printable(s.Filter), s.QoS)
	}
	command := "millrace trace"
	if a.tenant != "" {
		command += " --tenant " + string(a.tenant)
	}
	x.addFinding("To trace the next message, run: %s --client %s --topic '%s'", command, printable(a.localName(c.ID)), a.localName(topic))
	return nil
}

// checkReceiveACL checks whether the current ACL rules allow c to receive topic. It returns a
// deniedError if they do not.
func (a *adminCommand) checkReceiveACL(c *admin.Client, topic string) error {
	may := &accessTestOptions{node: a.adminFlags, from: "127.0.0.1", PermissionQuery: access.PermissionQuery{Receive: topic}}
	t, id := tenant.Split(c.ID)
	may.Client.Tenant, may.Client.ID = string(t), id
	may.Receive = t.LocalFilter(topic)
	may.Client.User = c.User
	may.Client.Listener = c.Listener
	if host, err := netip.ParseAddrPort(c.Address); err == nil {
		may.from = host.Addr().Unmap().String()
	}
	_, err := may.evaluate(a.ctx, true)
	return err
}
