package admin

import (
	"context"
	"net/http"
)

// AccessInfo holds the paths of the files that configure authentication and authorization.
type AccessInfo struct {
	// Users is the path of the password file, which may not exist yet. It is empty if none is
	// configured.
	Users string `json:"users"`
	// Rules is the path of the ACL file. It is empty if none is configured.
	Rules string `json:"rules"`
}

// Reloaded is the response to a reload request.
type Reloaded struct {
	Status string `json:"status" enum:"reloaded"`
}

func (a *api) registerNodeEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "me", role: Viewer, summary: "Get the caller's name and role"}, a.me)
	registerJSON(a, endpoint{request: "POST " + prefix + "reload", role: Operator, summary: "Reload settings, users and certificates (same as SIGHUP)"}, a.reload)
	registerJSON(a, endpoint{request: "GET " + prefix + "access", role: Viewer, summary: "Get the paths of the password file and the ACL file"}, a.access)
	registerStream(a, endpoint{request: "POST " + prefix + "backup", role: Admin, summary: "Create a backup of the node and stream it", timeout: noTimeout}, "application/zstd", a.backup)
}

// access returns the paths of the password and ACL files, for local tools that read or edit them.
func (a *api) access(context.Context, *struct{}) (AccessInfo, error) { return a.Access(), nil }

// reload reloads the node's files. It responds when they have been applied, or with status 422 if
// the reload fails.
func (a *api) reload(context.Context, *struct{}) (out Reloaded, err error) {
	if err := a.Reload(); err != nil {
		return out, &Failure{Message: err.Error(), Code: "invalid", status: http.StatusUnprocessableEntity}
	}
	return Reloaded{"reloaded"}, nil
}
