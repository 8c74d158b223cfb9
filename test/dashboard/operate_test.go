package dashboard

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const adminToken = "test-0123456789abcdef0123"

// roundRobin sends each request to the next node that accepts the connection.
type roundRobin struct {
	addresses []string
	next      atomic.Uint64
}

func (b *roundRobin) RoundTrip(r *http.Request) (response *http.Response, err error) {
	var body []byte
	if r.Body != nil {
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	first := int(b.next.Add(1))
	for i := range b.addresses {
		if r.Body != nil { // a failed attempt closes the body
			r.Body = io.NopCloser(bytes.NewReader(body))
		}
		r.URL.Scheme, r.URL.Host = "http", b.addresses[(first+i)%len(b.addresses)]
		if response, err = http.DefaultTransport.RoundTrip(r); err == nil {
			break
		}
	}
	return response, err
}

// startCluster starts three nodes, and returns them with the URL of a load balancer for their
// admin listeners.
func startCluster(t *testing.T) (nodes []*server, url string) {
	t.Parallel()
	peers, balancer := []string{wire.FreeAddress(t), wire.FreeAddress(t), wire.FreeAddress(t)}, new(roundRobin)
	var starting sync.WaitGroup
	for i, address := range peers {
		balancer.addresses = append(balancer.addresses, wire.FreeAddress(t))
		s := &server{t: t, settings: []string{
			"node.data_dir=" + t.TempDir(), fmt.Sprint("node.name=n", i+1), "listeners.mqtt.address=127.0.0.1:0", "admin.address=" + balancer.addresses[i],
			"cluster.address=" + address, "cluster.join=" + strings.Join(peers, ","), "admin.token=" + adminToken, "access.anonymous=true",
			fmt.Sprint("limits.max_queued_messages=", 1000+i/2),
		}}
		nodes = append(nodes, s)
		starting.Go(s.start)
		t.Cleanup(s.stop)
	}
	if starting.Wait(); t.Failed() {
		t.FailNow()
	}
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(*httputil.ProxyRequest) {}, Transport: balancer})
	t.Cleanup(proxy.Close)
	return nodes, proxy.URL
}

// saveScreenshots writes the view in both themes and at phone width to MILLRACE_TEST_SCREENSHOTS,
// if that is set.
func (t *tab) saveScreenshots(name string) {
	dir := os.Getenv("MILLRACE_TEST_SCREENSHOTS")
	if dir == "" {
		return
	}
	for _, view := range []struct {
		name, scheme string
		width        int64
	}{{"phone", "light", 390}, {"dark", "dark", 1280}, {"light", "light", 1280}} {
		t.resizes(view.width)
		evaluate[bool](t, `(document.documentElement.style.colorScheme = %q, dispatchEvent(new Event('theme')), new Promise((done) => setTimeout(done, 500, true)))`, view.scheme)
		shot, err := chromedp.Run(t.ctx, chromedp.CaptureScreenshot())
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name+"-"+view.name+".png"), shot, 0o644)
		}
		if err != nil {
			t.t.Fatal(err)
		}
	}
}

// Behind a load balancer, the dashboard shows and manages the whole cluster.
func TestClusterBehindLoadBalancer(t *testing.T) {
	tier.SkipInGate(t, "runs three nodes and a browser")
	nodes, url := startCluster(t)
	for i := range 125 {
		nodes[i%3].connects(fmt.Sprintf("press-%03d", i))
	}
	p := open(t, url, "/")
	p.signInWithToken(adminToken)
	p.sees("125", "n1", "n2", "n3", "edits that are not in effect")
	p.saveScreenshots("overview")

	p.goes("/clients")
	p.sees("press-000", "press-001", "press-002", "press-049")
	p.goes("/clients/press-001")
	p.presses("Ban…")
	p.presses("Ban")
	p.sees("press-001 is banned")
	p.goes("/access/bans")
	p.sees("press-001", "Unban")
	p.saveScreenshots("bans")

	p.goes("/access/keys")
	p.presses("New API key")
	p.types("name", "deploy")
	p.presses("Create")
	p.sees("mrk_")
	p.saveScreenshots("keys")
	p.goes("/access/audit")
	p.sees("PUT /api/v1/bans/client/press-001", "POST /api/v1/keys/deploy")
	p.goes("/settings?differing=true")
	p.sees("node.data_dir", "cluster.address") // only node settings can differ
	p.saveScreenshots("settings")

	nodes[2].stop()
	for _, route := range []string{"/clients", "/access/audit", "/"} {
		p.goes(route)
		p.sees("no response from n3")
	}
	p.sees("n3 down since")
	p.saveScreenshots("partial")
	p.goes("/cluster")
	p.sees("n3: the node was stopped", "Node failures tolerated now")
	p.misses(".history")
	p.saveScreenshots("node-down")
	p.goes("/timeline")
	p.sees("n3 stopped Down for at least", "dropped")
	p.saveScreenshots("timeline-outage")
	p.goes("/access/keys")
	p.presses("New API key")
	p.types("name", "late")
	p.presses("Create")
	p.sees("not confirmed by n3")
}

func (t *tab) signInWithToken(token string) {
	t.t.Helper()
	t.presses("Use a token")
	t.types("token", token+"\r")
}

func TestNewUserDoesNotReplaceExistingUser(t *testing.T) {
	s := start(t)
	s.callAPI("PUT", "users/anna", `{"password": "first"}`)
	p := open(t, s.url, "/access/users")
	p.presses("New user")
	p.types("name", "anna")
	p.types("password", "second\r")
	p.sees("already exists")
}

// A user gets a role from a real provider that returns groups only for the groups scope, and only
// from its UserInfo endpoint.
func TestSingleSignOnWithRealProvider(t *testing.T) {
	tier.SkipInGate(t, "installs an OpenID Connect provider")
	need.NodeModules(t, "oidc")
	issuer, address := wire.FreeAddress(t), wire.FreeAddress(t)
	provider := exec.CommandContext(t.Context(), "node", "oidc/provider.mjs", issuer, "http://"+address+"/api/v1/sign-on/done")
	out, err := provider.StdoutPipe()
	if err == nil {
		err = provider.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = provider.Wait() })
	for lines := bufio.NewScanner(out); lines.Text() != "listening"; {
		if !lines.Scan() {
			t.Fatal("the provider exited")
		}
	}
	s := start(t, "admin.address="+address, "admin.token="+adminToken, "admin.oidc.issuer=http://"+issuer, "admin.oidc.client_id=millrace",
		"admin.oidc.client_secret=secret", "admin.oidc.url=http://"+address)
	p := open(t, s.url, "/")
	p.do(chromedp.Navigate(s.url+"/api/v1/sign-on"), chromedp.WaitVisible(chromedp.CSS("h1")))
	p.sees("anna", "operator")
	p.mu.Lock()
	defer p.mu.Unlock()
	p.faults = slices.DeleteFunc(p.faults, func(fault string) bool { return strings.Contains(fault, "http://"+issuer+"/") })
}
