package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// A lifetime of zero must not be taken for an unlimited one.
func TestZeroLifetimeIsRejected(t *testing.T) {
	b := broker(t)
	for _, args := range [][]string{{"client", "ban", "c"}, {"key", "create", "k"}} {
		args = append(args, "--admin", b.admin)
		if out, err := command(t, "", append(args, "--for", "0s")...); err == nil || !strings.Contains(err.Error(), "at least 1s") {
			t.Errorf("%v --for 0s: got %q, %v", args, out, err)
		}
		if _, err := command(t, "", args...); err != nil {
			t.Errorf("%v: %v", args, err)
		}
	}
}

func TestStatusListsNodesWithoutData(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(adminapi.Overview{Nodes: []adminapi.NodeSummary{{Name: "n2", Ready: true}}, Missing: []string{"n1", "n3"}})
	}))
	defer api.Close()
	out, err := command(t, "", "status", "--admin", api.URL)
	if err != nil || !regexp.MustCompile(`n1 +no response .*\nn2 +ready .*\nn3 +no response `).MatchString(out) {
		t.Errorf("got the error %v and the output:\n%s", err, out)
	}
}

func TestExplainReportsDelayedConnects(t *testing.T) {
	const alarm = "7 are waiting so that connected clients are not delayed"
	b := broker(t)
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: strings.TrimPrefix(b.admin, "http://")})
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/api/v1/overview" {
			node.ServeHTTP(w, r)
			return
		}
		_ = json.NewEncoder(w).Encode(adminapi.Overview{Alarms: []adminapi.Alarm{{Code: "connect_overload", Text: alarm}}})
	}))
	defer api.Close()
	out, err := command(t, "", "explain", "meter", "--admin", api.URL)
	if err != nil || !strings.Contains(out, alarm) {
		t.Errorf("got the error %v and the output:\n%s", err, out)
	}
}
