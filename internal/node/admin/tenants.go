package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Tenant describes a tenant that has connected or has a queue.
type Tenant struct {
	Name        string `json:"name" doc:"Name of the tenant. After its first 10,000 tenants, a node counts the rest as (other)."`
	Clients     int64  `json:"clients" doc:"Number of connected clients."`
	Queues      int    `json:"queues"`
	MessagesIn  int64  `json:"messages_in" doc:"Messages received from the tenant's clients. Each node counts from its last start."`
	MessagesOut int64  `json:"messages_out" doc:"Messages sent to the tenant's clients."`
	BytesIn     int64  `json:"bytes_in" doc:"Payload bytes received."`
	BytesOut    int64  `json:"bytes_out" doc:"Payload bytes sent."`
}

func (a *api) registerTenantEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "tenants", role: Viewer, summary: "List the tenants with their clients and traffic on all nodes, sorted by name"}, a.listTenants)
}

func (nc *NodeComponents) localTenants(context.Context, *struct{}) (*[]broker.TenantUsage, error) {
	return new(append([]broker.TenantUsage{}, nc.Broker.TenantUsage()...)), nil
}

func (a *api) listTenants(ctx context.Context, in *Paging) (Page[Tenant], error) {
	responses, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Tenants"}, &struct{}{}, a.localTenants)
	usage, queues := map[string]broker.TenantUsage{}, map[string]int{}
	for _, q := range a.Queues.Queues() {
		if t, _ := tenant.SplitQueue(q.Name); t != "" {
			usage[string(t)] = broker.TenantUsage{}
			queues[string(t)]++
		}
	}
	for _, r := range responses {
		for _, u := range *r.value {
			u.Add(new(usage[u.Tenant]))
			usage[u.Tenant] = u
		}
	}
	var all []Tenant
	for _, name := range slices.Sorted(maps.Keys(usage)) {
		if own, u := callerFromContext(ctx).tenant, usage[name]; own == "" || string(own) == name {
			all = append(all, Tenant{name, u.Clients, queues[name], u.MessagesIn, u.MessagesOut, u.BytesIn, u.BytesOut})
		}
	}
	page := paginate(all, in, func(t Tenant) string { return t.Name })
	page.Missing = missing
	return page, err
}

// tenantOperations lists all that a tenant's API key may request, with the parameter that must name
// something of the tenant. If there is no such parameter, the handler applies caller.tenant.
var tenantOperations = map[string]string{
	"GET me": "", "GET tenants": "", "GET queues": "", "POST messages": "",

	"GET clients": "id", "GET client-batches": "id", "GET sessions": "id", "GET subscriptions": "client",
	"GET clients/{client}": "client", "GET clients/{client}/connections": "client", "DELETE clients/{client}": "client", "DELETE sessions/{client}": "client",

	"GET retained": "under", "GET retained/messages": "filter", "GET retained/message": "topic", "DELETE retained": "filter",
	"GET history/messages": "filter",

	"GET queues/{queue}": "queue", "GET queues/{queue}/partitions": "queue", "GET queues/{queue}/messages": "queue",
	"POST queues/{queue}/pause": "queue", "POST queues/{queue}/resume": "queue", "POST queues/{queue}/purge": "queue",
	"GET queues/{queue}/groups": "queue", "DELETE queues/{queue}/groups/{group}": "queue", "POST queues/{queue}/groups/{group}/seek": "queue",
}

// checkTenantRequest returns a *Failure unless a key of the tenant may send r. It limits a list of
// all clients to those of the tenant.
func checkTenantRequest(t tenant.ID, r *http.Request) error {
	parameter, listed := tenantOperations[strings.Replace(r.Pattern, prefix, "", 1)]
	query := r.URL.Query()
	switch name := cmp.Or(r.PathValue(parameter), query.Get(parameter)); {
	case !listed:
		return &Failure{Message: "a tenant's API key cannot make this request; docs/security/tenants.md lists its operations", Code: "role", status: http.StatusForbidden}
	case parameter == "":
	case parameter == "id" && name == "":
		query.Set(parameter, t.Qualify(""))
	case parameter == "queue" && !ownsQueue(t, name):
		return errOutsideTenant(t, "the queue name", string(t)+":")
	case parameter != "queue" && !ownsName(t, parameter, name):
		return errOutsideTenant(t, "the parameter "+parameter, t.Qualify(""))
	}
	r.URL.RawQuery = query.Encode() // huma has its own parser, which must see the same values
	return nil
}

// ownsName reports whether the value of a parameter is a client ID, topic or filter of the tenant.
func ownsName(t tenant.ID, parameter, name string) bool {
	if parameter == "id" || parameter == "client" {
		return strings.HasPrefix(name, t.Qualify(""))
	}
	return ownsTopics(t, name)
}

// ownsTopics reports whether a topic or a filter is under one of the tenant's roots.
func ownsTopics(t tenant.ID, name string) bool {
	return strings.HasPrefix(name, t.Qualify("")) || strings.HasPrefix(name, tenant.SysPrefix+string(t)+"/")
}

// errEmptyTenant rejects a value that an unset variable produces, and that would select everything.
func errEmptyTenant() error {
	return Invalid(`"tenant" is empty; give the name of a tenant, or omit it`)
}

func ownsQueue(t tenant.ID, name string) bool {
	owner, _ := tenant.SplitQueue(name)
	return owner == t
}

func errOutsideTenant(t tenant.ID, what, start string) error {
	return &Failure{Message: fmt.Sprintf("this API key is limited to the tenant %s, so %s must begin with %s", t, what, start), Code: "role", status: http.StatusForbidden}
}

// TenantField is a field that a request may omit, but must not leave empty or null.
type TenantField string

// UnmarshalJSON implements json.Unmarshaler.
func (f *TenantField) UnmarshalJSON(text []byte) error {
	err := json.Unmarshal(text, (*string)(f))
	if err == nil && *f == "" {
		return errEmptyTenant()
	}
	return err
}
