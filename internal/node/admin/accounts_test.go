package admin_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// Each endpoint requires the role in its OpenAPI description, and rejects unauthenticated callers.
func TestAdminAPIEnforcesRoles(t *testing.T) {
	r := nodetest.StartAdmin(t, func(c *millrace.Config) {
		c.Admin.Token, c.Admin.OperatorToken, c.Admin.ViewerToken = "a", "o", "v"
	})
	roles := []string{"anyone", "viewer", "operator", "admin"}
	rank := func(role string) int {
		for i, name := range roles {
			if name == role {
				return i
			}
		}
		t.Fatalf("role %q", role)
		return 0
	}
	seen := 0
	for path, item := range r.Want(200, "GET", "/api/v1/openapi.json", nil)["paths"].(map[string]any) {
		for method, o := range item.(map[string]any) {
			least := 0
			if s, _ := o.(map[string]any)["security"].([]any); len(s) > 0 {
				least = rank(fmt.Sprint(s[0].(map[string]any)["token"].([]any)[0]))
			}
			path := strings.NewReplacer("{node}", "7", "{trace}", "7", "{", "", "}", "").Replace(path)
			for token, has := range map[string]int{"": 0, "x": 0, "v": 1, "o": 2, "a": 3} {
				seen++
				r.Token = token
				q, err := http.NewRequestWithContext(t.Context(), strings.ToUpper(method), r.Base+path, strings.NewReader(`{"none":1}`))
				if err != nil {
					t.Fatal(err)
				}
				if token != "" {
					q.Header.Set("Authorization", "Bearer "+token)
				}
				a, err := http.DefaultClient.Do(q)
				if err != nil {
					t.Fatal(err)
				}
				a.Body.Close()
				want := map[bool]string{true: "an answer", false: "403"}[has >= least]
				if has == 0 && least > 0 {
					want = "401"
				}
				got := fmt.Sprint(a.StatusCode)
				if got != "401" && got != "403" || least == 0 {
					got = "an answer"
				}
				if got != want {
					t.Errorf("%s %s with token %q: %d, want %s", method, path, token, a.StatusCode, want)
				}
			}
		}
	}
	if seen < 200 {
		t.Errorf("only %d cells", seen)
	}
}

// Changes to users and ACL rules through the API are written to the node's files. They take effect
// immediately, for MQTT clients and for admin logins.
func TestUsersAndRulesOverTheAdminAPI(t *testing.T) {
	dir := t.TempDir()
	file, users := "rules.yaml", filepath.Join(dir, "users")
	if err := os.WriteFile(users, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Access.Users = users })
	r.Want(200, "POST", "/api/v1/config", map[string]any{"confirm_risks": true, "set": map[string]string{"access.rules": file}, "rules": "rules: [{allow: subscribe, topics: ['a/#']}]"})
	const u = "/api/v1/users"
	r.Want(400, "PUT", u+"/anna", `{"groups":["x"]}`, "code=invalid")
	r.Want(204, "PUT", u+"/anna", `{"password":"sesame","groups":["millrace-operator"]}`)
	r.Want(204, "PUT", u+"/ben", `{"password":"b"}`)
	if list := items(r, u+"?limit=1"); len(list) != 2 || fmt.Sprint(list[0]["groups"]) != "[millrace-operator]" {
		t.Errorf("users: %v", list)
	} else if groups, ok := list[1]["groups"].([]any); !ok || len(groups) > 0 {
		t.Errorf("a user without groups has %v", list[1]["groups"])
	}
	c, err := client.Dial(t.Context(), client.Options{URL: "mqtt://" + r.MQTT, Username: "ben", Password: []byte("b")})
	if err != nil {
		t.Fatal(err)
	}
	r.Want(204, "DELETE", u+"/ben", nil)
	<-c.Done() // the client is disconnected because its user was deleted
	r.Want(404, "DELETE", u+"/ben", nil)

	r.Want(200, "GET", "/api/v1/access/test?user=anna&subscribe=a/b", nil, "allowed=true")
	r.Want(200, "GET", "/api/v1/access/test?user=anna&publish=a/b", nil, "allowed=false")
	r.Want(400, "GET", "/api/v1/access/test?user=anna", nil)
	version := r.Want(200, "GET", "/api/v1/access/rules", nil, "path="+file)["version"]
	change := map[string]any{"text": "rules:\n  - allow: publish\n    topics: [\"a/#\"]\n", "version": version, "confirm": true}
	r.Want(400, "PUT", "/api/v1/access/rules", map[string]any{"text": "rules: 7", "version": version}, "code=invalid")
	r.Want(200, "PUT", "/api/v1/access/rules", change)
	r.Want(409, "PUT", "/api/v1/access/rules", change, "code=conflict")
	r.Want(200, "GET", "/api/v1/access/test?user=anna&publish=a/b", nil, "allowed=true")

	r.Want(401, "POST", "/api/v1/login", `{"user":"anna","password":"wrong"}`, "code=login")
	r.Want(401, "POST", "/api/v1/login", `{"user":"","password":""}`, "code=login")
	token := r.Want(200, "POST", "/api/v1/login", `{"user":"anna","password":"sesame"}`, "role=operator")["token"].(string)
	local := *r
	r.Token = token
	r.Want(200, "GET", "/api/v1/me", nil, "name=anna", "role=operator", "by=login")
	r.Want(403, "DELETE", u+"/anna", nil, "code=role")
	local.Want(204, "PUT", u+"/anna", `{"groups":["millrace-viewer"]}`)
	r.Want(200, "GET", "/api/v1/me", nil, "role=viewer") // the new role applies to the next request
	r.Want(204, "DELETE", "/api/v1/login", nil)
	r.Want(401, "GET", "/api/v1/me", nil)
	deeds := items(&local, "/api/v1/audit?limit=3")
	if len(deeds) < 10 || deeds[0]["path"] != "/api/v1/login" || deeds[0]["who"] != "anna" || deeds[0]["status"] != 204.0 {
		t.Errorf("%d deeds, the last: %v", len(deeds), deeds[0])
	}
}

// A login becomes invalid when its password changes, and does not carry over to a new user with the
// same name.
func TestPasswordChangeInvalidatesLogin(t *testing.T) {
	users := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(users, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Access.Users = users })
	const u = "/api/v1/users/anna"
	set := func(password string) {
		r.Want(204, "PUT", u, `{"password":"`+password+`","groups":["millrace-admin"]}`)
	}
	logIn := func(password string) *nodetest.Admin {
		in := *r
		in.Token = r.Want(200, "POST", "/api/v1/login", `{"user":"anna","password":"`+password+`"}`)["token"].(string)
		in.Want(200, "GET", "/api/v1/me", nil, "role=admin")
		return &in
	}
	set("first")
	first := logIn("first")
	r.Want(204, "PUT", u, `{"groups":["millrace-admin","more"]}`)
	first.Want(200, "GET", "/api/v1/me", nil, "role=admin") // the password is unchanged
	set("second")
	first.Want(401, "GET", "/api/v1/me", nil)
	second := logIn("second")
	r.Want(204, "DELETE", u, nil)
	second.Want(401, "GET", "/api/v1/me", nil)
	set("second")
	second.Want(401, "GET", "/api/v1/me", nil)
}

// For a Mosquitto dynamic security file, the API hides the password hashes, and an update changes
// everything except them.
func TestRulesEndpointHidesPasswordHashes(t *testing.T) {
	const file = "dynamic-security.json"
	const sum, salt = "pRkEzjzvQi+SgSF9b9H3/Y3xGoFyuRZBjv+rnVEsDclWkqAz7qZltJcza1Tp6/YHsBQl7AjqW0S1sq1So4PTEQ==", "MTIzNDU2Nzg5MDEy"
	const boss = `{"username": "boss", "password": "` + sum + `", "salt":"` + salt + `", "iterations": 101, "roles": []}`
	const anna = `{"username": "anna", "encoded_password": "$7$101$` + salt + `$` + sum + `", "roles": []}`
	write := func(users, access string) string {
		return `{"defaultACLAccess": {"subscribe": ` + access + `}, "clients": [` + users + `], "groups": [], "roles": []}`
	}
	r, first := nodetest.StartAdmin(t, nil), write(boss+", "+anna, "false")
	r.Want(200, "POST", "/api/v1/config", map[string]any{"confirm_risks": true, "set": map[string]string{"access.rules": file, "access.users": file}, "rules": first, "users": first})
	const rules = "/api/v1/access/rules"
	shown := r.Want(200, "GET", rules, nil)
	text := shown["text"].(string)
	if strings.Contains(text, sum[:20]) || strings.Contains(text, salt) || !strings.Contains(text, "boss") || !strings.Contains(text, "101") {
		t.Errorf("shown: %s", text)
	}
	as := func(user string) string { // returns the user's entry as the API displayed it
		for _, c := range strings.SplitAfter(text, `"roles": []}`) {
			if strings.Contains(c, user) {
				return c[strings.Index(c, `{"username"`):]
			}
		}
		t.Fatalf("%s is not in %s", user, text)
		return ""
	}
	change := func(users string) map[string]any {
		return map[string]any{"text": write(users, "true"), "version": shown["version"], "confirm": true}
	}
	r.Want(400, "PUT", rules, change(`{"username": "eve", "encoded_password": "hidden 9"}`), "code=invalid")
	r.Want(200, "PUT", rules, change(as("anna")+", "+as("boss")))
	if got := r.Want(200, "GET", rules, nil)["text"].(string); !strings.Contains(got, `"subscribe": true`) || strings.Contains(got, salt) {
		t.Errorf("shown after the change: %s", got)
	}
}

// Slow uploads of large bodies by one role do not block uploads by another role.
func TestSlowUploadsDoNotBlockOtherRoles(t *testing.T) {
	r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Admin.Token, c.Admin.OperatorToken = "a", "o" })
	r.Token = "a"
	const path = "/api/v1/queues/jobs/messages"
	r.Want(201, "POST", "/api/v1/queues", `{"name":"jobs"}`)
	for range 8 {
		c, err := net.Dial("tcp", strings.TrimPrefix(r.Base, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer o\r\nContent-Length: 1000000\r\n\r\n{", path); err != nil {
			t.Fatal(err)
		}
	}
	large := `{"payload":"` + strings.Repeat("x", 100_000) + `"}`
	for range 50 { // repeat, so that the stalled requests have time to start
		r.Want(201, "POST", path, large)
	}
}

func TestBannedUserCannotUseTheAdminAPI(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	const credentials = `{"user":"anna","password":"secret"}`
	r.Want(204, "PUT", "/api/v1/users/anna", `{"password":"secret","groups":["millrace-admin"]}`)
	anna := *r
	anna.Token = r.Want(200, "POST", "/api/v1/login", credentials)["token"].(string)
	r.Do("PUT", "/api/v1/bans/user/anna", `{}`)
	anna.Want(401, "DELETE", "/api/v1/bans/user/anna", nil)
	r.Want(401, "POST", "/api/v1/login", credentials)
}

func TestRevokedKeyCannotFinishARequest(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	_, key := r.Do("POST", "/api/v1/keys/ci", `{"role":"admin"}`)
	body, rest := io.Pipe()
	request, _ := http.NewRequest(http.MethodPost, r.Base+"/api/v1/user-import", body)
	request.Header = http.Header{"Authorization": {"Bearer " + key["token"].(string)}, "Content-Type": {"text/csv"}, "Expect": {"100-continue"}}
	go func() { // exits when the node has read the body
		io.WriteString(rest, "username,password,groups\n") // returns once the request is authorized
		r.Do("DELETE", "/api/v1/keys/ci", nil)
		io.WriteString(rest, "late,secret,millrace-admin\n")
		rest.Close()
	}()
	client := http.Client{Transport: &http.Transport{ExpectContinueTimeout: time.Minute, DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	r.Want(401, "POST", "/api/v1/login", `{"user":"late","password":"secret"}`)
}
