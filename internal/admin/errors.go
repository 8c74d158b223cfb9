package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/history/replicated"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Failure is the answer to a request that failed.
type Failure struct {
	Message string `json:"error" doc:"What went wrong, for people."`
	Code    string `json:"code,omitempty" doc:"The same for programs, such as not_found."`
	Done    any    `json:"done,omitempty" doc:"What had been done before, of a request that can be done in part."`
	status  int
}

func (f *Failure) Error() string { return f.Message }

// GetStatus implements huma.StatusError.
func (f *Failure) GetStatus() int { return f.status }

// Invalid is the answer to a request that says something wrong.
func Invalid(format string, args ...any) error {
	return &Failure{Message: fmt.Sprintf(format, args...), Code: "invalid", status: http.StatusBadRequest}
}

// Conflict is the answer to a request that came at the wrong moment.
func Conflict(err error) error {
	return &Failure{Message: err.Error(), Code: "conflict", status: http.StatusConflict}
}

// NotFound is the answer about what there is not.
func NotFound(format string, args ...any) error {
	return &Failure{Message: fmt.Sprintf(format, args...), Code: "not_found", status: http.StatusNotFound}
}

// The library has one form of errors for the whole process.
func init() { huma.NewError = refusal }

// refusal is the answer to a request that the library has not understood.
func refusal(status int, message string, details ...error) huma.StatusError {
	f := &Failure{Message: message, Code: "invalid", status: status}
	switch status {
	case http.StatusUnprocessableEntity:
		f.status = http.StatusBadRequest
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

// failures are the errors of the parts, as answers.
var failures = []struct {
	err    error
	status int
	code   string
}{
	{catalog.ErrNotFound, http.StatusNotFound, "not_found"},
	{queues.ErrNoSource, http.StatusNotFound, "not_found"},
	{queues.ErrNoLetter, http.StatusNotFound, "not_found"},
	{partition.ErrNoGroup, http.StatusNotFound, "not_found"},
	{catalog.ErrName, http.StatusBadRequest, "invalid"},
	{queues.ErrNoLetters, http.StatusBadRequest, "invalid"},
	{catalog.ErrReplicas, http.StatusBadRequest, "invalid"},
	{replicas.ErrPlace, http.StatusBadRequest, "invalid"},
	{catalog.ErrExists, http.StatusConflict, "exists"},
	{catalog.ErrPartitions, http.StatusConflict, "conflict"},
	{queues.ErrRedriving, http.StatusConflict, "conflict"},
	{partition.ErrGroupInUse, http.StatusConflict, "conflict"},
	{catalog.ErrNoNode, http.StatusNotFound, "not_found"},
	{replicated.ErrOff, http.StatusConflict, "conflict"},
	{replicated.ErrTooMany, http.StatusConflict, "conflict"},
	{connect.ErrNone, http.StatusNotFound, "not_found"},
	{connect.ErrNothingOut, http.StatusConflict, "conflict"},
	{replicas.ErrNoCluster, http.StatusNotFound, "not_found"},
	{catalog.ErrNoPartition, http.StatusNotFound, "not_found"},
	{catalog.ErrNoReplica, http.StatusConflict, "conflict"},
	{catalog.ErrDrained, http.StatusConflict, "conflict"},
	{catalog.ErrLastNode, http.StatusConflict, "conflict"},
	{replicas.ErrNeeded, http.StatusConflict, "conflict"},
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
	{errAway, http.StatusServiceUnavailable, "unavailable"},
	{replog.ErrUnknown, http.StatusServiceUnavailable, "unknown"},
	{context.DeadlineExceeded, http.StatusServiceUnavailable, "unknown"},
}

// failure says what an error is to whoever asked.
func (a *api) failure(ctx context.Context, err error) *Failure {
	if f, ok := errors.AsType[*Failure](err); ok {
		return f
	}
	if large, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return &Failure{Message: fmt.Sprintf("the body is longer than %d bytes", large.Limit), Code: "too_large", status: http.StatusRequestEntityTooLarge}
	}
	for _, f := range failures {
		if !errors.Is(err, f.err) {
			continue
		}
		text := err.Error()
		if f.err == context.DeadlineExceeded {
			text = "no answer in time: it is not known whether it was done"
		}
		return &Failure{Message: plain(text), Code: f.code, status: f.status}
	}
	c := callerOf(ctx)
	a.Log.Error("admin request failed", "method", c.method, "path", c.path, "error", err)
	return &Failure{Message: "it failed; the log of the node says why", Code: "internal", status: http.StatusInternalServerError}
}

// plain takes the names of packages out of an error's text.
func plain(text string) string {
	return strings.NewReplacer("queue: ", "", "replog: ", "").Replace(text)
}

// write answers with the failure.
func (f *Failure) write(w http.ResponseWriter) {
	head(w)
	if f.status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="millrace"`)
	}
	w.WriteHeader(f.status)
	_ = json.NewEncoder(w).Encode(f) // the client may be gone
}
