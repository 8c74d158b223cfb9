package admin

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

// publicRoutes lists the only routes that need no authentication.
var publicRoutes = []string{
	"GET /livez", "GET /readyz", "GET /{$}", "GET /assets/{name}", "GET /api/v1/openapi.json",
	"GET /api/v1/login", "POST /api/v1/login", "GET /api/v1/sign-on", "GET /api/v1/sign-on/done",
}

// Every route refuses a remote caller without a token, and each token below the route's role.
func TestEveryRouteEnforcesItsRole(t *testing.T) {
	for _, adminToken := range []string{"admin", ""} {
		rt := routes(Options{
			Token: adminToken, OperatorToken: "operator", ViewerToken: "viewer", Pprof: true, SignOn: new(SingleSignOn), Metrics: http.NotFoundHandler(),
			Log: slog.New(slog.DiscardHandler), logins: new(adminauth.LoginSessions), guesses: access.NewGuessLimiter(),
		})
		if len(rt.roles) < 50 || rt.roles["/debug/pprof/"] != adminauth.Admin {
			t.Fatalf("routes: %v", rt.roles)
		}
		for pattern, least := range rt.roles {
			public := slices.Contains(publicRoutes, pattern) || pattern == "GET /metrics" && adminToken == ""
			if public != (least == adminauth.Anyone) {
				t.Errorf("%s requires the role %s; declare a role, or add the route to publicRoutes", pattern, least)
			}
			method, path, ok := strings.Cut(pattern, " ")
			if !ok {
				method, path = "GET", pattern
			}
			for role := range least {
				r, w, want := httptest.NewRequest(method, regexp.MustCompile(`\{.*?\}`).ReplaceAllString(path, "x"), nil), httptest.NewRecorder(), 401
				if role > adminauth.Anyone {
					r.Header.Set("Authorization", "Bearer "+role.String())
					want = 403
				}
				if rt.ServeHTTP(w, r); w.Code != want {
					t.Errorf("admin.token %q: %s as %s: status %d, want %d", adminToken, pattern, role, w.Code, want)
				}
			}
		}
	}
}

func TestCommandLineIsNotServed(t *testing.T) {
	base := start(t, Options{Token: "t0ken", Pprof: true})
	if code, text := call(t, "GET", base+"/debug/pprof/cmdline", "t0ken", ""); code != 404 {
		t.Errorf("%d %s", code, text)
	}
}
