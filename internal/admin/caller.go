package admin

import (
	"context"
	"crypto/subtle"
	"mime"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/millrace-mq/millrace/internal/fairshare"
)

// Role is what somebody may do: whatever the roles before it may, and more.
type Role uint8

// The roles.
const (
	Anyone   Role = iota // whoever reaches the listener: log in
	Viewer               // look at everything
	Operator             // help along what is there: disconnect, pause, purge, send back
	Admin                // make, change and delete
)

var roleNames = [...]string{Anyone: "anyone", Viewer: "viewer", Operator: "operator", Admin: "admin"}

func (r Role) String() string { return roleNames[r] }

// caller is who makes a request.
type caller struct {
	// of the setting with the token, or of the user; empty: whoever has the node's folder
	name  string
	role  Role
	by    string // how that is known: token, login or local
	token string // of a login

	method, path, remote string
	notes                []any // pairs for the record of what was changed
}

// address is where the request comes from; nil: nobody knows.
func (c *caller) address() net.Addr {
	at, err := netip.ParseAddrPort(c.remote)
	if err != nil {
		return nil
	}
	return net.TCPAddrFromAddrPort(at)
}

// host is whom the request counts for, see access.Origin.
func (c *caller) host() string { return fairshare.Origin(c.address()).String() }

// note adds something to the record of what the request changed.
func (c *caller) note(key string, value any) { c.notes = append(c.notes, key, value) }

// Me describes the caller to itself.
type Me struct {
	Name string `json:"name,omitempty" doc:"Of the token or the user; missing for the node's own user."`
	Role string `json:"role" enum:"viewer,operator,admin"`
	By   string `json:"by" enum:"token,login,local" doc:"How that is known. local: by the user of the machine that has the other end of the connection."`
}

func (a *api) me(ctx context.Context, _ *struct{}) (Me, error) {
	c := callerOf(ctx)
	return Me{c.name, c.role.String(), c.by}, nil
}

type callerContextKey struct{}

// callerOf gives who made a request, by its context.
func callerOf(ctx context.Context) *caller {
	c, _ := ctx.Value(callerContextKey{}).(*caller)
	if c == nil {
		return new(caller)
	}
	return c
}

// identify finds out who makes a request. A *Failure is the answer to strangers.
func (o *Options) identify(r *http.Request) (*caller, error) {
	c := &caller{method: r.Method, path: r.URL.Path, remote: r.RemoteAddr}
	given, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok && o.Token == "" {
		if err := checkLocal(r); err != nil {
			return c, &Failure{Message: err.Error() + "; others log in or give a token", Code: "login", status: http.StatusUnauthorized}
		}
		c.role, c.by = Admin, "local"
		return c, nil
	}
	if !ok {
		return c, &Failure{Message: "a bearer token is needed: admin.token, or that of a login", Code: "login", status: http.StatusUnauthorized}
	}
	if o.loggedIn(c, given, o.logins.find(keyOf(given))) {
		return c, nil
	}
	return c, o.recognize(r.Context(), c, given)
}

// loggedIn completes c if a login of the token, which may be nil, still counts.
func (o *Options) loggedIn(c *caller, token string, in *loginSession) bool {
	if in == nil {
		return false
	}
	role := o.standing(in.proof)
	if role > Anyone {
		c.name, c.role, c.by, c.token = in.user, role, "login", token
	}
	return role > Anyone
}

// recognize looks for a token among those of the configuration, which somebody may guess, and among
// the logins of other nodes.
func (o *Options) recognize(ctx context.Context, c *caller, given string) error {
	from, held := fairshare.Origin(c.address()), false
	for _, t := range []struct {
		token, name string
		role        Role
	}{{o.Token, "admin.token", Admin}, {o.OperatorToken, "admin.operator_token", Operator}, {o.ViewerToken, "admin.viewer_token", Viewer}} {
		try := o.guesses.Attempt(from, t.name, []byte(given))
		switch {
		case t.token == "":
		case !o.guesses.Admits(try):
			held = true
		case subtle.ConstantTimeCompare([]byte(given), []byte(t.token)) == 1:
			o.guesses.Right(try)
			c.name, c.role, c.by = t.name, t.role, "token"
			return nil
		}
	}
	if held {
		return &Failure{Message: "too many wrong tokens from this address: try again in a while", Code: "busy", status: http.StatusTooManyRequests}
	}
	if o.loggedIn(c, given, o.fetch(ctx, c, given)) {
		return nil
	}
	o.guesses.Wrong(o.guesses.Attempt(from, "", []byte(given)))
	return &Failure{Message: "this token does not count here, or not any more", Code: "login", status: http.StatusUnauthorized}
}

// A page in a browser can send some requests to any address without asking whether it may, and so
// act on what runs on the machine of who looks at it. fromPage refuses those of other origins, and
// bodies as such requests have them.
func fromPage(r *http.Request) error {
	if err := http.NewCrossOriginProtection().Check(r); err != nil {
		return &Failure{Message: "requests of other origins are refused", status: http.StatusForbidden}
	}
	if r.Header.Get("Origin") == "" && r.Header.Get("Sec-Fetch-Site") == "" || r.ContentLength == 0 {
		return nil
	}
	if kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || kind != "application/json" {
		return &Failure{Message: "a page has to send application/json", status: http.StatusUnsupportedMediaType}
	}
	return nil
}

// admit lets those through who may ask for something. Nothing is read of a stranger's body.
func (a *api) admit(least Role) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		r, w := humago.Unwrap(ctx)
		c, err := a.permit(r, least)
		if err != nil {
			a.failure(r.Context(), err).write(w)
			return
		}
		// whatever curl says: there is nothing else
		r.Header.Set("Content-Type", "application/json")
		next(huma.WithValue(ctx, callerContextKey{}, c))
		if r.Method != http.MethodGet {
			a.record(c, ctx.Status())
		}
	}
}

// permit gives who makes a request, if they have the role that it needs.
func (o *Options) permit(r *http.Request, least Role) (*caller, error) {
	if err := fromPage(r); err != nil {
		return nil, err
	}
	c, err := o.identify(r)
	if conn, ok := r.Context().Value(connContextKey{}).(net.Conn); ok && err == nil {
		o.newcomers.Know(conn)
	}
	if least == Anyone {
		return &caller{method: c.method, path: c.path, remote: c.remote}, nil
	}
	if err == nil && c.role < least {
		err = &Failure{Message: "this needs the role " + least.String() + ", and yours is " + c.role.String(), Code: "role", status: http.StatusForbidden}
	}
	return c, err
}
