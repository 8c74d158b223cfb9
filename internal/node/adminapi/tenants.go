package adminapi

import (
	"encoding/json"
	"net/http"
)

// The values of Tenant.State.
const TenantActive, TenantSuspended, TenantDeleting, TenantDeleted = "active", "suspended", "deleting", "deleted"

// Tenant describes a tenant in the whole cluster. A tenant exists while it has a user, a key,
// stored data, counted traffic or a suspension.
type Tenant struct {
	Name   string `json:"name" doc:"Name of the tenant. After 100,000 tenants, a node counts the traffic of further ones as (other) until it restarts."`
	State  string `json:"state" enum:"active,suspended,deleting,deleted" doc:"Only the response to a deletion can have the state 'deleted'."`
	Since  string `json:"since,omitempty" format:"date-time" doc:"Time when the suspension or deletion began."`
	By     string `json:"by,omitempty" doc:"Caller who suspended or deleted the tenant."`
	Reason string `json:"reason,omitempty" doc:"Note on the suspension. Omitted for the tenant's own API keys, like 'by'."`

	Clients int64 `json:"clients" doc:"Number of connected clients."`
	Users   int   `json:"users" doc:"Number of users in the password file."`
	Keys    int   `json:"keys" doc:"Number of API keys."`
	Queues  int   `json:"queues"`

	MessagesIn  int64 `json:"messages_in" doc:"Messages that the tenant's clients have published, and those published to its topics and queues through this API. The four traffic counters fall only when the tenant is deleted."`
	MessagesOut int64 `json:"messages_out" doc:"Messages sent to the tenant's clients."`
	BytesIn     int64 `json:"bytes_in" doc:"Payload bytes received."`
	BytesOut    int64 `json:"bytes_out" doc:"Payload bytes sent."`

	Storage TenantStorage `json:"storage"`
}

// TenantStorage is what a tenant currently stores. Replicas are not counted.
type TenantStorage struct {
	Sessions         int64 `json:"sessions" doc:"Sessions of connected and offline clients."`
	Subscriptions    int64 `json:"subscriptions" doc:"Subscriptions of those sessions, except those to queues."`
	QueuedMessages   int64 `json:"queued_messages" doc:"Messages that are queued in those sessions."`
	QueuedBytes      int64 `json:"queued_bytes"`
	RetainedMessages int64 `json:"retained_messages" doc:"Retained messages, including presence statuses."`
	RetainedBytes    int64 `json:"retained_bytes"`
	QueueMessages    int64 `json:"queue_messages" doc:"Messages in durable queues."`
	QueueBytes       int64 `json:"queue_bytes"`
}

// TenantDetail extends Tenant with its quotas and the progress of its deletion.
type TenantDetail struct {
	Tenant
	Limits   []TenantLimit   `json:"limits" doc:"The limits of the quotas that select the whole tenant."`
	Deletion *TenantDeletion `json:"deletion,omitempty"`
	Missing  []string        `json:"missing,omitempty" doc:"Cluster nodes that did not respond. Their sessions and their latest traffic are not counted."`
}

// TenantLimit is one limit of a tenant's quota.
type TenantLimit struct {
	Quota   string `json:"quota" doc:"Name of the quota."`
	Setting string `json:"setting" example:"max_sessions" doc:"Name of the limit in the quota's 'tenant' section."`
	Limit   int64  `json:"limit"`
	Used    *int64 `json:"used,omitempty" doc:"Current usage. Omitted for limits that apply to each node or each queue."`
}

// TenantDeletion is the progress of a deletion.
type TenantDeletion struct {
	Step  string `json:"step" example:"sessions" doc:"The kind of data that is being deleted."`
	Error string `json:"error,omitempty" doc:"Reason why the last attempt at this step failed. The cluster keeps retrying."`
}

// Suspension is the body of a request to suspend a tenant.
type Suspension struct {
	Reason string `json:"reason,omitempty" doc:"Note for other operators, up to 200 bytes."`
}

// ErrEmptyTenant rejects a value that an unset variable produces, and that would select everything.
var ErrEmptyTenant = &Failure{Message: `"tenant" is empty; give the name of a tenant, or omit it`, Code: "invalid", Status: http.StatusBadRequest}

// TenantField is a field that a request may omit, but must not leave empty or null.
type TenantField string

// UnmarshalJSON implements json.Unmarshaler.
func (f *TenantField) UnmarshalJSON(text []byte) error {
	err := json.Unmarshal(text, (*string)(f))
	if err == nil && *f == "" {
		return ErrEmptyTenant
	}
	return err
}
