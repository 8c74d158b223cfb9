package admin_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

const draftPath = "/api/v1/connectors/c/try-draft"

// draftOf returns a request that sets the KEY=VALUE settings of the connector c.
func draftOf(settings ...string) map[string]any {
	set := map[string]string{}
	for _, s := range settings {
		key, value, _ := strings.Cut(s, "=")
		set["connectors.c."+key] = value
	}
	return map[string]any{"set": set}
}

func expectIn(t *testing.T, got any, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(fmt.Sprint(got), part) {
			t.Errorf("no %q in %v", part, got)
		}
	}
}

// startEchoServer starts a server that rejects each request, and quotes its Authorization header.
func startEchoServer(t *testing.T) (url string, requests *atomic.Int32) {
	requests = new(atomic.Int32)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		http.Error(w, "unknown: "+r.Header.Get("Authorization"), http.StatusUnauthorized)
	}))
	t.Cleanup(s.Close)
	return s.URL, requests
}

// A test is refused whenever applying the draft would be, before it opens a connection.
func TestDraftRefusals(t *testing.T) {
	url, requests := startEchoServer(t)
	r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Admin.Token, c.Admin.OperatorToken, c.Admin.ViewerToken = "a", "o", "v" })
	for _, r.Token = range []string{"v", "o"} {
		r.Want(403, "POST", draftPath, draftOf("url="+url, "out=#"), "code=role")
	}
	r.Token = "a"
	for setting, want := range map[string]string{
		"secret_file=/etc/passwd":             "node.allowed_files",
		"header_files=X-Key: /etc/passwd":     "node.allowed_files",
		"url=${file:/etc/passwd}":             "node.allowed_files",
		"url=postgres://h/db?sslrootcert=/pw": "node.allowed_files",
		"url=${env:HOME}":                     "node.allowed_variables",
		"url=exec:///bin/cat":                 "node.allowed_programs",
		"client_id=x":                         "applies only to MQTT bridges",
		"url=" + url + "/<hidden>":            "placeholder",
	} {
		draft := draftOf("url="+url, "out=#", setting)
		refusal := r.Want(400, "POST", draftPath, draft)["error"]
		expectIn(t, refusal, want)
		r.Want(400, "POST", "/api/v1/config", draft, fmt.Sprint("error=", refusal))
	}
	r.Want(400, "POST", draftPath, `{"set": {"limits.max_inflight": "1"}}`)
	r.Want(400, "POST", draftPath, `{}`)
	spare := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Node.RunConnectors = false })
	expectIn(t, spare.Want(409, "POST", draftPath, draftOf("url="+url, "out=#")), "node.run_connectors")
	if n := requests.Load(); n > 0 {
		t.Errorf("the endpoint received %d requests", n)
	}
}

// A stored secret goes to a new host only after a confirmation, which leaves a trace. It never
// appears in a response.
func TestDraftWithStoredSecret(t *testing.T) {
	const secret = "s3cret-token"
	url, requests := startEchoServer(t)
	r := nodetest.StartAdmin(t, nil)
	r.Want(200, "POST", "/api/v1/config", draftOf("url=http://127.0.0.1:1/hook", "out=#", "headers=Authorization: Bearer "+secret))
	draft := draftOf("url=" + url + "/" + secret)
	draft["lists"] = map[string][]string{"connectors.c.headers": {"Authorization: <hidden>", "Accept: a, b"}}
	r.Want(409, "POST", draftPath, draft, "code=unconfirmed")
	if requests.Load() > 0 {
		t.Error("the secret was sent without a confirmation")
	}
	draft["confirm_risks"] = true
	result := r.Want(200, "POST", draftPath, draft, "succeeded=false")
	expectIn(t, result, "401 Unauthorized: <hidden>", "check the username, the password and the headers")
	audit, timeline := items(r, "/api/v1/audit"), items(r, "/api/v1/timeline?kind=admin")
	expectIn(t, audit, "try-draft", "to="+url)
	expectIn(t, timeline, "try-draft", "to="+url, "succeeded=false")
	if all := fmt.Sprint(result, audit, timeline); strings.Contains(all, secret) {
		t.Errorf("the secret is in %s", all)
	}
	expectIn(t, r.Want(200, "GET", "/api/v1/connectors/c", nil)["to"], "127.0.0.1:1")
}

func TestDraftErrorsNameTheFix(t *testing.T) {
	secure := httptest.NewTLSServer(http.NotFoundHandler())
	defer secure.Close()
	silent := httptest.NewUnstartedServer(nil)
	defer silent.Close()
	plain, _ := startEchoServer(t)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "empty"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Node.AllowedFiles = []string{filepath.Join(dir, "*")} })
	for url, want := range map[string]string{
		secure.URL: "set tls.ca",
		strings.Replace(plain, "http", "https", 1):  "does not use TLS",
		"mqtt://127.0.0.1:1":                        "that the endpoint is running",
		"mqtt://" + silent.Listener.Addr().String(): "did not respond in time",
		"mqtt://" + r.MQTT:                          "points to this broker",
	} {
		expectIn(t, r.Want(200, "POST", draftPath, draftOf("url="+url, "out=#", "timeout=2s"), "succeeded=false")["text"], want)
	}
	expectIn(t, r.Want(400, "POST", draftPath, draftOf("url="+plain, "out=#", "secret_file="+filepath.Join(dir, "empty"))), "the first line is empty")
}

// An endpoint's error page can quote the request. Viewers see that page, and must not see secrets.
func TestEchoedSecretsAreHidden(t *testing.T) {
	const secret = "0123456789abcdefghij"
	for name, quote := range map[string]func(*http.Request) string{
		"path":    func(r *http.Request) string { return r.URL.Path },
		"segment": func(r *http.Request) string { return path.Base(r.URL.Path) },
		"query":   func(r *http.Request) string { return r.URL.Query().Get("key") },
		"header":  func(r *http.Request) string { return r.Header.Get("Authorization") },
	} {
		t.Run(name, func(t *testing.T) {
			s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				http.Error(w, "unknown: "+quote(r), http.StatusUnauthorized)
			}))
			defer s.Close()
			r := nodetest.StartAdmin(t, nil)
			r.Want(200, "POST", "/api/v1/config", draftOf("url="+s.URL+"/hooks/p"+secret+"?key=q"+secret, "out=#", "headers=Authorization: Bearer h"+secret))
			if text := fmt.Sprint(r.Want(409, "POST", "/api/v1/connectors/c/try", nil)); strings.Contains(text, secret) || !strings.Contains(text, "401") {
				t.Errorf("the response is %s", text)
			}
		})
	}
}
