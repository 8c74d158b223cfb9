package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/logging"
)

// Deed is an audit log entry. It records a request that made or attempted a change.
type Deed struct {
	Time    string `json:"time" format:"date-time"`
	Who     string `json:"who" doc:"Identity of the caller: the name of a logged-in user, 'key NAME' for an API key, or the name of the setting that holds the token, such as admin.token. The value 'local' means that the request came from the node's own machine and had no token."`
	Role    string `json:"role"`
	Address string `json:"address"`
	Method  string `json:"method"`
	Path    string `json:"path"`
	Details string `json:"details,omitempty" doc:"What the request changed, if its path does not say, as KEY=VALUE pairs."`
	Status  int    `json:"status" doc:"HTTP status of the response. 400 or higher means that the request failed."`
	Node    string `json:"node,omitempty" doc:"Node that received the request. Only set in a cluster."`
}

// auditLog keeps the most recent audit entries in memory. Every entry is also written to the node's
// log, which is the permanent record.
type auditLog struct {
	mu      sync.Mutex
	entries fairShareList[Deed] // guarded by mu
	// repeats counts the publishes that have followed an entry; see skipRepeat. It is guarded by
	// mu.
	repeats map[publishKind]int
}

// publishKind identifies the publishes that share an audit entry.
type publishKind struct {
	who, path string
	status    int
}

const auditRepeatInterval = time.Minute

// skipRepeat reports whether a publish needs no entry, because it is like one of the last minute.
// When that minute is over, a single entry gives the number of skipped requests.
func (a *api) skipRepeat(c *caller, status int) bool {
	l, kind := a.audit, publishKind{c.name, c.path, status}
	l.mu.Lock()
	defer l.mu.Unlock()
	if n, isRepeat := l.repeats[kind]; isRepeat {
		l.repeats[kind] = n + 1
		return true
	}
	if l.repeats == nil {
		l.repeats = map[publishKind]int{}
	}
	l.repeats[kind] = 0
	summary := *c
	time.AfterFunc(auditRepeatInterval, func() { // fires once
		l.mu.Lock()
		n := l.repeats[kind]
		delete(l.repeats, kind)
		l.mu.Unlock()
		if summary.auditFields = []any{"further_requests", n}; n > 0 {
			a.addAuditEntry(&summary, status)
		}
	})
	return false
}

// maxAuditNameLen is the length, in bytes, to which caller names are truncated in the audit log.
const maxAuditNameLen = 100

// recordAudit logs a request that made or attempted a change, and adds it to the audit log.
func (a *api) recordAudit(c *caller, status int) {
	if status == 0 {
		status = http.StatusOK // streaming responses do not set a status
	}
	if !c.isPublish || !a.skipRepeat(c, status) {
		a.addAuditEntry(c, status)
	}
}

func (a *api) addAuditEntry(c *caller, status int) {
	who := truncate(c.displayName(), maxAuditNameLen)
	a.Log.InfoContext(c.auditContext(), "admin request", append([]any{
		"request", c.method + " " + c.path, "status", status, "who", who, "role", c.roleName(), "by", c.authMethod, "remote", c.remote,
	}, c.auditFields...)...)
	var pairs []string
	for field := range slices.Chunk(c.auditFields, 2) {
		pairs = append(pairs, fmt.Sprintf("%v=%v", field[0], field[1]))
	}
	details := truncate(strings.Join(pairs, " "), maxEventText)
	if c.changesState && status < http.StatusBadRequest && c.auditClass() == "" {
		a.Timeline.add(TimelineEvent{Kind: adminEvent, Subject: who, Text: strings.TrimSpace(c.method + " " + strings.TrimPrefix(c.path, prefix) + " " + details)})
	}
	l := a.audit
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries.add(c.role, c.auditClass()+c.host(), Deed{Date(time.Now()), who, c.roleName(), c.remote, c.method, c.path, details, status, a.clusterNodeName()})
}

// auditClass groups the requests that can be frequent, so that they displace only each other. It
// returns "" for an action of an operator.
func (c *caller) auditClass() string {
	switch {
	case c.role == Anyone:
		return "failed logins"
	case c.isPublish:
		return "publishes " + string(c.anyTenant())
	case c.provisioner != nil:
		return "provisioning " + string(c.tenant)
	case c.tenant != "" || c.role == Viewer:
		return "tenant " + string(c.tenant)
	}
	return ""
}

// auditContext selects the rate limit for the request's log line.
func (c *caller) auditContext() context.Context {
	return logging.WithRateClass(context.Background(), cmp.Or(c.auditClass(), logging.Unlimited))
}

// sortedDeed is an audit log entry with the key that orders it among the entries of all nodes.
type sortedDeed struct {
	Key string
	Deed
}

// auditQuery requests the newest audit log entries. If Before is set, it selects only entries whose
// keys sort before that value.
type auditQuery struct {
	Before string
	Limit  int
}

// list returns the entries that q selects, newest first.
func (l *auditLog) list(_ context.Context, q *auditQuery) (*[]sortedDeed, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []sortedDeed
	for _, e := range l.entries.list {
		if key := fmt.Sprintf("%s_%010d_%s", e.value.Time, e.number, e.value.Node); q.Before == "" || key < q.Before {
			all = append(all, sortedDeed{key, e.value})
		}
	}
	sortNewestFirst(all)
	return new(all[:min(len(all), q.Limit)]), nil
}

func sortNewestFirst(all []sortedDeed) {
	slices.SortFunc(all, func(a, b sortedDeed) int { return strings.Compare(b.Key, a.Key) })
}

// handleAuditRPC returns this node's audit log entries to a peer.
func (h *PeerRPCHandlers) handleAuditRPC(ctx context.Context, q *auditQuery) (*[]sortedDeed, error) {
	if h.server == nil {
		return new([]sortedDeed), nil
	}
	return h.server.audit.list(ctx, q)
}

func (a *api) listAudit(ctx context.Context, in *struct {
	Paging
	NodeParam
}) (page Page[Deed], err error) {
	responses, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Audit", node: in.Node}, &auditQuery{in.After, in.Limit + 1}, a.audit.list)
	var all []sortedDeed
	for _, r := range responses {
		all = append(all, *r.value...)
	}
	sortNewestFirst(all)
	if len(all) > in.Limit {
		all, page.Next = all[:in.Limit], all[in.Limit-1].Key
	}
	page.Items, page.Missing = make([]Deed, len(all)), missing
	for i := range all {
		page.Items[i] = all[i].Deed
	}
	return page, err
}
