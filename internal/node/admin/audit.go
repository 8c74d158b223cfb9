package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/platform/logging"
)

// maxAuditNameLen is the length, in bytes, to which caller names are truncated in the audit log.
const maxAuditNameLen = 100

// recordAudit logs a request that made or attempted a change, and adds it to the audit log.
func (a *api) recordAudit(c *caller, status int) {
	if status == 0 {
		status = http.StatusOK // streaming responses do not set a status
	}
	summarize := func(skipped int) {
		summary := *c
		summary.auditFields = []any{"further_requests", skipped}
		a.addAuditEntry(&summary, status)
	}
	if !c.isPublish || !a.audit.SkipRepeat(strconv.Itoa(status)+c.path+" "+c.name, summarize) {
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
		a.Timeline.add(adminapi.TimelineEvent{Kind: adminEvent, Subject: who, Text: strings.TrimSpace(c.method + " " + strings.TrimPrefix(c.path, prefix) + " " + details)})
	}
	a.audit.Add(c.role, c.auditClass()+c.host(), adminapi.Deed{Time: adminapi.Date(time.Now()), Who: who, Role: c.roleName(), Address: c.remote, Method: c.method, Path: c.path, Details: details, Status: status, Node: a.clusterNodeName()})
}

// auditClass groups the requests that can be frequent, so that they displace only each other. It
// returns "" for an action of an operator.
func (c *caller) auditClass() string {
	switch {
	case c.role == adminauth.Anyone:
		return "failed logins"
	case c.isPublish:
		return "publishes " + string(c.anyTenant())
	case c.provisioner != nil:
		return "provisioning " + string(c.tenant)
	case c.tenant != "" || c.role == adminauth.Viewer:
		return "tenant " + string(c.tenant)
	}
	return ""
}

// auditContext selects the rate limit for the request's log line.
func (c *caller) auditContext() context.Context {
	return logging.WithRateClass(context.Background(), cmp.Or(c.auditClass(), logging.Unlimited))
}

// handleAuditRPC returns this node's audit log entries to a peer.
func (h *PeerRPCHandlers) handleAuditRPC(ctx context.Context, q *adminauth.AuditQuery) (*[]adminauth.SortedDeed, error) {
	if h.server == nil {
		return new([]adminauth.SortedDeed), nil
	}
	return h.server.audit.List(ctx, q)
}

func (a *api) listAudit(ctx context.Context, in *struct {
	Paging
	adminapi.NodeParam
}) (page adminapi.Page[adminapi.Deed], err error) {
	responses, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Audit", node: in.Node}, &adminauth.AuditQuery{Before: in.After, Limit: in.Limit + 1}, a.audit.List)
	var all []adminauth.SortedDeed
	for _, r := range responses {
		all = append(all, *r.value...)
	}
	adminauth.SortNewestFirst(all)
	if len(all) > in.Limit {
		all, page.Next = all[:in.Limit], all[in.Limit-1].Key
	}
	page.Items, page.Missing = make([]adminapi.Deed, len(all)), missing
	for i := range all {
		page.Items[i] = all[i].Deed
	}
	return page, err
}
