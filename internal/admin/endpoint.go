package admin

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
)

// An endpoint is a kind of request that the API answers.
type endpoint struct {
	request string // method and path
	role    Role   // who may ask
	about   string // what it is for
	status  int    // of success; 0: 200, or 204 if there is nothing to say
	most    int64  // bytes that the body may have; 0: maxBody
	lasting time.Duration
}

// Bounds of requests.
const (
	ordinary = 20 * time.Second // for an answer, unless the endpoint says otherwise
	lengthy  = 2 * time.Minute  // for one that opens many logs
)

// bodyResponse wraps the body of a response for huma.
type bodyResponse[T any] struct{ Body T }

// serve answers requests with what do gives. Its input is read from path, query and body as the
// tags of I say.
func serve[I, O any](a *api, e endpoint, do func(context.Context, *I) (O, error)) {
	huma.Register(a.huma, a.operation(e), func(ctx context.Context, in *I) (*bodyResponse[O], error) {
		out, err := do(ctx, in)
		if err != nil {
			return nil, a.failure(ctx, err)
		}
		return &bodyResponse[O]{out}, nil
	})
}

// act is serve for what has nothing to answer but that it is done.
func act[I any](a *api, e endpoint, do func(context.Context, *I) error) {
	huma.Register(a.huma, a.operation(e), func(ctx context.Context, in *I) (*struct{}, error) {
		if err := do(ctx, in); err != nil {
			return nil, a.failure(ctx, err)
		}
		return nil, nil
	})
}

// stream answers with what write sends, as long as it takes. kind is its media type.
func stream[I any](a *api, e endpoint, kind string, write func(http.ResponseWriter, *http.Request, *I)) {
	op := a.operation(e)
	op.Responses = map[string]*huma.Response{"200": {Description: "OK", Content: map[string]*huma.MediaType{kind: {}}}}
	huma.Register(a.huma, op, func(_ context.Context, in *I) (*huma.StreamResponse, error) {
		return &huma.StreamResponse{Body: func(ctx huma.Context) {
			r, w := humago.Unwrap(ctx)
			write(w, r, in)
		}}, nil
	})
}

// unbounded is the lasting of an answer that takes its time.
const unbounded = -1

// operation describes an endpoint, and puts before it what holds for all: who may ask, and for how
// long.
func (a *api) operation(e endpoint) huma.Operation {
	method, path, _ := strings.Cut(e.request, " ")
	if e.most == 0 {
		e.most = maxBody
	}
	if e.lasting == 0 {
		e.lasting = ordinary
	}
	section, _, _ := strings.Cut(strings.TrimPrefix(path, prefix), "/")
	o := huma.Operation{
		Method: method, Path: path, OperationID: nameOf(method, path), Summary: e.about, Tags: []string{section},
		DefaultStatus: e.status, MaxBodyBytes: e.most, BodyReadTimeout: max(e.lasting, ordinary),
		SkipValidateBody: true, // decode does, and whoever needs it
		Security:         []map[string][]string{{"token": {e.role.String()}}},
		Middlewares:      huma.Middlewares{a.admit(e.role), a.bound(&e)},
	}
	if e.role == Anyone {
		o.Security = []map[string][]string{}
	}
	return o
}

// nameOf makes the identifier of an operation: get-queues-queue-groups.
func nameOf(method, path string) string {
	words := strings.FieldsFunc(strings.TrimPrefix(path, prefix), func(r rune) bool { return strings.ContainsRune("/{}", r) })
	return strings.ToLower(method) + "-" + strings.Join(words, "-")
}

var errLarge = &Failure{Message: "others send large bodies, and there is no room for more: try again", Code: "unavailable", status: http.StatusServiceUnavailable}

// bound gives a request its time, and checks what no endpoint would look at.
func (a *api) bound(e *endpoint) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		r, w := humago.Unwrap(ctx)
		head(w)
		if err := plausible(ctx.Operation(), r); err != nil {
			f := a.failure(r.Context(), err)
			ctx.SetStatus(f.status) // for the record of changes
			_ = encode(w, f)
			return
		}
		control := http.NewResponseController(w)
		if e.lasting == unbounded {
			// the server's would end the request's context; a connection that has none needs none
			_ = control.SetReadDeadline(time.Time{})
			next(ctx)
			return
		}
		end := time.Now().Add(e.lasting + 10*time.Second)
		_ = control.SetWriteDeadline(end)
		_ = control.SetReadDeadline(end)
		if e.most > maxBody && (r.ContentLength < 0 || r.ContentLength > maxBody) {
			room := a.large[callerOf(ctx.Context()).role] // slow ones of others keep nobody out
			select {
			case room <- struct{}{}:
				defer func() { <-room }()
			case <-time.After(ordinary / 2):
				ctx.SetStatus(errLarge.status)
				_ = encode(w, errLarge)
				return
			case <-r.Context().Done():
				return
			}
		}
		limited, cancel := context.WithTimeout(r.Context(), e.lasting)
		defer cancel()
		next(huma.WithContext(ctx, limited))
	}
}

// plausible refuses parameters that say nothing or twice the same, and a body that is missing or
// that nobody would read.
func plausible(o *huma.Operation, r *http.Request) error {
	given, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return Invalid("the query cannot be read: %v", err)
	}
	for name, values := range given {
		switch {
		case len(values) > 1 && !repeats(o, name):
			return Invalid("parameter %s: given %d times", name, len(values))
		case values[0] == "":
			return Invalid("parameter %s: it is empty", name)
		}
	}
	switch {
	case o.RequestBody != nil && o.RequestBody.Required && r.ContentLength == 0:
		return Invalid("the body is empty, and JSON is wanted")
	case o.RequestBody == nil && r.ContentLength != 0:
		b, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, maxBody))
		if err != nil || len(b) == 0 {
			return err
		}
		return decode(b, &struct{}{})
	}
	return nil
}

// repeats tells whether a parameter may be given several times.
func repeats(o *huma.Operation, name string) bool {
	for _, p := range o.Parameters {
		if p.Name == name {
			return p.Schema.Type == huma.TypeArray
		}
	}
	return true // there is none of that name, which is said elsewhere
}
