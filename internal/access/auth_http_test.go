package access

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/mqtt"
)

// codeOf returns the CONNACK reason code for err, or 0xff if authentication is unavailable.
func codeOf(err error) mqtt.ReasonCode {
	var e *mqtt.Error
	switch {
	case err == nil:
		return mqtt.Success
	case errors.As(err, &e):
		return e.Code
	}
	return 0xff
}

func TestHTTPAuth(t *testing.T) {
	const yes, no, later = mqtt.Success, mqtt.BadUserNameOrPassword, mqtt.ReasonCode(0xff)
	fields := []string{"username=${username}", "password=${password}", "id=c-${clientid}", "from=${peerhost}"}
	for _, c := range []struct {
		status int
		kind   string
		body   string
		want   mqtt.ReasonCode
	}{
		{204, "", "", yes},
		{200, "application/json", `{"result": "allow", "is_superuser": true, "client_attrs": {"site": "north", "n": 7}, "expire_at": 4000000000}`, yes},
		{200, "application/json; charset=utf-8", `{"result": "allow"}`, yes},
		{200, "application/json", `{"result": "deny"}`, no},
		{200, "application/json", `{"result": "ignore"}`, no},
		{200, "application/json", `{}`, later},
		{200, "application/json", `{"result": "allow", "expire_at": 1000}`, no},
		{200, "text/html", `<p>allow`, later},
		{200, "application/json", `allow`, later},
		{302, "", "", later},
		{401, "", "", no},
		{201, "application/json", `{"result": "allow"}`, yes},
		{403, "", "", no},
		{404, "", "", later},
		{429, "", "", later},
		{500, "", "", later},
	} {
		for _, method := range []string{"POST", "GET"} {
			s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				asked := map[string]string{}
				if body, _ := io.ReadAll(r.Body); r.Method == "POST" && json.Unmarshal(body, &asked) != nil {
					t.Errorf("%s", body)
				}
				for name, values := range r.URL.Query() {
					asked[name] = values[0]
				}
				if asked["username"] != "${password}" || asked["password"] != `se&"same` || asked["id"] != "c-d1" || asked["from"] != "192.0.2.1" || r.Header.Get("Authorization") != "Bearer us" {
					t.Errorf("%s: asked with %v", r.Method, asked)
				}
				w.Header().Set("Content-Type", c.kind)
				w.Header().Set("Location", "/elsewhere")
				w.WriteHeader(c.status)
				_, _ = io.WriteString(w, c.body)
			}))
			l := open(t, LoginOptions{Anonymous: AnonymousAuto, Callout: HTTPAuthOptions{URL: s.URL, Method: method, Fields: fields, Authorization: "Bearer us", Timeout: 10 * time.Second}})
			p := &ClientIdentity{User: "${password}", ClientID: "d1", Remote: outside}
			err := l.Login(t.Context(), p, []byte(`se&"same`))
			if got := codeOf(err); got != c.want {
				t.Errorf("%d %s %s: %v, want %v", c.status, c.kind, c.body, err, c.want)
			}
			if strings.Contains(c.body, "north") && (!p.Superuser || p.Attributes["site"] != "north" || p.Attributes["n"] != "7" || p.Expires.Unix() != 4000000000) {
				t.Errorf("%+v", p)
			}
			s.Close()
			if err := l.Login(t.Context(), p, []byte(`se&"same`)); codeOf(err) != later || strings.Contains(err.Error(), "same") {
				t.Errorf("without the server: %v", err)
			}
		}
	}
}

func TestLocalUserReplacesHTTPLogin(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	defer s.Close()
	o := LoginOptions{Anonymous: AnonymousAuto, Order: DefaultOrder(), Callout: HTTPAuthOptions{URL: s.URL, Method: "POST", Timeout: 10 * time.Second}}
	l, p := open(t, o), &ClientIdentity{User: "anna", Remote: outside}
	if err := l.Login(t.Context(), p, []byte("remote")); err != nil {
		t.Fatal(err)
	}
	for user, want := range map[string]error{"ben": nil, "anna": errLoginChanged} {
		o.Users = users.Input{File: "users", FileText: user + ":" + string(users.HashSecret([]byte("local")))}
		if err := l.Reload(o); err != nil {
			t.Fatal(err)
		}
		if _, err := l.Review(p); !errors.Is(err, want) {
			t.Errorf("with the local user %s: %v, want %v", user, err, want)
		}
	}
}
