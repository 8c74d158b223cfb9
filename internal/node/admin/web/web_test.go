package web

import (
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
)

func get(t *testing.T, path, host string, header map[string]string) *http.Response {
	t.Helper()
	mux := http.NewServeMux()
	Register(func(pattern string, h http.HandlerFunc) { mux.Handle(pattern, h) })
	r := httptest.NewRequest("GET", path, nil)
	r.Host = host
	for k, v := range header {
		r.Header.Set(k, v)
	}
	w := httptest.NewRecorder()
	mux.ServeHTTP(w, r)
	return w.Result()
}

// Every file that the dashboard references exists, and unchanged files are not downloaded again.
func TestFiles(t *testing.T) {
	index := get(t, "/", "localhost:18083", nil)
	text, err := io.ReadAll(index.Body)
	if err != nil || index.StatusCode != 200 {
		t.Fatal(index.Status, err)
	}
	names := regexp.MustCompile(`(?:src|href)="([^"]+)"`).FindAllStringSubmatch(string(text), -1)
	if len(names) < 3 {
		t.Fatalf("the page names %q", names)
	}
	for _, m := range names {
		for _, encoding := range []string{"", "gzip"} {
			f := get(t, "/"+m[1], "localhost:18083", map[string]string{"Accept-Encoding": encoding})
			if f.StatusCode != 200 || f.Header.Get("Content-Encoding") != encoding || f.Header.Get("Content-Type") == "" {
				t.Errorf("%s: %s %v", m[1], f.Status, f.Header)
			}
			again := get(t, "/"+m[1], "localhost:18083", map[string]string{"Accept-Encoding": encoding, "If-None-Match": f.Header.Get("ETag")})
			if again.StatusCode != 304 {
				t.Errorf("%s again: %s", m[1], again.Status)
			}
		}
	}
	if r := get(t, "/assets/nothing.js", "localhost", nil); r.StatusCode != 404 {
		t.Errorf("a file that is not there: %s", r.Status)
	}
}

// The Content-Security-Policy allows the node's own origin and other ports of its host. A crafted
// Host header cannot widen it.
func TestPolicy(t *testing.T) {
	for host, want := range map[string]string{
		"broker.example:18083": "'self' ws://broker.example:* wss://broker.example:*",
		"[::1]:18083":          "'self'",
		"a; script-src *":      "'self'",
		"*":                    "'self'",
		"":                     "'self'",
	} {
		p := get(t, "/", host, nil).Header.Get("Content-Security-Policy")
		if !strings.Contains(p, "; connect-src "+want+"; ") || strings.Contains(p, "unsafe") || !strings.HasPrefix(p, "default-src 'none'; script-src 'self';") {
			t.Errorf("%q: %s", host, p)
		}
	}
}
