package admin

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"io"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/transport/listener"
	"github.com/millrace-mq/millrace/test/support/testcert"
)

// provider is a fake OpenID Connect provider that treats every browser as logged in as ann.
type provider struct {
	*httptest.Server
	key     *rsa.PrivateKey
	asked   url.Values // query parameters of the last authorization request
	groups  []string
	spoiled func(jwt.MapClaims) // corrupts the claims of an ID token; may be nil
}

func newProvider(t *testing.T) *provider {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	p := &provider{key: key}
	mux := http.NewServeMux()
	answer := func(w http.ResponseWriter, what any) {
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(what)
	}
	mux.HandleFunc("/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		answer(w, map[string]any{"issuer": p.URL, "authorization_endpoint": p.URL + "/in", "token_endpoint": p.URL + "/token", "jwks_uri": p.URL + "/keys"})
	})
	mux.HandleFunc("/keys", func(w http.ResponseWriter, _ *http.Request) {
		text := base64.RawURLEncoding.EncodeToString
		answer(w, map[string]any{"keys": []any{map[string]string{
			"kty": "RSA", "alg": "RS256", "use": "sig", "n": text(key.N.Bytes()), "e": text(big.NewInt(int64(key.E)).Bytes()),
		}}})
	})
	mux.HandleFunc("/in", func(w http.ResponseWriter, r *http.Request) {
		p.asked = r.URL.Query()
		http.Redirect(w, r, p.asked.Get("redirect_uri")+"?"+url.Values{"code": {"c"}, "state": {p.asked.Get("state")}}.Encode(), http.StatusFound)
	})
	mux.HandleFunc("/token", func(w http.ResponseWriter, r *http.Request) {
		proof := sha256.Sum256([]byte(r.FormValue("code_verifier")))
		if id, secret, _ := r.BasicAuth(); id != "millrace" || secret != "s" || r.FormValue("code") != "c" || base64.RawURLEncoding.EncodeToString(proof[:]) != p.asked.Get("code_challenge") {
			http.Error(w, `{"error":"invalid_grant"}`, http.StatusBadRequest)
			return
		}
		claims := jwt.MapClaims{
			"iss": p.URL, "aud": "millrace", "sub": "1", "exp": time.Now().Add(time.Minute).Unix(), "nonce": p.asked.Get("nonce"),
			"preferred_username": "ann", "groups": p.groups,
		}
		if p.spoiled != nil {
			p.spoiled(claims)
		}
		id, err := jwt.NewWithClaims(jwt.SigningMethodRS256, claims).SignedString(key)
		if err != nil {
			t.Error(err)
		}
		answer(w, map[string]any{"access_token": "a", "token_type": "Bearer", "id_token": id})
	})
	p.Server = httptest.NewServer(mux)
	t.Cleanup(p.Close)
	return p
}

// Over HTTPS, a user who logs in at the provider gets the role of their groups. A browser that did
// not start the sign-on here, or that presents another user's token, gets no role.
func TestSingleSignOn(t *testing.T) {
	p, dir := newProvider(t), t.TempDir()
	files := &listener.TLS{CertFile: filepath.Join(dir, "cert.pem"), KeyFile: filepath.Join(dir, "key.pem")}
	if err := testcert.WriteFiles(testcert.SelfSigned("127.0.0.1"), files.CertFile, files.KeyFile); err != nil {
		t.Fatal(err)
	}
	on := &SingleSignOn{Issuer: p.URL, ClientID: "millrace", ClientSecret: "s", GroupsClaim: "groups", Groups: map[adminauth.Role][]string{adminauth.Operator: {"ops"}, adminauth.Viewer: {"all"}}}
	base := "https" + strings.TrimPrefix(start(t, Options{Token: "t", TLS: files, SignOn: on}), "http")
	on.URL = base + "/"
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	browser := &http.Client{Jar: jar, Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}}
	get := func(path, token string) (at *url.URL, text string) {
		t.Helper()
		r, err := http.NewRequest(http.MethodGet, base+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		if token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		answer, err := browser.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		body, err := io.ReadAll(answer.Body)
		if err != nil {
			t.Fatal(err)
		}
		return answer.Request.URL, string(body)
	}
	// signOn follows the redirects and returns the parameters in the URL fragment that the
	// dashboard receives.
	signOn := func(path string) url.Values {
		t.Helper()
		at, _ := get(path, "")
		rest, ok := strings.CutPrefix(at.EscapedFragment(), "sign-on?")
		v, err := url.ParseQuery(rest)
		if !ok || err != nil {
			t.Fatalf("the browser ends at %s: %v", at, err)
		}
		return v
	}
	p.groups = []string{"other", "ops", "all"}
	if _, me := get("/api/v1/me", signOn("/api/v1/sign-on").Get("token")); !strings.Contains(me, `"name":"ann","role":"operator","by":"login"`) {
		t.Errorf("got %s", me)
	}
	for want, spoil := range map[string]func(jwt.MapClaims){
		"ann is not in any group":      func(c jwt.MapClaims) { c["groups"] = []string{"other"} },
		"is not a list of group names": func(c jwt.MapClaims) { c["groups"] = 1 },
		"admin.oidc.groups_separator":  func(c jwt.MapClaims) { c["groups"] = "former ops" },
		"the user has too many":        func(c jwt.MapClaims) { c["groups"], c["hasgroups"] = nil, true },
		"expected audience":            func(c jwt.MapClaims) { c["aud"] = "another" },
		"token is expired":             func(c jwt.MapClaims) { c["exp"] = 1 },
		"start it again":               func(c jwt.MapClaims) { c["nonce"] = "another" },
		"issued by a different ":       func(c jwt.MapClaims) { c["iss"] = "https://another.example" },
	} {
		p.spoiled = spoil
		if v := signOn("/api/v1/sign-on"); v.Get("token") != "" || !strings.Contains(v.Get("error"), want) {
			t.Errorf("got %v, want %q", v, want)
		}
	}
	p.spoiled = func(c jwt.MapClaims) { c["groups"] = "ops" }
	if v := signOn("/api/v1/sign-on"); v.Get("token") == "" {
		t.Errorf("a single group as a string gets %v", v)
	}
	p.spoiled = nil
	if v := signOn("/api/v1/sign-on/done?code=c&state=x"); v.Get("token") != "" || !strings.Contains(v.Get("error"), "start it again") {
		t.Errorf("a browser that began nothing has %v", v)
	}
}

// The certificate can be replaced while the listener runs. An invalid replacement leaves the
// previous one in use.
func TestCertificateIsReplaced(t *testing.T) {
	dir := t.TempDir()
	files := &listener.TLS{CertFile: filepath.Join(dir, "cert.pem"), KeyFile: filepath.Join(dir, "key.pem")}
	renew := func() {
		if err := testcert.WriteFiles(testcert.SelfSigned("127.0.0.1"), files.CertFile, files.KeyFile); err != nil {
			t.Fatal(err)
		}
	}
	renew()
	s, err := Start(Options{Address: "127.0.0.1:0", TLS: files, Ready: func() error { return nil }, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop(t.Context())
	shown := func() string {
		c, err := tls.Dial("tcp", s.Addr().String(), &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		return string(c.ConnectionState().PeerCertificates[0].Raw)
	}
	first := shown()
	renew()
	if there, err := s.ReloadCertificate(); !there || err != nil || shown() == first {
		t.Errorf("the new certificate is not shown: %v", err)
	}
	second := shown()
	if err := os.WriteFile(files.CertFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := s.ReloadCertificate(); err == nil || shown() != second {
		t.Errorf("an empty file: %v", err)
	}
}
