package access

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/MicahParks/jwkset"
	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/mqtt"
)

// signed returns a signed token. id is the key ID, or "" for none.
func signed(t *testing.T, method jwt.SigningMethod, key any, id string, claims jwt.MapClaims) string {
	t.Helper()
	token := jwt.NewWithClaims(method, claims)
	if id != "" {
		token.Header["kid"] = id
	}
	text, err := token.SignedString(key)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func tokenOptions(o JWTOptions) LoginOptions {
	o.UserClaim, o.GroupsClaim = "sub", "groups"
	return LoginOptions{Anonymous: AnonymousAuto, Token: o}
}

func TestExpiredTokenIsLogged(t *testing.T) {
	const secret = "a secret that is long enough for it"
	var log strings.Builder
	o := tokenOptions(JWTOptions{Secret: secret})
	o.Order = DefaultOrder()
	l, err := OpenLogins(o, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for _, age := range []time.Duration{time.Second, time.Hour} { // within and beyond clockSkew
		log.Reset()
		token := signed(t, jwt.SigningMethodHS256, []byte(secret), "", jwt.MapClaims{"sub": "anna", "exp": time.Now().Add(-age).Unix()})
		err := l.Login(t.Context(), &ClientIdentity{User: token, Remote: outside}, nil)
		if public, _ := errors.AsType[*mqtt.Error](err); public != errBadToken || !strings.Contains(err.Error(), "token is expired") {
			t.Errorf("expired for %v: got %v, want %v for the client and the cause for operators", age, err, errBadToken)
		}
		if got := log.String(); !strings.Contains(got, "token is expired") || strings.Contains(got, token) {
			t.Errorf("expired for %v: log is %q, want the cause without the token", age, got)
		}
	}
}

func TestTokens(t *testing.T) {
	secret := []byte("a secret that is long enough for it")
	l := open(t, tokenOptions(JWTOptions{Secret: string(secret), Issuer: "us", Audience: "mqtt", ClientClaim: "device"}))
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	claims := func(change func(jwt.MapClaims)) jwt.MapClaims {
		c := jwt.MapClaims{
			"sub": "anna", "iss": "us", "aud": []string{"web", "mqtt"}, "device": "d1", "exp": time.Now().Add(time.Hour).Unix(),
			"groups": []string{"ops", "superuser"}, "site": "north",
		}
		change(c)
		return c
	}
	same := func(jwt.MapClaims) {}
	for name, c := range map[string]struct {
		token string
		want  mqtt.ReasonCode
	}{
		"good":                   {signed(t, jwt.SigningMethodHS256, secret, "", claims(same)), mqtt.Success},
		"without an end":         {signed(t, jwt.SigningMethodHS512, secret, "x", claims(func(c jwt.MapClaims) { delete(c, "exp") })), mqtt.Success},
		"other secret":           {signed(t, jwt.SigningMethodHS256, []byte("other"), "", claims(same)), mqtt.BadUserNameOrPassword},
		"other algorithm":        {signed(t, jwt.SigningMethodRS256, rsaKey, "", claims(same)), mqtt.BadUserNameOrPassword},
		"none":                   {signed(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, "", claims(same)), mqtt.BadUserNameOrPassword},
		"over":                   {signed(t, jwt.SigningMethodHS256, secret, "", claims(func(c jwt.MapClaims) { c["exp"] = time.Now().Unix() })), mqtt.BadUserNameOrPassword},
		"not yet":                {signed(t, jwt.SigningMethodHS256, secret, "", claims(func(c jwt.MapClaims) { c["nbf"] = time.Now().Add(time.Hour).Unix() })), mqtt.BadUserNameOrPassword},
		"other issuer":           {signed(t, jwt.SigningMethodHS256, secret, "", claims(func(c jwt.MapClaims) { c["iss"] = "them" })), mqtt.BadUserNameOrPassword},
		"other audience":         {signed(t, jwt.SigningMethodHS256, secret, "", claims(func(c jwt.MapClaims) { delete(c, "aud") })), mqtt.BadUserNameOrPassword},
		"other client":           {signed(t, jwt.SigningMethodHS256, secret, "", claims(func(c jwt.MapClaims) { c["device"] = "d2" })), mqtt.BadUserNameOrPassword},
		"nobody's":               {signed(t, jwt.SigningMethodHS256, secret, "", claims(func(c jwt.MapClaims) { c["sub"] = 7 })), mqtt.BadUserNameOrPassword},
		"something else":         {"eyJhbGciOiJIUzI1NiJ9.e30.x", mqtt.BadUserNameOrPassword},
		"unknown to the library": {"eyJhbGciOiJYWSJ9.e30.x", mqtt.BadUserNameOrPassword},
	} {
		for _, p := range []*ClientIdentity{{User: "somebody", ClientID: "d1", Remote: outside}, {User: c.token, ClientID: "d1", Remote: outside}} {
			password := c.token
			if p.User == c.token {
				password = "" // some devices can send only a username
			}
			err := l.Login(t.Context(), p, []byte(password))
			if got := codeOf(err); got != c.want {
				t.Errorf("%s: %v, want %v", name, err, c.want)
			}
			if c.want == mqtt.Success && (p.User != "anna" || !p.Superuser || !slices.Equal(p.Groups, []string{"ops"}) || p.Attributes["site"] != "north") {
				t.Errorf("%s: %+v", name, p)
			}
		}
	}
}

// Public keys can be read from a PEM file or a JWK Set file.
func TestTokenKeysInAFile(t *testing.T) {
	ec, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	_, ed, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	var blocks []byte
	for _, key := range []crypto.Signer{ec, ed} {
		der, err := x509.MarshalPKIXPublicKey(key.Public())
		if err != nil {
			t.Fatal(err)
		}
		blocks = append(blocks, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})...)
	}
	for name, text := range map[string][]byte{"keys.pem": blocks, "keys.json": keySet(t, map[string]crypto.Signer{"a": ec, "b": ed})} {
		file := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
		l := open(t, tokenOptions(JWTOptions{Keys: file}))
		for _, token := range []string{
			signed(t, jwt.SigningMethodES256, ec, "a", jwt.MapClaims{"sub": "anna"}), signed(t, jwt.SigningMethodEdDSA, ed, "b", jwt.MapClaims{"sub": "anna"}),
		} {
			if err := l.Login(t.Context(), &ClientIdentity{Remote: outside}, []byte(token)); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		// Algorithm confusion attack: the token is signed with the public key as an HMAC secret.
		if err := l.Login(t.Context(), &ClientIdentity{Remote: outside}, []byte(signed(t, jwt.SigningMethodHS256, text, "a", jwt.MapClaims{"sub": "anna"}))); codeOf(err) != mqtt.BadUserNameOrPassword {
			t.Errorf("%s: signed with a public key: %v", name, err)
		}
	}
}

// keySet returns a JWK Set with the public keys.
func keySet(t *testing.T, keys map[string]crypto.Signer) []byte {
	t.Helper()
	var set jwkset.JWKSMarshal
	for id, key := range keys {
		k, err := jwkset.NewJWKFromKey(key.Public(), jwkset.JWKOptions{Metadata: jwkset.JWKMetadataOptions{KID: id}})
		if err != nil {
			t.Fatal(err)
		}
		set.Keys = append(set.Keys, k.Marshal())
	}
	text, err := json.Marshal(set)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// A new key is fetched as soon as a token is signed with it. While the key server is down, clients
// get a temporary error instead of a denial.
func TestTokenKeysAreFetched(t *testing.T) {
	keys := map[string]crypto.Signer{}
	for _, id := range []string{"old", "new"} {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		keys[id] = key
	}
	var set atomic.Pointer[[]byte]
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if b := set.Load(); b != nil {
			_, _ = w.Write(*b)
			return
		}
		w.WriteHeader(http.StatusBadGateway)
	}))
	defer s.Close()
	o := tokenOptions(JWTOptions{Keys: s.URL})
	l := open(t, o)
	ask := func(id string) error {
		return l.Login(t.Context(), &ClientIdentity{Remote: outside}, []byte(signed(t, jwt.SigningMethodES256, keys[id], id, jwt.MapClaims{"sub": "anna"})))
	}
	for range 2 { // the second attempt falls within the minimum interval between fetches
		if err := ask("old"); err == nil || strings.Contains(err.Error(), "password") {
			t.Errorf("without keys: %v", err)
		}
	}
	l.Close()
	first := keySet(t, map[string]crypto.Signer{"old": keys["old"]})
	set.Store(&first)
	l = open(t, o)
	if err := ask("old"); err != nil {
		t.Error(err)
	}
	both := keySet(t, keys)
	set.Store(&both)
	if err := ask("new"); err != nil {
		t.Errorf("a new key: %v", err)
	}
	o.Order = DefaultOrder()
	if err := l.Reload(o); err != nil || ask("old") != nil {
		t.Errorf("a reload forgets keys: %v", err)
	}
}

func TestTokenMustMatchUserName(t *testing.T) {
	const secret = "a secret that is long enough for it"
	l := open(t, tokenOptions(JWTOptions{Secret: secret, MatchUser: true}))
	token := signed(t, jwt.SigningMethodHS256, []byte(secret), "", jwt.MapClaims{"sub": "anna"})
	for _, user := range []string{"anna", "ben", "", token} {
		err := l.Login(t.Context(), &ClientIdentity{User: user, Remote: outside}, []byte(token))
		if (err == nil) != (user == "anna") {
			t.Errorf("user %q: %v", user, err)
		}
	}
}

// A token without a username identifies a device. It is bound to its client ID, and never gets the
// rights of a user with that name.
func TestTokenIdentifiesDevice(t *testing.T) {
	const secret = "a secret that is long enough for it"
	o := tokenOptions(JWTOptions{Secret: secret, DeviceClaim: "clientid"})
	o.Token.UserClaim = "sub, username"
	l := open(t, o)
	for _, c := range []struct {
		claims      jwt.MapClaims
		user, cause string
	}{
		{jwt.MapClaims{"sub": "anna", "username": "bert"}, "anna", ""},
		{jwt.MapClaims{"username": "bert"}, "bert", ""},
		{jwt.MapClaims{"clientid": "d1"}, "device:d1", ""},
		{jwt.MapClaims{"clientid": "d2"}, "", "claim clientid does not match the client ID"},
		{jwt.MapClaims{"sub": "device:d2"}, "", "is reserved"},
		{jwt.MapClaims{}, "", "is missing"},
	} {
		p := &ClientIdentity{User: "admin", ClientID: "d1", Remote: outside}
		err := l.Login(t.Context(), p, []byte(signed(t, jwt.SigningMethodHS256, []byte(secret), "", c.claims)))
		if c.cause == "" && (err != nil || p.User != c.user) {
			t.Errorf("%v: user %q, error %v; want user %q", c.claims, p.User, err, c.user)
		} else if c.cause != "" && (codeOf(err) != mqtt.BadUserNameOrPassword || !strings.Contains(err.Error(), c.cause)) {
			t.Errorf("%v: error %v, want %q", c.claims, err, c.cause)
		}
	}
}

// A key is withdrawn also if the issuer reuses its ID, uses no IDs, or publishes an empty set.
func TestWithdrawnKeyEndsLogin(t *testing.T) {
	for _, c := range []struct {
		id       string
		replaced bool
	}{{"current", true}, {"", true}, {"current", false}} {
		_, old, _ := ed25519.GenerateKey(nil)
		_, next, _ := ed25519.GenerateKey(nil)
		var set atomic.Pointer[[]byte]
		set.Store(new(keySet(t, map[string]crypto.Signer{"current": old})))
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(*set.Load()) }))
		defer s.Close()
		o := tokenOptions(JWTOptions{Keys: s.URL})
		o.Order = DefaultOrder()
		l, p := open(t, o), &ClientIdentity{Remote: outside}
		if err := l.Login(t.Context(), p, []byte(signed(t, jwt.SigningMethodEdDSA, old, c.id, jwt.MapClaims{"sub": "anna"}))); err != nil {
			t.Fatal(err)
		}
		if set.Store(new([]byte(`{"keys": []}`))); c.replaced {
			set.Store(new(keySet(t, map[string]crypto.Signer{"current": next})))
		}
		// An unknown key ID makes the node fetch the set.
		_ = l.Login(t.Context(), &ClientIdentity{Remote: outside}, []byte(signed(t, jwt.SigningMethodEdDSA, next, "unknown", jwt.MapClaims{"sub": "ben"})))
		if err := l.Reload(o); err != nil {
			t.Fatal(err)
		}
		if _, err := l.Review(p); !errors.Is(err, errTokenRejected) {
			t.Errorf("%+v: %v, want the token rejected", c, err)
		}
	}
}
