package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// Users, ACL rules and quotas are cluster-wide. A change through one node
// takes effect on all nodes, including one that was down.
func TestAccessChangesApplyToAllNodes(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "limits.refusal_delay=0s")
	ctx := within(t)
	c.callAPI(ctx, 0, "PUT", "/api/v1/users/anna", `{"password":"a"}`)
	c.callAPI(ctx, 0, "PUT", "/api/v1/users/mallory", `{"password":"m"}`)
	for i := range c.list {
		c.admits(ctx, i, "anna", "a", true)
	}
	mallory, err := c.login(ctx, 1, "mallory", "m")
	if err != nil {
		t.Fatal(err)
	}

	// A login to the admin API is valid on every node, and so is a logout.
	c.callAPI(ctx, 0, "PUT", "/api/v1/users/guard", `{"password":"g","groups":["millrace-viewer"]}`)
	for i := range c.list {
		c.admits(ctx, i, "guard", "g", true)
	}
	short, long := c.token(ctx, 2, "guard", "g"), c.token(ctx, 2, "guard", "g")
	c.checkToken(ctx, 0, short, "GET", "/api/v1/me", 200)
	c.checkToken(ctx, 1, short, "DELETE", "/api/v1/login", 204)
	for i := range c.list {
		c.checkToken(ctx, i, short, "GET", "/api/v1/me", 401)
	}
	c.checkToken(ctx, 0, long, "GET", "/api/v1/me", 200)

	// Change users while one node is down.
	c.kill(2)
	c.checkToken(ctx, 1, long, "GET", "/api/v1/me", 200) // the token was issued by the stopped node
	c.callAPI(ctx, 0, "DELETE", "/api/v1/users/guard", "")
	c.checkToken(ctx, 0, long, "GET", "/api/v1/me", 401)
	c.callAPI(ctx, 0, "DELETE", "/api/v1/users/mallory", "")
	<-mallory.Done() // disconnected, although connected to another node
	c.callAPI(ctx, 1, "PUT", "/api/v1/users/ben", `{"password":"a"}`)
	c.admits(ctx, 0, "ben", "a", true)
	c.up(2)
	c.admits(ctx, 2, "ben", "a", true)
	c.admits(ctx, 2, "mallory", "m", false)

	// A node starts with ACL rules and quotas that the other nodes do not have.
	rules := filepath.Join(t.TempDir(), "ours.yaml")
	if err := os.WriteFile(rules, []byte("rules:\n  - {users: ben, allow: subscribe, topics: [a, b]}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.kill(2)
	c.list[2].Set("access.rules=" + rules)
	c.list[2].Set("quotas.all.client.max_subscriptions=1")
	c.up(2)
	c.subscribes(ctx, 2, "c", 0) // a start does not change the cluster settings
	c.callAPI(ctx, 2, "POST", "/api/v1/config", `{"own": true, "confirm_risks": true}`)
	c.subscribes(ctx, 0, "c", mqtt.NotAuthorized)
	c.subscribes(ctx, 0, "a b", mqtt.QuotaExceeded)
	var have struct{ Text, Version string }
	if err := get(ctx, "http://"+c.admin[1]+"/api/v1/access/rules", &have); err != nil {
		t.Fatal(err)
	}
	change, _ := json.Marshal(map[string]any{"text": strings.Replace(have.Text, "[a, b]", "[c]", 1), "version": have.Version, "confirm": true})
	c.callAPI(ctx, 1, "PUT", "/api/v1/access/rules", string(change))
	c.subscribes(ctx, 2, "a", mqtt.NotAuthorized)
	c.subscribes(ctx, 2, "c", 0)
}

// callAPI sends a request to a node's admin API.
func (no *nodes) callAPI(ctx context.Context, node int, method, path, body string) {
	no.t.Helper()
	status, answer, err := request(ctx, method, "http://"+no.admin[node]+path, body)
	if err != nil {
		no.t.Fatal(err)
	}
	if status >= 300 {
		no.t.Fatalf("%s %s: %d %s", method, path, status, answer)
	}
}

// token logs a user in to a node's admin API and returns the token.
func (no *nodes) token(ctx context.Context, node int, user, password string) string {
	no.t.Helper()
	status, answer, err := request(ctx, "POST", "http://"+no.admin[node]+"/api/v1/login", fmt.Sprintf(`{"user":%q,"password":%q}`, user, password))
	var in struct{ Token string }
	if err == nil {
		err = json.Unmarshal([]byte(answer), &in)
	}
	if err != nil || status != 200 {
		no.t.Fatalf("%d %s: %v", status, answer, err)
	}
	return in.Token
}

// checkToken checks the status that a node returns for a request with a token.
func (no *nodes) checkToken(ctx context.Context, node int, token, method, path string, want int) {
	no.t.Helper()
	r, err := http.NewRequestWithContext(ctx, method, "http://"+no.admin[node]+path, nil)
	if err != nil {
		no.t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+token)
	a, err := http.DefaultClient.Do(r)
	if err != nil {
		no.t.Fatal(err)
	}
	_ = a.Body.Close()
	if a.StatusCode != want {
		no.t.Errorf("node %d, %s %s: %d, want %d", node+1, method, path, a.StatusCode, want)
	}
}

func (no *nodes) login(ctx context.Context, node int, user, password string) (*client.Client, error) {
	return no.connect(ctx, node, client.Options{CleanStart: true, ClientID: fmt.Sprint(user, node), Username: user, Password: []byte(password)})
}

// admits waits until a node accepts or refuses a user, as want specifies.
func (no *nodes) admits(ctx context.Context, node int, user, password string, want bool) {
	no.t.Helper()
	began := time.Now()
	for {
		l, err := no.login(ctx, node, user, password)
		if err == nil {
			_ = l.Close()
		}
		if (err == nil) == want {
			no.t.Logf("node %d, user %s, let in: %t, after %v", node+1, user, want, time.Since(began).Round(time.Millisecond))
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("node %d, user %s: %v", node+1, user, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// subscribes waits until a node responds with the wanted code to the last of user ben's filters.
func (no *nodes) subscribes(ctx context.Context, node int, filters string, want mqtt.ReasonCode) {
	no.t.Helper()
	for {
		l, err := no.login(ctx, node, "ben", "a")
		if err != nil {
			no.t.Fatal(err)
		}
		code := mqtt.ReasonCode(0)
		for f := range strings.FieldsSeq(filters) {
			codes, err := l.Subscribe(ctx, &mqtt.Subscribe{Subscriptions: []mqtt.Subscription{{Filter: []byte(f)}}})
			if err != nil {
				no.t.Fatal(err)
			}
			code = codes[0]
		}
		_ = l.Close()
		if code == want {
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("node %d answers %s with %v", node+1, filters, code)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
