package admin

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/danielgtaylor/huma/v2"

	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

//go:generate go test -run ^TestReferenceIsCurrent$ -update
var update = flag.Bool("update", false, "write docs/reference/admin-api.md")

// operations returns all API operations, sorted by path and method.
func operations() []*huma.Operation {
	var all []*huma.Operation
	for path, item := range newAPI(Options{}, newRouter(nil)).huma.OpenAPI().Paths {
		for method, o := range map[string]*huma.Operation{"GET": item.Get, "POST": item.Post, "PUT": item.Put, "PATCH": item.Patch, "DELETE": item.Delete} {
			if o != nil {
				o.Method, o.Path = method, path
				all = append(all, o)
			}
		}
	}
	order := []string{"GET", "POST", "PUT", "PATCH", "DELETE"}
	slices.SortFunc(all, func(a, b *huma.Operation) int {
		if a.Path != b.Path {
			return strings.Compare(a.Path, b.Path)
		}
		return slices.Index(order, a.Method) - slices.Index(order, b.Method)
	})
	return all
}

// roleOf returns the role that an operation requires.
func roleOf(o *huma.Operation) string {
	if len(o.Security) == 0 {
		return adminauth.Anyone.String()
	}
	return o.Security[0]["token"][0]
}

// The endpoint table in docs/reference/admin-api.md matches the code.
func TestReferenceIsCurrent(t *testing.T) {
	const page, begin, end = "../../../docs/reference/admin-api.md", "## Endpoints\n\n", "\n## "
	var table strings.Builder
	table.WriteString("| Request | Role | Description | Parameters |\n| --- | --- | --- | --- |\n")
	for _, o := range operations() {
		var parameters []string
		for _, p := range o.Parameters {
			if p.In == "query" {
				parameters = append(parameters, "`"+p.Name+"`")
			}
		}
		fmt.Fprintf(&table, "| `%s %s` | %s | %s | %s |\n", o.Method, o.Path, roleOf(o), o.Summary, strings.Join(parameters, " "))
	}
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, found := strings.Cut(string(text), begin)
	_, after, more := strings.Cut(rest, end)
	if !found || !more {
		t.Fatalf("%s has no section %q with another one behind it", page, strings.TrimSpace(begin))
	}
	want := before + begin + table.String() + end + after
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(text) != want {
		t.Errorf("%s is not current: make docs", page)
	}
}

// Clients are generated from the OpenAPI document, so operation IDs must be unique and every
// operation needs a summary.
func TestOpenAPIOperationsAreUniqueAndDescribed(t *testing.T) {
	names := map[string]bool{}
	for _, o := range operations() {
		if names[o.OperationID] || o.Summary == "" || strings.HasSuffix(o.Summary, ".") {
			t.Errorf("%s %s: identifier %q, summary %q", o.Method, o.Path, o.OperationID, o.Summary)
		}
		names[o.OperationID] = true
	}
	if len(names) < 20 {
		t.Errorf("only %d endpoints", len(names))
	}
	// The OpenAPI document has no secrets, so it needs no token.
	base := start(t, Options{Token: "t"})
	code, text := call(t, "GET", base+"/api/v1/openapi.json", "", "")
	if code != 200 || !strings.Contains(text, `"openapi":"3.1.0"`) || !strings.Contains(text, `"dead_letters"`) {
		t.Errorf("%d %.200s", code, text)
	}
}
