package admin

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

// loginSessions holds the active admin API logins, including those fetched from other nodes. They
// are kept only in memory.
type loginSessions struct {
	mu  sync.Mutex
	all fairShareList[*loginSession] // guarded by mu
}

type loginSession struct {
	key  loginTokenHash
	user string
	// An encoded passwordLoginProof or oidcLoginProof, for rechecking the user's role.
	proof    []byte
	expires  time.Time
	external *externalLogin // nil for the password file and for single sign-on
}

// loginTokenHash is the SHA-256 hash of a login token.
type loginTokenHash [sha256.Size]byte

func hashToken(token string) loginTokenHash { return sha256.Sum256([]byte(token)) }

const loginLifetime = 12 * time.Hour

// add stores a login that was made from the given address, and removes expired logins.
func (l *loginSessions) add(role Role, from string, in *loginSession) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all.remove(func(old *loginSession) bool { return old.key == in.key || time.Now().After(old.expires) })
	l.all.add(role, in.user+" "+from, in)
}

// find returns the login with the given token hash, or nil if it is unknown or has expired.
func (l *loginSessions) find(key loginTokenHash) *loginSession {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.all.list {
		if e.value.key == key && time.Now().Before(e.value.expires) {
			return e.value
		}
	}
	return nil
}

func (l *loginSessions) end(key loginTokenHash) (found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all.remove(func(in *loginSession) bool { return in.key == key })
}

// clusterLogin is a login as sent between nodes, so that one login is valid on the whole cluster.
type clusterLogin struct {
	User   string
	Proof  []byte
	Sealed []byte        // see externalLogin; may be nil
	Left   time.Duration // remaining lifetime
}

// loginRPCRequest looks up a login on another node, or deletes it if Ends is set. Key is only the
// hash of the login token, so the request contains no secret.
type loginRPCRequest struct {
	Key  []byte
	Ends bool
}

// loginRPCResponse holds the requested login, or nil if the node does not have it.
type loginRPCResponse struct{ Login *clusterLogin }

// handleLoginRPC executes a loginRPCRequest from a peer.
func (h *PeerRPCHandlers) handleLoginRPC(_ context.Context, q *loginRPCRequest) (*loginRPCResponse, error) {
	switch {
	case h.server == nil || len(q.Key) != len(loginTokenHash{}):
	case q.Ends:
		h.server.logins.end(loginTokenHash(q.Key))
	default:
		if in := h.server.logins.find(loginTokenHash(q.Key)); in != nil {
			return &loginRPCResponse{&clusterLogin{in.user, in.proof, in.external.sealedCredentials(), time.Until(in.expires)}}, nil
		}
	}
	return new(loginRPCResponse), nil
}

// broadcastLoginRPC sends q to all peers concurrently. It returns the first login that a peer
// returns, or nil.
func (nc *NodeComponents) broadcastLoginRPC(ctx context.Context, q *loginRPCRequest) *clusterLogin {
	ctx, cancel := context.WithTimeout(ctx, peerRPCTimeout)
	defer cancel()
	nodes := nc.Member.Nodes()
	found := make(chan *clusterLogin, len(nodes))
	for _, n := range nodes {
		go func() { // exits when the RPC returns or ctx is done
			a, err := membership.Call(ctx, nc.Member, &n, "Login", q, func() (*loginRPCResponse, error) { return new(loginRPCResponse), nil })
			if err != nil { // the peer is down
				a = new(loginRPCResponse)
			}
			found <- a.Login
		}()
	}
	for range nodes {
		if in := <-found; in != nil {
			return in
		}
	}
	return nil
}

// fetchPeerLogin asks the other nodes for the login that belongs to token, and caches the login. It
// returns nil if no node has such a login. A token that has already failed authentication is not
// looked up again.
func (o *Options) fetchPeerLogin(ctx context.Context, c *caller, token string) *loginSession {
	if o.Member == nil || len(token) != len(rand.Text()) || o.guesses.FailedBefore(o.guesses.Attempt(fairshare.Origin(c.address()), "", []byte(token))) {
		return nil
	}
	key := hashToken(token)
	response := o.broadcastLoginRPC(ctx, &loginRPCRequest{Key: key[:]})
	if response == nil {
		return nil
	}
	in := &loginSession{key, response.User, response.Proof, time.Now().Add(response.Left), nil}
	if len(response.Sealed) > 0 {
		in.external = &externalLogin{sealed: response.Sealed}
	}
	o.logins.add(o.loginRole(in.proof), c.host(), in)
	return in
}

// Credentials is the body of a login request.
type Credentials struct {
	User     string `json:"user"`
	Password string `json:"password"`
}

// LoggedIn is the response to a login, with the token for further requests.
type LoggedIn struct {
	Token   string `json:"token" doc:"Login token. Send it in the header Authorization: Bearer TOKEN."`
	Role    string `json:"role" enum:"viewer,operator,admin"`
	Expires string `json:"expires" format:"date-time"`
}

func (a *api) registerLoginEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "login", role: Anyone, summary: "Get the available login methods"}, a.loginWays)
	registerJSON(a, endpoint{request: "POST " + prefix + "login", noBarrier: true, role: Anyone, summary: "Log in. The user must be in the group millrace-viewer, millrace-operator or millrace-admin"}, a.login)
	registerAction(a, endpoint{request: "DELETE " + prefix + "login", role: Viewer, summary: "Log out and invalidate the login token"}, a.logout)
}

// errBadCredentials is returned by verifyPassword for an unknown user or a wrong password.
var errBadCredentials = errors.New("unknown user or wrong password")

func (a *api) login(ctx context.Context, in *struct{ Body Credentials }) (out LoggedIn, err error) {
	c := callerFromContext(ctx)
	c.name = in.Body.User
	proof, err := a.verifyPassword(ctx, c.address(), in.Body.User, []byte(in.Body.Password))
	if errors.Is(err, errBadCredentials) {
		access.LogFailedLogin(a.Log, c.address(), "admin", "", in.Body.User, err.Error())
		return out, &Failure{Message: err.Error(), Code: "login", status: http.StatusUnauthorized}
	}
	if err != nil {
		return out, err
	}
	role := a.loginRole(proof)
	if role == Anyone {
		return out, &Failure{Message: in.Body.User + " must be in the group millrace-viewer, millrace-operator or millrace-admin to log in", Code: "role", status: http.StatusForbidden}
	}
	c.role, c.authMethod = role, "login"
	token, ends := rand.Text(), time.Now().Add(loginLifetime)
	session := &loginSession{key: hashToken(token), user: in.Body.User, proof: proof, expires: ends}
	if externalUser(proof) != "" {
		session.external = newExternalLogin(token, loginRequest{in.Body, c.remote})
		// The generation stays 0, so the login is repeated at once if there was any invalidation.
		session.external.proof = proof
	}
	a.logins.add(role, c.host(), session)
	return LoggedIn{token, role.String(), Date(ends)}, nil
}

func (a *api) logout(ctx context.Context, _ *struct{}) error {
	key := hashToken(callerFromContext(ctx).token)
	if !a.logins.end(key) {
		return NotFound("cannot log out: this request did not use a login token. To revoke a token from the configuration, remove the setting and reload the node")
	}
	if a.Member == nil {
		return nil
	}
	ended := func(context.Context, *loginRPCRequest) (*loginRPCResponse, error) { return new(loginRPCResponse), nil }
	_, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Login"}, &loginRPCRequest{Key: key[:], Ends: true}, ended)
	a.logins.end(key) // a concurrent request may have fetched the login from a peer
	if len(missing) > 0 {
		return a.recordMissed(ctx, logoutsDocument, hex.EncodeToString(key[:]))
	}
	return err
}

// roleGroups maps user groups to admin API roles, most privileged first.
var roleGroups = []roleGroup{{rules.AdminGroup, Admin}, {rules.OperatorGroup, Operator}, {rules.ViewerGroup, Viewer}}

type roleGroup struct {
	group string
	role  Role
}

// passwordLoginProof records the identity behind a password login, so that each request can check
// that the identity is still valid. The admin API and MQTT clients share the same users.
type passwordLoginProof struct {
	Peer   []byte
	Secret string // fingerprint of the password hash, to detect a password change
	// ExternalUser is the verified name if it is not from the password file, and otherwise "".
	ExternalUser string
}

// verifyPassword authenticates a user and returns an encoded passwordLoginProof. It returns
// errBadCredentials if authentication fails.
func (nc *NodeComponents) verifyPassword(ctx context.Context, from net.Addr, user string, password []byte) (proof []byte, err error) {
	if nc.Users == nil || user == "" {
		return nil, errBadCredentials
	}
	secret := nc.Users.PasswordFingerprint(user)
	who := &broker.ClientIdentity{Listener: "admin", Remote: from, Version: mqtt.V5, ClientID: "admin", User: user}
	err = nc.Users.Login(ctx, who, password)
	if refused := new(mqtt.Error); errors.As(err, &refused) || err == nil && (!who.IsAuthenticated() || nc.Broker.Access.IsUserBanned(who.User)) {
		return nil, errBadCredentials
	}
	if err != nil {
		return nil, err
	}
	if nc.Users.MayHaveTenant(who) {
		return nil, &Failure{Message: "tenants are in use, so only a user with the tenant * can log in to the admin API; give a tenant an API key instead", Code: "role", status: http.StatusForbidden}
	}
	if who.User != user { // a JWT can override the user name
		secret = nc.Users.PasswordFingerprint(who.User)
	}
	peer, err := who.Encode()
	if err != nil {
		return nil, err
	}
	result := passwordLoginProof{Peer: peer, Secret: secret}
	if who.Method != access.ByPassword {
		result.ExternalUser = who.User
	}
	return json.Marshal(result)
}

// roleOfUser returns the current role of the user who logged in with proof. It returns Anyone if
// the user was removed or is banned, the password has changed or the credentials have expired.
func (nc *NodeComponents) roleOfUser(proof []byte) Role {
	var in passwordLoginProof
	if err := json.Unmarshal(proof, &in); err != nil || nc.Users == nil {
		return Anyone
	}
	who, err := nc.Users.DecodeIdentity(in.Peer)
	if err == nil {
		who, err = nc.Users.Review(who)
	}
	if err != nil || in.Secret != "" && nc.Users.MayHaveTenant(who) || nc.Users.PasswordFingerprint(who.User) != in.Secret || !who.Expires.IsZero() && who.Expires.Before(nc.Clock.Date(nc.Clock.Now())) {
		return Anyone
	}
	if nc.Broker.Access.IsUserBanned(who.User) {
		return Anyone
	}
	for _, r := range roleGroups {
		if slices.Contains(who.Groups, r.group) {
			return r.role
		}
	}
	return Anyone
}
