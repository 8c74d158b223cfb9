package cluster

import (
	"bytes"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// description checks requests and responses against a node's OpenAPI description. It is safe for
// concurrent use.
type description struct {
	Paths map[string]map[string]struct {
		RequestBody *struct{ Content map[string]any }
		Responses   map[string]struct{ Content map[string]any }
		Parameters  []struct {
			Name, In string
			Required bool
		}
	}
	routes *http.ServeMux

	mu       sync.Mutex
	compiler *jsonschema.Compiler
}

func (r *adminRig) loadDescription() *description {
	text := r.read("openapi.json")
	d := decodeAs[*description](r, text)
	document, err := jsonschema.UnmarshalJSON(strings.NewReader(text))
	r.must(err)
	d.routes, d.compiler = http.NewServeMux(), jsonschema.NewCompiler()
	d.compiler.AssertFormat()
	r.must(d.compiler.AddResource("openapi.json", document))
	for path, methods := range d.Paths {
		for method := range methods {
			d.routes.Handle(strings.ToUpper(method)+" "+path, http.NotFoundHandler())
		}
	}
	return d
}

// check returns an error unless the description allows a response, and the request that has led to
// its success.
func (d *description) check(q *http.Request, sent string, response *http.Response, received []byte) error {
	_, pattern := d.routes.Handler(q)
	method, path, isDescribed := strings.Cut(pattern, " ")
	if !isDescribed {
		return nil
	}
	method = strings.ToLower(method)
	operation, status := d.Paths[path][method], strconv.Itoa(response.StatusCode)
	place := "openapi.json#/paths/" + url.PathEscape(strings.ReplaceAll(path, "/", "~1")) + "/" + method
	if body := operation.RequestBody; status[0] == '2' && sent != "" && body != nil && body.Content["application/json"] != nil {
		if err := d.validate(place+"/requestBody", []byte(sent)); err != nil {
			return fmt.Errorf("the request: %w", err)
		}
	}
	if status[0] != '2' {
		status = "default"
	}
	kind, _, _ := strings.Cut(response.Header.Get("Content-Type"), ";")
	switch described, ok := operation.Responses[status]; {
	case !ok || (described.Content[kind] != nil) != (len(received) > 0):
		return fmt.Errorf("status %d with %d bytes of %s is not described", response.StatusCode, len(received), kind)
	case kind == "application/json" && len(received) > 0:
		return d.validate(place+"/responses/"+status, received)
	}
	return nil
}

func (d *description) validate(place string, text []byte) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	schema, err := d.compiler.Compile(place + "/content/application~1json/schema")
	if err != nil {
		return err
	}
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return err
	}
	return schema.Validate(value)
}

// checkReadOperations requests every operation that the other checks lack. send compares each
// response with the description.
func (r *adminRig) checkReadOperations() {
	r.change("POST queues", `{"name": "described", "settings": {"capture": ["open/described"]}}`)
	r.change("PUT users/member", `{"password": "member", "tenant": "described"}`)
	r.change("PUT bans/client/described-intruder", `{"duration": "1h"}`)
	trace := decodeAs[adminapi.Trace](r, r.change("POST traces", `{"client": "described"}`))
	device := r.join(r.other, wire.Connect{ClientID: "described"})
	for _, filter := range []string{"open/described", "$share/described/open/described", "$queue/described"} {
		device.Subscribe(filter, 1)
	}
	r.change("POST messages", `{"topic": "open/described", "payload": "x", "retain": true, "properties": {"content_type": "text/plain", "message_expiry": 600}}`)
	r.await("history/messages?filter=open/described", "text/plain")
	values := map[string]string{
		"queue": "described", "client": "described", "tenant": "described", "connector": "hook", "trace": fmt.Sprint(trace.ID),
		"filter": "open/described", "topic": "open/described", "user": "member", "by": "clients", "published": adminapi.Date(time.Now()), "name": "$share/described/open/described",
	}
	further := map[string]string{"access/test": "publish=a", "explain": "client=described", "busiest": "seconds=1"}
	for path, methods := range r.description.Paths {
		operation, isRead := methods["get"]
		path = strings.TrimPrefix(path, "/api/v1/")
		if !isRead {
			continue
		}
		query, _ := url.ParseQuery(further[path])
		for _, p := range operation.Parameters {
			if p.In == "query" && p.Required {
				query.Set(p.Name, values[p.Name])
			}
		}
		path = regexp.MustCompile(`\{\w+}`).ReplaceAllStringFunc(path, func(name string) string { return values[strings.Trim(name, "{}")] })
		if got := r.send(r.other, "", "GET "+path+"?"+query.Encode(), ""); got.status != http.StatusOK {
			r.t.Errorf("GET %s: got %+v; give it valid parameters", path, got)
		}
	}
	r.change("POST reload", "")
	r.change("POST connectors/hook/try", "")
	r.change("POST connectors/hook/try-draft", `{"set": {"connectors.hook.paused": "true"}}`)
	r.change("POST connectors/hook/preview", "{}")
	device.Close()
}
