package admin

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/logging"
)

// Deed is an audit log entry. It records a request that made or attempted a change.
type Deed struct {
	Time    string `json:"time" format:"date-time"`
	Who     string `json:"who" doc:"Identity of the caller. After a login, it is the user name. For a configured token, it is the name of the setting, such as admin.token. The value 'local' means a request without a token from the node's own machine."`
	Role    string `json:"role"`
	Address string `json:"address"`
	Method  string `json:"method"`
	Path    string `json:"path"`
	Status  int    `json:"status" doc:"HTTP status of the response. 400 or higher means that the request failed."`
}

// auditLog keeps the most recent audit entries in memory. Every entry is also written to the node's
// log, which is the permanent record.
type auditLog struct {
	mu      sync.Mutex
	entries fairShareList[Deed] // guarded by mu
}

// maxAuditNameLen is the length, in bytes, to which caller names are truncated in the audit log.
const maxAuditNameLen = 100

// recordAudit logs a request that made or attempted a change, and adds it to the audit log.
func (a *api) recordAudit(c *caller, status int) {
	if status == 0 {
		status = http.StatusOK // streaming responses do not set a status
	}
	who := logging.Masked(c.name)
	if who == "" {
		who = c.authMethod
	}
	if len(who) > maxAuditNameLen {
		who = strings.ToValidUTF8(who[:maxAuditNameLen], "") + "..."
	}
	a.Log.Info("admin request", append([]any{
		"request", c.method + " " + c.path, "status", status, "who", who, "role", c.role.String(), "by", c.authMethod, "remote", c.remote,
	}, c.auditFields...)...)
	l := &a.audit
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries.add(c.role, c.host(), Deed{Date(time.Now()), who, c.role.String(), c.remote, c.method, c.path, status})
}

func (a *api) listAudit(_ context.Context, in *struct {
	After int `query:"after" minimum:"0" doc:"Pagination cursor: the value of 'next' in the previous page."`
	LimitParam
}) (page Page[Deed], err error) {
	l := &a.audit
	l.mu.Lock()
	defer l.mu.Unlock()
	page.Items = []Deed{}
	for _, e := range slices.Backward(l.entries.list) {
		switch {
		case in.After > 0 && e.number >= in.After:
		case len(page.Items) == in.Limit:
			return page, nil
		default:
			page.Items = append(page.Items, e.value)
			page.Next = strconv.Itoa(e.number)
		}
	}
	page.Next = ""
	return page, nil
}
