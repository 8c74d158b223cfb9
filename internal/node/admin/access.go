package admin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// AccessInfo describes the sources of users and permissions.
type AccessInfo struct {
	Users    string `json:"users" doc:"Name of the password file, or empty. Users can also be created through the API."`
	Rules    string `json:"rules" doc:"Name of the ACL file, or empty if there are no rules."`
	External bool   `json:"external,omitempty" doc:"Whether an HTTP service or PostgreSQL also authorizes clients."`
}

// ReloadReport describes the result of a reload on one node.
type ReloadReport struct {
	Node            string            `json:"node"`
	Applied         []string          `json:"applied,omitempty" doc:"Changed settings that are now in effect."`
	RestartRequired []string          `json:"restart_required,omitempty" doc:"Changed settings that keep their old value until the node restarts."`
	Unapplied       []string          `json:"unapplied,omitempty" doc:"Cluster settings that were edited in the node's own configuration, and are not in effect. A reload in a cluster does not apply them."`
	Invalid         string            `json:"invalid,omitempty" doc:"Errors in those settings."`
	Unavailable     map[string]string `json:"unavailable,omitempty" doc:"Features that lack a secret or file on this node, each with the error."`
	Certificates    []string          `json:"certificates,omitempty" doc:"Listeners whose certificates were reloaded."`
	KeptConnections int               `json:"kept_connections,omitempty" doc:"Number of connections that stay open, although the password file has a new password for their user."`
	Error           string            `json:"error,omitempty" doc:"Reason why the reload failed on this node."`
}

// UnavailableError returns the errors of r.Unavailable, or nil.
func (r *ReloadReport) UnavailableError() error {
	var errs []error
	for _, feature := range slices.Sorted(maps.Keys(r.Unavailable)) {
		errs = append(errs, errors.New(r.Unavailable[feature]))
	}
	return errors.Join(errs...)
}

// Reloaded is the response to a reload request.
type Reloaded struct {
	Status  string         `json:"status" enum:"reloaded,restart_required,unapplied,incomplete" doc:"Result of the reload. 'restart_required': some changed settings take effect only after a restart. 'unapplied': a file has cluster settings that need 'millrace config apply'. 'incomplete': a node failed to reload, lacks a secret or file, or did not respond."`
	Nodes   []ReloadReport `json:"nodes"`
	Missing []string       `json:"missing,omitempty" doc:"Cluster nodes that did not respond. They may not have reloaded."`
}

func (a *api) registerNodeEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "me", role: Viewer, summary: "Get the caller's name and role"}, a.me)
	registerJSON(a, endpoint{request: "POST " + prefix + "reload", noBarrier: true, role: Operator, summary: "Reload settings, users and certificates (same as SIGHUP)", timeout: 2 * reloadTimeout}, a.reload)
	a.registerConfigEndpoints()
	a.registerSharedGroupEndpoints()
	registerJSON(a, endpoint{request: "GET " + prefix + "access", role: Viewer, summary: "Get the names of the password file and the ACL file"}, a.access)
	registerJSON(a, endpoint{request: "POST " + prefix + "access/invalidate", role: Operator, summary: "Discard cached answers of HTTP services and PostgreSQL on all nodes, and recheck the connected clients", timeout: 2 * reloadTimeout}, a.invalidate)
	registerStream(a, endpoint{request: "POST " + prefix + "backup", noBarrier: true, role: Admin, summary: "Create a backup of the node and stream it", timeout: noTimeout}, "application/zstd", a.backup)
}

func (a *api) access(context.Context, *struct{}) (AccessInfo, error) {
	files := a.Config.Read().Files
	return AccessInfo{files[configuration.UsersKey].Name, files[configuration.RulesKey].Name, a.Users.HasAuthorizationSources()}, nil
}

// reloadTimeout is how long a node may take to reload.
const reloadTimeout = 30 * time.Second

type reloadRequest struct{ IgnoresEdits bool }

func (nc *NodeComponents) localReload(_ context.Context, q *reloadRequest) (*ReloadReport, error) {
	report, err := nc.ReloadNode(q.IgnoresEdits)
	report.Node = nc.Name
	if err != nil {
		report.Error = secrets.Mask(err.Error())
	}
	return &report, nil
}

// reload makes nodes reload their files. It responds with status 422 if the request addressed only
// one node and the reload failed there.
func (a *api) reload(ctx context.Context, in *struct {
	Node        string `query:"node" doc:"Node to reload. The default is the node that receives the request."`
	All         bool   `query:"all" doc:"Whether to reload all nodes of a cluster. Each reads its own files."`
	IgnoreEdits bool   `query:"ignore_edits" doc:"Whether to stop reporting the current edits of cluster settings in the node's own configuration, without applying them."`
}) (out Reloaded, err error) {
	call := peerCall{method: "Reload", node: in.Node, timeout: reloadTimeout}
	if !in.All {
		call.node = cmp.Or(in.Node, a.Name)
	}
	all, missing, err := callNodes(ctx, &a.NodeComponents, call, &reloadRequest{in.IgnoreEdits}, a.localReload)
	if err != nil {
		return out, err
	}
	out = Reloaded{Status: "reloaded", Missing: missing}
	failed := len(missing) > 0
	for _, r := range all {
		if r.value.Error != "" && !in.All {
			return out, &Failure{Message: r.value.Error, Code: "invalid", status: http.StatusUnprocessableEntity}
		}
		out.Nodes = append(out.Nodes, *r.value)
		failed = failed || r.value.Error != "" || len(r.value.Unavailable) > 0
		if len(r.value.Unapplied) > 0 {
			out.Status = "unapplied"
		} else if len(r.value.RestartRequired) > 0 && out.Status == "reloaded" {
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
