package access

import (
	"bytes"
	"cmp"
	"context"
	"crypto"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/MicahParks/jwkset"
	"github.com/MicahParks/keyfunc/v3"
	"github.com/golang-jwt/jwt/v5"
	"golang.org/x/time/rate"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/mqtt"
)

// JWTOptions configure authentication with JSON Web Tokens. The zero value disables it.
type JWTOptions struct {
	Secret string // shared secret for HS256, HS384 and HS512
	// Keys locates the public keys for asymmetric algorithms: a file with PEM blocks or a JWK Set,
	// or the URL of a JWK Set. Keys and Secret are mutually exclusive.
	Keys     string
	Issuer   string // required iss claim; "" accepts any
	Audience string // see config.ParseAudience

	// UserClaim, ClientClaim and GroupsClaim name the claims that hold the username, the required
	// client ID and the user's groups. If ClientClaim is empty, any client ID is allowed.
	// UserClaim may list alternatives, separated by commas.
	UserClaim, ClientClaim, GroupsClaim string
	GroupsSeparator                     string // see ReadGroups

	// DeviceClaim, if not empty, allows tokens that have no username. In such a token, the claim
	// named by DeviceClaim must hold the client ID. The username is then devicePrefix followed by
	// the client ID.
	DeviceClaim string

	// MatchUser rejects a client whose username differs from the claim named by UserClaim.
	MatchUser bool
}

// jwtAuth authenticates clients by a JSON Web Token with a trusted signature. The client sends the
// token as its password or username.
type jwtAuth struct {
	o      JWTOptions
	key    func(context.Context) jwt.Keyfunc
	parser *jwt.Parser
	log    *slog.Logger

	isUnavailable bool // the keys could not be loaded; see replaceUnavailableJWT

	keyFile string // contents of the file that o.Keys names, if any
	// generation differs between jwtAuth values, and changes when a key is withdrawn from a remote
	// JWK Set. A token that was verified in the current generation need not be verified again.
	generation atomic.Uint64
	remoteKeys keyfunc.Keyfunc // nil unless the keys are fetched from a URL
	usedKeys   sync.Map        // set of the keyMaterial that has verified tokens

	failed atomic.Pointer[time.Time] // time of the last failed key fetch; nil if none has failed
	stop   context.CancelFunc        // ends the refresh of remoteKeys; never nil
}

// jwtGenerations is the source of the values of jwtAuth.generation.
var jwtGenerations atomic.Uint64

// verifiedToken holds what is needed to repeat a login with a JWT.
type verifiedToken struct {
	text       string
	username   string        // from CONNECT
	generation atomic.Uint64 // the jwtAuth.generation in which the token was last verified
}

var (
	symmetric  = []string{"HS256", "HS384", "HS512"}
	asymmetric = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}
)

// A remote JWK Set is fetched every keysRefresh, and immediately when a token has an unknown key
// ID. Fetches for unknown key IDs are limited to one per keysPause, because unauthenticated clients
// can trigger them.
const (
	keysRefresh = 5 * time.Minute
	keysPause   = 5 * time.Second
	keysTimeout = 3 * time.Second
)

func newJWTAuth(o JWTOptions, log *slog.Logger) (*jwtAuth, error) {
	m := &jwtAuth{o: o, log: log, stop: func() {}}
	m.generation.Store(jwtGenerations.Add(1))
	algorithms := asymmetric
	var err error
	switch {
	case o.Secret != "" && o.Keys != "":
		return nil, errors.New("access.jwt: secret and keys are mutually exclusive: set only one of them")
	case o.Secret != "":
		algorithms = symmetric
		m.key = staticKey([]byte(o.Secret))
	case strings.HasPrefix(o.Keys, "https://"), strings.HasPrefix(o.Keys, "http://"):
		err = m.startKeyRefresh(log)
	default:
		m.key, err = m.readKeys(o.Keys)
	}
	if err != nil {
		m.stop()
		return nil, fmt.Errorf("access.jwt: %w", err)
	}
	options := []jwt.ParserOption{jwt.WithValidMethods(algorithms), jwt.WithLeeway(clockSkew)}
	if o.Issuer != "" {
		options = append(options, jwt.WithIssuer(o.Issuer))
	}
	if accepted := config.ParseAudience(o.Audience); accepted != nil {
		options = append(options, jwt.WithAudience(accepted...))
	} else if o.Audience == "" { // see config.JWT.CheckAudience
		log.Error("tokens of any audience are accepted", "error", config.ErrNoAudience)
	}
	m.parser = jwt.NewParser(options...)
	return m, nil
}

// clockSkew is how far the issuer's clock may be ahead of this node's clock. It does not extend a
// token's expiry.
const clockSkew = 10 * time.Second

func staticKey(key any) func(context.Context) jwt.Keyfunc {
	return func(context.Context) jwt.Keyfunc { return func(*jwt.Token) (any, error) { return key, nil } }
}

// startKeyRefresh fetches the JWK Set and keeps refreshing it until stop is called. A failed first
// fetch is not an error, because a later one may succeed.
func (j *jwtAuth) startKeyRefresh(log *slog.Logger) error {
	// The errors of keyfunc quote the URL, which may contain a secret.
	if u, err := url.ParseRequestURI(j.o.Keys); err != nil || u.Host == "" {
		return errors.New("invalid URL in keys: expected https://HOST/PATH")
	}
	ctx, stop := context.WithCancel(context.Background())
	j.stop = stop
	set, err := keyfunc.NewDefaultOverrideCtx(ctx, []string{j.o.Keys}, keyfunc.Override{
		Client:      &http.Client{Transport: keySetTransport{log}},
		HTTPTimeout: keysTimeout, RefreshInterval: keysRefresh, RateLimitWaitMax: keysTimeout, RefreshUnknownKID: rate.NewLimiter(rate.Every(keysPause), 1),
		RefreshErrorHandlerFunc: func(string) func(context.Context, error) {
			return func(_ context.Context, err error) {
				now := time.Now()
				j.failed.Store(&now)
				if e, ok := errors.AsType[*url.Error](err); ok {
					err = e.Err
				}
				log.Error("failed to fetch JWT signing keys", "url", config.URL(j.o.Keys), "error", err)
			}
		},
	})
	j.remoteKeys = set
	j.key = func(ctx context.Context) jwt.Keyfunc {
		return func(t *jwt.Token) (any, error) { return j.lookupKey(ctx, set, t) }
	}
	return err
}

// renew reports whether j can stay in use after a reload with the options o. If a remote key has
// been withdrawn, it starts a new generation. j may be nil.
func (j *jwtAuth) renew(o JWTOptions) bool {
	switch {
	case j == nil || j.o != o:
		return false
	case j.remoteKeys != nil:
		keys, _ := j.remoteKeys.Storage().KeyReadAll(context.Background()) // reads only memory
		for used := range j.usedKeys.Range {
			if !slices.ContainsFunc(keys, func(k jwkset.JWK) bool { return materialOf(k) == used }) {
				j.usedKeys.Delete(used)
				j.generation.Store(jwtGenerations.Add(1))
			}
		}
	case o.Keys != "":
		text, err := textfile.Read(o.Keys)
		return err == nil && string(text) == j.keyFile
	}
	return true
}

func (j *jwtAuth) hasFailedRecently() bool {
	at := j.failed.Load()
	return at != nil && time.Since(*at) < 2*keysPause
}

// keyMaterial identifies a JWK by its content, because an issuer may reuse a key ID or omit it.
type keyMaterial [5]string

func materialOf(key jwkset.JWK) keyMaterial {
	m := key.Marshal()
	return keyMaterial{m.KID, m.N, m.X, m.Y, m.K}
}

// markUsed records the remote keys that may verify a token, so that renew notices their withdrawal.
func (j *jwtAuth) markUsed(keys ...jwkset.JWK) {
	for _, key := range keys {
		j.usedKeys.LoadOrStore(materialOf(key), nil)
	}
}

// storedKeys returns the keys that are in memory. Unlike the function in the key field, it never
// fetches a JWK Set.
func (j *jwtAuth) storedKeys(t *jwt.Token) (any, error) {
	if j.remoteKeys == nil {
		return j.key(context.Background())(t)
	}
	keys, err := j.remoteKeys.VerificationKeySet(context.Background())
	if err != nil || len(keys.Keys) == 0 && j.hasFailedRecently() {
		return nil, errKeysUnavailable
	}
	all, _ := j.remoteKeys.Storage().KeyReadAll(context.Background()) // reads only memory
	j.markUsed(all...)
	return keys, nil
}

// stillAccepts reports whether a new login with the token of p would result in the same identity.
// It returns true if that cannot be decided because the keys are unavailable.
func (j *jwtAuth) stillAccepts(p *ClientIdentity) bool {
	generation := j.generation.Load()
	if p.token.generation.Load() == generation {
		return true
	}
	again := ClientIdentity{Listener: p.Listener, Remote: p.Remote, ClientID: p.ClientID, User: p.token.username, Chains: p.Chains}
	verdict, err := j.verify(&again, p.token.text, j.storedKeys)
	if verdict != allow || again.User != p.User || again.Superuser != p.Superuser || !slices.Equal(again.Groups, p.Groups) || (again.groupsError == nil) != (p.groupsError == nil) {
		return errors.Is(err, errKeysUnavailable)
	}
	p.token.generation.Store(generation)
	return true
}

// errKeysUnavailable means that a token may be valid but its signing key cannot be fetched at the
// moment.
var errKeysUnavailable = errors.New("JWT signing keys are temporarily unavailable")

// lookupKey returns the key that verifies a token. An unknown key ID triggers a fetch of the JWK
// Set.
func (j *jwtAuth) lookupKey(ctx context.Context, set keyfunc.Keyfunc, t *jwt.Token) (any, error) {
	if id, ok := t.Header["kid"].(string); ok {
		key, err := set.Storage().KeyRead(ctx, id)
		if errors.Is(err, jwkset.ErrKeyNotFound) {
			if j.hasFailedRecently() {
				return nil, errKeysUnavailable
			}
			return nil, err
		} else if err != nil {
			return nil, errKeysUnavailable
		}
		j.markUsed(key)
	} else if all, err := set.Storage().KeyReadAll(ctx); err != nil || len(all) == 0 {
		return nil, errKeysUnavailable
	} else {
		j.markUsed(all...)
	}
	return set.KeyfuncCtx(ctx)(t)
}

// readKeys reads public keys from a PEM or JWK Set file.
func (j *jwtAuth) readKeys(file string) (func(context.Context) jwt.Keyfunc, error) {
	text, err := textfile.Read(file)
	if err != nil {
		return nil, err
	}
	j.keyFile = string(text)
	if bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) {
		usable, count, err := keepUsableKeys(text, j.log)
		if err != nil || count == 0 {
			return nil, fmt.Errorf("%s: %w", file, cmp.Or(err, errors.New("the JWK Set has no usable key")))
		}
		set, err := keyfunc.NewJWKSetJSON(usable)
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
		return nil, fmt.Errorf("%s: no public key found: expected PEM or a JWK Set", file)
	}
	return staticKey(keys), nil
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
	return nil, fmt.Errorf("unexpected PEM block %s: only public keys and certificates are accepted", strings.ToLower(block.Type))
}

// tokenOf returns the client's JWT, or "" if it sent none. It looks for the token in the password
// first, and then in the username.
func tokenOf(p *ClientIdentity, password []byte) string {
	for _, s := range []string{string(password), p.User} {
		if strings.HasPrefix(s, "eyJ") && strings.Count(s, ".") == 2 {
			return s
		}
	}
	return ""
}

func (j *jwtAuth) method() Method { return ByJWT }

func (j *jwtAuth) semaphore() *fairshare.Semaphore { return nil } // signatures cannot be guessed

func (j *jwtAuth) tryCached(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	return pass, tokenOf(p, password) == ""
}

func (j *jwtAuth) authenticate(ctx context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	token := &verifiedToken{text: tokenOf(p, password), username: p.User}
	token.generation.Store(j.generation.Load())
	verdict, err := j.verify(p, token.text, j.key(ctx))
	if verdict == allow {
		p.token = token
	}
	return verdict, err
}

// verify checks a token with the given keys. If the token is valid, it fills in p.
func (j *jwtAuth) verify(p *ClientIdentity, token string, keys jwt.Keyfunc) (loginVerdict, error) {
	claims := jwt.MapClaims{}
	_, err := j.parser.ParseWithClaims(token, claims, keys)
	if errors.Is(err, errKeysUnavailable) {
		return pass, errKeysUnavailable
	}
	if err != nil {
		return j.rejectToken(p, err.Error())
	}
	until, _ := claims.GetExpirationTime()
	user, problem := j.identifyUser(claims, p.ClientID)
	client := stringClaim(claims[j.o.ClientClaim])
	switch {
	case until != nil && !until.After(time.Now()):
		return j.rejectToken(p, "token is expired")
	case user == "":
		return j.rejectToken(p, problem)
	case j.o.ClientClaim != "" && client != p.ClientID:
		return j.rejectToken(p, "token claim "+j.o.ClientClaim+" does not match the client ID")
	case j.o.MatchUser && p.User != user:
		return j.rejectToken(p, "token claim "+j.o.UserClaim+" does not match the username")
	}
	if err := checkClientIDOverride(p, stringClaim(claims["clientid_override"])); err != nil {
		return deny, err
	}
	if j.o.GroupsClaim != "none" {
		groups, err := ReadGroups(claims, j.o.GroupsClaim, j.o.GroupsSeparator, config.FeatureJWT)
		if errors.Is(err, errAmbiguousGroups) {
			return j.rejectToken(p, err.Error())
		}
		p.Groups, p.Superuser = extractSuperuser(groups)
		p.groupsError = err
	}
	p.User = user
	p.Attributes, p.blankAttributes = claimAttributes(claims)
	if acl := claims["acl"]; acl != nil {
		text, err := json.Marshal(acl)
		if err == nil {
			err = p.setLoginRules(text)
		}
		if err != nil {
			return pass, fmt.Errorf("invalid token for user %s: %w", user, err)
		}
	}
	if until != nil {
		p.Expires = until.Time
	}
	return allow, nil
}

// devicePrefix starts the username of a device that is identified by its client ID. Without the
// prefix, the device would get the rights of a user whose name equals that client ID.
const devicePrefix = "device:"

// identifyUser returns the username for a token. If it cannot determine one, it returns an empty
// username and a description of the problem.
func (j *jwtAuth) identifyUser(claims jwt.MapClaims, clientID string) (user, problem string) {
	for name := range strings.SplitSeq(j.o.UserClaim, ",") {
		user = stringClaim(claims[strings.TrimSpace(name)])
		if j.o.DeviceClaim != "" && strings.HasPrefix(user, devicePrefix) {
			return "", "the username prefix " + devicePrefix + " is reserved for devices identified by access.jwt.device_claim"
		} else if user != "" {
			return user, ""
		}
	}
	switch device := stringClaim(claims[j.o.DeviceClaim]); {
	case j.o.DeviceClaim == "" || j.o.MatchUser || device == "":
		return "", "token claim " + j.o.UserClaim + " is missing or not a string; see access.jwt.user_claim and access.jwt.device_claim"
	case device != clientID:
		return "", "token claim " + j.o.DeviceClaim + " does not match the client ID"
	}
	return devicePrefix + clientID, ""
}

// A RefusalError refuses a client for a cause that only operators may see.
type RefusalError struct {
	Public *mqtt.Error // sent to the client
	Cause  string      // for logs and millrace explain
}

func (e *RefusalError) Error() string { return e.Cause }

// Unwrap returns the error for the client.
func (e *RefusalError) Unwrap() error { return e.Public }

var errBadToken = &mqtt.Error{Code: mqtt.BadUserNameOrPassword, Reason: "the token was rejected"}

// rejectToken logs why a token is rejected and returns a RefusalError. The client is not told the
// cause. The username is not logged, because it may be the token.
func (j *jwtAuth) rejectToken(p *ClientIdentity, cause string) (loginVerdict, error) {
	j.log.Info("JWT rejected", "listener", p.Listener, "peer", p.Remote, "client", p.ClientID, "detail", cause)
	return deny, &RefusalError{errBadToken, "JWT rejected: " + cause}
}

// checkClientIDOverride refuses a client whose ID differs from the clientid_override of its login,
// if there is one. EMQX would replace the ID, and rules for EMQX rely on that.
func checkClientIDOverride(p *ClientIdentity, override string) error {
	if override == "" || override == p.ClientID {
		return nil
	}
	return &RefusalError{errOtherClientID, fmt.Sprintf("the login has the clientid_override %.100q, so the client must connect with that ID", override)}
}

// stringClaim returns the claim if it is a string, and "" otherwise.
func stringClaim(claim any) string {
	s, _ := claim.(string)
	return s
}

// parseGroupsClaim parses the groups in an HTTP response or a database row: a list of names, or one
// string of names separated by spaces or commas. It then applies extractSuperuser.
func parseGroupsClaim(claim any) (names []string, super bool) {
	switch c := claim.(type) {
	case string:
		names = strings.FieldsFunc(c, func(r rune) bool { return r == ' ' || r == ',' })
	case []any:
		for _, g := range c {
			if s := stringClaim(g); s != "" {
				names = append(names, s)
			}
		}
	}
	return extractSuperuser(names)
}

// extractSuperuser removes the name "superuser" from the groups, and reports whether they had it.
func extractSuperuser(names []string) (others []string, super bool) {
	others = slices.DeleteFunc(names, func(g string) bool { return g == users.SuperuserGroup })
	return others, len(others) < len(names)
}

// claimAttributes returns the string claims as client attributes, and the names of the claims that
// are empty or not strings. It omits those that describe the token itself. As in EMQX, the fields
// of the claim client_attrs are attributes too, and take priority.
func claimAttributes(claims map[string]any) (all map[string]string, blank []string) {
	if nested, ok := claims["client_attrs"].(map[string]any); ok {
		claims = maps.Clone(claims)
		maps.Copy(claims, nested)
	}
	all = make(map[string]string)
	for name, value := range claims {
		if slices.Contains([]string{"iss", "aud", "jti", "exp", "iat", "nbf"}, name) {
			continue
		}
		text, isString := value.(string)
		if isString {
			all[name] = text
		}
		if text == "" {
			blank = append(blank, name)
		}
	}
	return all, blank
}
