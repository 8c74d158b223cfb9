package explain

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func (e *Explainer) addFinding(format string, args ...any) {
	e.Findings = append(e.Findings, fmt.Sprintf(format, args...))
}

// explainOverload adds a finding if a node is delaying new connections.
func (e *Explainer) explainOverload() {
	var o adminapi.Overview
	if err := e.Get(e.onNode("/api/v1/overview"), &o); err != nil {
		return // for example, a tenant's key cannot read alarms
	}
	for _, alarm := range o.Alarms {
		if alarm.Code == "connect_overload" {
			e.addFinding("A new connection may be waiting to be accepted: %s.", alarm.Text)
		}
	}
}

func (e *Explainer) explainAddress(address string) error {
	var page adminapi.Page[adminapi.Refusal]
	if err := e.Get(e.onNode("/api/v1/refusals?address="+url.QueryEscape(address)), &page); err != nil {
		return err
	}
	e.Missing = page.Missing
	e.describeRefusals(page.Items)
	if len(page.Items) == 0 {
		e.addFinding("No requests from %s were rejected in the last hour. If a client at that address cannot connect, its packets are not reaching the broker.", address)
	}
	return nil
}

func (e *Explainer) explainClient(id, topic string) error {
	var c adminapi.ClientDetail
	if err := e.fetchConnections(id); err != nil {
		return err
	}
	err := e.Get(adminapi.PathOf("/api/v1/clients", id), &c)
	if f, ok := errors.AsType[*adminapi.Failure](err); ok && (f.Code == "not_found" || f.Code == "in_tenant") {
		var page adminapi.Page[adminapi.Refusal]
		if err := e.Get(e.onNode("/api/v1/refusals?client="+url.QueryEscape(id)), &page); err != nil {
			return err
		}
		e.Missing = slices.Compact(slices.Sorted(slices.Values(append(f.Missing, page.Missing...))))
		if f.Code == "in_tenant" && len(page.Items)+len(e.Connections) == 0 {
			return f
		} else if f.Code == "in_tenant" {
			e.addFinding("Note: %s.", f.Message)
		}
		e.describeMissingSession(id, page.Items)
		e.explainHandshakes()
		return nil
	}
	if err != nil {
		return err
	}
	e.Missing = c.Missing
	c.Refusals = slices.DeleteFunc(c.Refusals, func(r adminapi.Refusal) bool { return e.node != "" && r.Node != e.node })
	e.describeSession(&c)
	e.describeRefusals(c.Refusals)
	isBanned := !c.Connected && e.explainBans(&c.Client)
	if !c.Connected {
		e.explainHandshakes()
	}
	if topic != "" {
		e.explainPublish(topic)
	}
	if topic != "" && c.HasSession() && !isBanned {
		return e.explainMessage(topic)
	}
	return nil
}

// explainBans adds a finding for each ban that keeps c from connecting, and reports whether there
// is one.
func (e *Explainer) explainBans(c *adminapi.Client) bool {
	query := url.Values{"client": {c.ID}, "user": {c.User}, "address": {c.Address}}
	maps.DeleteFunc(query, func(_ string, values []string) bool { return values[0] == "" })
	var page adminapi.Page[adminapi.Ban]
	if e.Get("/api/v1/bans?"+query.Encode(), &page) != nil {
		return false // for example, a tenant's key cannot list bans
	}
	for _, b := range page.Items {
		until := "permanently"
		if b.Expires != "" {
			until = "until " + e.formatDate(b.Expires)
		}
		e.addFinding("The client cannot connect or receive messages, because %s %s is banned %s, by %s.", b.Kind, printable(b.Value), until, printable(b.By))
	}
	return len(page.Items) > 0
}

// explainUnnamedRefusals adds the latest connections that failed before they had a client ID.
func (e *Explainer) explainUnnamedRefusals() (found bool) {
	const shown = 5
	var page adminapi.Page[adminapi.Refusal]
	if e.Get(e.onNode("/api/v1/refusals?limit=1000"), &page) != nil {
		return false // for example, a tenant's key cannot list refusals
	}
	unnamed := slices.DeleteFunc(page.Items, func(r adminapi.Refusal) bool { return r.Client != "" })
	if len(unnamed) > 0 {
		e.addFinding("These connections have failed before their client ID could be read. Whether one was from this client is unknown:")
	}
	for _, r := range unnamed[:min(len(unnamed), shown)] {
		e.addFinding("  %s: %s at %s: %s.", r.Address, r.What, e.formatTime(r.Last), printable(cmp.Or(r.Detail, r.Reason)))
	}
	return len(unnamed) > 0
}

// explainRecentCrash adds a finding if a node has lost its records of the last hour.
func (e *Explainer) explainRecentCrash() (found bool) {
	var page adminapi.Page[adminapi.TimelineEvent]
	_ = e.Get("/api/v1/timeline?kind=node", &page) // for example, a tenant's key cannot read it
	i := slices.IndexFunc(page.Items, func(x adminapi.TimelineEvent) bool {
		return x.Severity != "" && time.Since(parseAPITime(x.Time)) < time.Hour
	})
	if i >= 0 {
		x := &page.Items[i]
		e.addFinding("Whether it was connected or refused earlier is unknown: at %s, %s %s.", e.formatTime(x.Time), x.Subject, x.Text)
	}
	return i >= 0
}

// explainPublish adds a finding if the ACL rules keep the client from publishing to topic. MQTT
// 3.1.1 cannot tell the client so.
func (e *Explainer) explainPublish(topic string) {
	if v, err := e.testPermission(&e.Client.Client, "publish", topic); err == nil && !v.Allowed {
		e.addFinding("The client is not authorized to publish to %s: %s", printable(topic), v.Why)
	}
}

// explainHandshakes adds the failed TLS handshakes from an offline client's last address. They have
// no client ID.
func (e *Explainer) explainHandshakes() {
	address := ""
	if e.Client != nil {
		address = e.Client.Address
	} else if len(e.Connections) > 0 {
		address = e.Connections[0].Address
	}
	at, err := netip.ParseAddrPort(address)
	var page adminapi.Page[adminapi.Refusal]
	if err != nil || e.Get(e.onNode("/api/v1/refusals?address="+url.QueryEscape(at.Addr().String())), &page) != nil {
		return // for example, a tenant's key cannot list refusals
	}
	failed := slices.DeleteFunc(page.Items, func(r adminapi.Refusal) bool { return r.What != insight.HandshakeFailed })
	if len(failed) > 0 {
		e.addFinding("Connections from its last address, %v, have failed before they could send a client ID:", at.Addr())
		own := e.Refusals
		e.describeRefusals(failed)
		e.Refusals = append(own, failed...)
	}
}

// describeMissingSession adds findings for a name that has no session on the node. The name is a
// client ID or a destination such as a queue.
func (e *Explainer) describeMissingSession(name string, refusals []adminapi.Refusal) {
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
	isBanned := e.explainBans(&adminapi.Client{ID: name})
	switch {
	case isBanned || len(refusals)+len(e.Connections) > 0:
	case strings.HasPrefix(name, "$"):
		e.addFinding("%s", none)
	case !e.explainUnnamedRefusals() && !e.explainRecentCrash():
		e.addFinding("%s", none)
	}
}

// describeSession adds findings about a client's connection state and the cause of any backlog.
func (e *Explainer) describeSession(c *adminapi.ClientDetail) {
	e.Client = c
	if c.Connected {
		e.addFinding("%s has been connected from %s since %s.", printable(c.ID), c.Address, e.formatTime(c.Since))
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
func (e *Explainer) describeAccess(c *adminapi.ClientDetail) {
	if c.CertificateExpires != "" {
		e.addFinding("Its certificate was issued by %s, and is valid until %s.", printable(c.Issuer), e.formatDate(c.CertificateExpires))
	}
	if len(c.Quotas) > 0 {
		e.addFinding("Quotas: %s.", strings.Join(c.Quotas, ", "))
	}
	if c.Throttled != "" {
		e.addFinding("Its publishes are throttled by %s.", c.Throttled)
	}
}

// describeRefusals adds a finding for each rejected operation, with its reason.
func (e *Explainer) describeRefusals(list []adminapi.Refusal) {
	e.Refusals = append([]adminapi.Refusal{}, list...)
	for _, r := range list {
		when := "at " + e.formatTime(r.Last)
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
func (e *Explainer) explainMessage(topic string) error {
	c := e.Client
	var fitting []adminapi.Subscription
	err := eachPage(e, "/api/v1/subscriptions", url.Values{"client": {c.ID}, "topic": {topic}}, func(page []adminapi.Subscription) (bool, error) {
		fitting = append(fitting, page...)
		return true, nil
	})
	if err != nil {
		return err
	}
	if len(fitting) == 0 {
		var has []string
		for _, f := range c.Filters[:min(len(c.Filters), 10)] {
			has = append(has, printable(f.Filter))
		}
		e.addFinding("Messages on %s do not reach the client because no subscription matches. Its subscriptions: %s", printable(topic), cmp.Or(strings.Join(has, ", "), "none"))
		return nil
	}
	// The client gets the highest QoS of its own subscriptions, whatever a group does.
	rank := func(s adminapi.Subscription) int {
		if s.Group != "" {
			return -1
		}
		return s.QoS
	}
	s := slices.MaxFunc(fitting, func(a, b adminapi.Subscription) int { return rank(a) - rank(b) })
	v, err := e.testPermission(&c.Client, "receive", topic)
	switch {
	case err == nil && !v.Allowed:
		e.addFinding("Messages on %s match the subscription %s, but the client is not authorized to receive them: %s", printable(topic), printable(s.Filter), v.Why)
		return nil
	case err != nil:
		e.addFinding("Could not check whether the client is authorized to receive %s: %v", printable(topic), err)
	}
	switch {
	case s.Group != "":
		e.addFinding("Each message on %s goes to one member of the shared subscription group %s (subscription %s). Another member may receive the message instead of this client.", printable(topic), printable(s.Group), printable(s.Filter))
	case !c.Connected && s.QoS == 0:
		e.addFinding("Messages on %s match the QoS 0 subscription %s, so they are dropped while the client is offline.", printable(topic), printable(s.Filter))
	case !c.Connected:
		e.addFinding("Messages on %s with QoS 1 or 2 are queued for the client through its subscription %s.", printable(topic), printable(s.Filter))
	default:
		e.addFinding("Messages on %s reach the client through its subscription %s, with maximum QoS %d.", printable(topic), printable(s.Filter), s.QoS)
	}
	command := "millrace trace"
	if e.Tenant != "" {
		command += " --tenant " + string(e.Tenant)
	}
	e.addFinding("To trace the next message, run: %s --client %s --topic '%s'", command, printable(e.Tenant.LocalFilter(c.ID)), e.Tenant.LocalFilter(topic))
	return nil
}
