package admin

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// AccessInfo holds the paths of the files that configure authentication and authorization.
type AccessInfo struct {
	// Users is the path of the password file, which may not exist yet. It is empty if none is
	// configured.
	Users string `json:"users"`
	// Rules is the path of the ACL file. It is empty if none is configured.
	Rules    string `json:"rules"`
	Large    bool   `json:"large,omitempty" doc:"Whether the password file is so large that tools should use the API instead of the file."`
	External bool   `json:"external,omitempty" doc:"Whether an HTTP service or PostgreSQL also authorizes clients."`
}

// ReloadReport describes the result of a reload on one node.
type ReloadReport struct {
	Node            string   `json:"node"`
	Applied         []string `json:"applied,omitempty" doc:"Changed settings that are now in effect."`
	RestartRequired []string `json:"restart_required,omitempty" doc:"Changed settings that keep their old value until the node restarts."`
	Certificates    []string `json:"certificates,omitempty" doc:"Listeners whose certificates were reloaded."`
	Error           string   `json:"error,omitempty" doc:"Reason why the reload failed on this node."`
}

// Reloaded is the response to a reload request.
type Reloaded struct {
	Status  string         `json:"status" enum:"reloaded,restart_required,incomplete" doc:"Result of the reload. 'restart_required': some changed settings take effect only after a restart. 'incomplete': a node failed to reload or did not respond."`
	Nodes   []ReloadReport `json:"nodes"`
	Missing []string       `json:"missing,omitempty" doc:"Cluster nodes that did not respond. They may not have reloaded."`
}

func (a *api) registerNodeEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "me", role: Viewer, summary: "Get the caller's name and role"}, a.me)
	registerJSON(a, endpoint{request: "POST " + prefix + "reload", role: Operator, summary: "Reload settings, users and certificates (same as SIGHUP)", timeout: 2 * reloadTimeout}, a.reload)
	registerJSON(a, endpoint{request: "GET " + prefix + "config", role: Admin, summary: "List the settings in effect on each node, with secrets masked"}, a.listSettings)
	registerJSON(a, endpoint{request: "GET " + prefix + "access", role: Viewer, summary: "Get the paths of the password file and the ACL file"}, a.access)
	registerJSON(a, endpoint{request: "POST " + prefix + "access/invalidate", role: Operator, summary: "Discard cached answers of HTTP services and PostgreSQL on all nodes, and recheck the connected clients", timeout: 2 * reloadTimeout}, a.invalidate)
	registerStream(a, endpoint{request: "POST " + prefix + "backup", noBarrier: true, role: Admin, summary: "Create a backup of the node and stream it", timeout: noTimeout}, "application/zstd", a.backup)
}

// access returns the paths of the password and ACL files, for local tools that read or edit them.
func (a *api) access(context.Context, *struct{}) (AccessInfo, error) { return a.Access(), nil }

// reloadTimeout is how long a node may take to reload.
const reloadTimeout = 30 * time.Second

// reloadRPCResponse is one node's result of a reload.
type reloadRPCResponse struct {
	ReloadReport
	CatalogIndex uint64 // covers the changes that the reload has replicated; 0 on a standalone node
}

func (nc *NodeComponents) localReload(context.Context, *struct{}) (*reloadRPCResponse, error) {
	report, err := nc.ReloadNode()
	response := &reloadRPCResponse{ReloadReport: report}
	response.Node = nc.Name
	if err != nil {
		response.Error = err.Error()
	}
	if nc.Member != nil {
		response.CatalogIndex = nc.Replicas.CommittedIndex()
	}
	return response, nil
}

// reload makes nodes reload their files. It responds with status 422 if the request addressed only
// one node and the reload failed there.
func (a *api) reload(ctx context.Context, in *struct {
	Node string `query:"node" doc:"Node to reload. The default is the node that receives the request."`
	All  bool   `query:"all" doc:"Whether to reload all nodes of a cluster. Each reads its own files."`
}) (out Reloaded, err error) {
	call := peerCall{method: "Reload", node: in.Node, timeout: reloadTimeout}
	if !in.All {
		call.node = cmp.Or(in.Node, a.Name)
	}
	all, missing, err := callNodes(ctx, &a.NodeComponents, call, &struct{}{}, a.localReload)
	if err != nil {
		return out, err
	}
	out = Reloaded{Status: "reloaded", Missing: missing}
	failed := len(missing) > 0
	for _, r := range all {
		if r.value.Error != "" && !in.All {
			return out, &Failure{Message: r.value.Error, Code: "invalid", status: http.StatusUnprocessableEntity}
		}
		if a.Member != nil {
			a.Replicas.NoteCommitted(r.value.CatalogIndex)
		}
		out.Nodes = append(out.Nodes, r.value.ReloadReport)
		failed = failed || r.value.Error != ""
		if len(r.value.RestartRequired) > 0 {
			out.Status = "restart_required"
		}
	}
	if failed {
		out.Status = "incomplete"
	}
	return out, nil
}

// Invalidation selects the cached answers to discard.
type Invalidation struct {
	User string `query:"user" doc:"Only the answers for this user. By default, all answers are discarded."`
	NodeParam
}

// Invalidated is the response to an Invalidation.
type Invalidated struct {
	Nodes   []string `json:"nodes" doc:"Nodes that have discarded the answers."`
	Pending []string `json:"pending,omitempty" doc:"Nodes that are still rechecking clients."`
	Missing []string `json:"missing,omitempty" doc:"Cluster nodes that did not respond. They discard all answers when they catch up."`
}

const recheckWait = 10 * time.Second

// localInvalidate reports whether it has rechecked all affected clients within recheckWait.
func (nc *NodeComponents) localInvalidate(ctx context.Context, in *Invalidation) (done *bool, err error) {
	nc.Users.Invalidate(in.User)
	if in.User == "" {
		nc.Broker.Access.RecheckRights()
	} else {
		nc.Broker.Access.RecheckUsers(map[string]bool{access.FoldName(in.User): true})
	}
	ctx, cancel := context.WithTimeout(ctx, recheckWait)
	defer cancel()
	for nc.Users.IsRepeatingLogins() || nc.Broker.Access.PendingReviews() > 0 {
		if !clock.Sleep(ctx, 5*time.Millisecond) {
			return new(false), nil
		}
	}
	return new(true), nil
}

func (a *api) invalidate(ctx context.Context, in *Invalidation) (out Invalidated, err error) {
	callerFromContext(ctx).addAuditField("user", in.User)
	all, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Invalidate", node: in.Node, timeout: 2 * recheckWait}, in, a.localInvalidate)
	for _, r := range all {
		out.Nodes = append(out.Nodes, r.node)
		if !*r.value {
			out.Pending = append(out.Pending, r.node)
			noteUnconfirmed(ctx, r.node)
		}
	}
	out.Missing = missing
	if err == nil && len(missing) > 0 {
		err = a.recordMissed(ctx, invalidationsDocument, missing...)
	}
	return out, err
}
