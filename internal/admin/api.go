package admin

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/queues"
)

// prefix begins the paths of the API.
const prefix = "/api/v1/"

// api serves the endpoints of the admin API.
type api struct {
	Options
	huma  huma.API
	large [Admin + 1]chan struct{} // by role: a token for each large body that is being taken
	audit auditLog
	mu    sync.Mutex // of changes that read settings before they write them
}

// Bounds of requests that publish. Most of what such a one holds is a message, in base64.
const (
	maxLarge   = queues.MaxMessage/3*4 + 1<<20 // bytes of a body
	largeAtOne = 2                             // such bodies at a time, of those of one role
)

// A Page is one piece of a list.
type Page[T any] struct {
	Items []T    `json:"items"`
	Next  string `json:"next,omitempty" doc:"The parameter after (of messages: offset) of the next page. Missing on the last one."`
	// Of a cluster, where a list is of all nodes.
	Missing []string `json:"missing,omitempty" doc:"Nodes of the cluster that did not answer, so that what they have is not in here."`
}

// Paging is the parameters of a list that comes in pages.
type Paging struct {
	After string `query:"after" doc:"Where to go on: next of the page before."`
	LimitParam
}

// LimitParam is the parameter of a list that may be long.
type LimitParam struct {
	Limit int `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"Items at most."`
}

// pageOf gives a page of a list that is in the order of its names.
func pageOf[T any](all []T, in *Paging, name func(T) string) Page[T] {
	begin := sort.Search(len(all), func(i int) bool { return name(all[i]) > in.After })
	end := min(len(all), begin+in.Limit)
	page := Page[T]{Items: append([]T{}, all[begin:end]...)}
	if end < len(all) {
		page.Next = name(all[end-1])
	}
	return page
}

// newAPI registers all endpoints at a mux.
func newAPI(o Options, mux *http.ServeMux) *api {
	a := &api{Options: o}
	for role := range a.large {
		a.large[role] = make(chan struct{}, largeAtOne)
	}
	a.huma = humago.New(mux, huma.Config{
		OpenAPI: &huma.OpenAPI{
			OpenAPI: "3.1.0",
			Info:    &huma.Info{Title: "Millrace", Version: "1", Description: "The admin API of a node. docs/admin-api.md says more."},
			Components: &huma.Components{
				Schemas:         huma.NewMapRegistry("#/components/schemas/", huma.DefaultSchemaNamer),
				SecuritySchemes: map[string]*huma.SecurityScheme{"token": {Type: "http", Scheme: "bearer"}},
			},
		},
		Formats:                      map[string]huma.Format{"application/json": {Marshal: encode, Unmarshal: decode}},
		DefaultFormat:                "application/json",
		RejectUnknownQueryParameters: true,
	})
	a.huma.OpenAPI().Components.Schemas.RegisterTypeAlias(reflect.TypeFor[catalog.QueueSettings](), reflect.TypeFor[settings]())
	a.ofNode()
	a.ofLogins()
	a.ofSignOn(mux)
	a.ofMonitor()
	a.ofClients()
	a.ofRetained()
	a.ofHistory()
	a.ofTopics()
	a.ofConnectors()
	a.ofTraces()
	a.ofAccounts()
	a.ofQueues()
	a.ofMessages()
	a.ofGroups()
	a.ofCluster()
	mux.HandleFunc("GET "+prefix+"openapi.json", a.describe())
	return a
}

// describe serves the description of the API that its code gives.
func (a *api) describe() http.HandlerFunc {
	text := sync.OnceValues(func() ([]byte, error) { return json.Marshal(a.huma.OpenAPI()) })
	return func(w http.ResponseWriter, r *http.Request) {
		b, err := text()
		if err != nil {
			a.failure(r.Context(), err).write(w)
			return
		}
		head(w)
		_, _ = w.Write(b) // the client may be gone
	}
}

// encode writes an answer. The client may be gone, which is nobody's fault.
func encode(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	_ = e.Encode(v)
	return nil
}

// decode reads one value of JSON without unknown members.
func decode(b []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	err := d.Decode(v)
	if err == nil {
		if _, err = d.Token(); err == io.EOF {
			return nil
		} else if err == nil {
			return Invalid("the body goes on behind its JSON value")
		}
	}
	if kind, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return Invalid("%s: a value of JSON type %s does not fit", kind.Field, kind.Value)
	}
	return Invalid("the body: %s", plain(strings.TrimPrefix(err.Error(), "json: ")))
}

// head sets the header of every answer.
func head(w http.ResponseWriter) {
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
}

// Date is how the API says a time.
func Date(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z07:00") }

// date says a node time so.
func (p *NodeComponents) date(ms int64) string { return Date(p.Clock.Date(ms)) }

// PathOf is the path of what has a name below another path, and of what is below that again.
func PathOf(above string, names ...string) string {
	for _, n := range names {
		above += "/" + strings.ReplaceAll(url.PathEscape(n), ".", "%2E") // a name may be ".."
	}
	return above
}
