package admin

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

const loginLifetime = 12 * time.Hour

// clusterLogin is a login as sent between nodes, so that one login is valid on the whole cluster.
type clusterLogin struct {
	User   string
	Proof  []byte
	Sealed []byte        // see ExternalLogin; may be nil
	Left   time.Duration // remaining lifetime
}

func describeLogin(in *adminauth.LoginSession) *clusterLogin {
	return &clusterLogin{in.User, in.Proof, in.External.SealedCredentials(), time.Until(in.Expires)}
}

func (l *clusterLogin) session(key adminauth.TokenHash) *adminauth.LoginSession {
	in := &adminauth.LoginSession{Key: key, User: l.User, Proof: l.Proof, Expires: time.Now().Add(l.Left)}
	if len(l.Sealed) > 0 {
		in.External = &adminauth.ExternalLogin{Sealed: l.Sealed}
	}
	return in
}

// loginRPCRequest looks up a login on another node, deletes it if Ends is set, or stores New. Key
// is only the hash of the login token, so the request contains no secret.
type loginRPCRequest struct {
	Key  []byte
	Ends bool
	New  *clusterLogin
	// Role and From are those of the user who has made New. They only decide which login to evict.
	Role adminauth.Role
	From string
}

// loginRPCResponse holds the requested login, or nil if the node does not have it.
type loginRPCResponse struct{ Login *clusterLogin }

// handleLoginRPC executes a loginRPCRequest from a peer.
func (h *PeerRPCHandlers) handleLoginRPC(_ context.Context, q *loginRPCRequest) (*loginRPCResponse, error) {
	switch {
	case h.server == nil || len(q.Key) != len(adminauth.TokenHash{}):
	case q.Ends:
		h.server.logins.End(adminauth.TokenHash(q.Key))
	case q.New != nil:
		h.server.logins.Add(q.Role, q.From, q.New.session(adminauth.TokenHash(q.Key)))
	default:
		if in := h.server.logins.Find(adminauth.TokenHash(q.Key)); in != nil {
			return &loginRPCResponse{describeLogin(in)}, nil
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
func (o *Options) fetchPeerLogin(ctx context.Context, c *caller, token string) *adminauth.LoginSession {
	if o.Member == nil || len(token) != len(rand.Text()) || o.guesses.FailedBefore(o.guesses.Attempt(fairshare.Origin(c.address()), "", []byte(token))) {
		return nil
	}
	key := adminauth.HashToken(token)
	response := o.broadcastLoginRPC(ctx, &loginRPCRequest{Key: key[:]})
	if response == nil {
		return nil
	}
	in := response.session(key)
	o.logins.Add(o.loginRole(in.Proof), c.host(), in)
	return in
}

// addLogin stores a new login on all nodes that respond at once, so that it outlasts this one.
func (o *Options) addLogin(ctx context.Context, c *caller, in *adminauth.LoginSession) {
	o.logins.Add(c.role, c.host(), in)
	if o.Member != nil {
		ctx, cancel := context.WithTimeout(ctx, peerRPCTimeout/3)
		defer cancel()
		o.broadcastLoginRPC(ctx, &loginRPCRequest{Key: in.Key[:], New: describeLogin(in), Role: c.role, From: c.host()})
	}
}

func (a *api) registerLoginEndpoints() {
	registerJSON(a, endpoint{request: "GET " + prefix + "login", role: adminauth.Anyone, summary: "Get the available login methods"}, a.loginWays)
	registerJSON(a, endpoint{request: "POST " + prefix + "login", noBarrier: true, role: adminauth.Anyone, summary: "Log in. The user must be in the group millrace-viewer, millrace-operator or millrace-admin"}, a.login)
	registerAction(a, endpoint{request: "DELETE " + prefix + "login", role: adminauth.Viewer, summary: "Log out and invalidate the login token"}, a.logout)
}

// errBadCredentials is returned by verifyPassword for an unknown user or a wrong password.
var errBadCredentials = errors.New("unknown user or wrong password")

func (a *api) login(ctx context.Context, in *struct{ Body adminapi.Credentials }) (out adminapi.LoggedIn, err error) {
	c := callerFromContext(ctx)
	c.name = in.Body.User
	proof, err := a.verifyPassword(ctx, c.address(), in.Body.User, []byte(in.Body.Password))
	if errors.Is(err, errBadCredentials) {
		access.LogFailedLogin(a.Log, c.address(), "admin", "", in.Body.User, err.Error())
		return out, &adminapi.Failure{Message: err.Error(), Code: "login", Status: http.StatusUnauthorized}
	}
	if err != nil {
		return out, err
	}
	role := a.loginRole(proof)
	if role == adminauth.Anyone {
		return out, &adminapi.Failure{Message: in.Body.User + " must be in the group millrace-viewer, millrace-operator or millrace-admin to log in", Code: "role", Status: http.StatusForbidden}
	}
	c.role, c.authMethod = role, "login"
	token, ends := rand.Text(), time.Now().Add(loginLifetime)
	session := &adminauth.LoginSession{Key: adminauth.HashToken(token), User: in.Body.User, Proof: proof, Expires: ends}
	if externalUser(proof) != "" {
		session.External = adminauth.NewExternalLogin(token, adminauth.LoginRequest{Credentials: in.Body, Remote: c.remote}, proof)
	}
	a.addLogin(ctx, c, session)
	return adminapi.LoggedIn{Token: token, Role: role.String(), Expires: adminapi.Date(ends)}, nil
}

func (a *api) logout(ctx context.Context, _ *struct{}) error {
	key := adminauth.HashToken(callerFromContext(ctx).token)
	if !a.logins.End(key) {
		return NotFound("cannot log out: this request did not use a login token. To revoke a token from the configuration, remove the setting and reload the node")
	}
	if a.Member == nil {
		return nil
	}
	ended := func(context.Context, *loginRPCRequest) (*loginRPCResponse, error) { return new(loginRPCResponse), nil }
	_, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "Login"}, &loginRPCRequest{Key: key[:], Ends: true}, ended)
	a.logins.End(key) // a concurrent request may have fetched the login from a peer
	if len(missing) > 0 {
		return a.recordMissed(ctx, logoutsDocument, hex.EncodeToString(key[:]))
	}
	return err
}

// roleGroups maps user groups to admin API roles, most privileged first.
var roleGroups = []roleGroup{{rules.AdminGroup, adminauth.Admin}, {rules.OperatorGroup, adminauth.Operator}, {rules.ViewerGroup, adminauth.Viewer}}

// keepsRole reports whether u can log in with at least the caller's role; see verifyPassword.
func keepsRole(u *users.User, c *caller, usesTenants bool) bool {
	hasRole := slices.ContainsFunc(roleGroups, func(r roleGroup) bool { return r.role >= c.role && slices.Contains(u.Groups, r.group) })
	return hasRole && (u.Tenant == users.AllTenants || u.Tenant == "" && !usesTenants)
}

type roleGroup struct {
	group string
	role  adminauth.Role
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
	if _, isRefused := errors.AsType[*mqtt.Error](err); isRefused || err == nil && (!who.IsAuthenticated() || nc.Broker.Access.IsUserBanned(who.User)) {
		return nil, errBadCredentials
	}
	if err != nil {
		return nil, err
	}
	if nc.Users.MayHaveTenant(who) {
		return nil, &adminapi.Failure{Message: "tenants are in use, so only a user with the tenant * can log in to the admin API; give a tenant an API key instead", Code: "role", Status: http.StatusForbidden}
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
func (nc *NodeComponents) roleOfUser(proof []byte) adminauth.Role {
	var in passwordLoginProof
	if err := json.Unmarshal(proof, &in); err != nil || nc.Users == nil {
		return adminauth.Anyone
	}
	who, err := nc.Users.DecodeIdentity(in.Peer)
	if err == nil {
		who, err = nc.Users.Review(who)
	}
	if err != nil || in.Secret != "" && nc.Users.MayHaveTenant(who) || nc.Users.PasswordFingerprint(who.User) != in.Secret || !who.Expires.IsZero() && who.Expires.Before(nc.Clock.Date(nc.Clock.Now())) {
		return adminauth.Anyone
	}
	if nc.Broker.Access.IsUserBanned(who.User) {
		return adminauth.Anyone
	}
	for _, r := range roleGroups {
		if slices.Contains(who.Groups, r.group) {
			return r.role
		}
	}
	return adminauth.Anyone
}
