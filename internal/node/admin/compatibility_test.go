package admin

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

var baseline = flag.String("baseline", "testdata/openapi-0.1.json", "the earlier description that the API must still satisfy")

// node is an object of an OpenAPI description.
type node = map[string]any

func child(n node, keys ...string) node {
	for _, key := range keys {
		n, _ = n[key].(node)
	}
	return n
}

// listOf returns the values of a keyword that has a list or a single value.
func listOf(n node, key string) []any {
	if list, isList := n[key].([]any); isList || n[key] == nil {
		return list
	}
	return []any{n[key]}
}

// comparison finds the changes between two descriptions that can break a client.
type comparison struct {
	old, now node
	seen     map[string]bool
	breaks   []string
}

func findBreaks(old, now node) []string {
	c := comparison{old: old, now: now, seen: map[string]bool{}}
	for route := range child(old, "paths") {
		for method := range child(old, "paths", route) {
			c.compareOperations(method+" "+route, child(old, "paths", route, method), child(now, "paths", route, method))
		}
	}
	return slices.Sorted(slices.Values(c.breaks))
}

func (c *comparison) report(format string, args ...any) {
	c.breaks = append(c.breaks, fmt.Sprintf(format, args...))
}

func (c *comparison) compareOperations(at string, old, now node) {
	if now == nil {
		c.report("%s is gone", at)
		return
	}
	if old["operationId"] != now["operationId"] || fmt.Sprint(old["security"]) != fmt.Sprint(now["security"]) {
		c.report("%s has another ID or role", at)
	}
	c.compareSchemas(at+" parameters", describeParameters(old), describeParameters(now), true)
	if child(now, "requestBody")["required"] == true && child(old, "requestBody")["required"] != true {
		c.report("%s requires a body", at)
	}
	for kind := range child(old, "requestBody", "content") {
		keys := []string{"requestBody", "content", kind, "schema"}
		c.compareSchemas(at+" request", child(old, keys...), child(now, keys...), true)
	}
	for status := range child(old, "responses") {
		if child(now, "responses", status) == nil {
			c.report("%s no longer has the status %s", at, status)
		}
		for kind := range child(old, "responses", status, "content") {
			keys := []string{"responses", status, "content", kind, "schema"}
			c.compareSchemas(at+" response", child(old, keys...), child(now, keys...), false)
		}
	}
}

// describeParameters returns a schema that has the parameters of an operation as its fields.
func describeParameters(operation node) node {
	fields, required := node{}, []any{}
	for _, item := range listOf(operation, "parameters") {
		p := item.(node)
		if fields[p["name"].(string)] = p["schema"]; p["required"] == true {
			required = append(required, p["name"])
		}
	}
	return node{"properties": fields, "required": required}
}

// compareSchemas reports a request that now accepts less, and a response that promises less.
func (c *comparison) compareSchemas(at string, old, now node, isRequest bool) {
	if ref, isRef := old["$ref"].(string); isRef {
		key := fmt.Sprint(ref, now["$ref"], isRequest)
		if c.seen[key] {
			return
		}
		c.seen[key], at, old = true, path.Base(ref), child(c.old, "components", "schemas", path.Base(ref))
	}
	if ref, isRef := now["$ref"].(string); isRef {
		now = child(c.now, "components", "schemas", path.Base(ref))
	}
	if old == nil {
		return
	} else if now == nil {
		c.report("%s is gone", at)
		return
	}
	expectAll := func(key string, in, of node) {
		for _, value := range listOf(of, key) {
			if !slices.Contains(listOf(in, key), value) {
				c.report("%s: %s %v has changed", at, key, value)
			}
		}
	}
	narrow, wide := now, old
	if isRequest {
		narrow, wide = old, now
		c.compareBounds(at, old, now)
	}
	if isRequest && now["enum"] != nil {
		expectAll("enum", now, old)
	}
	if wide["type"] != nil {
		expectAll("type", wide, narrow)
	}
	expectAll("required", narrow, wide)
	for _, name := range slices.Sorted(maps.Keys(child(old, "properties"))) {
		c.compareSchemas(at+"."+name, child(old, "properties", name), child(now, "properties", name), isRequest)
	}
	for _, key := range []string{"items", "additionalProperties"} {
		c.compareSchemas(at+"[]", child(old, key), child(now, key), isRequest)
	}
}

func (c *comparison) compareBounds(at string, old, now node) {
	for key, sign := range map[string]float64{"maximum": 1, "maxItems": 1, "maxLength": 1, "minimum": -1, "minItems": -1, "minLength": -1} {
		before, hadBound := old[key].(float64)
		if after, hasBound := now[key].(float64); hasBound && (!hadBound || sign*after < sign*before) {
			c.report("%s: %s is stricter", at, key)
		}
	}
}

func parseDescription(t *testing.T, text []byte, err error) (description node) {
	t.Helper()
	if err == nil {
		err = json.Unmarshal(text, &description)
	}
	if err != nil {
		t.Fatal(err)
	}
	return description
}

// The baseline is never changed. A release adds its own description beside it.
func TestDescriptionOnlyGrows(t *testing.T) {
	text, err := os.ReadFile(*baseline)
	old := parseDescription(t, text, err)
	text, err = json.Marshal(newAPI(Options{}, newRouter(nil)).huma.OpenAPI())
	if breaks := findBreaks(old, parseDescription(t, text, err)); breaks != nil {
		t.Errorf("these changes break clients of /api/v1:\n%s", strings.Join(breaks, "\n"))
	}
}

func TestBreakingChangesAreFound(t *testing.T) {
	text, err := os.ReadFile(*baseline)
	schema := func(d node, name string) node { return child(d, "components", "schemas", name) }
	for want, change := range map[string]func(node){
		"get /api/v1/me is gone":             func(d node) { delete(child(d, "paths"), "/api/v1/me") },
		"Reply.topic is gone":                func(d node) { delete(child(schema(d, "Reply"), "properties"), "topic") },
		"Reply: required topic has changed":  func(d node) { delete(schema(d, "Reply"), "required") },
		"Request: required wait has changed": func(d node) { schema(d, "Request")["required"] = []any{"topic", "wait"} },
		"Request.wait: enum stored has changed": func(d node) {
			child(schema(d, "Request"), "properties", "wait")["enum"] = []any{"acknowledged", "reply"}
		},
		"MessageBatch.messages: maxItems is stricter":     func(d node) { child(schema(d, "MessageBatch"), "properties", "messages")["maxItems"] = 5.0 },
		"RequestResult.outcome: type integer has changed": func(d node) { child(schema(d, "RequestResult"), "properties", "outcome")["type"] = "integer" },
	} {
		now := parseDescription(t, text, err)
		change(now)
		if got := strings.Join(findBreaks(parseDescription(t, text, err), now), "; "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
