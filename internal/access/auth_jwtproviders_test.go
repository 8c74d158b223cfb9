package access

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/golang-jwt/jwt/v5"
)

func TestGroupsClaim(t *testing.T) {
	const secret, refused = "a secret that is long enough for it", "refused"
	for _, c := range []struct {
		name      string
		claim     any
		separator string
		want      string
	}{
		{"groups", []string{"SAP superuser", "a,b"}, "space", "SAP superuser|a,b"},
		{"groups", "ops", "unknown", "ops"},
		{"groups", "", "unknown", ""},
		{"groups", "SAP superuser", "unknown", refused},
		{"groups", "a,b", "unknown", refused},
		{"groups", "SAP superuser", "none", "SAP superuser"},
		{"groups", "a b", "space", "a|b"},
		{"groups", "Former Admins, b", "comma", "Former Admins|b"},
		{"scope", "read write", "unknown", "read|write"},
		{"groups", map[string]any{"a": true}, "none", ""},
	} {
		o := tokenOptions(JWTOptions{Secret: secret, GroupsSeparator: c.separator})
		o.Token.GroupsClaim = c.name
		p, got := &ClientIdentity{Remote: outside}, refused
		token := signed(t, jwt.SigningMethodHS256, []byte(secret), "", jwt.MapClaims{"sub": "anna", c.name: c.claim})
		if open(t, o).Login(t.Context(), p, []byte(token)) == nil {
			got = strings.Join(p.Groups, "|")
		}
		if got != c.want || p.Superuser {
			t.Errorf("%+v: got %q, superuser %t", c, got, p.Superuser)
		}
	}
}

func TestKeySetWithUnusableParts(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	const unusable = `[{"kty": "RSA", "kid": "a"}, {"kty": "EC", "crv": "P-256", "x": "!", "y": "!"}, {"kty": 7}, {"kty": "new"}, `
	set := strings.Replace(string(keySet(t, map[string]crypto.Signer{"good": key})), "[", unusable, 1)
	file := filepath.Join(t.TempDir(), "keys.json")
	if err := os.WriteFile(file, []byte("\ufeff"+set), 0o600); err != nil {
		t.Fatal(err)
	}
	accepts := func(l *Authenticator, id string) bool {
		token := signed(t, jwt.SigningMethodES256, key, id, jwt.MapClaims{"sub": "anna"})
		return l.Login(t.Context(), &ClientIdentity{Remote: outside}, []byte(token)) == nil
	}
	if !accepts(open(t, tokenOptions(JWTOptions{Keys: file})), "good") {
		t.Error("the usable key of a file is not used")
	}
	var reply atomic.Pointer[string]
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(*reply.Load())) }))
	defer s.Close()
	for next, keepsKey := range map[string]bool{set: true, `{"error": "try later"}`: true, `{"keys": null}`: true, `null`: true, `{"keys": []}`: false} {
		reply.Store(&set)
		l := open(t, tokenOptions(JWTOptions{Keys: s.URL}))
		reply.Store(&next)
		// An unknown key ID triggers a fetch.
		if accepts(l, "unknown") || accepts(l, "good") != keepsKey {
			t.Errorf("after the reply %.40s: want the key to stay %t", next, keepsKey)
		}
	}
}
