package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// Invalid returns a Failure with status 400 Bad Request.
func Invalid(format string, args ...any) error {
	return &adminapi.Failure{Message: fmt.Sprintf(format, args...), Code: "invalid", Status: http.StatusBadRequest}
}

// Conflict returns a Failure with status 409 Conflict, for a request that the current state does
// not allow.
func Conflict(err error) error {
	return &adminapi.Failure{Message: err.Error(), Code: "conflict", Status: http.StatusConflict}
}

// forbidden returns a Failure with status 403 Forbidden.
func forbidden(format string, args ...any) error {
	return &adminapi.Failure{Message: fmt.Sprintf(format, args...), Code: "role", Status: http.StatusForbidden}
}

// NotFound returns a Failure with status 404 Not Found.
func NotFound(format string, args ...any) error {
	return &adminapi.Failure{Message: fmt.Sprintf(format, args...), Code: "not_found", Status: http.StatusNotFound}
}

// The huma error constructor is a process-wide variable, so it is set once here.
func init() { huma.NewError = newValidationError }

// newValidationError converts an error from huma's request parsing and validation to a Failure.
func newValidationError(status int, message string, details ...error) huma.StatusError {
	f := &adminapi.Failure{Message: message, Code: "invalid", Status: status}
	switch status {
	case http.StatusUnprocessableEntity:
		f.Status = http.StatusBadRequest
	case http.StatusRequestEntityTooLarge:
		f.Code = "too_large"
	}
	var all []string
	for _, err := range details {
		d, ok := err.(*huma.ErrorDetail)
		if !ok {
			all = append(all, err.Error())
			continue
		}
		if name, ok := strings.CutPrefix(d.Location, "query."); ok {
			d.Message = "parameter " + name + ": " + d.Message
		} else if name, ok := strings.CutPrefix(d.Location, "path."); ok {
			d.Message = name + ": " + d.Message
		}
		all = append(all, d.Message)
	}
	if len(all) > 0 {
		f.Message = strings.Join(all, "; ")
	}
	return f
}

// errorStatuses maps errors from the node's components to HTTP statuses and error codes.
var errorStatuses = []struct {
	err    error
	status int
	code   string
}{
	{catalog.ErrNotFound, http.StatusNotFound, "not_found"},
	{queues.ErrNoSource, http.StatusNotFound, "not_found"},
	{queues.ErrNotWaiting, http.StatusNotFound, "not_found"},
	{queues.ErrNoDeadLetter, http.StatusNotFound, "not_found"},
	{partition.ErrNoGroup, http.StatusNotFound, "not_found"},
	{catalog.ErrName, http.StatusBadRequest, "invalid"},
	{queues.ErrNotDeadLetterQueue, http.StatusBadRequest, "invalid"},
	{catalog.ErrReplicas, http.StatusBadRequest, "invalid"},
	{replicas.ErrInvalidPosition, http.StatusBadRequest, "invalid"},
	{catalog.ErrExists, http.StatusConflict, "exists"},
	{catalog.ErrDeclared, http.StatusConflict, "read_only"},
	{catalog.ErrPartitions, http.StatusConflict, "conflict"},
	{feature.ErrNotEnabled, http.StatusConflict, "conflict"},
	{queues.ErrHasSubscribers, http.StatusConflict, "conflict"},
	{queues.ErrRedriving, http.StatusConflict, "conflict"},
	{partition.ErrGroupInUse, http.StatusConflict, "conflict"},
	{catalog.ErrNoNode, http.StatusNotFound, "not_found"},
	{historyservice.ErrOff, http.StatusConflict, "conflict"},
	{historyservice.ErrTooMany, http.StatusConflict, "conflict"},
	{connector.ErrNotFound, http.StatusNotFound, "not_found"},
	{connector.ErrNoOutboundRoutes, http.StatusConflict, "conflict"},
	{replicas.ErrNoCluster, http.StatusNotFound, "not_found"},
	{catalog.ErrNoPartition, http.StatusNotFound, "not_found"},
	{catalog.ErrNoReplica, http.StatusConflict, "conflict"},
	{catalog.ErrDrained, http.StatusConflict, "conflict"},
	{catalog.ErrLastNode, http.StatusConflict, "conflict"},
	{replicas.ErrNodeInUse, http.StatusConflict, "conflict"},
	{replicas.ErrCannotRepair, http.StatusConflict, "conflict"},
	{catalog.ErrTooMany, http.StatusConflict, "quota"},
	{partition.ErrFull, http.StatusConflict, "full"},
	{partition.ErrTooLarge, http.StatusRequestEntityTooLarge, "too_large"},
	{replog.ErrTooLarge, http.StatusRequestEntityTooLarge, "too_large"},
	{replog.ErrFull, http.StatusServiceUnavailable, "disk_full"},
	{replog.ErrBusy, http.StatusServiceUnavailable, "unavailable"},
	{replog.ErrTooFewInSync, http.StatusServiceUnavailable, "unavailable"},
	{replog.ErrNotLeader, http.StatusServiceUnavailable, "unavailable"},
	{replog.ErrStopped, http.StatusServiceUnavailable, "unavailable"},
	{queues.ErrStopped, http.StatusServiceUnavailable, "unavailable"},
	{errNodeUnreachable, http.StatusServiceUnavailable, "unavailable"},
	{replog.ErrUnknown, http.StatusServiceUnavailable, "unknown"},
	{context.DeadlineExceeded, http.StatusServiceUnavailable, "unknown"},
}

// toFailure converts err to an error response. Unexpected errors are logged and reported as status
// 500 without details.
func (a *api) toFailure(ctx context.Context, err error) *adminapi.Failure {
	if f, ok := errors.AsType[*adminapi.Failure](err); ok {
		return f
	}
	if large, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return &adminapi.Failure{Message: fmt.Sprintf("request body exceeds %d bytes", large.Limit), Code: "too_large", Status: http.StatusRequestEntityTooLarge}
	}
	for _, f := range errorStatuses {
		if !errors.Is(err, f.err) {
			continue
		}
		text := err.Error()
		if f.err == context.DeadlineExceeded {
			text = "the request timed out; it may or may not have taken effect"
		}
		return &adminapi.Failure{Message: stripPackagePrefixes(text), Code: f.code, Status: f.status}
	}
	c := callerFromContext(ctx)
	a.Log.Error("admin request failed", "method", c.method, "path", c.path, "error", err)
	return &adminapi.Failure{Message: "internal error; see the node's log for details", Code: "internal", Status: http.StatusInternalServerError}
}

// stripPackagePrefixes removes internal package prefixes from an error message.
func stripPackagePrefixes(text string) string {
	return packagePrefix.ReplaceAllString(text, "$1")
}

// packagePrefix matches a package name at the start of an error, which another one may wrap.
var packagePrefix = regexp.MustCompile(`(^|: )(?:(?:queue|replog): )+`)

// writeFailure sends the failure as the HTTP response.
func writeFailure(w http.ResponseWriter, f *adminapi.Failure) {
	f = new(*f)
	f.Message = secrets.Mask(f.Message)
	setJSONHeaders(w)
	if f.Status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="millrace"`)
	}
	w.WriteHeader(f.Status)
	_ = json.NewEncoder(w).Encode(f) // the client may have disconnected
}
