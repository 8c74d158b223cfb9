package admin

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

// An endpoint describes one operation of the API.
type endpoint struct {
	request      string         // method and path
	role         adminauth.Role // minimum role required
	summary      string         // OpenAPI summary
	status       int            // status on success; 0 means 200, or 204 without a body
	maxBodyBytes int64          // body size limit; 0 means maxBody
	timeout      time.Duration
	accepts      string       // media type of a body that the handler reads as a stream
	returns      reflect.Type // of a JSON response that the handler writes as a stream
	// Omitted from the description, and so from the promise of compatibility.
	isInternal bool
	// noBarrier exempts a request other than GET from the changeBarrier. It is for requests that
	// change nothing on other nodes, and for publishes, which are acknowledged as in MQTT.
	noBarrier bool
}

// Request timeouts.
const (
	defaultTimeout = 20 * time.Second // unless the endpoint sets its own
	longTimeout    = 2 * time.Minute  // for requests that work on many Raft logs
)

// bodyResponse wraps the body of a response for huma.
type bodyResponse[T any] struct{ Body T }

// registerJSON registers an endpoint that responds with the handler's result as JSON. The handler's
// input is decoded from the path, query and body according to the struct tags of the type I.
func registerJSON[I, O any](a *api, e endpoint, do func(context.Context, *I) (O, error)) {
	huma.Register(a.huma, a.operation(e), func(ctx context.Context, in *I) (*bodyResponse[O], error) {
		out, err := do(ctx, in)
		if err != nil {
			return nil, a.toFailure(ctx, err)
		}
		return &bodyResponse[O]{out}, nil
	})
}

// registerAction registers an endpoint that has no response body.
func registerAction[I any](a *api, e endpoint, do func(context.Context, *I) error) {
	huma.Register(a.huma, a.operation(e), func(ctx context.Context, in *I) (*struct{}, error) {
		if err := do(ctx, in); err != nil {
			return nil, a.toFailure(ctx, err)
		}
		return nil, nil
	})
}

// registerStream registers an endpoint whose handler streams the response. The argument kind is the
// media type of the response.
func registerStream[I any](a *api, e endpoint, kind string, write func(http.ResponseWriter, *http.Request, *I)) {
	op := a.operation(e)
	content := describeStream(kind)
	if e.returns != nil {
		content[kind].Schema = a.huma.OpenAPI().Components.Schemas.Schema(e.returns, true, "")
	}
	op.Responses = map[string]*huma.Response{"200": {Description: "OK", Content: content}}
	huma.Register(a.huma, op, func(_ context.Context, in *I) (*huma.StreamResponse, error) {
		return &huma.StreamResponse{Body: func(ctx huma.Context) {
			r, w := humago.Unwrap(ctx)
			write(statusRecorder{w, ctx}, r.WithContext(ctx.Context()), in)
		}}, nil
	})
}

// describeStream returns the description of a body that is text or binary data.
func describeStream(kind string) map[string]*huma.MediaType {
	schema := &huma.Schema{Type: huma.TypeString}
	if !strings.HasPrefix(kind, "text/") {
		schema.Format = "binary"
	}
	return map[string]*huma.MediaType{kind: {Schema: schema}}
}

// statusRecorder sets the response status through ctx, where the audit log reads it.
type statusRecorder struct {
	http.ResponseWriter
	ctx huma.Context
}

// WriteHeader implements http.ResponseWriter.
func (w statusRecorder) WriteHeader(status int) { w.ctx.SetStatus(status) }

// Unwrap returns the underlying writer, for http.ResponseController.
func (w statusRecorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// noTimeout, as an endpoint's timeout, lets requests run for any length of time.
const noTimeout = -1

// operation builds the huma.Operation for an endpoint, including the middleware that enforces its
// role and limits.
func (a *api) operation(e endpoint) huma.Operation {
	method, path, _ := strings.Cut(e.request, " ")
	a.router.roles[e.request] = e.role
	e.maxBodyBytes = cmp.Or(e.maxBodyBytes, maxBody)
	e.timeout = cmp.Or(e.timeout, defaultTimeout)
	section, _, _ := strings.Cut(strings.TrimPrefix(path, prefix), "/")
	o := huma.Operation{
		Method: method, Path: path, OperationID: operationID(method, path), Summary: e.summary, Tags: []string{section}, Hidden: e.isInternal,
		DefaultStatus: e.status, MaxBodyBytes: e.maxBodyBytes, BodyReadTimeout: max(e.timeout, defaultTimeout),
		SkipValidateBody: true, // decode and the handlers validate the body
		Security:         []map[string][]string{{"token": {e.role.String()}}},
		Middlewares:      huma.Middlewares{a.authMiddleware(e.role), a.limitMiddleware(&e)},
	}
	if method != http.MethodGet && !e.noBarrier {
		o.Middlewares = append(huma.Middlewares{a.barrierMiddleware}, o.Middlewares...)
		o.Metadata = map[string]any{hasBarrier: true}
	}
	if e.accepts != "" {
		o.RequestBody = &huma.RequestBody{Content: map[string]*huma.MediaType{e.accepts: {}}}
	}
	if e.role == adminauth.Anyone {
		o.Security = []map[string][]string{}
	}
	return o
}

// operationID derives an OpenAPI operation ID, such as get-queues-queue-groups.
func operationID(method, path string) string {
	words := strings.FieldsFunc(strings.TrimPrefix(path, prefix), func(r rune) bool { return strings.ContainsRune("/{}", r) })
	return strings.ToLower(method) + "-" + strings.Join(words, "-")
}

var errTooManyLargeBodies = &adminapi.Failure{Message: "too many large requests are in progress; try again later", Code: "unavailable", Status: http.StatusServiceUnavailable}

// limitMiddleware returns middleware that validates a request, applies the endpoint's timeout, and
// limits the number of concurrent large bodies.
func (a *api) limitMiddleware(e *endpoint) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		a.Clock.Refresh()
		r, w := humago.Unwrap(ctx)
		setJSONHeaders(w)
		if err := validateRequest(ctx.Operation(), r); err != nil {
			f := a.toFailure(r.Context(), err)
			ctx.SetStatus(f.Status) // record the status for the audit log
			_ = encode(w, f)
			return
		}
		if e.role > adminauth.Anyone && (e.timeout == noTimeout || e.maxBodyBytes > maxBody) && r.Body != http.NoBody {
			r.Body = &reauthorizedBody{ReadCloser: r.Body, authorize: func() error {
				_, err := a.authorize(r, e.role)
				return err
			}}
		}
		control := http.NewResponseController(w)
		if e.timeout == noTimeout {
			// This endpoint has no timeout. Clear the server's read deadline, because its expiry
			// would cancel the request context. An error here only means that the connection has no
			// deadline.
			_ = control.SetReadDeadline(time.Time{})
			next(ctx)
			return
		}
		end := time.Now().Add(e.timeout + 10*time.Second)
		_ = control.SetWriteDeadline(end)
		_ = control.SetReadDeadline(end)
		if e.maxBodyBytes > maxBody && (r.ContentLength < 0 || r.ContentLength > maxBody) {
			timeout := time.After(defaultTimeout / 2)
			for _, room := range a.slotsFor(callerFromContext(ctx.Context())) {
				select {
				case room <- struct{}{}:
					defer func() { <-room }()
				case <-timeout:
					ctx.SetStatus(errTooManyLargeBodies.Status)
					_ = encode(w, errTooManyLargeBodies)
					return
				case <-r.Context().Done():
					return
				}
			}
		}
		limited, cancel := context.WithTimeout(r.Context(), e.timeout)
		defer cancel()
		next(huma.WithContext(ctx, limited))
	}
}

// reauthorizedBody is a request body that may take long to arrive. It ends with an error if its
// sender has lost its role meanwhile.
type reauthorizedBody struct {
	io.ReadCloser
	authorize func() error
}

func (b *reauthorizedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		err = cmp.Or(b.authorize(), err)
	}
	return n, err
}

// slotsFor returns the semaphores that a large body needs, in order. Slow uploads by one role,
// tenant or narrow key cannot block the others.
func (a *api) slotsFor(who *caller) []chan struct{} {
	var owner any = who.anyTenant()
	switch {
	case who.anyTenant() != "":
	case who.user != nil || who.provisioner != nil:
		owner = who.name
	default:
		return []chan struct{}{a.largeBodySlots[who.role]}
	}
	own, _ := a.slotOfTenant.LoadOrStore(owner, make(chan struct{}, 1))
	return []chan struct{}{own.(chan struct{}), a.tenantSlots}
}

// validateRequest rejects empty or repeated query parameters, a missing required body, and a body
// sent to an endpoint that takes none. An empty JSON object is allowed even if the endpoint takes
// no body.
func validateRequest(o *huma.Operation, r *http.Request) error {
	given, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return Invalid("invalid query string: %v", err)
	}
	for name, values := range given {
		switch {
		case len(values) > 1 && !isRepeatable(o, name):
			return Invalid("parameter %s: specified %d times, but allowed only once", name, len(values))
		case values[0] == "":
			return Invalid("parameter %s: must not be empty", name)
		}
	}
	switch {
	case o.RequestBody != nil && o.RequestBody.Required && r.ContentLength == 0:
		return Invalid("request body is empty; expected JSON")
	case o.RequestBody == nil && r.ContentLength != 0:
		b, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, maxBody))
		if err != nil || len(b) == 0 {
			return err
		}
		return decode(b, &struct{}{})
	}
	return nil
}

// isRepeatable reports whether a query parameter may appear more than once.
func isRepeatable(o *huma.Operation, name string) bool {
	for _, p := range o.Parameters {
		if p.Name == name {
			return p.Schema.Type == huma.TypeArray
		}
	}
	return true // huma rejects unknown parameters later
}
