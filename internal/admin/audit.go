package admin

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/logging"
)

// Deed is an entry of the audit log: a request that changed something, or tried to.
type Deed struct {
	Time    string `json:"time" format:"date-time"`
	Who     string `json:"who" doc:"A user, the name of a setting with a token, or local: the node's own user, or root, on its machine."`
	Role    string `json:"role"`
	Address string `json:"address"`
	Method  string `json:"method"`
	Path    string `json:"path"`
	Status  int    `json:"status" doc:"400 and more: it was refused."`
}

// auditLog keeps the latest entries of the audit log in memory. The log of the node has them for
// good.
type auditLog struct {
	mu    sync.Mutex
	deeds fairShareList[Deed] // guarded by mu
}

// longestName is how much is kept of what somebody says to be called.
const longestName = 100

// record writes down who has changed something, or tried to.
func (a *api) record(c *caller, status int) {
	if status == 0 {
		status = http.StatusOK // of a stream
	}
	who := logging.Masked(c.name)
	if who == "" {
		who = c.by
	}
	if len(who) > longestName {
		who = strings.ToValidUTF8(who[:longestName], "") + "..."
	}
	a.Log.Info("admin request", append([]any{
		"request", c.method + " " + c.path, "status", status, "who", who, "role", c.role.String(), "by", c.by, "remote", c.remote,
	}, c.notes...)...)
	l := &a.audit
	l.mu.Lock()
	defer l.mu.Unlock()
	l.deeds.add(c.role, c.host(), Deed{Date(time.Now()), who, c.role.String(), c.remote, c.method, c.path, status})
}

func (a *api) deeds(_ context.Context, in *struct {
	After int `query:"after" minimum:"0" doc:"Where to go on: next of the page before."`
	LimitParam
}) (page Page[Deed], err error) {
	l := &a.audit
	l.mu.Lock()
	defer l.mu.Unlock()
	page.Items = []Deed{}
	for _, e := range slices.Backward(l.deeds.list) {
		switch {
		case in.After > 0 && e.number >= in.After:
		case len(page.Items) == in.Limit:
			return page, nil
		default:
			page.Items = append(page.Items, e.what)
			page.Next = strconv.Itoa(e.number)
		}
	}
	page.Next = ""
	return page, nil
}
