package admin

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

func (a *api) registerNodeEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "me", role: adminauth.Viewer, summary: "Get the caller's name and role"}, a.me)
	registerJSON(a, endpoint{request: "POST " + prefix + "reload", noBarrier: true, role: adminauth.Operator, summary: "Reload settings, users and certificates (same as SIGHUP)", timeout: 2 * reloadTimeout}, a.reload)
	a.registerConfigEndpoints()
	a.registerSharedGroupEndpoints()
	registerJSON(a, endpoint{request: "GET " + prefix + "access", role: adminauth.Viewer, summary: "Get the names of the password file and the ACL file"}, a.access)
	registerJSON(a, endpoint{request: "POST " + prefix + "access/invalidate", role: adminauth.Operator, summary: "Discard cached answers of HTTP services and PostgreSQL on all nodes, and recheck the connected clients", timeout: 2 * reloadTimeout}, a.invalidate)
	registerStream(a, endpoint{request: "POST " + prefix + "backup", noBarrier: true, role: adminauth.Admin, summary: "Create a backup of the node and stream it", timeout: noTimeout}, "application/zstd", a.backup)
}

func (a *api) access(context.Context, *struct{}) (adminapi.AccessInfo, error) {
	files := a.Config.Read().Files
	return adminapi.AccessInfo{Users: files[configuration.UsersKey].Name, Rules: files[configuration.RulesKey].Name, External: a.Users.HasAuthorizationSources()}, nil
}

// reloadTimeout is how long a node may take to reload.
const reloadTimeout = 30 * time.Second

type reloadRequest struct{ IgnoresEdits bool }

func (nc *NodeComponents) localReload(_ context.Context, q *reloadRequest) (*adminapi.ReloadReport, error) {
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
}) (out adminapi.Reloaded, err error) {
	call := peerCall{method: "Reload", node: in.Node, timeout: reloadTimeout}
	if !in.All {
		call.node = cmp.Or(in.Node, a.Name)
	}
	all, missing, err := callNodes(ctx, &a.NodeComponents, call, &reloadRequest{in.IgnoreEdits}, a.localReload)
	if err != nil {
		return out, err
	}
	out = adminapi.Reloaded{Status: "reloaded", Missing: missing}
	failed := len(missing) > 0
	for _, r := range all {
		if r.value.Error != "" && !in.All {
			return out, &adminapi.Failure{Message: r.value.Error, Code: "invalid", Status: http.StatusUnprocessableEntity}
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
	adminapi.NodeParam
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

func (a *api) invalidate(ctx context.Context, in *Invalidation) (out adminapi.Invalidated, err error) {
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
