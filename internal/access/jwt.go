package access

import (
	"bytes"
	"context"
	"crypto"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/MicahParks/jwkset"
	"github.com/MicahParks/keyfunc/v3"
	"github.com/golang-jwt/jwt/v5"
	"golang.org/x/time/rate"
)

// JWTOptions say which JSON Web Tokens let clients in. The zero value has none do it.
type JWTOptions struct {
	Secret string // of HS256, HS384 and HS512
	// Keys are public ones for the other algorithms: a file with PEM blocks or a JWK Set, or the
	// URL of a JWK Set. Instead of Secret.
	Keys     string
	Issuer   string // that the token must name; "" for any
	Audience string // likewise

	// The claims that have the user's name, the client identifier that the token is for ("" to
	// ignore it), and groups.
	UserClaim, ClientClaim, GroupsClaim string
}

// jwtAuth authenticates clients by a JSON Web Token with a trusted signature. It comes as the
// password, or as the user name.
type jwtAuth struct {
	o      JWTOptions
	key    func(context.Context) jwt.Keyfunc
	parser *jwt.Parser

	fetches bool                      // keys, until stop
	failed  atomic.Pointer[time.Time] // when they could not be fetched; nil: never
	stop    context.CancelFunc        // never nil
}

var (
	symmetric  = []string{"HS256", "HS384", "HS512"}
	asymmetric = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}
)

// Fetching keys: as often as this, and at once for a token with a key that is unknown, though not
// more often than every few seconds, whatever strangers send.
const (
	keysRefresh = 5 * time.Minute
	keysPause   = 5 * time.Second
	keysTimeout = 3 * time.Second
)

func newJWTAuth(o JWTOptions, log *slog.Logger) (*jwtAuth, error) {
	m := &jwtAuth{o: o, stop: func() {}}
	algorithms := asymmetric
	var err error
	switch {
	case o.Secret != "" && o.Keys != "":
		return nil, errors.New("jwt: there is a secret and there are keys: a token is signed with the one or the other")
	case o.Secret != "":
		algorithms = symmetric
		m.key = always([]byte(o.Secret))
	case strings.HasPrefix(o.Keys, "https://"), strings.HasPrefix(o.Keys, "http://"):
		err = m.fetch(log)
	default:
		m.key, err = readKeys(o.Keys)
	}
	if err != nil {
		m.stop()
		return nil, fmt.Errorf("jwt: %w", err)
	}
	options := []jwt.ParserOption{jwt.WithValidMethods(algorithms), jwt.WithLeeway(clockSkew)}
	if o.Issuer != "" {
		options = append(options, jwt.WithIssuer(o.Issuer))
	}
	if o.Audience != "" {
		options = append(options, jwt.WithAudience(o.Audience))
	}
	m.parser = jwt.NewParser(options...)
	return m, nil
}

// clockSkew is how much the clock of who signs may be ahead of ours. The end of a token is taken at
// its word.
const clockSkew = 10 * time.Second

func always(key any) func(context.Context) jwt.Keyfunc {
	return func(context.Context) jwt.Keyfunc { return func(*jwt.Token) (any, error) { return key, nil } }
}

// fetch gets a JWK Set now, and again for as long as m is used. If there is none now, there may be
// later.
func (m *jwtAuth) fetch(log *slog.Logger) error {
	ctx, stop := context.WithCancel(context.Background())
	m.stop, m.fetches = stop, true
	set, err := keyfunc.NewDefaultOverrideCtx(ctx, []string{m.o.Keys}, keyfunc.Override{
		HTTPTimeout: keysTimeout, RefreshInterval: keysRefresh, RateLimitWaitMax: keysTimeout, RefreshUnknownKID: rate.NewLimiter(rate.Every(keysPause), 1),
		RefreshErrorHandlerFunc: func(url string) func(context.Context, error) {
			return func(_ context.Context, err error) {
				now := time.Now()
				m.failed.Store(&now)
				log.Error("the keys of tokens cannot be fetched", "url", url, "error", err)
			}
		},
	})
	m.key = func(ctx context.Context) jwt.Keyfunc {
		return func(t *jwt.Token) (any, error) { return m.fetched(ctx, set, t) }
	}
	return err
}

// errKeys says that a token may be good, but that its key is not here now.
var errKeys = errors.New("the keys of tokens cannot be fetched now")

// fetched finds the key of a token, which may be so new that it has to be fetched.
func (m *jwtAuth) fetched(ctx context.Context, set keyfunc.Keyfunc, t *jwt.Token) (any, error) {
	if id, ok := t.Header["kid"].(string); ok {
		if _, err := set.Storage().KeyRead(ctx, id); errors.Is(err, jwkset.ErrKeyNotFound) {
			if at := m.failed.Load(); at != nil && time.Since(*at) < 2*keysPause {
				return nil, errKeys
			}
			return nil, err
		} else if err != nil {
			return nil, errKeys
		}
	} else if all, err := set.VerificationKeySet(ctx); err != nil || len(all.Keys) == 0 {
		return nil, errKeys
	}
	return set.KeyfuncCtx(ctx)(t)
}

// readKeys reads a file with public keys.
func readKeys(file string) (func(context.Context) jwt.Keyfunc, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) {
		set, err := keyfunc.NewJWKSetJSON(json.RawMessage(text))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		return set.KeyfuncCtx, nil
	}
	var keys jwt.VerificationKeySet
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		key, err := publicKey(block)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		keys.Keys = append(keys.Keys, key)
	}
	if len(keys.Keys) == 0 {
		return nil, fmt.Errorf("%s: there is no public key in it, neither PEM nor a JWK Set", file)
	}
	return always(keys), nil
}

func publicKey(block *pem.Block) (crypto.PublicKey, error) {
	switch block.Type {
	case "PUBLIC KEY":
		return x509.ParsePKIXPublicKey(block.Bytes)
	case "RSA PUBLIC KEY":
		return x509.ParsePKCS1PublicKey(block.Bytes)
	case "CERTIFICATE":
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		return c.PublicKey, nil
	}
	return nil, fmt.Errorf("a %s: public keys are wanted, nothing else", strings.ToLower(block.Type))
}

// tokenOf finds what may be a token.
func tokenOf(p *ClientIdentity, password []byte) string {
	for _, s := range []string{string(password), p.User} {
		if strings.HasPrefix(s, "eyJ") && strings.Count(s, ".") == 2 {
			return s
		}
	}
	return ""
}

func (m *jwtAuth) places() *loginSemaphore { return nil } // a signature is not guessed

func (m *jwtAuth) recall(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	return pass, tokenOf(p, password) == ""
}

func (m *jwtAuth) ask(ctx context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	claims := jwt.MapClaims{}
	_, err := m.parser.ParseWithClaims(tokenOf(p, password), claims, m.key(ctx))
	if errors.Is(err, errKeys) {
		return pass, errKeys
	}
	if err != nil {
		return deny, nil
	}
	until, _ := claims.GetExpirationTime()
	user := text(claims[m.o.UserClaim])
	client := text(claims[m.o.ClientClaim])
	if user == "" || m.o.ClientClaim != "" && client != p.ClientID || until != nil && !until.After(time.Now()) {
		return deny, nil
	}
	p.User = user
	p.Groups, p.Superuser = groups(claims[m.o.GroupsClaim])
	p.Attributes = attributes(claims)
	if acl := claims["acl"]; acl != nil {
		text, err := json.Marshal(acl)
		if err == nil {
			err = p.bring(text)
		}
		if err != nil {
			return pass, fmt.Errorf("the token of %s: %w", user, err)
		}
	}
	if until != nil {
		p.Expires = until.Time
	}
	return allow, nil
}

// text is a claim that is a word; "" for all others.
func text(claim any) string {
	s, _ := claim.(string)
	return s
}

// groups reads a claim that is a list of names, or one with blanks or commas between them.
func groups(claim any) (names []string, super bool) {
	switch c := claim.(type) {
	case string:
		names = strings.FieldsFunc(c, func(r rune) bool { return r == ' ' || r == ',' })
	case []any:
		for _, g := range c {
			if s := text(g); s != "" {
				names = append(names, s)
			}
		}
	}
	others := slices.DeleteFunc(names, func(g string) bool { return g == superuser })
	return others, len(others) < len(names)
}

// attributes are the claims that are text, and not there for the token's own sake.
func attributes(claims map[string]any) map[string]string {
	all := make(map[string]string)
	for name, value := range claims {
		if s, ok := value.(string); ok && !slices.Contains([]string{"iss", "aud", "jti"}, name) {
			all[name] = s
		}
	}
	return all
}
