package admin

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"io"
	"net/http"
	"reflect"
	"sort"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/queues"
)

// prefix is the common path prefix of all API endpoints.
const prefix = "/api/v1/"

// api serves the endpoints of the admin API.
type api struct {
	Options
	huma   huma.API
	router *router
	// Per-role semaphore for requests with large bodies.
	largeBodySlots [adminauth.Admin + 1]chan struct{}
	tenantSlots    chan struct{} // the same for the keys of tenants
	// By tenant.ID or name of a narrow key, a semaphore with one slot.
	slotOfTenant sync.Map
	updateSlot   chan struct{}                // see beginUpdate
	pagedTenants atomic.Pointer[tenantSurvey] // see surveyLifetime
}

// beginUpdate waits until no other read-modify-write update is in progress. That can take long,
// because an update may wait for the cluster. The caller must call end when its update is done.
func (a *api) beginUpdate() (end func()) {
	a.updateSlot <- struct{}{}
	return func() { <-a.updateSlot }
}

// Limits for publish requests, whose body is mostly a base64-encoded payload.
const (
	maxLargeBody       = queues.MaxMessage/3*4 + 1<<20 // maximum body size, in bytes
	maxConcurrentLarge = 2                             // concurrent large bodies per role
	maxTenantsLarge    = 8                             // the same for all keys of tenants
)

// Paging holds the query parameters of a paginated list.
type Paging struct {
	After string `query:"after" doc:"Pagination cursor: the value of 'next' in the previous page."`
	LimitParam
}

// LimitParam holds the query parameter that limits the length of a list.
type LimitParam struct {
	Limit int `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"Maximum number of items to return."`
}

// paginate returns the requested page of all, which must be sorted by name.
func paginate[T any](all []T, in *Paging, name func(T) string) adminapi.Page[T] {
	begin := sort.Search(len(all), func(i int) bool { return name(all[i]) > in.After })
	end := min(len(all), begin+in.Limit)
	page := adminapi.Page[T]{Items: append([]T{}, all[begin:end]...)}
	if end < len(all) {
		page.Next = name(all[end-1])
	}
	return page
}

// newAPI creates the API and registers all its endpoints with mux.
func newAPI(o Options, mux *router) *api {
	a := &api{Options: o, router: mux, updateSlot: make(chan struct{}, 1)}
	a.tenantSlots = make(chan struct{}, maxTenantsLarge)
	for role := range a.largeBodySlots {
		a.largeBodySlots[role] = make(chan struct{}, maxConcurrentLarge)
	}
	a.huma = humago.New(mux, huma.Config{
		OpenAPI: &huma.OpenAPI{
			OpenAPI:        "3.1.0",
			Info:           &huma.Info{Title: "Millrace", Version: "1", Description: "The admin API of a Millrace node. See docs/reference/admin-api.md for details."},
			OnAddOperation: []huma.AddOpFunc{describeBarrier},
			Components: &huma.Components{
				Schemas:         huma.NewMapRegistry("#/components/schemas/", nameSchema),
				SecuritySchemes: map[string]*huma.SecurityScheme{"token": {Type: "http", Scheme: "bearer"}},
			},
		},
		Formats:                      map[string]huma.Format{"application/json": {Marshal: encode, Unmarshal: decode}},
		DefaultFormat:                "application/json",
		RejectUnknownQueryParameters: true,
	})
	a.huma.OpenAPI().Components.Schemas.RegisterTypeAlias(reflect.TypeFor[catalog.QueueSettings](), reflect.TypeFor[settings]())
	a.huma.OpenAPI().Components.Schemas.RegisterTypeAlias(reflect.TypeFor[adminapi.Point](), reflect.TypeFor[*float32]())
	a.registerNodeEndpoints()
	a.registerLoginEndpoints()
	a.registerSignOnEndpoints()
	a.registerMonitorEndpoints()
	a.registerClientEndpoints()
	a.registerBanEndpoints()
	a.registerKeyEndpoints()
	a.registerTenantEndpoints()
	a.registerRetainedEndpoints()
	a.registerImportEndpoints()
	a.registerHistoryEndpoints()
	a.registerTopicEndpoints()
	a.registerPublishEndpoints()
	a.registerConnectorEndpoints()
	a.registerTraceEndpoints()
	a.registerAccountEndpoints()
	a.registerQueueEndpoints()
	a.registerQueueMessageEndpoints()
	a.registerGroupEndpoints()
	a.registerClusterEndpoints()
	mux.handle("GET "+prefix+"openapi.json", adminauth.Anyone, a.openAPIHandler())
	return a
}

// nameSchema avoids the name Client, which generators use for the HTTP client itself.
func nameSchema(t reflect.Type, hint string) string {
	if name := huma.DefaultSchemaNamer(t, hint); name != "Client" {
		return name
	}
	return "ClientSummary"
}

// openAPIHandler returns a handler that serves the OpenAPI document generated from the registered
// endpoints.
func (a *api) openAPIHandler() http.HandlerFunc {
	text := sync.OnceValues(func() ([]byte, error) { return json.Marshal(a.huma.OpenAPI()) })
	return func(w http.ResponseWriter, r *http.Request) {
		b, err := text()
		if err != nil {
			writeFailure(w, a.toFailure(r.Context(), err))
			return
		}
		setJSONHeaders(w)
		_, _ = w.Write(b) // the client may have disconnected
	}
}

// encode writes v as a JSON response. It ignores write errors, because the client may have
// disconnected.
func encode(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	_ = e.Encode(v)
	return nil
}

// strictJSON rejects input whose meaning would be a guess. Without it, the last of two equal fields
// wins, and text that is not UTF-8 gets replacement characters.
var strictJSON = jsonv2.JoinOptions(json.DefaultOptionsV1(),
	jsonv2.RejectUnknownMembers(true), jsontext.AllowDuplicateNames(false), jsontext.AllowInvalidUTF8(false),
	jsonv2.WithUnmarshalers(jsonv2.JoinUnmarshalers(limitList[adminapi.TopicMessage](), limitList[adminapi.User]())))

// maxListItems limits the messages of a batch, and the user properties of a message.
const maxListItems = 1000

var errListTooLong = Invalid("a request can have at most %d messages, each with at most %[1]d user properties", maxListItems)

// limitList stops decoding a list of T at its limit, because an empty item takes many times more
// memory than its JSON.
func limitList[T any]() *jsonv2.Unmarshalers {
	return jsonv2.UnmarshalFromFunc(func(d *jsontext.Decoder, _ *T) error {
		if kind, length := d.StackIndex(d.StackDepth()); kind == jsontext.KindBeginArray && length >= maxListItems {
			return errListTooLong
		}
		return errors.ErrUnsupported // continues with the default decoding
	})
}

// decode parses exactly one JSON value into v.
func decode(b []byte, v any) error {
	err := jsonv2.Unmarshal(b, v, strictJSON)
	if err == nil || errors.Is(err, errListTooLong) {
		return err
	}
	if kind, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return Invalid("field %q has the wrong type: it cannot be a JSON %s", kind.Field, kind.Value)
	}
	return Invalid("invalid request body: %s", stripPackagePrefixes(strings.TrimPrefix(err.Error(), "json: ")))
}

// setJSONHeaders sets the headers that all JSON responses share.
func setJSONHeaders(w http.ResponseWriter) {
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
}

// date formats a reading of the node's clock, in milliseconds, as an API timestamp.
func (nc *NodeComponents) date(ms int64) string { return adminapi.Date(nc.Clock.Date(ms)) }
