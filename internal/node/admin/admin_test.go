package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

func start(t *testing.T, o Options) string {
	t.Helper()
	o.Address = "127.0.0.1:0"
	o.Log = slog.New(slog.DiscardHandler)
	if o.Ready == nil {
		o.Ready = func() error { return nil }
	}
	o.Metrics = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.ReadAll(r.Body); err != nil {
			http.Error(w, err.Error(), http.StatusRequestEntityTooLarge)
			return
		}
		io.WriteString(w, "metrics here")
	})
	s, err := Start(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		http.DefaultClient.CloseIdleConnections()
		if err := s.Stop(t.Context()); err != nil && t.Context().Err() == nil {
			t.Error(err)
		}
	})
	return "http://" + s.Addr().String()
}

// call sends a request and returns the status and body of the response.
func call(t *testing.T, method, url, token, body string) (int, string) {
	t.Helper()
	r, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer.StatusCode, string(text)
}

func TestHealthAndErrors(t *testing.T) {
	var draining atomic.Bool
	base := start(t, Options{Ready: func() error {
		if draining.Load() {
			return errors.New("draining")
		}
		return nil
	}})
	for _, c := range []struct {
		method, path string
		code         int
		want         string
	}{
		{"GET", "/livez", 200, `{"status":"live"}`},
		{"GET", "/readyz", 200, `{"status":"ready"}`},
		{"GET", "/metrics", 200, "metrics here"},
		{"GET", "/nothing", 404, `{"error":"not found"}`},
		{"POST", "/livez", 405, `{"error":"method not allowed"}`},
		{"GET", "/debug/pprof/", 404, `{"error":"not found"}`},
		{"GET", "/debug/pprof/heap", 404, `{"error":"not found"}`},
	} {
		code, text := call(t, c.method, base+c.path, "", "")
		if code != c.code || strings.TrimSpace(text) != c.want {
			t.Errorf("%s %s: %d %s", c.method, c.path, code, text)
		}
		if c.code != 200 && !json.Valid([]byte(text)) {
			t.Errorf("%s %s: not JSON: %s", c.method, c.path, text)
		}
	}
	draining.Store(true)
	if code, text := call(t, "GET", base+"/readyz", "", ""); code != 503 || !strings.Contains(text, `{"error":"draining"}`) {
		t.Errorf("draining: %d %s", code, text)
	}
	if code, _ := call(t, "GET", base+"/livez", "", ""); code != 200 {
		t.Errorf("draining node does not live: %d", code)
	}
}

func TestToken(t *testing.T) {
	base := start(t, Options{Token: "t0ken", Pprof: true})
	for _, path := range []string{"/metrics", "/debug/pprof/heap?debug=1", "/debug/pprof/symbol"} {
		for token, want := range map[string]int{"": 401, "other": 401, "t0ke": 401, "t0ken": 200} {
			if code, text := call(t, "GET", base+path, token, ""); code != want {
				t.Errorf("%s with token %q: %d %s", path, token, code, text)
			}
		}
	}
	for _, path := range []string{"/livez", "/readyz"} {
		if code, _ := call(t, "GET", base+path, "", ""); code != 200 {
			t.Errorf("%s without token: %d", path, code)
		}
	}
	base = start(t, Options{Token: "t0ken", Pprof: true, PublicMetrics: true})
	for path, want := range map[string]int{"/metrics": 200, "/debug/pprof/symbol": 401} {
		if code, text := call(t, "GET", base+path, "", ""); code != want {
			t.Errorf("%s without token where metrics are public: %d %s", path, code, text)
		}
	}
}

// Unauthenticated connections, whether idle or sending unauthorized requests, cannot lock out other
// callers.
func TestUnauthenticatedConnectionsDoNotBlockOthers(t *testing.T) {
	base := start(t, Options{Token: "t0ken"})
	// Authenticate on a keep-alive connection, which must survive the flood below.
	if code, _ := call(t, "GET", base+"/metrics", "t0ken", ""); code != 200 {
		t.Fatal(code)
	}
	var all []net.Conn
	for i := range 6 * maxUnauthenticatedConns {
		c, err := net.Dial("tcp", strings.TrimPrefix(base, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if i%2 == 0 {
			// Ignore errors: the server may already have closed the connection.
			io.WriteString(c, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
		}
		all = append(all, c)
	}
	// The server must close the oldest connections. Check with a margin, because they may be
	// accepted out of order.
	for _, c := range all[:len(all)-4*maxUnauthenticatedConns] {
		_ = c.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := io.Copy(io.Discard, c); err != nil && !errors.Is(err, syscall.ECONNRESET) {
			t.Fatal(err)
		}
	}
	used := false
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) { used = i.Reused }})
	r, err := http.NewRequestWithContext(ctx, "GET", base+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer t0ken")
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	if answer.StatusCode != 200 || !used {
		t.Errorf("%d, on the connection of before: %t", answer.StatusCode, used)
	}
}

// A caller that guesses tokens is soon rate-limited, while a caller that has already used the
// correct token is not.
func TestTokenGuessingIsRateLimited(t *testing.T) {
	base := start(t, Options{Token: "t0ken", ViewerToken: "v1ewer"})
	get := func(token string) int {
		code, _ := call(t, "GET", base+"/metrics", token, "")
		return code
	}
	if code := get("v1ewer"); code != 200 {
		t.Fatal(code)
	}
	held := false
	// The limiter allows one more attempt per second, so the count varies.
	for i := 0; i < 100_000 && !held; i++ {
		held = get(fmt.Sprint("guess ", i)) == 429
	}
	if !held {
		t.Fatal("anybody may guess as often as he likes")
	}
	for range 3 { // a token that was accepted earlier is not rate-limited
		if code := get("v1ewer"); code != 200 {
			t.Errorf("a token that was right before: %d", code)
		}
	}
}

func TestProfiles(t *testing.T) {
	base := start(t, Options{Pprof: true})
	if got := runtime.SetMutexProfileFraction(-1); got != mutexFraction {
		t.Errorf("mutex profile fraction %d", got)
	}
	for _, name := range []string{"heap", "mutex", "block", "goroutine", "allocs", "profile?seconds=1"} {
		if code, text := call(t, "GET", base+"/debug/pprof/"+name, "", ""); code != 200 || len(text) == 0 {
			t.Errorf("%s: %d %s", name, code, text)
		}
	}
}

func TestLargeRequests(t *testing.T) {
	base := start(t, Options{})
	for size, want := range map[int]int{maxBody: 200, maxBody + 1: 413} {
		if code, _ := call(t, "GET", base+"/metrics", "", strings.Repeat("x", size)); code != want {
			t.Errorf("body of %d bytes: %d", size, code)
		}
	}
	r, _ := http.NewRequest("GET", base+"/livez", nil)
	r.Header.Set("X", strings.Repeat("x", 64<<10))
	answer, err := http.DefaultClient.Do(r)
	if err == nil {
		answer.Body.Close()
		if answer.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
			t.Errorf("large header: %d", answer.StatusCode)
		}
	}
}

func TestAddressInUse(t *testing.T) {
	base := start(t, Options{})
	if _, err := Start(Options{Address: strings.TrimPrefix(base, "http://"), Log: slog.New(slog.DiscardHandler)}); err == nil {
		t.Error("listened twice")
	}
}

// A scraper's token must not read messages, as a viewer's token can.
func TestMetricsTokenOpensOnlyMetrics(t *testing.T) {
	base := start(t, Options{Token: "t0ken", MetricsToken: "scr4per"})
	for path, want := range map[string]int{"/metrics": 200, "/api/v1/me": 401, "/api/v1/queues": 401} {
		if code, text := call(t, "GET", base+path, "scr4per", ""); code != want {
			t.Errorf("%s: %d %s", path, code, text)
		}
	}
	if code, _ := call(t, "GET", base+"/metrics", "", ""); code != 401 {
		t.Errorf("/metrics without a token: %d", code)
	}
}

// Lists call PropertiesIn for each message, and most messages have no properties.
func TestMissingPropertiesCostNoAllocation(t *testing.T) {
	if n := testing.AllocsPerRun(1000, func() { PropertiesIn(nil) }); n != 0 {
		t.Errorf("got %v allocations, want none", n)
	}
}
