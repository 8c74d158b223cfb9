package admin

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/internal/membership"
	"github.com/millrace-mq/millrace/mqtt"
)

// loginSessions are the open logins to the admin API, made here or at other nodes. They end with
// the process.
type loginSessions struct {
	mu  sync.Mutex
	all fairShareList[*loginSession] // guarded by mu
}

type loginSession struct {
	key   loginTokenHash
	user  string
	proof []byte // see passwordLoginProof
	ends  time.Time
}

// loginTokenHash is the digest of a token.
type loginTokenHash [sha256.Size]byte

func keyOf(token string) loginTokenHash { return sha256.Sum256([]byte(token)) }

const loginLasts = 12 * time.Hour

// add remembers a login from somewhere.
func (l *loginSessions) add(role Role, from string, in *loginSession) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all.remove(func(old *loginSession) bool { return old.key == in.key || time.Now().After(old.ends) })
	l.all.add(role, in.user+" "+from, in)
}

// find gives the login of a token, nil for none that counts.
func (l *loginSessions) find(key loginTokenHash) *loginSession {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.all.list {
		if e.what.key == key && time.Now().Before(e.what.ends) {
			return e.what
		}
	}
	return nil
}

func (l *loginSessions) end(key loginTokenHash) (found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all.remove(func(in *loginSession) bool { return in.key == key })
}

// clusterLogin is a login as nodes of a cluster tell each other of it, so that one is enough for
// all.
type clusterLogin struct {
	User  string
	Proof []byte
	Left  time.Duration // until it ends
}

// loginRPCRequest asks another node about a login, or has it forget one. The key is no secret.
type loginRPCRequest struct {
	Key  []byte
	Ends bool
}

// loginRPCResponse has the login; nil: there is none.
type loginRPCResponse struct{ Login *clusterLogin }

// answerLogin answers another node.
func (a *PeerRPCHandlers) answerLogin(_ context.Context, q *loginRPCRequest) (*loginRPCResponse, error) {
	switch {
	case a.server == nil || len(q.Key) != len(loginTokenHash{}):
	case q.Ends:
		a.server.logins.end(loginTokenHash(q.Key))
	default:
		if in := a.server.logins.find(loginTokenHash(q.Key)); in != nil {
			return &loginRPCResponse{&clusterLogin{in.user, in.proof, time.Until(in.ends)}}, nil
		}
	}
	return new(loginRPCResponse), nil
}

// askLogin asks all other nodes at the same time, and gives the first login that one of them has.
func (p *NodeComponents) askLogin(ctx context.Context, q *loginRPCRequest) *clusterLogin {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	nodes := p.Member.Nodes()
	found := make(chan *clusterLogin, len(nodes))
	for _, n := range nodes {
		go func() { // ends with ctx
			a, err := membership.Ask(ctx, p.Member, &n, "Login", q, func() (*loginRPCResponse, error) { return new(loginRPCResponse), nil })
			if err != nil { // it is away, or of an earlier build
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

// fetch gives the login of a token that was made at another node; nil: none knows it. Others are
// asked once about each.
func (o *Options) fetch(ctx context.Context, c *caller, token string) *loginSession {
	if o.Member == nil || len(token) != len(rand.Text()) || o.guesses.Failed(o.guesses.Attempt(fairshare.Origin(c.address()), "", []byte(token))) {
		return nil
	}
	key := keyOf(token)
	told := o.askLogin(ctx, &loginRPCRequest{Key: key[:]})
	if told == nil {
		return nil
	}
	in := &loginSession{key, told.User, told.Proof, time.Now().Add(told.Left)}
	o.logins.add(o.standing(in.proof), c.host(), in)
	return in
}

// Credentials are the name and password in a request to log in.
type Credentials struct {
	User     string `json:"user"`
	Password string `json:"password"`
}

// LoggedIn is the response to a login, with the token for further requests.
type LoggedIn struct {
	Token   string `json:"token" doc:"For the header Authorization: Bearer TOKEN."`
	Role    string `json:"role" enum:"viewer,operator,admin"`
	Expires string `json:"expires" format:"date-time"`
}

func (a *api) ofLogins() {
	serve(a, endpoint{request: "GET " + prefix + "login", role: Anyone, about: "Ask how one can log in"}, a.loginWays)
	serve(a, endpoint{request: "POST " + prefix + "login", role: Anyone, about: "Log in as a user who is in one of the groups millrace-viewer, millrace-operator and millrace-admin"}, a.login)
	act(a, endpoint{request: "DELETE " + prefix + "login", role: Viewer, about: "Log out: the token does not count any more"}, a.logout)
}

// errNobody is the answer of proveUser to a wrong name or password.
var errNobody = errors.New("unknown user, or wrong password")

func (a *api) login(ctx context.Context, in *struct{ Body Credentials }) (out LoggedIn, err error) {
	c := callerOf(ctx)
	c.name = in.Body.User
	proof, err := a.proveUser(ctx, c.address(), in.Body.User, []byte(in.Body.Password))
	if errors.Is(err, errNobody) {
		return out, &Failure{Message: err.Error(), Code: "login", status: http.StatusUnauthorized}
	}
	if err != nil {
		return out, err
	}
	role := a.standing(proof)
	if role == Anyone {
		return out, &Failure{Message: in.Body.User + " is in none of the groups millrace-viewer, millrace-operator and millrace-admin", Code: "role", status: http.StatusForbidden}
	}
	c.role, c.by = role, "login"
	token, ends := rand.Text(), time.Now().Add(loginLasts)
	a.logins.add(role, c.host(), &loginSession{keyOf(token), in.Body.User, proof, ends})
	return LoggedIn{token, role.String(), Date(ends)}, nil
}

func (a *api) logout(ctx context.Context, _ *struct{}) error {
	key := keyOf(callerOf(ctx).token)
	if a.Member != nil {
		a.askLogin(ctx, &loginRPCRequest{Key: key[:], Ends: true})
	}
	if !a.logins.end(key) {
		return NotFound("this is no login: a token of the configuration counts as long as it is there")
	}
	return nil
}

// groupsOfRoles are the groups whose users may log in at the admin API.
var groupsOfRoles = []struct {
	group string
	role  Role
}{{"millrace-admin", Admin}, {"millrace-operator", Operator}, {"millrace-viewer", Viewer}}

// passwordLoginProof is what let a user in. The users are the same as for clients.
type passwordLoginProof struct {
	Peer   []byte
	Secret string // see access.Authenticator.SecretOf
}

// proveUser finds out whether a password is a user's. The error is errNobody for a wrong one.
func (p *NodeComponents) proveUser(ctx context.Context, from net.Addr, user string, password []byte) (proof []byte, err error) {
	if p.Users == nil || user == "" {
		return nil, errNobody
	}
	secret := p.Users.SecretOf(user)
	who := &broker.ClientIdentity{Listener: "admin", Remote: from, Version: mqtt.V5, ClientID: "admin", User: user}
	err = p.Users.Login(ctx, who, password)
	if refused := new(mqtt.Error); errors.As(err, &refused) || err == nil && !who.Proven() {
		return nil, errNobody
	}
	if err != nil {
		return nil, err
	}
	if who.User != user { // which a token says better
		secret = p.Users.SecretOf(who.User)
	}
	peer, err := who.Encode(true)
	if err != nil {
		return nil, err
	}
	return json.Marshal(passwordLoginProof{peer, secret})
}

// roleOfUser is the role that a user has now who has logged in with proof: Anyone if the user is
// gone or has another password.
func (p *NodeComponents) roleOfUser(proof []byte) Role {
	var in passwordLoginProof
	if err := json.Unmarshal(proof, &in); err != nil || p.Users == nil {
		return Anyone
	}
	who, err := p.Users.DecodePeer(in.Peer)
	if err != nil || p.Users.Stands(who) != nil || p.Users.SecretOf(who.User) != in.Secret || !who.Expires.IsZero() && who.Expires.Before(p.Clock.Date(p.Clock.Now())) {
		return Anyone
	}
	groups := p.Users.Today(who).Groups
	for _, r := range groupsOfRoles {
		if slices.Contains(groups, r.group) {
			return r.role
		}
	}
	return Anyone
}
