package broker

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// This file translates the names in a tenant's packets to global names, and counts each tenant's
// traffic. Worker.selectFields translates in the other direction. See docs/design/tenants.md.

func (c *Client) tenant() tenant.ID { return c.sess.Tenant() }

// isOutsideTenants reports whether a client has neither a tenant nor the tenant *. No right or rule
// gives such a client access to tenants. who may be nil.
func isOutsideTenants(who *ClientIdentity) bool {
	return who == nil || who.Tenant == "" && !who.HasAllTenants
}

// IsOutsideTenants reports whether the client has neither a tenant nor the tenant *. The caller
// must hold the client's mutex, or run on its connection's event loop.
func (c *Client) IsOutsideTenants() bool {
	if packed := c.readRare().packed; packed != "" {
		return c.tenant() == "" && !packed.HasAllTenants()
	}
	return isOutsideTenants(c.readRare().full)
}

// isHidden reports whether a topic is a tenant's, and the client is outside all tenants. See
// IsOutsideTenants for the locking.
func (c *Client) isHidden(name []byte) bool { return tenant.IsGlobal(name) && c.IsOutsideTenants() }

var errBackendSession = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the session of this client ID receives from tenants; give the client the tenant *, or delete the session"}

// reachesTenants reports whether the session has used the tenant *. A client without that tenant
// must neither resume nor discard it.
func (c *Client) reachesTenants() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s := range c.sess.All() {
		if isGlobalFilter(s.Filter) {
			return true
		}
	}
	return c.sess.HasInflightQoS2(func(name []byte) bool { return tenant.IsGlobal(originalTopic(name)) })
}

// isGlobalFilter is like tenant.IsGlobal for a filter that may begin with $share or $history.
func isGlobalFilter(filter string) bool {
	_, name, _, _ := topic.ParseShared(routingFilter(filter))
	return tenant.IsGlobal(name)
}

// addressesTenant reports whether a message, or a backend's response to it, is for a tenant.
func addressesTenant(name []byte, props *mqtt.Properties) bool {
	return tenant.IsGlobal(name) || props.Has.Contains(mqtt.PropResponseTopic) && tenant.IsGlobal(props.ResponseTopic)
}

// reachOutsideTenants returns which messages of a filter belong to no tenant.
func reachOutsideTenants(filter string) session.FilterPermission {
	switch {
	case tenant.IsGlobal(filter):
		return session.ReachNone
	case strings.HasPrefix(filter, message.EventPrefix) || strings.HasPrefix(filter, message.SysPrefix):
		return session.ReachSome
	}
	return session.ReachAll
}

// errTooLongInTenant returns the error for a name whose global form does not fit in a packet.
func errTooLongInTenant(code mqtt.ReasonCode, what string, t tenant.ID) error {
	return &mqtt.Error{Code: code, Reason: fmt.Sprintf("the %s is too long; use at most %d bytes", what, t.MaxTopic())}
}

// globalizeMessage replaces a message's topic and Response Topic with their global forms, which it
// appends to buf. A backend's response can therefore reach only the tenant of the request.
func globalizeMessage(t tenant.ID, buf []byte, name *[]byte, props *mqtt.Properties) ([]byte, error) {
	buf = t.AppendTopic(buf, *name)
	end := len(buf)
	if props.Has.Contains(mqtt.PropResponseTopic) {
		buf = t.AppendTopic(buf, props.ResponseTopic)
		props.ResponseTopic = buf[end:]
	}
	*name = buf[:end:end]
	if max(end, len(buf)-end) > topic.MaxLength {
		return buf, errTooLongInTenant(mqtt.TopicNameInvalid, "topic", t)
	}
	return buf, nil
}

// globalizeFilter checks the syntax of a filter from the client, and replaces it with its global
// form. If it returns an error, the connection must be closed.
func (c *Connection) globalizeFilter(filter *[]byte) error {
	t, err := c.client.tenant(), c.checkSyntax(string(*filter))
	if err != nil || t == "" {
		return err
	}
	*filter = []byte(t.Filter(string(*filter)))
	if len(*filter) > topic.MaxLength {
		return errTooLongInTenant(mqtt.TopicFilterInvalid, "topic filter", t)
	}
	return nil
}

// isReservedForTenants reports whether even a backend must not publish to a topic under
// the tenants' roots, because the tenant itself could not publish to it.
func isReservedForTenants(name []byte) bool {
	local, underRoot := tenant.ParseTopic(name)
	return underRoot && (local == nil || isServerTopic(local))
}

// TenantUsage describes one tenant on one node. The totals count from the start of the node.
type TenantUsage struct {
	Tenant                  string
	Clients                 int64 // connected clients whose sessions the node serves
	MessagesIn, MessagesOut int64
	BytesIn, BytesOut       int64 // payload bytes
}

// Add adds the numbers of other to u.
func (u *TenantUsage) Add(other *TenantUsage) {
	u.Clients += other.Clients
	u.MessagesIn, u.MessagesOut = u.MessagesIn+other.MessagesIn, u.MessagesOut+other.MessagesOut
	u.BytesIn, u.BytesOut = u.BytesIn+other.BytesIn, u.BytesOut+other.BytesOut
}

const (
	// OtherTenants is the name under which tenants are counted together once a limit is reached.
	OtherTenants = "(other)"
	// maxCountedTenants is the number of tenants that a node counts separately.
	maxCountedTenants = 100_000
)

// tenantCounters holds the usage of the tenants, in the order in which they first connected.
type tenantCounters struct {
	mu    sync.Mutex
	list  []TenantUsage
	index map[string]int
}

// Usage returns the usage of the tenants, in the order in which they first connected.
func (ts *Tenants) Usage() []TenantUsage {
	ts.traffic.mu.Lock()
	defer ts.traffic.mu.Unlock()
	return slices.Clone(ts.traffic.list)
}

// CountPublish counts a message with a payload of size bytes that has reached a tenant through the
// admin API.
func (ts *Tenants) CountPublish(t tenant.ID, size int) {
	ts.traffic.add([]TenantUsage{{Tenant: string(t), MessagesIn: 1, BytesIn: int64(size)}})
}

// usageOf returns the record in which to count for a tenant. It is valid until the next call.
func (w *Worker) usageOf(t tenant.ID) *TenantUsage {
	const maxUnflushed = 64
	if n := len(w.usage); n > 0 && w.usage[n-1].Tenant == string(t) {
		return &w.usage[n-1]
	} else if n == maxUnflushed {
		w.flushUsage()
	}
	w.usage = append(w.usage, TenantUsage{Tenant: string(t)})
	return &w.usage[len(w.usage)-1]
}

// flushUsage adds the worker's counts to the node's.
func (w *Worker) flushUsage() {
	w.b.Tenants.traffic.add(w.usage)
	w.usage = w.usage[:0]
}

func (c *tenantCounters) add(list []TenantUsage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range list {
		name := list[i].Tenant
		at, ok := c.index[name]
		if !ok && len(c.list) >= maxCountedTenants {
			name = OtherTenants
			at, ok = c.index[name]
		}
		if !ok {
			name, at = strings.Clone(name), len(c.list)
			c.list, c.index[name] = append(c.list, TenantUsage{Tenant: name}), at
		}
		c.list[at].Add(&list[i])
	}
}

// countConnected counts a client that has connected (1) or disconnected (-1).
func (w *Worker) countConnected(c *Client, delta int64) {
	w.b.connected.Add(delta)
	if c.tenant() != "" {
		w.usageOf(c.tenant()).Clients += delta
	}
}

// countReceived counts messages from a client, and the total size of their payloads.
func (w *Worker) countReceived(qos byte, messages, size int) {
	w.Count(PublishReceived0+Counter(qos), messages)
	w.Count(PublishBytesReceived, size)
}

// billReceived adds accepted messages to the traffic counters of a tenant, if there is one.
func (w *Worker) billReceived(t tenant.ID, messages, size int) {
	if t != "" {
		u := w.usageOf(t)
		u.MessagesIn, u.BytesIn = u.MessagesIn+int64(messages), u.BytesIn+int64(size)
	}
}

// countSent is like countReceived and billReceived for messages to a client.
func (w *Worker) countSent(t tenant.ID, qos byte, messages, size int) {
	w.Count(PublishSent0+Counter(qos), messages)
	w.Count(PacketsSent, messages)
	w.Count(PublishBytesSent, size)
	if t != "" {
		u := w.usageOf(t)
		u.MessagesOut, u.BytesOut = u.MessagesOut+int64(messages), u.BytesOut+int64(size)
	}
}
