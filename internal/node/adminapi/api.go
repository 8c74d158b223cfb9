package adminapi

import (
	"net/url"
	"strings"
	"time"
)

// A Page is one page of a paginated list.
type Page[T any] struct {
	Items []T    `json:"items"`
	Next  string `json:"next,omitempty" doc:"Cursor for the next page. Pass it as the 'after' parameter, or as 'offset' when you list queue messages. Omitted on the last page."`
	// Missing is set only for lists that span all nodes of a cluster.
	Missing []string `json:"missing,omitempty" doc:"Cluster nodes that did not respond. The list omits the items on these nodes. If all nodes responded but some session shards have no owner, the only entry is 'owners of N session shards'."`
}

// Date formats t as the API's timestamp: RFC 3339 in UTC with milliseconds.
func Date(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z07:00") }

// PathOf appends each name to the base path (the first argument) as a percent-encoded path segment.
func PathOf(above string, names ...string) string {
	for _, n := range names {
		// Escape dots too, because a name may be "..".
		above += "/" + strings.ReplaceAll(url.PathEscape(n), ".", "%2E")
	}
	return above
}

// CodePartialBackup is the Failure.Code returned when a backup is requested from a node that stores
// only part of the cluster's data.
const CodePartialBackup = "partial"

// UnconfirmedHeader is the response header that names the cluster nodes that did not confirm a
// successful change, separated by a comma and a space. It is absent if all nodes confirmed.
const UnconfirmedHeader = "Millrace-Unconfirmed-Nodes"

// Failure is the error response of the API.
type Failure struct {
	Message string   `json:"error" doc:"Human-readable error message."`
	Code    string   `json:"code,omitempty" doc:"Machine-readable error code, such as not_found."`
	Done    any      `json:"done,omitempty" doc:"Work completed before the error, for requests that can partially succeed."`
	Missing []string `json:"missing,omitempty" doc:"Cluster nodes that did not respond. A resource that was not found may be on one of them."`
	Status  int      `json:"-"` // of the HTTP response; only set on the node
}

func (f *Failure) Error() string { return f.Message }

// GetStatus implements huma.StatusError.
func (f *Failure) GetStatus() int { return f.Status }

// NodeParam holds the query parameter that restricts a request to one node.
type NodeParam struct {
	Node string `query:"node" doc:"Limit the request to this node. By default, the request covers all nodes of a cluster."`
}
