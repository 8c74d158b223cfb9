package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// tenantOperations lists all that a tenant's API key may request, with the parameter that must name
// something of the tenant. If there is no such parameter, the handler applies caller.tenant.
var tenantOperations = map[string]string{
	"GET me": "", "GET tenants": "", "GET tenants/{tenant}": "tenant", "GET queues": "",
	"POST messages": "", "POST message-batches": "", "POST requests": "",

	"GET clients": "id", "GET client-batches": "id", "GET sessions": "id", "GET subscriptions": "client",
	"GET clients/{client}": "client", "GET clients/{client}/connections": "client", "DELETE clients/{client}": "client", "DELETE sessions/{client}": "client",
	"POST sessions/{client}/purge": "client", "GET sessions/{client}/messages": "client", "DELETE sessions/{client}/messages/{message}": "client",

	"GET retained": "under", "GET retained/messages": "filter", "GET retained/message": "topic", "DELETE retained": "filter",
	"GET history/messages": "filter", "GET history/retained": "filter",

	"GET queues/{queue}": "queue", "GET queues/{queue}/partitions": "queue", "GET queues/{queue}/messages": "queue",
	"DELETE queues/{queue}/partitions/{partition}/messages/{offset}": "queue",
	"POST queues/{queue}/pause":                                      "queue", "POST queues/{queue}/resume": "queue", "POST queues/{queue}/purge": "queue",
	"GET queues/{queue}/groups": "queue", "DELETE queues/{queue}/groups/{group}": "queue", "POST queues/{queue}/groups/{group}/seek": "queue",
}

// checkTenantRequest returns a *Failure unless a key of the tenant may send r. It limits a list of
// all clients to those of the tenant.
func checkTenantRequest(t tenant.ID, r *http.Request) error {
	parameter, listed := tenantOperations[operationOf(r)]
	query := r.URL.Query()
	switch name := cmp.Or(r.PathValue(parameter), query.Get(parameter)); {
	case !listed:
		return &adminapi.Failure{Message: "a tenant's API key cannot make this request; docs/security/tenants.md lists its operations", Code: "role", Status: http.StatusForbidden}
	case parameter == "":
	case parameter == "tenant" && name != string(t):
		return &adminapi.Failure{Message: "this API key is limited to the tenant " + string(t), Code: "role", Status: http.StatusForbidden}
	case parameter == "tenant":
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

// checkSuspension returns a *Failure if a key of a suspended tenant requests more than its own
// identity, state and usage.
func (nc *NodeComponents) checkSuspension(t tenant.ID, r *http.Request) error {
	_, isSuspended := nc.Bans.Suspended()[t]
	if !isSuspended || r.Pattern == "GET "+prefix+"me" || strings.HasPrefix(r.Pattern, "GET "+prefix+"tenants") {
		return nil
	}
	return &adminapi.Failure{Message: "the tenant " + string(t) + " is suspended", Code: "suspended", Status: http.StatusForbidden}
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

func ownsQueue(t tenant.ID, name string) bool {
	owner, _ := tenant.SplitQueue(name)
	return owner == t
}

func errOutsideTenant(t tenant.ID, what, start string) error {
	return &adminapi.Failure{Message: fmt.Sprintf("this API key is limited to the tenant %s, so %s must begin with %s", t, what, start), Code: "role", Status: http.StatusForbidden}
}
